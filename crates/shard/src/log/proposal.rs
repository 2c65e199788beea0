//! What a log entry of a shard holds, as bytes.
//!
//! ```text
//! entry   = form u8 | leader's time u64 | seed u64 | (18 | length u32 | preamble)? | unit*
//! form    = 1 | 3 | 5 | 8 | 10 | 12 | 14      by the rules of which version of nodes it executes: 1, 2, 3 (4 has the same), 5, 6, 7, 8
//! unit    = 0 | length u32 | request          one request, the RESP bytes the client sent
//!         | 1 | length u32 | transaction      what EXEC executes, with what WATCH demands
//!         | 2 | length u32 | key*             remove these if they are past their deadline
//!         | 3 | length u32 | key*             remove these: memory is short
//!         | 4 | length u32 | after u64, u64   another history begins, if the one so far is `after`
//!         | 5 | length u32 | transfer         slots come here (see `transfer`)
//!         | 6 | length u32 | transfer         the same, where it must be on the disks before it counts
//!         | 7 | length u32 | permit           what the scripts of the next unit may call (see `command/access/permit`)
//!         | 8 | length u32 | (version u32 | key)*   as 3, but only those that still have this version
//!         | 9 | length u32 | after u64, by i64      the log's time and all deadlines move (see `shift`)
//!         | 10 | length u32 | shifts u64 | (slot u16 | version u32 | removed u32 | keys u32)*   the rest of the entry is void unless all is so
//!         | 11 | length u32 | time u64 | seed u64 | texts u32 | key* | key*   the texts that a script has used, and the writes that it has called
//!         | 12 | length u32 | selection       the database of the next unit (see `selection`)
//!         | 13 | length u32 | life u64 | number u64 | floor u64 | units u32 | kept u8 | messages?   so many units count once (see `forwarding/`)
//!         | 14 | length u32 | has effects u8 | told   among those: the replies of a script, before its writes (see `forwarding/outcome`)
//!         | 15 | length u32 | unseen u64 | shifts u64   the rest of the entry is void if one from `unseen` on precedes it (see `condition`)
//!         | 17 | length u32                   all absent keys get another version (see `fills/fence`)
//!         | 19 | length u32 | (version u32 | key)*   as 8, and also those whose version lags a little
//!         | 20 | length u32 | step            of a transaction across shards (see `two_phase/step`)
//! transaction = watched u32 | (kind u8 | version u32 | key)* | requests u32 | (length u32 | request)*
//! key     = length u32 | bytes
//! ```
//! In a unit of kind 10, a slot with the highest bit set names the database of those behind it.
//!
//! One of more than a megabyte comes in [parts](crate::log::parts). An entry with a unit of kind 6 has a form of
//! [`VITAL`] instead of 3, 5, 8, 10, 12 or 14, which means the same otherwise.
//!
//! All integers little-endian. Requests stay as they came: the leader copies bytes, a follower parses them with the
//! parser that took them in. Decoding never panics and never reads past the end; an entry that doesn't decode was
//! not written by this version, and the machine stops rather than diverge.

use std::time::Duration;

use slotcast_base::codec::{Malformed, put_bytes, put_short, put_u32, read_bytes, read_u32, take};
use slotcast_base::id::TransferId;
use slotcast_base::log_clock::{LogTime, Shift};
use slotcast_base::time::Millis;
use slotcast_base::version::{self, FIRST, understood};
use slotcast_keyspace::memory::slot::KeyVersion;
use slotcast_keyspace::overlay::Fingerprint;
use slotcast_raft::proposal::VITAL;

use crate::forwarding::outcome::Told;
use crate::forwarding::tag::Tag;
use crate::log::selection::Selection;
use crate::migration::transfer::TransferStep;
use crate::two_phase::step::TwoPhaseStep;

