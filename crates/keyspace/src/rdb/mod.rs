//! Keys and values as Redis writes them (RDB): what DUMP and RESTORE carry, and what `dump.rdb` consists of.
//!
//! Everything is read that Redis up to 8.10 and Valkey up to 9.2 write of our types, and what earlier ones wrote; written is one plain
//! form, which every Redis since 7.0 reads. So a value may come back in another encoding, never with other elements.
//!
//! A file may be damaged or made up: no length in it is believed before its bytes are there, and no room is taken
//! for more elements than have come. Where the bytes are kept, who may load them and which database is meant isn't known here.
//!
//! RESTORE is executed on every copy. Whoever lets more be read here has to see to it that no copy refuses what another
//! takes: that is a new version of what nodes write for one another ([`slotcast_base::version`]).

pub mod checksum;
mod compact;
pub mod content;
pub mod dialect;
pub mod file;
pub mod import_remark;
mod listpack;
mod lzf;
mod module;
pub mod payload;
pub mod skimmed;
mod source;
mod stream;
mod stream_extension;
mod template;
pub mod unfit;
pub mod valkey;
mod value;
