//! The Bloom filter type: a chain of layers, of which only the last takes items.
//!
//! A filter does not know its items, so they cannot be hashed anew. Sizes and positions are therefore Redis's, bit for bit.
//! docs/internals/bloom.md has these rules and the stored format.

mod bits;
pub mod head;
pub mod layer;

use std::ops::Range;

use slotcast_base::codec::{Malformed, put_u32, read_u32, take};
use smallvec::SmallVec;

use crate::memory::loose::{IsLoose, relocate_box, relocate_vec};
use crate::types::collection::Collection;
use crate::types::filter::head::{Growth, Head, Invalid, LayerHead, PART_BYTES};
use crate::types::filter::layer::{Hashes, Layer};

// What a part of a snapshot begins with.
const LAYER: u8 = 0;
const BITS: u8 = 1;

/// Layers that one call relocates.
const LAYERS_AT_ONCE: usize = 16;

/// A scalable Bloom filter. The default has no layer, and stands for an absent key.
#[derive(Clone, Debug, Default)]
pub struct Filter(Box<Chain>);

#[derive(Clone, Debug, Default)]
struct Chain {
    layers: SmallVec<Layer, 1>,
    growth: Growth,
    /// Of the layers' bits.
    memory: usize,
}

impl Filter {
    /// A filter with these numbers and no bit set, if they are valid and within the limits.
    pub fn new(head: &Head) -> Result<Self, Invalid> {
        let growth = head.check()?;
        let layers: SmallVec<_, _> = head.layers.iter().copied().map(Layer::new).collect();
        Ok(Self(Box::new(Chain { memory: layers.iter().map(Layer::memory).sum(), layers, growth })))
    }

    /// Its numbers.
    pub fn head(&self) -> Head {
        let Growth { options, expansion, .. } = self.0.growth;
        let layers = self.layers().iter().map(|layer| *layer.head()).collect();
        Head { items: self.items(), options, expansion, layers }
    }

    /// The oldest first.
    pub fn layers(&self) -> &[Layer] {
        &self.0.layers
    }

    /// How many items it has taken as new.
    pub fn items(&self) -> u64 {
        self.layers().iter().map(|layer| layer.head().items).sum()
    }

    /// False if the item was certainly never added.
    pub fn contains(&self, item: &[u8]) -> bool {
        self.has(Hashes::of(item))
    }

    fn has(&self, item: Hashes) -> bool {
        // The later a layer, the more items it holds.
        self.layers().iter().rev().any(|layer| layer.contains(item))
    }

    /// Adds an item; true if it is new. An error has changed nothing.
    pub fn add(&mut self, item: &[u8]) -> Result<bool, Invalid> {
        let item = Hashes::of(item);
        if self.has(item) {
            return Ok(false);
        }
        let last = self.layers().last().ok_or(Invalid::Full)?.head();
        if last.items == last.capacity {
            self.push(self.0.growth.after(last)?)?;
        }
        self.0.layers.last_mut().ok_or(Invalid::Full)?.add(item);
        Ok(true)
    }

    #[cold]
    fn push(&mut self, head: LayerHead) -> Result<(), Invalid> {
        self.0.growth.admit(&head)?;
        let layer = Layer::new(head);
        self.0.memory += layer.memory();
        self.0.layers.reserve_exact(1);
        self.0.layers.push(layer);
        Ok(())
    }

    /// Bytes of the layers that so many new items would open.
    pub fn bytes_opened(&self, items: u64) -> u64 {
        self.layers().last().map_or(0, |last| self.0.growth.foresee(*last.head(), items).0)
    }

    /// Whether so many new items would take it beyond the limit of bytes or of layers.
    pub fn would_outgrow(&self, items: u64) -> bool {
        let refusal =
            self.layers().last().and_then(|last| self.0.growth.foresee(*last.head(), items).1.err());
        refusal.is_some_and(|reason| reason != Invalid::Full)
    }

    /// For an offset that counts through all layers' bytes: the layer, and the offset in it.
    fn locate(&self, mut offset: usize) -> Option<(usize, usize)> {
        for (nth, layer) in self.layers().iter().enumerate() {
            let Some(beyond) = offset.checked_sub(layer.head().bytes()) else { return Some((nth, offset)) };
            offset = beyond;
        }
        None
    }

