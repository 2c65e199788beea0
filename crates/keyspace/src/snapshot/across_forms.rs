//! Collections that change their forms while a snapshot is written.

use std::sync::Arc;

use proptest::collection::vec;
use proptest::prelude::*;
use slotcast_base::id::StreamId;
use slotcast_wire::slot::slot_of;

use crate::Keyspace;
use crate::effect::Nobody;
use crate::locked::{Locked, Needs};
use crate::memory::totals::Usage;
use crate::snapshot::cut::Cut;
use crate::snapshot::item::ITEMS;
use crate::snapshot::{Reader, digest};
use crate::types::examples::Kinds;
use crate::types::hash::Hash;
use crate::types::list::{End, List};
use crate::types::set::Set;
use crate::types::sorted_set::SortedSet;
use crate::types::stream::{Keep, Stream};

/// Slices of so few bytes that a collection takes many.
const SLICE: usize = 700;

/// One write to a collection of each type.
#[derive(Clone, Copy, Debug)]
struct Step {
    adds: bool,
    first: u16,
    count: u16,
    deadline: Option<u8>,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let first = proptest::sample::select(&[0, 0, 1, 100, 128, 512u16][..]);
    let count = proptest::sample::select(&[1, 8, 40, 128, 129, 512, 513u16][..]);
    let step = (proptest::bool::weighted(0.65), first, count, any::<Option<u8>>());
    vec(step.prop_map(|(adds, first, count, deadline)| Step { adds, first, count, deadline }), 1..6)
}

fn write(keyspace: &Keyspace, kinds: Kinds, Step { adds, first, count, deadline }: Step) {
    let mut locked = Locked::new(keyspace, &Needs::Slot(slot_of(b"a")), 1, 0, &Nobody);
    let texts = Vec::from_iter((first..first + count).map(|n| kinds.text(n)));
    let each = |change: &mut dyn FnMut(&[u8])| (true, texts.iter().for_each(|text| change(text)));
    let deadline = deadline.map(|after| 10 + u64::from(after));
    let results = [
        locked.edit(b"{a}set", |set: &mut Set| {
            each(&mut |text| _ = if adds { set.add(text) } else { set.remove(text) })
        }),
        locked.edit(b"{a}hash", |hash: &mut Hash| {
            each(&mut |text| {
                _ = if adds { hash.set_dated(text, text, 1, |_| deadline) } else { hash.remove(text, 1) }
            })
        }),
        locked.edit(b"{a}sorted", |set: &mut SortedSet| {
            each(&mut |text| _ = if adds { set.set(text, f64::from(count) / 3.0) } else { set.remove(text) })
        }),
        locked.edit(b"{a}list", |list: &mut List| {
            each(&mut |text| if adds { list.push(End::Right, text) } else { _ = list.pop(End::Left) })
        }),
        locked.edit(b"{a}stream", |stream: &mut Stream| {
            each(&mut |text| match adds {
                true => stream
                    .append(StreamId { ms: stream.marks().added + 1, seq: 0 }, [(text, text)].into_iter()),
                false => _ = stream.trim(Keep::Newest(0), 1),
            })
        }),
    ];
    assert!(results.iter().all(Result::is_ok));
    drop(locked);
    let slot = keyspace.lock(slot_of(b"a"));
    let counted =
        slot.iter().fold(Usage::of_bytes(slot.table_memory() as i64), |sum, record| sum + record.usage());
    assert_eq!(keyspace.usage(), counted);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]
    #[test]
    fn a_snapshot_has_the_keys_of_its_moment_and_its_copy_catches_up(
        kinds in Kinds::any(),
        before in steps(),
        during in steps(),
        pulls in 0..8usize,
    ) {
        let slot = slot_of(b"a");
        let keyspace = Arc::new(Keyspace::new());
        for step in before {
            write(&keyspace, kinds, step);
        }
        let at_the_cut = digest(&keyspace, slot);
        let mut cut = Cut::within(ITEMS, SLICE, Some(usize::MAX));
        cut.add(&keyspace, |_| true);
        let mut chunks = cut.fuse();
        let mut reader = Reader::new(Keyspace::new());
        for step in &during {
            for chunk in chunks.by_ref().take(pulls) {
                reader.take(&chunk.unwrap()).unwrap();
            }
            write(&keyspace, kinds, *step);
        }
        for chunk in chunks {
            reader.take(&chunk.unwrap()).unwrap();
        }
        let copy = reader.finish().unwrap();
        prop_assert_eq!(digest(&copy, slot), at_the_cut);
        // The copy's collections may have other forms, because they have not grown and shrunk.
        for step in during {
            write(&copy, kinds, step);
        }
        prop_assert_eq!(digest(&copy, slot), digest(&keyspace, slot));
        prop_assert_eq!(copy.usage().dated, keyspace.usage().dated);
    }
}
