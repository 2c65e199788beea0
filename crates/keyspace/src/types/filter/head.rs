//! The numbers that describe a filter and its layers: how they are computed, which are valid, and their bytes.

use std::fmt;

use slotcast_base::codec::{Malformed, put_u32, read_u32, take};

/// Bytes of all layers' bits. A larger filter is refused, and so is the item that would make one larger.
pub const MAX_BYTES: u64 = 512 << 20;
/// Layers of a filter, refused in the same way.
pub const MAX_LAYERS: usize = 1024;
/// Bytes of a layer's bits in one part of a snapshot.
pub const PART_BYTES: usize = 4096;
/// Far beyond what fits into [`MAX_BYTES`] at any useful error rate. It keeps sums over the layers from overflowing.
const MAX_CAPACITY: u64 = 1 << 48;

/// Redis's options of a filter that adds layers: 64-bit hashes, and sizes that are not rounded to powers of two.
pub const SCALING: u32 = 5;
/// The same for one that does not.
pub const NONSCALING: u32 = 13;

// Sizes must equal Redis's, so these have its 15 digits and not the nearest doubles.
#[allow(clippy::approx_constant)]
const LN_2: f64 = 0.693_147_180_559_945;
const LN_2_SQUARED: f64 = 0.480_453_013_918_201;
/// By how much another machine's logarithm may make `per_item` differ from ours.
const TOLERANCE: f64 = 1e-6;

/// Why a filter cannot be made or changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Invalid {
    /// It places its bits in another way.
    Options,
    /// Its head is cut short, or its numbers contradict each other.
    Numbers,
    /// See [`MAX_BYTES`].
    TooLarge,
    /// See [`MAX_LAYERS`]; or the error rate cannot be halved again.
    TooManyLayers,
    /// It does not scale, and holds its capacity.
    Full,
    /// Bytes to load do not lie within one layer.
    Chunk,
}

impl Invalid {
    /// The reason in words.
    pub fn text(self) -> &'static str {
        match self {
            Invalid::Options => "filter has unsupported options",
            Invalid::Numbers => "filter has invalid parameters",
            Invalid::TooLarge => "filter would exceed 512 MiB",
            Invalid::TooManyLayers => "filter has reached its maximum number of layers",
            Invalid::Full => "non scaling filter is full",
            Invalid::Chunk => "invalid offset - the chunk does not lie within one layer",
        }
    }
}

impl fmt::Display for Invalid {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.text())
    }
}

impl From<Malformed> for Invalid {
    fn from(_: Malformed) -> Self {
        Invalid::Numbers
    }
}

/// A layer without its bits.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct LayerHead {
    /// Items that it takes.
    pub capacity: u64,
    /// Its rate of false positives when it is full.
    pub error: f64,
    /// Bits that an item sets.
    pub hashes: u32,
    /// Bits for each item of its capacity.
    pub per_item: f64,
    /// Its size, a multiple of 64.
    pub bits: u64,
    /// Items that it has taken.
    pub items: u64,
}

/// By `libm`, which gives the same result on every replica.
fn bits_per_item(error: f64) -> f64 {
    -libm::log(error) / LN_2_SQUARED
}

fn hashes_for(per_item: f64) -> u32 {
    (per_item * LN_2).ceil() as u32
}

fn read_u64(from: &mut &[u8]) -> Result<u64, Malformed> {
    take(from).map(u64::from_le_bytes)
}

impl LayerHead {
    /// An empty layer, yet to be checked.
    fn new(capacity: u64, error: f64) -> Self {
        let per_item = bits_per_item(error);
        let bits = ((capacity as f64 * per_item) as u64).clamp(1, 1 << 63).next_multiple_of(64);
        Self { capacity, error, hashes: hashes_for(per_item), per_item, bits, items: 0 }
    }

    /// Bytes of its bits.
    pub fn bytes(&self) -> usize {
        (self.bits / 8) as usize
    }

    /// The error rate decides the number of hashes, so no layer has more than the smallest double gives: about 1,075.
    fn check(&self, room: u64) -> Result<(), Invalid> {
        let rates_agree = self.error > 0.0
            && self.error < 1.0
            && (self.per_item - bits_per_item(self.error)).abs() <= TOLERANCE
            && self.hashes == hashes_for(self.per_item).max(1);
        if rates_agree && self.bits / 8 > room {
            return Err(Invalid::TooLarge);
        }
        let sizes_agree = self.bits.is_multiple_of(64)
            && self.bits >= ((self.capacity as f64 * self.per_item) as u64).max(1)
            && (1..=MAX_CAPACITY).contains(&self.capacity)
            && self.items <= self.capacity;
        if rates_agree && sizes_agree { Ok(()) } else { Err(Invalid::Numbers) }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let numbers = [self.bits / 8, self.bits, self.items, self.error.to_bits(), self.per_item.to_bits()];
        out.extend_from_slice(numbers.map(u64::to_le_bytes).as_flattened());
        put_u32(out, self.hashes);
        out.extend_from_slice(&self.capacity.to_le_bytes());
        out.push(0);
    }

