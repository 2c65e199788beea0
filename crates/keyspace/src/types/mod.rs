//! What a key may hold, one type a file.

pub mod collection;
pub mod consumer_group;
pub mod document;
pub mod element;
#[cfg(test)]
pub(crate) mod examples;
pub mod filter;
pub mod hash;
pub mod list;
pub mod producers;
pub mod set;
pub mod sorted_set;
pub mod stream;
pub mod stream_block;
mod stream_parts;
pub mod value;
