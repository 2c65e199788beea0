//! Noting a transaction for slots that leave, where it may span several: a script's writes do.

use std::collections::BTreeMap;

use slotcast_command::needs::needs;
use slotcast_keyspace::Keyspace;
use slotcast_keyspace::locked::Needs;
use slotcast_keyspace::memory::slot::KeyVersion;
use slotcast_wire::args::OwnedArgs;

use crate::asker::Occasion;
use crate::log::proposal::Unit;
use crate::migration::departure::{Departure, SPANNED, spans, sweeps};
use crate::unit::Resolved;

/// Requests that are noted for one transaction, over all its slots; beyond it the transfer begins anew.
const MAX_NOTED: usize = 1 << 20;

/// What WATCH demands, the requests' bytes, and the requests.
type Transaction<'a> = (&'a [(&'a [u8], KeyVersion)], &'a [&'a [u8]], &'a [Resolved<'a>]);

/// Notes one transaction for each slot. Other slots' requests become reads there, which are not executed: each request's random
/// choices depend on its place.
pub fn note_by_slot(
    departure: &mut Departure,
    keyspace: &Keyspace,
    (watched, encoded, requests): Transaction<'_>,
    executed: Occasion,
) {
    let slot_of = |(command, args): &Resolved<'_>| match needs(command, *args).map(Needs::closed) {
        Ok(Needs::Slot(slot)) => Some(slot),
        _ => None,
    };
    let slots: Vec<Option<u16>> = requests.iter().map(slot_of).collect();
    let mut one_each: BTreeMap<u16, Resolved<'_>> =
        slots.iter().zip(requests).filter_map(|(slot, request)| Some(((*slot)?, *request))).collect();
    let is_elsewhere = |key: &[u8]| one_each.keys().any(|slot| *slot != slotcast_wire::slot::slot_of(key));
    if spans(requests) || watched.iter().any(|(key, _)| is_elsewhere(key)) {
        return departure.lose(SPANNED);
    }
    if one_each.len() <= 1 || sweeps(requests) {
        let unit = Unit::Transaction { watched: watched.to_vec(), requests: encoded.to_vec() };
        return departure.note(keyspace, &unit, requests, executed);
    }
    one_each.retain(|slot, _| departure.slots().contains(*slot));
    if one_each.len().saturating_mul(requests.len()) > MAX_NOTED {
        return departure.lose("a script has written much to many slots");
    }
    for (slot, (command, args)) in one_each {
        let key = command
            .key_positions(args)
            .unwrap_or_default()
            .first()
            .map_or(&[][..], |at| args.at(*at as usize));
        let read: OwnedArgs = [b"TYPE", key].into_iter().collect();
        let own = slots
            .iter()
            .zip(encoded)
            .map(|(of, encoded)| if *of == Some(slot) { encoded } else { read.encoded() });
        departure.note(
            keyspace,
            &Unit::Transaction { watched: Vec::new(), requests: own.collect() },
            &[(command, args)],
            executed,
        );
    }
}