/// Of entries that all nodes know; 2 and 7 are those of [parts](crate::log::parts).
const FORM_1: u8 = 1;
const FORM_2: u8 = 3;
const FORM_3: u8 = 5;
const FORM_5: u8 = 8;
const FORM_6: u8 = 10;
const FORM_7: u8 = 12;
const FORM_8: u8 = 14;
const VITAL_2: u8 = VITAL[0];
const VITAL_3: u8 = VITAL[1];
const VITAL_5: u8 = VITAL[2];
const VITAL_6: u8 = VITAL[3];
const VITAL_7: u8 = VITAL[4];
const VITAL_8: u8 = VITAL[5];
const REQUEST: u8 = 0;
const TRANSACTION: u8 = 1;
const EXPIRE: u8 = 2;
const EVICT: u8 = 3;
const BEGIN_HISTORY: u8 = 4;
const TRANSFER: u8 = 5;
const VITAL_TRANSFER: u8 = 6;
const PERMIT: u8 = 7;
const EVICT_UNCHANGED: u8 = 8;
const SHIFT: u8 = 9;
const UNCHANGED: u8 = 10;
const EFFECTS: u8 = 11;
const SELECTION: u8 = 12;
const TAG: u8 = 13;
const ANSWER: u8 = 14;
const FOLLOWS: u8 = 15;
/// No unit has this kind: see [`crate::script::renewal`].
pub(crate) const READS_BETWEEN: u8 = 16;
const FENCE: u8 = 17;
const PREAMBLE: u8 = 18;
const EVICT_UP_TO: u8 = 19;
const TWO_PHASE: u8 = 20;
/// Among the slots of [`Unit::Unchanged`], this bit makes a number that of a database.
pub const DATABASE_BIT: u16 = 1 << 15;
const HEADER: usize = 1 + 8 + 8;
/// Bytes in front of a unit: its kind and its length.
pub const UNIT_HEAD: usize = 1 + 4;

