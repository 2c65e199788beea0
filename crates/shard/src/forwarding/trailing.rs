//! *Trailing reads*: the quick reads behind the last write of a relayed batch. They travel with it and spare their own round trip.
//!
//! Only the leader that proposes the batch executes them, where a replica would for its own clients. They are in no log and no spare
//! outcome. Their connection has sent the shard no later write, so it can ask again for those that have no reply.

use slotcast_command::spec::{Command, Flags, Run};
use slotcast_wire::args::OwnedArgs;

use crate::forwarding::errand::Write;
use crate::log::request::with_args;

/// Bytes of a batch's trailing reads. A further one ends its run.
pub const MAX_READ_BYTES: usize = 4 << 10;
/// Bytes of a batch's replies. A read that is estimated to exceed them is left to the leader's workers.
pub(crate) const MAX_REPLY_BYTES: usize = 64 << 10;

/// Whether a command may be a trailing read.
pub fn may_trail(command: &Command) -> bool {
    matches!(command.run, Run::Read(_)) && command.flags.has(Flags::FAST) && !command.keys.is_empty()
}

/// Those of one batch, on its leader.
#[derive(Debug)]
pub struct TrailingReads {
    /// The steps that the sender has put before them. None is a job, so each is one unit of the log.
    pub(crate) behind: usize,
    pub(crate) no_touch: bool,
    /// Each with its database.
    pub(crate) reads: Vec<(u32, OwnedArgs)>,
}

impl TrailingReads {
    /// Those of a batch as it was sent, if it has any.
    pub fn of(write: &Write<'_>) -> Option<Box<Self>> {
        if write.reads.is_empty() {
            return None;
        }
        let parse = |(database, encoded): &(u32, &[u8])| with_args(encoded, |args| (*database, args.into()));
        let reads = write.reads.iter().map_while(parse).collect();
        Some(Box::new(Self { behind: write.tag.units as usize, no_touch: write.no_touch, reads }))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use slotcast_base::id::GroupId;
    use slotcast_base::log_clock::LogTime;
    use slotcast_base::time::Clock;
    use slotcast_base::version::NEWEST;
    use slotcast_keyspace::effect::Nobody;
    use slotcast_raft::machine::{Local, Machine};
    use slotcast_wire::reply::Proto;

    use super::*;
    use crate::Shard;
    use crate::apply::machine::ShardMachine;
    use crate::forwarding::outcome::Outcome;
    use crate::forwarding::tag::Tag;
    use crate::log::mailbox::ReturnAddress;
    use crate::log::piece::{Piece, PieceStep, Pieces};
    use crate::log::proposal::{begin, put_request, put_tag};

    /// Applies so many of a batch's two `SET k`, which have these reads behind them. The steps that are answered, and their replies.
    fn kept(is_leader: bool, units: u32, reads: &[&str]) -> (usize, String) {
        let shard = Arc::new(Shard::new(GroupId(1), Arc::new(Nobody), Clock::System, 1));
        let request = |text: &str| OwnedArgs::from_iter(text.split(' '));
        shard.put_back(&request(&format!("SETRANGE long {MAX_REPLY_BYTES} x")));
        let kept = Some(Proto::Resp2);
        let tag = Tag { life: 1, number: 0, floor: 0, units, kept, is_stamped: false, is_tracked: false };
        let mut entry = Vec::new();
        begin(NEWEST, LogTime(1), 1, &mut entry);
        put_tag(&tag, &mut entry);
        for value in 1..=units {
            put_request(request(&format!("SET k {value}")).encoded(), &mut entry);
        }
        let reads = reads.iter().map(|read| (0, request(read))).collect();
        let trailing = Some(Box::new(TrailingReads { behind: 2, no_touch: false, reads }));
        let piece = Piece { trailing, ..Piece::of(ReturnAddress::here().0, vec![PieceStep::Tagged(tag)]) };
        let pieces: Local = Arc::new(Pieces::new(vec![piece]));
        ShardMachine::new(shard.clone()).apply(1, 1, &entry.into(), is_leader.then_some(pieces)).unwrap();
        let outcome = shard.kept.lock().find(tag.id()).unwrap();
        let Ok(Outcome::Done { reached, told, .. }) = Outcome::read(&mut &outcome[..]) else {
            panic!("no replies")
        };
        (reached, String::from_utf8_lossy(told.bytes).replace("\r\n", " "))
    }

    #[test]
    fn only_the_leader_reads_and_only_behind_the_whole_batch() {
        assert_eq!(kept(true, 2, &["GET k"]), (3, "+OK +OK $1 2 ".into()));
        assert_eq!(kept(false, 2, &["GET k"]), (2, "+OK +OK ".into()));
        assert_eq!(kept(true, 1, &["GET k"]), (1, "+OK ".into()));
    }

    #[test]
    fn a_long_reply_ends_the_reads() {
        assert_eq!(kept(true, 2, &["GET k", "GET long", "GET k"]), (3, "+OK +OK $1 2 ".into()));
    }
}
