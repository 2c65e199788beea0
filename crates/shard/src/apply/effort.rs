//! Whether applying an entry may take so long that the thread with the heartbeats must not do it.
//!
//! A short request may go through a large value. So its *effort* is guessed, in bytes, from what its keys hold before the
//! entry. A wrong guess costs time and nothing else: the entry does the same on any thread.

use slotcast_command::spec::{Command, Flags};
use slotcast_command::table;
use slotcast_keyspace::Keyspace;
use slotcast_keyspace::types::value::ValueRef;
use slotcast_wire::args::Args;
use slotcast_wire::number::parse_i64;
use slotcast_wire::request::Request;
use slotcast_wire::slot::slot_of;

use crate::log::parts::PART_BYTES;
use crate::log::piece::{Piece, PieceStep};
use crate::log::proposal::{self, Unit};
use crate::migration::transfer::entries;
use crate::unit::parse_logged;

/// An entry of so much effort is applied on another thread. Less takes some tens of milliseconds at most.
const LONG: usize = 4 << 20;

/// See the module's documentation. The pieces bring the reads that stand between the entry's writes.
pub fn may_take_long(keyspace: &Keyspace, entry: &[u8], pieces: &[Piece]) -> bool {
    let reads = pieces.iter().flat_map(|piece| &piece.steps).map(|step| match step {
        // Looking at all its keys would take long itself.
        PieceStep::Read(args) if args.encoded().len() > PART_BYTES => LONG,
        PieceStep::Read(args) => {
            table::row_of(args.as_args()).map_or(0, |command| of_request(keyspace, command, args.as_args()))
        }
        PieceStep::Logged | PieceStep::Awaited(_) => 0,
    });
    sum(reads).saturating_add(of_entry(keyspace, entry)) >= LONG
}

fn sum(efforts: impl Iterator<Item = usize>) -> usize {
    efforts.fold(0, usize::saturating_add)
}

fn of_entry(keyspace: &Keyspace, entry: &[u8]) -> usize {
    // With its last part a long entry is executed, whatever is in it.
    let Ok((.., units)) = proposal::decode(entry) else { return LONG };
    sum(units.map(|unit| match unit {
        Ok(Unit::Request(encoded)) => of_logged(keyspace, encoded),
        Ok(Unit::Transaction { requests, .. }) => {
            sum(requests.iter().map(|encoded| of_logged(keyspace, encoded)))
        }
        Ok(Unit::Shift(_)) => LONG,
        Ok(Unit::Transfer(step)) => sum(entries(step).map(|entry| of_entry(keyspace, entry))),
        _ => 0,
    }))
}

/// Asked of everything in the log: of most writes only the name is looked at, and of SET only its length.
fn of_logged(keyspace: &Keyspace, encoded: &[u8]) -> usize {
    // *3, $4, EVAL
    let name = encoded.splitn(4, |byte| *byte == b'\n').nth(2).unwrap_or_default().trim_ascii_end();
    if name.len() == 3 && matches!(name[0], b's' | b'S') {
        return 0;
    }
    match table::find(name) {
        Some(row) if row.runs_scripts() || row.name == "function" => LONG,
        Some(row) if !row.is_write() || goes_through_values(row) || pops(row) => {
            let mut request = Request::default();
            let command = parse_logged(encoded, &mut request);
            command.map_or(0, |command| of_request(keyspace, command, request.args(encoded)))
        }
        _ => 0,
    }
}

/// Whether a write may look at all that its keys hold, and leave it there for the next one.
fn goes_through_values(command: &Command) -> bool {
    command.name.ends_with("store")
        || matches!(
            command.name,
            "sort" | "copy" | "bitop" | "pfmerge" | "lrem" | "linsert" | "georadius" | "georadiusbymember"
        )
}

/// Whether it is BLPOP or of its kin: one request may take the longest value out.
fn pops(command: &Command) -> bool {
    command.flags.has(Flags::BLOCKING) && command.is_write()
}

