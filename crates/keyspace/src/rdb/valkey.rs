//! Rewrites a file in Valkey 9's [dialect](crate::rdb::dialect). Its version then differs too, so Redis refuses all of it.

use std::fs::File;
use std::io::{self, BufWriter, Write};

use crate::rdb::checksum::Summed;
use crate::rdb::file::{Item, Key, LAST, Reader, put_database, put_key};
use crate::rdb::payload::put_library;
use crate::rdb::source::put_length;
use crate::rdb::stream_extension;
use crate::rdb::value::{VALKEY, VALKEY_HASH, kind, put_valkey_fields, put_value};
use crate::types::value::{Value, ValueRef};

/// Types up to this one mean the same to Redis and Valkey.
const LAST_SHARED_KIND: u8 = 21;

/// Writes the keys and functions of `file`, which must be at its start.
pub fn rewrite(file: &File, to: impl Write) -> io::Result<()> {
    let (mut reader, mut to) = (Reader::new(file)?.skimming(), Summed::new(BufWriter::new(to)));
    write!(to, "VALKEY{VALKEY:03}")?;
    let mut database = None;
    while let Some(item) = reader.item()? {
        match item {
            Item::Functions(text) => put(&mut to, |out| put_library(&text, out))?,
            Item::Key(key) => {
                if database.replace(key.database) != Some(key.database) {
                    put(&mut to, |out| put_database(out, key.database, 0, 0))?;
                }
                rewrite_key(&key, file, &mut to)?;
            }
        }
    }
    to.write_all(&LAST)?;
    to.write_all(&to.sum.get().to_le_bytes())?;
    to.flush()
}

fn put(to: &mut impl Write, fill: impl FnOnce(&mut Vec<u8>)) -> io::Result<()> {
    let mut bytes = Vec::new();
    fill(&mut bytes);
    to.write_all(&bytes)
}

fn rewrite_key(key: &Key, file: &File, to: &mut impl Write) -> io::Result<()> {
    let old_kind = key.place.as_ref().map_or_else(|| kind(&key.value.as_ref()), |place| place.kind);
    let put_whole = |value: &Value, out: &mut Vec<u8>| {
        put_key(out, &key.name, key.deadline, kind(&value.as_ref()));
        put_value(out, &value.as_ref());
    };
    put(to, |out| stream_extension::put(out, &key.value.as_ref()))?;
    match (&key.value, &key.place) {
        (Value::Hash(_), _) if old_kind > LAST_SHARED_KIND => {
            let content = key.content(file);
            put(to, |out| put_key(out, &key.name, key.deadline, VALKEY_HASH))?;
            put(to, |out| put_length(out, content.elements() as u64))?;
            content.each(|part| {
                let ValueRef::Collection(part) = part else { return Ok(()) };
                let Value::Hash(hash) = &**part else { return Ok(()) };
                put(to, |out| put_valkey_fields(out, hash))
            })
        }
        (value, None) => put(to, |out| put_whole(value, out)),
        (_, Some(place)) if old_kind <= LAST_SHARED_KIND => {
            put(to, |out| put_key(out, &key.name, key.deadline, old_kind))?;
            io::copy(&mut place.open(file), to).map(drop)
        }
        // A stream as Redis 8 writes it.
        (_, Some(place)) => {
            let value = place.whole(file)?;
            put(to, |out| put_whole(&value, out))
        }
    }
}