/// One indivisible piece of an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unit<'a> {
    /// One request's RESP bytes.
    Request(&'a [u8]),
    /// A transaction.
    Transaction {
        /// Keys, and the state they must have.
        watched: Vec<(&'a [u8], KeyVersion)>,
        /// The requests' RESP bytes.
        requests: Vec<&'a [u8]>,
    },
    /// Keys to remove if they are past their deadline, or of which to remove the elements that are.
    Expire(Vec<&'a [u8]>),
    /// Keys to remove.
    Evict(Vec<&'a [u8]>),
    /// Keys to remove if they still have these versions: a write may have overtaken the choice.
    EvictUnchanged(Vec<(&'a [u8], u32)>),
    /// The same, and also if their versions lag, as they do behind a lost entry.
    EvictUpTo(Vec<(&'a [u8], u32)>),
    /// Another history begins (see [`History`](crate::history::History)).
    BeginHistory {
        /// The lineage so far; another one: nothing happens, the proposal came twice.
        after: u64,
        /// The lineage from here on.
        lineage: u64,
    },
    /// Slots come or go: a [`TransferStep`] of a transfer.
    Transfer(&'a [u8]),
    /// What the scripts of the next unit may call.
    Permit(&'a [u8]),
    /// The log's time and all deadlines move.
    Shift(Shift),
    /// Early fills may have been lost: all absent keys of its database get another version.
    Fence,
    /// What scripts have seen: if that is no longer so, nothing behind this in the entry is executed.
    Unchanged {
        /// How often the log's time had been shifted.
        shifts: u64,
        /// The slots that they have looked at.
        slots: Vec<(u16, Fingerprint)>,
    },
    /// Nothing behind this in the entry is executed unless it follows the entries that its leader had applied.
    Follows {
        /// The index behind the last of those; 0: it is void in any case.
        unseen: u64,
        /// How often the log's time had been shifted.
        shifts: u64,
    },
    /// What a script has done.
    Effects(Effects<'a>),
    /// The database of the next unit.
    Selection(Selection),
    /// The next units are a forwarded write batch, with these [logged messages](crate::forwarding::messages) or none.
    Tag(Tag, &'a [u8]),
    /// What its sender is to answer for one step: see [`read_answer`](crate::forwarding::outcome::read_answer).
    Answer(&'a [u8]),
    /// A [`TwoPhaseStep`] of a transaction across shards.
    TwoPhase(&'a [u8]),
}

/// The writes that a script has called: a transaction that has its own time and seed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Effects<'a> {
    /// The moment at which the script ran.
    pub now: Millis,
    /// Of the writes' random choices.
    pub seed: u64,
    /// Scripts that EVALSHA is to know.
    pub texts: Vec<&'a [u8]>,
    /// The requests' RESP bytes, each behind its length.
    pub requests: &'a [u8],
}

impl<'a> Effects<'a> {
    /// Each request's RESP bytes.
    pub fn requests(&self) -> Result<Vec<&'a [u8]>, Malformed> {
        read_keys(self.requests)
    }
}

/// The start of an entry. `rules`: the [version] that all nodes know.
pub fn begin(rules: u16, time: LogTime, seed: u64, out: &mut Vec<u8>) {
    out.push(match rules {
        ..=FIRST => FORM_1,
        2 => FORM_2,
        3 | 4 => FORM_3,
        5 => FORM_5,
        6 => FORM_6,
        7 => FORM_7,
        _ => FORM_8,
    });
    out.extend_from_slice(&time.0.to_le_bytes());
    out.extend_from_slice(&seed.to_le_bytes());
}

/// An entry with a preamble in front of its units.
pub fn with_preamble(entry: &[u8], preamble: &[u8]) -> Vec<u8> {
    let (header, units) = entry.split_at(HEADER);
    [header, &[PREAMBLE], &(preamble.len() as u32).to_le_bytes(), preamble, units].concat()
}

/// Appends a request.
pub fn put_request(request: &[u8], out: &mut Vec<u8>) {
    out.push(REQUEST);
    put_bytes(out, request);
}

/// Appends what the scripts of the next unit may call, unless that is everything.
#[inline]
pub fn put_permit(permit: &[u8], out: &mut Vec<u8>) {
    if !permit.is_empty() {
        out.push(PERMIT);
        put_bytes(out, permit);
    }
}

/// Appends the database of the next unit, unless there is only one.
#[inline]
pub fn put_selection(selection: Selection, out: &mut Vec<u8>) {
    if selection != Selection::default() {
        put_unit(SELECTION, out, |out| out.extend(selection.bytes()));
    }
}

/// Appends a tag.
pub fn put_tag(tag: &Tag, out: &mut Vec<u8>) {
    put_tag_with_messages(tag, &[], out);
}

/// Appends a tag and the logged messages of its batch.
pub fn put_tag_with_messages(tag: &Tag, messages: &[u8], out: &mut Vec<u8>) {
    put_unit(TAG, out, |out| {
        out.extend(tag.bytes());
        out.extend_from_slice(messages);
    });
}

/// Appends what a sender is to answer, and whether the next unit has the effects that go with it.
pub fn put_answer(has_effects: bool, told: &Told<'_>, took: Duration, out: &mut Vec<u8>) {
    put_unit(ANSWER, out, |out| {
        out.push(has_effects.into());
        told.put(out);
        put_short(out, took.as_micros() as u64);
    });
}

/// Appends a transaction.
pub fn put_transaction<'a>(
    watched: impl ExactSizeIterator<Item = (&'a [u8], KeyVersion)>,
    requests: impl ExactSizeIterator<Item = &'a [u8]>,
    out: &mut Vec<u8>,
) {
    put_unit(TRANSACTION, out, |out| {
        put_u32(out, watched.len() as u32);
        for (key, stamp) in watched {
            let (kind, version) = match stamp {
                KeyVersion::Absent(version) => (0, version),
                KeyVersion::Present(version) => (1, version),
            };
            out.push(kind);
            put_u32(out, version);
            put_bytes(out, key);
        }
        put_u32(out, requests.len() as u32);
        requests.for_each(|request| put_bytes(out, request));
    });
}

/// Appends keys to remove if they are past their deadline.
pub fn put_expire<K: AsRef<[u8]>>(keys: &[K], out: &mut Vec<u8>) {
    put_unit(EXPIRE, out, |out| keys.iter().for_each(|key| put_bytes(out, key.as_ref())));
}

/// Appends keys to remove.
pub fn put_evict<K: AsRef<[u8]>>(keys: &[K], out: &mut Vec<u8>) {
    put_unit(EVICT, out, |out| keys.iter().for_each(|key| put_bytes(out, key.as_ref())));
}

/// Appends keys to remove if they still have these versions.
pub fn put_evict_unchanged<'a>(keys: impl Iterator<Item = (&'a [u8], u32)>, out: &mut Vec<u8>) {
    put_victims(EVICT_UNCHANGED, keys, out);
}

/// Appends keys to remove unless they have newer versions.
pub fn put_evict_up_to<'a>(keys: impl Iterator<Item = (&'a [u8], u32)>, out: &mut Vec<u8>) {
    put_victims(EVICT_UP_TO, keys, out);
}

fn put_victims<'a>(kind: u8, keys: impl Iterator<Item = (&'a [u8], u32)>, out: &mut Vec<u8>) {
    put_unit(kind, out, |out| {
        for (key, version) in keys {
            put_u32(out, version);
            put_bytes(out, key);
        }
    });
}

/// Appends a shift of the log's time.
pub fn put_shift(Shift { after, by }: Shift, out: &mut Vec<u8>) {
    put_unit(SHIFT, out, |out| out.extend([after.to_le_bytes(), by.to_le_bytes()].as_flattened()));
}

/// Appends the condition for the rest of an entry.
pub fn put_unchanged(shifts: u64, slots: &[(u16, Fingerprint)], out: &mut Vec<u8>) {
    put_unit(UNCHANGED, out, |out| {
        out.extend_from_slice(&shifts.to_le_bytes());
        for (slot, Fingerprint { versions, keys }) in slots {
            out.extend_from_slice(&slot.to_le_bytes());
            [versions.0, versions.1, *keys].into_iter().for_each(|number| put_u32(out, number));
        }
    });
}

/// Appends which entries the rest of an entry has to follow.
pub fn put_follows(unseen: u64, shifts: u64, out: &mut Vec<u8>) {
    put_unit(FOLLOWS, out, |out| out.extend([unseen.to_le_bytes(), shifts.to_le_bytes()].as_flattened()));
}

/// Sets `unseen`, if units begin with [`Unit::Follows`].
pub fn set_unseen(units: &mut [u8], unseen: u64) {
    if units.first() == Some(&FOLLOWS)
        && let Some(place) = units.get_mut(UNIT_HEAD..UNIT_HEAD + size_of::<u64>())
    {
        place.copy_from_slice(&unseen.to_le_bytes());
    }
}

/// Appends what a script has done.
pub fn put_effects(Effects { now, seed, texts, requests }: &Effects<'_>, out: &mut Vec<u8>) {
    put_unit(EFFECTS, out, |out| {
        out.extend([now.to_le_bytes(), seed.to_le_bytes()].as_flattened());
        put_u32(out, texts.len() as u32);
        texts.iter().for_each(|text| put_bytes(out, text));
        out.extend_from_slice(requests);
    });
}

/// Appends a step of a transfer.
pub fn put_transfer(id: TransferId, step: &TransferStep<'_>, out: &mut Vec<u8>) {
    put_unit(if step.is_vital() { VITAL_TRANSFER } else { TRANSFER }, out, |out| step.put(id, out));
}

/// A step of a transaction across shards, as a unit.
pub fn two_phase_unit(step: &TwoPhaseStep<'_>) -> Vec<u8> {
    let mut out = Vec::with_capacity(step.length_hint());
    put_unit(TWO_PHASE, &mut out, |out| step.put(out));
    out
}

/// Whether a forwarded batch may be such a step. Every write is asked, so it decodes nothing.
#[inline]
pub fn is_tagged_two_phase(units: &[u8]) -> bool {
    units.first() == Some(&TAG) && units.get(UNIT_HEAD + Tag::LENGTH) == Some(&TWO_PHASE)
}

/// Appends a unit as it was read.
pub fn put(unit: &Unit<'_>, out: &mut Vec<u8>) {
    match unit {
        Unit::Request(request) => put_request(request, out),
        Unit::Transaction { watched, requests } => {
            put_transaction(watched.iter().copied(), requests.iter().copied(), out);
        }
        Unit::Permit(permit) => put_permit(permit, out),
        Unit::Expire(keys) => put_expire(keys, out),
        Unit::Evict(keys) => put_evict(keys, out),
        Unit::EvictUnchanged(keys) => put_evict_unchanged(keys.iter().copied(), out),
        Unit::EvictUpTo(keys) => put_evict_up_to(keys.iter().copied(), out),
        Unit::BeginHistory { after, lineage } => put_begin_history(*after, *lineage, out),
        Unit::Fence => put_unit(FENCE, out, |_| {}),
        Unit::Shift(shift) => put_shift(*shift, out),
        Unit::Unchanged { shifts, slots } => put_unchanged(*shifts, slots, out),
        Unit::Follows { unseen, shifts } => put_follows(*unseen, *shifts, out),
        Unit::Effects(effects) => put_effects(effects, out),
        Unit::Selection(selection) => put_unit(SELECTION, out, |out| out.extend(selection.bytes())),
        Unit::Tag(tag, messages) => put_tag_with_messages(tag, messages, out),
        Unit::Answer(body) => put_unit(ANSWER, out, |out| out.extend_from_slice(body)),
        Unit::TwoPhase(body) => put_unit(TWO_PHASE, out, |out| out.extend_from_slice(body)),
        Unit::Transfer(step) => put_unit(VITAL_TRANSFER, out, |out| out.extend_from_slice(step)),
    }
}

/// Makes an entry one that counts only when it is on the disks of a quorum, if some units that go into it need that.
pub fn mark(entry: &mut [u8], units: &[u8]) {
    if let (Some(form), Some(&VITAL_TRANSFER)) = (entry.first_mut(), units.first()) {
        *form = match *form {
            FORM_8 | VITAL_8 => VITAL_8,
            FORM_7 | VITAL_7 => VITAL_7,
            FORM_6 | VITAL_6 => VITAL_6,
            FORM_5 | VITAL_5 => VITAL_5,
            FORM_3 | VITAL_3 => VITAL_3,
            _ => VITAL_2,
        };
    }
}

/// Appends the beginning of a history.
pub fn put_begin_history(after: u64, lineage: u64, out: &mut Vec<u8>) {
    put_unit(BEGIN_HISTORY, out, |out| {
        [after, lineage].iter().for_each(|part| out.extend_from_slice(&part.to_le_bytes()));
    });
}

/// The version by whose rules an entry executes, its time, seed and units.
pub fn decode(entry: &[u8]) -> Result<(u16, LogTime, u64, Units<'_>), Malformed> {
    let mut from = entry;
    let rules = match take(&mut from)? {
        [FORM_1] => FIRST,
        [FORM_2 | VITAL_2] if understood() >= 2 => 2,
        [FORM_3 | VITAL_3] if understood() >= 3 => 3,
        [FORM_5 | VITAL_5] if understood() >= 5 => 5,
        [FORM_6 | VITAL_6] if understood() >= 6 => 6,
        [FORM_7 | VITAL_7] if understood() >= 7 => 7,
        [FORM_8 | VITAL_8] if understood() >= 8 => 8,
        _ => return Err(Malformed),
    };
    let (time, seed) = (u64::from_le_bytes(take(&mut from)?), u64::from_le_bytes(take(&mut from)?));
    Ok((rules, LogTime(time), seed, Units(from)))
}

/// Bytes an entry takes before its first unit.
pub const fn header_len() -> usize {
    HEADER
}

/// The units of an entry, in order.
#[derive(Default)]
pub struct Units<'a>(&'a [u8]);

impl<'a> Units<'a> {
    /// Those in these bytes.
    pub fn of(bytes: &'a [u8]) -> Self {
        Units(bytes)
    }

    /// Takes the preamble in front of an entry's units, if it has one.
    pub fn take_preamble(&mut self) -> Option<&'a [u8]> {
        let mut rest = self.0.strip_prefix(&[PREAMBLE]).filter(|_| understood() >= version::PREAMBLES)?;
        read_bytes(&mut rest).ok().inspect(|_| self.0 = rest)
    }

    /// The bytes of those that are left.
    pub fn rest(&self) -> &'a [u8] {
        self.0
    }

    /// The next unit that is executed, with what stands in front of it: the bytes of all that, its permit and database, and itself.
    #[inline]
    #[allow(clippy::type_complexity)]
    pub fn next_whole(&mut self) -> Option<(&'a [u8], (&'a [u8], Selection), Result<Unit<'a>, Malformed>)> {
        let (before, mut unit) = (self.0, self.next()?);
        let (mut permit, mut selection) = (&[][..], Selection::default());
        if let Ok(Unit::Selection(named)) = unit {
            (selection, unit) = (named, self.next().unwrap_or(Err(Malformed)));
        }
        if let Ok(Unit::Permit(given)) = unit {
            (permit, unit) = (given, self.next().unwrap_or(Err(Malformed)));
        }
        Some((&before[..before.len() - self.0.len()], (permit, selection), unit))
    }

    /// Whether no unit is left.
    pub fn is_done(&self) -> bool {
        self.0.is_empty()
    }
}

impl<'a> Iterator for Units<'a> {
    type Item = Result<Unit<'a>, Malformed>;

    fn next(&mut self) -> Option<Self::Item> {
        (!self.0.is_empty()).then(|| {
            let unit = read_unit(&mut self.0);
            if unit.is_err() {
                self.0 = &[];
            }
            unit
        })
    }
}

fn read_unit<'a>(from: &mut &'a [u8]) -> Result<Unit<'a>, Malformed> {
    let [kind] = take(from)?;
    let mut body = read_bytes(from)?;
    match kind {
        REQUEST => Ok(Unit::Request(body)),
        TRANSACTION => {
            let mut watched = Vec::new();
            for _ in 0..read_u32(&mut body)? {
                let [kind] = take(&mut body)?;
                let version = read_u32(&mut body)?;
                let stamp =
                    if kind == 0 { KeyVersion::Absent(version) } else { KeyVersion::Present(version) };
                watched.push((read_bytes(&mut body)?, stamp));
            }
            let mut requests = Vec::new();
            for _ in 0..read_u32(&mut body)? {
                requests.push(read_bytes(&mut body)?);
            }
            Ok(Unit::Transaction { watched, requests })
        }
        PERMIT => Ok(Unit::Permit(body)),
        EXPIRE => read_keys(body).map(Unit::Expire),
        EVICT => read_keys(body).map(Unit::Evict),
        EVICT_UNCHANGED if understood() >= version::EVICT_UNCHANGED => {
            read_victims(body).map(Unit::EvictUnchanged)
        }
        EVICT_UP_TO if understood() >= version::PREAMBLES => read_victims(body).map(Unit::EvictUpTo),
        BEGIN_HISTORY => {
            let mut next = || take(&mut body).map(u64::from_le_bytes);
            Ok(Unit::BeginHistory { after: next()?, lineage: next()? })
        }
        SHIFT if understood() >= version::CLOCK_SHIFTS => {
            let after = u64::from_le_bytes(take(&mut body)?);
            Ok(Unit::Shift(Shift { after, by: i64::from_le_bytes(take(&mut body)?) }))
        }
        FENCE if understood() >= version::EARLY_FILLS => Ok(Unit::Fence),
        UNCHANGED if understood() >= version::SCRIPT_EFFECTS => read_unchanged(body),
        FOLLOWS if understood() >= version::POSITION_CONDITIONS => {
            let mut next = || take(&mut body).map(u64::from_le_bytes);
            Ok(Unit::Follows { unseen: next()?, shifts: next()? })
        }
        EFFECTS if understood() >= version::SCRIPT_EFFECTS => {
            let (now, seed) = (u64::from_le_bytes(take(&mut body)?), u64::from_le_bytes(take(&mut body)?));
            let texts = (0..read_u32(&mut body)?).map(|_| read_bytes(&mut body)).collect::<Result<_, _>>()?;
            Ok(Unit::Effects(Effects { now, seed, texts, requests: body }))
        }
        SELECTION if understood() >= version::FORWARDING => Selection::read(body).map(Unit::Selection),
        TAG if understood() >= version::FORWARDING => Ok(Unit::Tag(Tag::read(&mut body)?, body)),
        ANSWER if understood() >= version::FORWARDING => Ok(Unit::Answer(body)),
        TWO_PHASE if understood() >= version::TWO_PHASE_COMMIT => Ok(Unit::TwoPhase(body)),
        TRANSFER | VITAL_TRANSFER => Ok(Unit::Transfer(body)),
        _ => Err(Malformed),
    }
}

