//! How much memory a request to a filter would take (see [`AllocateFn`](crate::spec::AllocateFn)): a few words can create a layer
//! of hundreds of megabytes.

use slotcast_keyspace::locked::Locked;
use slotcast_keyspace::types::filter::Filter;
use slotcast_keyspace::types::filter::head::Head;
use slotcast_wire::args::Args;

use crate::bloom::options::{Insertion, Options};

/// It depends on what the requests ahead leave.
const UNKNOWN: u64 = u64::MAX;

pub fn of_reserve(keys: &Locked<'_>, args: Args<'_>, ahead: u64) -> u64 {
    let head = Options::of_reserve(args).ok().and_then(|options| options.head().ok());
    of_creation(keys, args.at(1), head, ahead)
}

pub fn of_loadchunk(keys: &Locked<'_>, args: Args<'_>, ahead: u64) -> u64 {
    let head = (args.at(2) == b"1").then(|| Head::decode(args.at(3)).ok()).flatten();
    of_creation(keys, args.at(1), head, ahead)
}

fn of_creation(keys: &Locked<'_>, key: &[u8], head: Option<Head>, ahead: u64) -> u64 {
    // A request ahead may remove the key.
    head.filter(|_| ahead > 0 || keys.is_absent(key)).map_or(0, |head| head.bytes_with(0))
}

pub fn of_add(keys: &Locked<'_>, args: Args<'_>, ahead: u64) -> u64 {
    of_insertion(keys, Insertion::of_add(args), ahead)
}

pub fn of_insert(keys: &Locked<'_>, args: Args<'_>, ahead: u64) -> u64 {
    Insertion::of_insert(args).map_or(0, |insertion| of_insertion(keys, insertion, ahead))
}

fn of_insertion(keys: &Locked<'_>, Insertion { key, items, options }: Insertion<'_>, ahead: u64) -> u64 {
    let count = items.len() as u64;
    let value = keys.live(key).map(|record| record.value());
    match value.as_ref().map(|value| value.of::<Filter>()) {
        Some(Some(filter)) => match filter.bytes_opened(count.saturating_add(ahead)) {
            // Only where a layer is at stake is it worth looking the items up twice.
            1.. if ahead == 0 => {
                filter.bytes_opened(items.iter().filter(|item| !filter.contains(item)).count() as u64)
            }
            bytes => bytes,
        },
        _ if ahead > 0 => UNKNOWN,
        Some(None) => 0,
        None => options.and_then(|options| options.head().ok()).map_or(0, |head| head.bytes_with(count)),
    }
}

#[cfg(test)]
mod tests {
    use slotcast_keyspace::Keyspace;
    use slotcast_keyspace::effect::Nobody;
    use slotcast_keyspace::locked::{Deadline, Needs};
    use slotcast_wire::args::OwnedArgs;

    use super::*;
    use crate::spec::AllocateFn;

    #[test]
    fn a_request_tells_the_layers_that_it_would_create() {
        let keyspace = Keyspace::new();
        let mut keys = Locked::new(&keyspace, &Needs::Everything, 0, 0, &Nobody);
        let mut filter = Filter::new(&Head::new(2, 0.01, 1000, true).unwrap()).unwrap();
        filter.add(b"old").unwrap();
        keys.put(b"filter", filter, Deadline::Never);
        keys.put_bytes(b"string", b"", Deadline::Never);
        let cases: [(AllocateFn, &str, u64, u64); 13] = [
            (of_reserve, "bf.reserve new 0.01 1000", 0, 1384),
            (of_reserve, "bf.reserve new 0.01 1000000000", 0, 0),
            (of_reserve, "bf.reserve filter 0.01 1000", 0, 0),
            (of_reserve, "bf.reserve filter 0.01 1000", 1, 1384),
            (of_add, "bf.add new a", 0, 144),
            (of_add, "bf.add new a", 1, UNKNOWN),
            (of_add, "bf.add string a", 0, 0),
            (of_add, "bf.madd filter old a", 0, 0),
            (of_add, "bf.madd filter a b", 0, 3120),
            (of_add, "bf.add filter a", 1, 3120),
            (of_insert, "bf.insert new capacity 2 expansion 1000 items a b c", 0, 8 + 3120),
            (of_insert, "bf.insert new nocreate items a", 0, 0),
            (of_loadchunk, "bf.loadchunk new 1 forged", 0, 0),
        ];
        for (allocates, request, ahead, bytes) in cases {
            let args: OwnedArgs = request.split(' ').collect();
            assert_eq!(allocates(&keys, args.as_args(), ahead), bytes, "{request}, behind {ahead}");
        }
        let head = Head::new(1000, 0.01, 2, true).unwrap().encode();
        let args: OwnedArgs = [&b"bf.loadchunk"[..], b"new", b"1", &head].into_iter().collect();
        assert_eq!(of_loadchunk(&keys, args.as_args(), 0), 1384);
    }
}