    pub(super) fn decode(from: &mut &[u8]) -> Result<Self, Malformed> {
        let (bytes, bits, items) = (read_u64(from)?, read_u64(from)?, read_u64(from)?);
        let (error, per_item) = (f64::from_bits(read_u64(from)?), f64::from_bits(read_u64(from)?));
        let (hashes, capacity) = (read_u32(from)?, read_u64(from)?);
        if take(from)? != [0] || bytes != bits / 8 {
            return Err(Malformed);
        }
        Ok(Self { capacity, error, hashes, per_item, bits, items })
    }
}

/// How a filter grows, and how far it has come towards the limits. Every layer passes [`Growth::admit`], wherever it comes from.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Growth {
    pub options: u32,
    pub expansion: u32,
    layers: u32,
    bytes: u32,
}

impl Growth {
    pub fn new(options: u32, expansion: u32) -> Result<Self, Invalid> {
        match (options, expansion) {
            (SCALING, 0) => Err(Invalid::Numbers),
            (SCALING | NONSCALING, _) => Ok(Self { options, expansion, layers: 0, bytes: 0 }),
            _ => Err(Invalid::Options),
        }
    }

    /// Counts a further layer, unless it is invalid or beyond the limits.
    pub fn admit(&mut self, layer: &LayerHead) -> Result<(), Invalid> {
        if self.layers as usize == MAX_LAYERS {
            return Err(Invalid::TooManyLayers);
        }
        layer.check(MAX_BYTES - u64::from(self.bytes))?;
        self.layers += 1;
        self.bytes += layer.bytes() as u32;
        Ok(())
    }

    /// The layer that follows a full one, yet to be admitted.
    pub fn after(&self, last: &LayerHead) -> Result<LayerHead, Invalid> {
        match last.error / 2.0 {
            _ if self.options == NONSCALING => Err(Invalid::Full),
            0.0 => Err(Invalid::TooManyLayers),
            error => Ok(LayerHead::new(last.capacity.saturating_mul(self.expansion.into()), error)),
        }
    }

    /// Bytes of the layers that so many new items open behind `last`, and whether all find room.
    pub fn foresee(mut self, mut last: LayerHead, mut items: u64) -> (u64, Result<(), Invalid>) {
        let before = self.bytes;
        let mut open = || {
            while items > last.capacity - last.items {
                items -= last.capacity - last.items;
                last = self.after(&last)?;
                self.admit(&last)?;
            }
            Ok(())
        };
        let outcome = open();
        (u64::from(self.bytes - before), outcome)
    }
}

/// A filter without its bits.
#[derive(Clone, Debug, PartialEq)]
pub struct Head {
    /// Items of all layers.
    pub items: u64,
    /// [`SCALING`] or [`NONSCALING`].
    pub options: u32,
    /// A layer's capacity as a multiple of the one before. Redis stores it for a filter that does not scale too.
    pub expansion: u32,
    /// The oldest first.
    pub layers: Vec<LayerHead>,
}

impl Head {
    /// An empty filter. If it scales, its layers get a half, a quarter and so on of the error rate, which add up to no more than it.
    pub fn new(capacity: u64, error: f64, expansion: u32, scales: bool) -> Result<Self, Invalid> {
        let (options, error) = if scales { (SCALING, error / 2.0) } else { (NONSCALING, error) };
        let head = Self { items: 0, options, expansion, layers: vec![LayerHead::new(capacity, error)] };
        head.check().map(|_| head)
    }

    pub(super) fn check(&self) -> Result<Growth, Invalid> {
        let mut growth = Growth::new(self.options, self.expansion)?;
        self.layers.iter().try_for_each(|layer| growth.admit(layer))?;
        let items: u64 = self.layers.iter().map(|layer| layer.items).sum();
        if self.layers.is_empty() || items != self.items { Err(Invalid::Numbers) } else { Ok(growth) }
    }

    /// Bytes of such a filter's bits once it has taken so many new items; 0 if it is invalid.
    pub fn bytes_with(&self, items: u64) -> u64 {
        let (Ok(growth), Some(last)) = (self.check(), self.layers.last()) else { return 0 };
        u64::from(growth.bytes) + growth.foresee(*last, items).0
    }

    /// The first chunk of BF.SCANDUMP.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = self.items.to_le_bytes().to_vec();
        for number in [self.layers.len() as u32, self.options, self.expansion] {
            put_u32(&mut out, number);
        }
        self.layers.iter().for_each(|layer| layer.encode(&mut out));
        out
    }

    /// Reads and checks such a chunk.
    pub fn decode(mut bytes: &[u8]) -> Result<Self, Invalid> {
        let from = &mut bytes;
        let (items, count) = (read_u64(from)?, read_u32(from)? as usize);
        let (options, expansion) = (read_u32(from)?, read_u32(from)?);
        // One layer beyond the limit is enough for the check to refuse it.
        let layers = (0..count.min(MAX_LAYERS + 1)).map(|_| LayerHead::decode(from));
        let head = Self { items, options, expansion, layers: layers.collect::<Result<_, _>>()? };
        head.check()?;
        if from.is_empty() { Ok(head) } else { Err(Invalid::Numbers) }
    }
}