fn read_unchanged(mut body: &[u8]) -> Result<Unit<'_>, Malformed> {
    let (shifts, mut slots) = (u64::from_le_bytes(take(&mut body)?), Vec::new());
    while !body.is_empty() {
        let slot = u16::from_le_bytes(take(&mut body)?);
        let versions = (read_u32(&mut body)?, read_u32(&mut body)?);
        slots.push((slot, Fingerprint { versions, keys: read_u32(&mut body)? }));
    }
    Ok(Unit::Unchanged { shifts, slots })
}

fn read_victims(mut body: &[u8]) -> Result<Vec<(&[u8], u32)>, Malformed> {
    let mut keys = Vec::new();
    while !body.is_empty() {
        let version = read_u32(&mut body)?;
        keys.push((read_bytes(&mut body)?, version));
    }
    Ok(keys)
}

fn read_keys(mut body: &[u8]) -> Result<Vec<&[u8]>, Malformed> {
    let mut keys = Vec::new();
    while !body.is_empty() {
        keys.push(read_bytes(&mut body)?);
    }
    Ok(keys)
}

fn put_unit(kind: u8, out: &mut Vec<u8>, body: impl FnOnce(&mut Vec<u8>)) {
    out.push(kind);
    let at = out.len();
    put_u32(out, 0);
    body(out);
    let len = (out.len() - at - 4) as u32;
    out[at..at + 4].copy_from_slice(&len.to_le_bytes());
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn an_entry_decodes_to_what_went_in() {
        let mut entry = Vec::new();
        begin(2, LogTime(12), 34, &mut entry);
        assert_eq!(entry.len(), header_len());
        put_evict(&[Box::from(*b"old")], &mut entry);
        put_evict_unchanged([(&b"cold"[..], 9)].into_iter(), &mut entry);
        put_expire::<&[u8]>(&[], &mut entry);
        put_begin_history(0, u64::MAX / 2, &mut entry);
        put_request(b"*1\r\n$4\r\nPING\r\n", &mut entry);
        let watched = [(&b"w"[..], KeyVersion::Absent(7))];
        put_transaction(watched.into_iter(), [&b"a"[..], b"b"].into_iter(), &mut entry);
        let (rules, time, seed, units) = decode(&entry).unwrap();
        assert_eq!((rules, time, seed), (2, LogTime(12), 34));
        let units: Vec<_> = units.collect::<Result<_, _>>().unwrap();
        assert_eq!(
            units,
            [
                Unit::Evict(vec![b"old"]),
                Unit::EvictUnchanged(vec![(b"cold", 9)]),
                Unit::Expire(vec![]),
                Unit::BeginHistory { after: 0, lineage: u64::MAX / 2 },
                Unit::Request(b"*1\r\n$4\r\nPING\r\n"),
                Unit::Transaction {
                    watched: vec![(b"w", KeyVersion::Absent(7))],
                    requests: vec![b"a", b"b"]
                },
            ]
        );
    }

    /// Without a form of its own, a version's new commands and options would stay refused at apply.
    #[test]
    fn an_entry_keeps_the_rules_of_its_version() {
        for version in 5..=slotcast_base::version::NEWEST {
            let mut entry = Vec::new();
            begin(version, LogTime(1), 1, &mut entry);
            assert_eq!(decode(&entry).unwrap().0, version);
            mark(&mut entry, &[VITAL_TRANSFER]);
            assert!(VITAL.contains(&entry[0]));
            assert_eq!(decode(&entry).unwrap().0, version);
        }
    }

    proptest! {
        #[test]
        fn nonsense_is_refused(mut bytes: Vec<u8>, versioned: bool) {
            if versioned && !bytes.is_empty() {
                bytes[0] = FORM_1;
            }
            if let Ok((.., units)) = decode(&bytes) {
                let _ = units.collect::<Result<Vec<_>, _>>();
            }
        }
    }
}