    /// At most so many bytes from such an offset on, all of one layer; none behind the last.
    pub fn chunk(&self, offset: usize, most: usize) -> Vec<u8> {
        let mut bytes = Vec::new();
        if let Some((nth, offset)) = self.locate(offset) {
            self.0.layers[nth].read(offset..offset.saturating_add(most), &mut bytes);
        }
        bytes
    }

    /// Overwrites such a chunk.
    pub fn load(&mut self, offset: usize, bytes: &[u8]) -> Result<(), Invalid> {
        let (nth, offset) = self.locate(offset).ok_or(Invalid::Chunk)?;
        if self.0.layers[nth].write(offset, bytes) { Ok(()) } else { Err(Invalid::Chunk) }
    }

    fn restore_layer(&mut self, mut label: &[u8], mut body: &[u8]) -> Result<(), Invalid> {
        let (options, expansion) = (read_u32(&mut label)?, read_u32(&mut label)?);
        let head = LayerHead::decode(&mut body)?;
        if self.is_empty() {
            self.0.growth = Growth::new(options, expansion)?;
        }
        let agrees = (options, expansion) == (self.0.growth.options, self.0.growth.expansion);
        if agrees && label.is_empty() && body.is_empty() { self.push(head) } else { Err(Invalid::Numbers) }
    }

    /// The part names its offset: a filter that has come in part may pass through a snapshot before the rest comes.
    fn restore_bits(&mut self, mut label: &[u8], body: &[u8]) -> Result<(), Malformed> {
        let offset = read_u32(&mut label)? as usize;
        let last = self.0.layers.last_mut().ok_or(Malformed)?;
        if label.is_empty() && last.write(offset, body) { Ok(()) } else { Err(Malformed) }
    }
}

