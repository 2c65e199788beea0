//! Estimates which slots take a node's memory. Slots do not count their bytes, so this looks at some records of each.

use slotcast_keyspace::Keyspace;
use slotcast_keyspace::brief_wait::BriefWait;
use slotcast_session::context::Context;
use slotcast_topology::health::report::SlotBytes;
use slotcast_wire::slot::SLOTS;

/// Records that are looked at in a shard, divided among its slots by their keys. That is all of them in a small shard.
const SAMPLE: usize = 1 << 15;
/// Records that are looked at in one slot: at least the first number, and under one lock no more than the second.
const SLOT_SAMPLE: (usize, usize) = (4, 2048);
/// A shard is reported in about so many parts. A slot that is larger than one of them stands alone.
const PARTS: u64 = 16;

/// The parts of all replicas on this node that hold keys.
pub async fn slot_bytes(context: &Context) -> Vec<SlotBytes> {
    let Some(view) = context.view() else { return Vec::new() };
    let mut parts = Vec::new();
    for (shard, keyspace) in context.keyspaces.load_full().iter() {
        let mut slots = Vec::new();
        let mut looked_at = 0;
        let mut wait = BriefWait::default();
        let keys = keyspace.usage().keys.max(1) as usize;
        for slot in (0..SLOTS as u16).filter(|slot| view.topology.slots.owner(*slot) == Some(*shard)) {
            let sample =
                (keyspace.slot_len(slot).saturating_mul(SAMPLE) / keys).clamp(SLOT_SAMPLE.0, SLOT_SAMPLE.1);
            slots.push(SlotBytes {
                first: slot,
                last: slot,
                bytes: estimate(keyspace, slot, sample, &mut wait),
            });
            looked_at += sample;
            if looked_at >= SLOT_SAMPLE.1 {
                looked_at = 0;
                tokio::task::yield_now().await;
            }
        }
        parts.extend(grouped(slots));
    }
    parts
}

/// A slot that a slow command holds is taken to have keys of the shard's mean size.
fn estimate(keyspace: &Keyspace, slot: u16, sample: usize, wait: &mut BriefWait) -> u64 {
    let keys = keyspace.slot_len(slot) as u64;
    if keys == 0 {
        return 0;
    }
    let Some(records) = wait.lock(keyspace, slot) else {
        let usage = keyspace.usage();
        return keys * (usage.bytes.max(0) / usage.keys.max(1)) as u64;
    };
    let bytes: u64 = records.iter().take(sample).map(|record| record.memory() as u64).sum();
    bytes / records.len().clamp(1, sample) as u64 * keys
}

/// Joins consecutive slots into parts.
fn grouped(slots: Vec<SlotBytes>) -> Vec<SlotBytes> {
    let most = slots.iter().map(|slot| slot.bytes).sum::<u64>() / PARTS;
    let mut parts: Vec<SlotBytes> = Vec::new();
    for slot in slots {
        match parts.last_mut() {
            Some(part) if part.last + 1 == slot.first && part.bytes + slot.bytes <= most => {
                part.last = slot.last;
                part.bytes += slot.bytes;
            }
            _ => parts.push(slot),
        }
    }
    parts.retain(|part| part.bytes > 0);
    parts
}
