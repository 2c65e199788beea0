//! The limit of one reply's size. A short request may ask for the same value many times (MGET, HRANDFIELD with a negative
//! count), so the size of what is stored bounds nothing.

use slotcast_wire::reply::Reply;

use crate::error::CommandError;

/// Bytes of the longest reply; a command that would write more answers with an error instead. Requests that a cluster's node
/// executes in one go share it.
pub const MAX_REPLY: usize = if cfg!(test) { 1 << 24 } else { 1 << 30 };

/// Fails if the reply begun at `start` has outgrown the limit.
#[inline]
pub fn check(reply: &Reply<'_>, start: usize) -> Result<(), CommandError> {
    if reply.mark() - start > MAX_REPLY {
        return Err(CommandError::REPLY_TOO_LONG);
    }
    Ok(())
}

/// Replies of so many bytes are given whatever was replied before them: mostly they say that a write was done.
const SHORT: usize = 256;

/// Of the replies begun at `start`, which share the limit, replaces the one at `mark` by an error if it is too much. What was done
/// stays done, and the error of a write says so. The first alone keeps to the limit by itself.
pub fn share_limit(reply: &mut Reply<'_>, (start, mark): (usize, usize), is_write: bool) {
    if mark > start && reply.mark() - start > MAX_REPLY && reply.mark() - mark > SHORT {
        reply.truncate(mark);
        reply.error(&if is_write { CommandError::ANSWER_TOO_LONG } else { CommandError::REPLY_TOO_LONG }.0);
    }
}

/// What a reply may still take, where a change depends on it: counted in what is the same in both protocols, since every copy
/// has to end at the same place.
pub struct Room(usize);

impl Default for Room {
    fn default() -> Self {
        Self(MAX_REPLY)
    }
}

impl Room {
    /// Takes what was written since `start`; fails if that was too much.
    pub fn take(&mut self, reply: &Reply<'_>, start: usize) -> Result<(), CommandError> {
        self.0 = self.0.checked_sub(reply.mark() - start).ok_or(CommandError::REPLY_TOO_LONG)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use slotcast_keyspace::Keyspace;
    use slotcast_keyspace::effect::Nobody;
    use slotcast_keyspace::locked::{Locked, Needs};
    use slotcast_wire::args::OwnedArgs;
    use slotcast_wire::reply::Proto;

    use super::*;
    use crate::execute::execute;
    use crate::table;

    #[test]
    fn naming_one_stream_often_makes_no_endless_reply() {
        let keyspace = Keyspace::new();
        let run = |words: &[&str]| {
            let args: OwnedArgs = words.iter().collect();
            let command = table::row_of(args.as_args()).expect("a command");
            let (mut keys, mut out) = (Locked::new(&keyspace, &Needs::Everything, 1, 1, &Nobody), Vec::new());
            execute(command, &mut keys, args.as_args(), &mut Reply::new(&mut out, Proto::Resp2));
            out
        };
        let value = "x".repeat(MAX_REPLY / 10);
        run(&["XADD", "s", "1-1", "f", &value]);
        run(&["XGROUP", "CREATE", "s", "g", "0"]);
        assert!(run(&["XREADGROUP", "GROUP", "g", "c", "STREAMS", "s", ">"]).len() > value.len());
        let often = |words: &[&'static str], streams: usize, id: &'static str| {
            run(&[words, &vec!["s"; streams], &[id; 20]].concat())
        };
        let requests = [
            often(&["XREAD", "STREAMS"], 20, "0"),
            often(&["XREADGROUP", "GROUP", "g", "c", "STREAMS"], 20, "0"),
            often(&["XCLAIM", "s", "g", "c", "0"], 0, "1-1"),
        ];
        for reply in requests {
            assert!(reply.starts_with(b"-ERR"), "{} bytes", reply.len());
        }
    }
}
