//! A Bloom filter as Redis stores it: its numbers, and then each layer's numbers around its bits.

use crate::rdb::module::fields::{
    put_double, put_end, put_string_head, put_unsigned, read_double, read_string_field, read_unsigned,
};
use crate::rdb::module::id::TypeId;
use crate::rdb::source::{Source, put_length};
use crate::rdb::unfit::Unfit;
use crate::types::filter::Filter;
use crate::types::filter::head::{Head, Invalid, LayerHead, MAX_BYTES, MAX_LAYERS};

fn refusal(why: Invalid) -> Unfit {
    Unfit::new(format!("it is a Bloom filter that cannot be loaded: {why}"))
}

/// The filter is made only when all its bits have come.
pub(super) fn read(from: &mut Source<'_>) -> Result<Filter, Unfit> {
    let (items, count) = (read_unsigned(from)?, read_unsigned::<usize>(from)?);
    let mut head =
        Head { items, options: read_unsigned(from)?, expansion: read_unsigned(from)?, layers: Vec::new() };
    if count > MAX_LAYERS {
        return Err(refusal(Invalid::TooManyLayers));
    }
    let (mut bitmaps, mut offset) = (Vec::new(), 0);
    for _ in 0..count {
        let (layer, bitmap) = read_layer(from, MAX_BYTES.saturating_sub(offset as u64))?;
        head.layers.push(layer);
        bitmaps.push((offset, bitmap));
        offset += layer.bytes();
    }
    let mut filter = Filter::new(&head).map_err(refusal)?;
    bitmaps.into_iter().try_for_each(|(offset, bitmap)| filter.load(offset, &bitmap)).map_err(refusal)?;
    Ok(filter)
}

fn read_layer(from: &mut Source<'_>, most: u64) -> Result<(LayerHead, Vec<u8>), Unfit> {
    let (capacity, error, hashes) = (read_unsigned(from)?, read_double(from)?, read_unsigned(from)?);
    let (per_item, bits) = (read_double(from)?, read_unsigned(from)?);
    // Early filters have a power of two as their size, and its exponent here.
    if read_unsigned::<u64>(from)? != 0 {
        return Err(refusal(Invalid::Options));
    }
    let bitmap = read_string_field(from, most)?.ok_or_else(|| refusal(Invalid::TooLarge))?;
    if bitmap.len() as u64 * 8 != bits {
        return Err(refusal(Invalid::Numbers));
    }
    Ok((LayerHead { capacity, error, hashes, per_item, bits, items: read_unsigned(from)? }, bitmap))
}

/// Appends a filter from byte `first` of its bits on, until `out` has about so many bytes. Returns the byte to go on with.
pub fn put_filter_slice(out: &mut Vec<u8>, filter: &Filter, first: usize, until: usize) -> Option<usize> {
    if first == 0 {
        let Head { items, options, expansion, layers } = filter.head();
        put_length(out, TypeId::FILTER.0);
        for number in [items, layers.len() as u64, options.into(), expansion.into()] {
            put_unsigned(out, number);
        }
    }
    let mut offset = 0;
    for layer in filter.layers() {
        let (start, len) = (first.saturating_sub(offset), layer.head().bytes());
        if start == 0 {
            put_layer_head(out, layer.head());
        }
        if start < len {
            let end = start + until.saturating_sub(out.len()).clamp(1, len - start);
            layer.read(start..end, out);
            if end < len {
                return Some(offset + end);
            }
            put_unsigned(out, layer.head().items);
        }
        offset += len;
    }
    put_end(out);
    None
}

fn put_layer_head(out: &mut Vec<u8>, head: &LayerHead) {
    put_unsigned(out, head.capacity);
    put_double(out, head.error);
    put_unsigned(out, head.hashes.into());
    put_double(out, head.per_item);
    put_unsigned(out, head.bits);
    put_unsigned(out, 0);
    put_string_head(out, head.bytes());
}
