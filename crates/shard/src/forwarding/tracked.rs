//! What `CLIENT TRACKING` needs to know of a relayed request: which keys it has read, and at which position.
//!
//! The sender finds the keys of plain requests itself. Only the leader knows those that a script has read.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use slotcast_command::spec::Command;
use slotcast_wire::args::Args;
use slotcast_wire::request::Request;

use crate::forwarding::outcome::Basis;
use crate::log::piece::{Piece, PieceStep};
use crate::log::proposal::{Unit, Units};
use crate::log::request::parse_logged;
use crate::two_phase::step::part_of;

/// The keys that a tracking client has read through one errand.
pub struct Reads {
    /// The connection.
    pub reader: u64,
    /// The replies include all changes up to this lineage and index. `None`: the leader has not said.
    pub position: Option<(u64, u64)>,
    /// `None`: a script has run on a leader that cannot name its keys.
    pub keys: Option<Vec<Box<[u8]>>>,
}

/// The connections whose open write batches are theirs not to hear of (NOLOOP), by the batches' numbers.
#[derive(Clone, Default)]
pub(super) struct Signatures(Arc<Mutex<BTreeMap<u64, u64>>>);

impl Signatures {
    pub fn sign(&self, (life, number): (u64, u64), author: u64) -> Signature {
        self.0.lock().insert(number, author);
        Signature { batch: (life, number), among: self.clone() }
    }

    pub fn author_of(&self, number: u64) -> Option<u64> {
        self.0.lock().get(&number).copied()
    }
}

/// Names a batch's author until the batch is answered. Later the author may have read the keys again, and must be told.
pub struct Signature {
    /// The sender's life and the batch's number.
    pub batch: (u64, u64),
    among: Signatures,
}

impl Drop for Signature {
    fn drop(&mut self) {
        self.among.0.lock().remove(&self.batch.1);
    }
}

/// What a sender keeps with a tracking client's open errand.
pub(super) struct Tracked {
    /// The keys of the tracked reads outside jobs, each with its step's number.
    keys: Vec<(usize, Box<[u8]>)>,
    /// Whether the leader was asked for a [`Basis`].
    has_asked: bool,
    pub signature: Option<Signature>,
}

impl Tracked {
    /// For a piece and the bytes of its logged units.
    pub fn of(piece: &Piece, units: &[u8], has_asked: bool) -> Tracked {
        let mut keys = Vec::new();
        let mut units = Units::of(units);
        let mut request = Request::default();
        for (number, step) in piece.steps.iter().enumerate() {
            let is_logged = matches!(step, PieceStep::Logged | PieceStep::Awaited(_));
            let unit = is_logged.then(|| units.next_whole()).flatten();
            if !piece.setting_of(number).0.tracking {
                continue;
            }
            let mut note = |command: &Command, args: Args<'_>| {
                let positions = command.key_positions(args).unwrap_or_default();
                keys.extend(positions.iter().map(|at| (number, args.at(*at as usize).into())));
            };
            if let PieceStep::Read(args) = step
                && let Some(command) = slotcast_command::table::row_of(args.as_args())
            {
                note(command, args.as_args());
            }
            let (requests, tracked) = match unit {
                Some((_, _, Ok(Unit::Transaction { requests, .. }))) => (requests, Vec::new()),
                Some((_, _, Ok(Unit::TwoPhase(body)))) => {
                    part_of(body).map(|part| (part.requests, part.tracked)).unwrap_or_default()
                }
                _ => continue,
            };
            for encoded in requests {
                if let Some(command) = parse_logged(encoded, &mut request).filter(|row| !row.is_write()) {
                    note(command, request.args(encoded));
                }
            }
            keys.extend(tracked.into_iter().map(|key| (number, key.into())));
        }
        Tracked { keys, has_asked, signature: None }
    }

    /// What the steps have read for which `has_executed` holds, if anything.
    pub fn reads(
        &mut self,
        piece: &Piece,
        basis: Option<&Basis<'_>>,
        has_executed: impl Fn(usize) -> bool,
    ) -> Option<Reads> {
        let own = std::mem::take(&mut self.keys).into_iter().filter(|(step, _)| has_executed(*step));
        let mut keys = Vec::from_iter(own.map(|(_, key)| key));
        let jobs = piece.steps.iter().enumerate().filter(|(_, step)| matches!(step, PieceStep::Script(_)));
        let mut are_tracked = jobs.map(|(step, _)| piece.setting_of(step).0.tracking);
        let reader = piece.asker.author?;
        if !self.has_asked && are_tracked.any(|is_tracked| is_tracked) {
            return Some(Reads { reader, position: None, keys: None });
        }
        for (of_job, is_tracked) in basis.iter().flat_map(|basis| &basis.read).zip(are_tracked) {
            if is_tracked {
                keys.extend(of_job.iter().map(|key| Box::from(*key)));
            }
        }
        let position = basis.map(|basis| (basis.lineage, basis.index));
        (!keys.is_empty()).then_some(Reads { reader, position, keys: Some(keys) })
    }
}