fn of_request(keyspace: &Keyspace, command: &Command, args: Args<'_>) -> usize {
    let times = match command.name {
        // What their keys hold doesn't tell.
        "keys" | "scan" | "sort" | "sort_ro" | "lcs" => return LONG,
        // With a negative count the same element comes again and again.
        "srandmember" | "hrandfield" | "zrandmember" => {
            args.get(2).and_then(parse_i64).map_or(1, |count| count.min(-1).unsigned_abs() as usize)
        }
        _ => 1,
    };
    let of_key = |key: &[u8]| {
        let slot = keyspace.lock(slot_of(key));
        let Some(record) = slot.find(keyspace.hash(key), key) else { return 0 };
        match record.value() {
            // It comes to few elements: about one for each argument.
            value @ ValueRef::Collection(_) if command.flags.has(Flags::FAST) || pops(command) => {
                (record.memory() / value.len().max(1)).saturating_mul(args.len())
            }
            _ => record.memory(),
        }
    };
    let positions = command.key_positions(args).unwrap_or_default();
    // A key that is absent now may be there by then.
    sum(positions.iter().map(|at| of_key(args.at(*at as usize)))).max(args.len()).saturating_mul(times)
}

#[cfg(test)]
mod tests {
    use slotcast_base::log_clock::LogTime;
    use slotcast_base::version::NEWEST;
    use slotcast_command::execute::execute;
    use slotcast_keyspace::effect::Nobody;
    use slotcast_keyspace::locked::{Locked, Needs};
    use slotcast_wire::args::OwnedArgs;
    use slotcast_wire::reply::{Proto, Reply};

    use super::*;
    use crate::asker::Asker;
    use crate::log::mailbox::ReturnAddress;

    fn request(line: &str) -> OwnedArgs {
        line.split(' ').collect()
    }

    /// `short` and `half` are strings, the second of half of [`LONG`]; `few` and `many` are sets; `list` has one long element.
    fn keyspace() -> Keyspace {
        let keyspace = Keyspace::new();
        let mut locked = Locked::new(&keyspace, &Needs::Everything, 1, 1, &Nobody);
        let members = (0..LONG / 4000).map(|n| format!("sadd many {n:04000}"));
        let members = members.chain([format!("rpush list {}", "x".repeat(LONG))]);
        let others =
            ["set short v".into(), "sadd few a b".into(), format!("set half {}", "x".repeat(LONG / 2))];
        for line in members.chain(others) {
            let args = request(&line);
            let command = table::row_of(args.as_args()).unwrap();
            execute(command, &mut locked, args.as_args(), &mut Reply::new(&mut Vec::new(), Proto::Resp2));
        }
        drop(locked);
        keyspace
    }

    fn entry(put: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
        let mut entry = Vec::new();
        proposal::begin(NEWEST, LogTime(1), 1, &mut entry);
        proposal::put_request(request("SET k v").encoded(), &mut entry);
        put(&mut entry);
        entry
    }

    #[tokio::test]
    async fn reads_behind_a_write_and_in_a_transaction_take_long_by_what_they_read() {
        let keyspace = keyspace();
        for (lines, is_long) in [
            (&["GET short"; 1000][..], false),
            (&["GET half", "SMEMBERS few", "SISMEMBER many a", "SRANDMEMBER few -5"], false),
            (&["GET half", "GET half"], true),
            (&["MGET half half"], true),
            (&["SMEMBERS many"], true),
            (&["SRANDMEMBER few -150000000"], true),
            (&["SRANDMEMBER absent -150000000"], true),
        ] {
            let reads: Vec<OwnedArgs> = lines.iter().map(|line| request(line)).collect();
            let requests = reads.iter().map(OwnedArgs::encoded);
            let transaction = entry(|out| proposal::put_transaction(std::iter::empty(), requests, out));
            assert_eq!(may_take_long(&keyspace, &transaction, &[]), is_long, "MULTI {}", lines[0]);
            let (steps, reply) = (reads.into_iter().map(PieceStep::Read).collect(), ReturnAddress::here().0);
            let piece = Piece { asker: Asker::default(), proto: Proto::Resp2, steps, reply };
            assert_eq!(may_take_long(&keyspace, &entry(|_| ()), &[piece]), is_long, "{}", lines[0]);
        }
    }

    #[test]
    fn writes_take_long_if_they_run_scripts_or_go_through_large_values() {
        let keyspace = keyspace();
        let is_long = |line: &&str| {
            may_take_long(&keyspace, &entry(|out| proposal::put_request(request(line).encoded(), out)), &[])
        };
        let long = ["SUNIONSTORE to few many", "zunionstore to 1 many", "SORT few STORE to", "EVAL return 0"];
        assert!(long.iter().all(is_long) && is_long(&"BLPOP list 0"));
        assert!(!["SUNIONSTORE to few few", "SADD many a", "set half v", "DEL many"].iter().any(is_long));
    }
}