impl Collection for Filter {
    fn type_name(&self) -> &'static str {
        "MBbloom--"
    }

    fn encoding(&self) -> &'static str {
        "raw"
    }

    fn len(&self) -> usize {
        self.layers().iter().map(Layer::parts).sum()
    }

    fn is_empty(&self) -> bool {
        self.layers().is_empty()
    }

    fn memory(&self) -> usize {
        let layers = if self.layers().len() > 1 { size_of_val(self.layers()) } else { 0 };
        size_of::<Chain>() + layers + self.0.memory
    }

    fn relocate(&mut self, from: usize, is_loose: &mut IsLoose<'_>) -> Option<usize> {
        if from == 0 {
            relocate_box(&mut self.0, std::mem::take, is_loose);
        }
        if from == 0 && self.0.layers.spilled() {
            let mut layers = std::mem::take(&mut self.0.layers).into_vec();
            relocate_vec(&mut layers, is_loose);
            self.0.layers = layers.into();
        }
        for layer in self.0.layers.iter_mut().skip(from).take(LAYERS_AT_ONCE) {
            layer.relocate(is_loose);
        }
        Some(from.saturating_add(LAYERS_AT_ONCE)).filter(|next| *next < self.0.layers.len())
    }

    fn write(&self, mut parts: Range<usize>, put: &mut dyn FnMut(&[u8], &[u8])) {
        let (mut label, mut body) = (Vec::new(), Vec::new());
        for layer in self.layers() {
            for part in parts.start..parts.end.min(layer.parts()) {
                if part == 0 {
                    label.push(LAYER);
                    put_u32(&mut label, self.0.growth.options);
                    put_u32(&mut label, self.0.growth.expansion);
                    layer.head().encode(&mut body);
                } else {
                    let offset = (part - 1) * PART_BYTES;
                    label.push(BITS);
                    put_u32(&mut label, offset as u32);
                    layer.read(offset..offset + PART_BYTES, &mut body);
                }
                put(&label, &body);
                label.clear();
                body.clear();
            }
            parts = parts.start.saturating_sub(layer.parts())..parts.end.saturating_sub(layer.parts());
        }
    }

    fn restore(&mut self, mut label: &[u8], body: &[u8]) -> Result<(), Malformed> {
        match take(&mut label)? {
            [LAYER] => self.restore_layer(label, body).map_err(|_| Malformed),
            [BITS] => self.restore_bits(label, body),
            _ => Err(Malformed),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::types::filter::head::{MAX_BYTES, MAX_LAYERS};

    type Part = (Vec<u8>, Vec<u8>);

    fn filled(head: Result<Head, Invalid>, items: u32) -> Filter {
        let mut filter = Filter::new(&head.unwrap()).unwrap();
        (0..items).for_each(|n| _ = filter.add(format!("item:{n}").as_bytes()).unwrap());
        filter
    }

    fn parts(filter: &Filter) -> Vec<Part> {
        let mut parts = Vec::new();
        filter.write(0..filter.parts(), &mut |one, other| parts.push((one.to_vec(), other.to_vec())));
        parts
    }

    fn restored(mut filter: Filter, parts: &[Part]) -> Filter {
        parts.iter().for_each(|(one, other)| filter.restore(one, other).unwrap());
        filter
    }

    #[test]
    fn the_bits_are_those_of_redis_and_the_parts_as_documented() {
        let mut filter = filled(Head::new(2, 0.01, 2, true), 0);
        let added = ["a", "hello world", "a"].map(|item| filter.add(item.as_bytes()));
        assert_eq!(added, [Ok(true), Ok(true), Ok(false)]);
        let numbers = [8, 64, 2, 0.005f64.to_bits(), 11.027753418256411f64.to_bits()].map(u64::to_le_bytes);
        let head = [numbers.as_flattened(), &[8, 0, 0, 0], &2u64.to_le_bytes(), &[0]].concat();
        let bits = vec![0x0a, 0x64, 0x80, 0x88, 0x22, 0x90, 0x01, 0x22];
        assert_eq!(parts(&filter), [(vec![0, 5, 0, 0, 0, 2, 0, 0, 0], head), (vec![1, 0, 0, 0, 0], bits)]);
    }

    #[test]
    fn no_item_is_lost_and_false_positives_stay_within_the_rate() {
        const PROBES: u32 = 60_000;
        for (capacity, error, expansion, items, layers) in [
            (10_000, 0.01, 2, 10_000, 1),
            (10_000, 0.001, 2, 10_000, 1),
            (2000, 0.01, 2, 20_000, 4),
            (3000, 0.1, 1, 10_500, 4),
        ] {
            let filter = filled(Head::new(capacity, error, expansion, true), items);
            assert_eq!(filter.layers().len(), layers);
            assert!((0..items).all(|n| filter.contains(format!("item:{n}").as_bytes())));
            let wrong = (0..PROBES).filter(|n| filter.contains(&n.to_le_bytes())).count();
            assert!(wrong as f64 <= error * f64::from(PROBES), "{wrong} at {error} in {layers} layers");
        }
    }

    #[test]
    fn every_prefix_of_the_parts_survives_a_snapshot_and_takes_the_rest() {
        let filter = filled(Head::new(800, 1e-9, 2, true), 2500);
        let all = parts(&filter);
        assert_eq!((filter.layers().len(), all.len()), (3, filter.len()));
        for count in 1..=all.len() {
            let prefix = restored(Filter::default(), &all[..count]);
            let mut whole = restored(Filter::default(), &parts(&prefix));
            filter.write(count..all.len(), &mut |one, other| whole.restore(one, other).unwrap());
            assert!(parts(&whole) == all && whole.memory() == filter.memory(), "after {count}");
        }
    }

    #[test]
    fn a_filter_that_cannot_grow_refuses_the_item_and_stays_as_it_is() {
        let full = |capacity, error, scales, layers| {
            let head = Head::new(capacity, error, 32_768, scales).unwrap();
            let layers = vec![LayerHead { items: capacity, ..head.layers[0] }; layers];
            Head { items: capacity * layers.len() as u64, layers, ..head }
        };
        for (head, reason) in [
            (full(1, 0.01, false, 1), Invalid::Full),
            (full(20_000, 0.01, true, 1), Invalid::TooLarge),
            (full(1, 0.01, true, MAX_LAYERS), Invalid::TooManyLayers),
            (full(1, 1e-323, true, 1), Invalid::TooManyLayers),
        ] {
            let mut filter = Filter::new(&head).unwrap();
            let before = parts(&filter);
            assert_eq!((filter.bytes_opened(u64::MAX), filter.add(b"new")), (0, Err(reason)));
            assert_eq!(parts(&filter), before);
        }
        assert_eq!(Head::decode(&full(1, 0.01, true, 2000).encode()), Err(Invalid::TooManyLayers));
        assert_eq!(Head::decode(&full(1 << 28, 0.01, true, 2).encode()), Err(Invalid::TooLarge));
        assert_eq!(Head::new(u64::MAX, 0.01, 2, true), Err(Invalid::TooLarge));
    }

    #[test]
    fn forged_heads_are_refused() {
        let forgeries: [fn(&mut Head); 12] = [
            |head| head.layers.clear(),
            |head| head.items = 1,
            |head| head.expansion = 0,
            |head| head.layers[0].hashes = 0,
            |head| head.layers[0].hashes = u32::MAX,
            |head| (head.layers[0].per_item, head.layers[0].hashes) = (f64::INFINITY, u32::MAX),
            |head| head.layers[0].error = f64::NAN,
            |head| head.layers[0].bits = 0,
            |head| head.layers[0].bits += 8,
            |head| head.layers[0].capacity = 0,
            |head| head.layers[0].capacity = 1000,
            |head| (head.items, head.layers[0].items) = (101, 101),
        ];
        let valid = Head::new(100, 0.01, 2, true).unwrap();
        for forge in forgeries {
            let mut head = valid.clone();
            forge(&mut head);
            assert_eq!(Head::decode(&head.encode()), Err(Invalid::Numbers), "{head:?}");
        }
        assert_eq!(Filter::new(&Head { options: 1, ..valid }).err(), Some(Invalid::Options));
    }

    #[test]
    fn memory_is_little_more_than_the_bits_and_growth_is_foreseen() {
        assert!(filled(Head::new(100, 0.01, 2, true), 100).memory() <= 144 + 144);
        let head = Head::new(1000, 0.01, 8, true);
        let (foreseen, filter) = (head.clone().unwrap().bytes_with(10_000), filled(head, 10_000));
        assert_eq!((filter.layers().len(), filter.head().bytes_with(0)), (3, foreseen));
        assert!((foreseen..foreseen * 102 / 100).contains(&(filter.memory() as u64)));
        let mut largest = Head::new(1, 0.01, 2, true).unwrap();
        largest.layers[0].bits = 8 * MAX_BYTES;
        let mut largest = filled(Ok(largest), 1);
        assert_eq!(largest.load(MAX_BYTES as usize - 1, &[7]), Ok(()));
        assert!(largest.contains(b"item:0") && largest.chunk(MAX_BYTES as usize - 1, 9) == [7]);
    }

    fn damage(bytes: &mut Vec<u8>, (at, byte): (usize, Option<u8>)) {
        let at = at % (bytes.len() + 1);
        match (bytes.get_mut(at), byte) {
            (Some(old), Some(byte)) => *old = byte,
            (None, Some(byte)) => bytes.push(byte),
            (_, None) => bytes.truncate(at),
        }
    }

    fn assert_usable(mut filter: Filter) {
        for item in 0..8 {
            assert_eq!(filter.add(&[item]).is_ok(), filter.contains(&[item]));
        }
        assert_eq!(Head::decode(&filter.head().encode()), Ok(filter.head()));
    }

    proptest! {
        #[test]
        fn a_damaged_head_is_refused_or_gives_a_usable_filter(items in 0..9u32, faults in vec(any::<(usize, Option<u8>)>(), 0..3)) {
            let mut bytes = filled(Head::new(2, 0.01, 2, true), items).head().encode();
            faults.iter().for_each(|fault| damage(&mut bytes, *fault));
            if let Ok(head) = Head::decode(&bytes) {
                prop_assert_eq!(head.encode(), bytes);
                assert_usable(Filter::new(&head).unwrap());
            } else {
                prop_assert!(!faults.is_empty());
            }
        }

        #[test]
        fn a_damaged_part_is_refused_or_gives_a_usable_filter(nth in 0..6usize, in_label: bool, fault: (usize, Option<u8>)) {
            let mut all = parts(&filled(Head::new(2, 0.01, 2, true), 9));
            damage(if in_label { &mut all[nth].0 } else { &mut all[nth].1 }, fault);
            let mut filter = Filter::default();
            let taken = all.iter().take_while(|(one, other)| filter.restore(one, other).is_ok()).count();
            prop_assert!(taken >= nth);
            if taken > 0 {
                assert_usable(filter);
            }
        }

        #[test]
        fn chunks_of_any_length_copy_a_filter(items in 0..60u32, most in 1..40usize) {
            let filter = filled(Head::new(7, 0.01, 2, true), items);
            let (mut copy, mut offset) = (Filter::new(&filter.head()).unwrap(), 0);
            while let chunk @ [_, ..] = &filter.chunk(offset, most)[..] {
                copy.load(offset, chunk).unwrap();
                prop_assert_eq!(copy.load(offset, &[0xff; 200]), Err(Invalid::Chunk));
                offset += chunk.len();
            }
            prop_assert_eq!(copy.load(offset, &[1]), Err(Invalid::Chunk));
            prop_assert_eq!(parts(&copy), parts(&filter));
        }
    }
}
