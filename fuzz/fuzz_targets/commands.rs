//! Commands for the targets that read or run them.

use std::sync::Arc;

use slotcast_command::dialect::origin::Origin;
use slotcast_keyspace::Keyspace;
use slotcast_tools::import::aof::replay::Replay;
use slotcast_wire::args::OwnedArgs;
use slotcast_wire::slot::SLOTS;

const DATABASES: u32 = 2;
const NOW: u64 = 1_800_000_000_000;

/// The words of a line.
pub fn request(line: &[u8]) -> OwnedArgs {
    line.split(|byte| *byte == b' ').collect()
}

/// Input that begins with `>` is a command on each line, so that a mutation need not keep RESP's lengths right. Other input stays as it is.
pub fn encoded(input: &[u8]) -> Vec<u8> {
    let Some(lines) = input.strip_prefix(b">") else { return input.to_vec() };
    lines.split(|byte| *byte == b'\n').flat_map(|line| request(line).encoded().to_vec()).collect()
}

/// Lends out empty databases. They are used again, because 16,384 new slots take longer than most inputs.
pub fn with_replay(origin: Origin, work: impl FnOnce(&mut Replay<'_>)) {
    thread_local!(static KEYSPACE: Arc<Keyspace> = Arc::new(Keyspace::new()));
    KEYSPACE.with(|keyspace| {
        work(&mut Replay::new(keyspace, DATABASES, NOW).with_dialect(
            origin,
            Default::default(),
            Default::default(),
        ));
        let mut cleaner = Replay::new(keyspace, DATABASES, NOW);
        let mut run = |request: OwnedArgs| cleaner.take(request.as_args()).expect("a valid command");
        for database in keyspace.databases().filter(|database| database.usage().keys > 0) {
            run(OwnedArgs::from_iter(["SELECT", &database.number.to_string()]));
            for key in keys(database) {
                run(OwnedArgs::from_iter([&b"DEL"[..], &key]));
            }
        }
        if keyspace.databases().any(|database| database.usage().keys > 0) {
            run(request(b"FLUSHALL"));
        }
        if !keyspace.libraries.all().is_empty() {
            run(request(b"FUNCTION FLUSH"));
        }
    });
}

/// Visits only the slots that have keys, unlike FLUSHALL.
fn keys(database: &Keyspace) -> Vec<Vec<u8>> {
    let mut keys = Vec::new();
    for word in 0..SLOTS / 64 {
        let mut occupied = database.occupied(word);
        while occupied != 0 {
            let slot = word as u16 * 64 + occupied.trailing_zeros() as u16;
            keys.extend(database.lock(slot).iter().map(|record| record.key().to_vec()));
            occupied &= occupied - 1;
        }
    }
    keys
}
