//! A file of keys (`dump.rdb`): its version, then keys with their values by database, then a checksum of all that.

use std::fs::File;
use std::io::{BufReader, Read};
use std::sync::Arc;

use slotcast_base::time::Millis;
use slotcast_base::version::NEWEST;

use crate::memory::record::Record;
use crate::rdb::checksum::Summed;
use crate::rdb::content::{Content, Place, Store, elements};
use crate::rdb::module::fields::skip_fields;
use crate::rdb::payload::{FUNCTIONS, VERSION, is_known, put_library};
use crate::rdb::source::{
    REMARK, Source, put_length, put_string, read_array, read_length, read_string, short_string,
};
use crate::rdb::stream_extension;
use crate::rdb::template::Templates;
use crate::rdb::unfit::Unfit;
use crate::rdb::value::{REDIS_8_10, VALKEY, kind, put_value, put_value_slice, read_value};
use crate::reclaim::uses::Past;
use crate::snapshot::item::Form;
use crate::types::value::Value;

/// The type of a string.
const STRING: u8 = 0;

// What an entry begins with that is no value's type.
const TEMPLATE: u8 = 242;
const KEY_REMARKS: u8 = 243;
const SLOT_SIZES: u8 = 244;
const MODULE: u8 = 247;
const IDLE: u8 = 248;
const FREQUENCY: u8 = 249;
const SIZES: u8 = 251;
const DEADLINE: u8 = 252;
const DEADLINE_SECONDS: u8 = 253;
const DATABASE: u8 = 254;
const END: u8 = 255;

// Valkey's meanings of two of these.
const INLINE_COMMAND: u8 = 242;
const SLOT_IMPORT: u8 = 243;

/// What a file begins with that Valkey has compressed as a whole. Large values could not be read from it a second time.
const COMPRESSED: &[u8] = b"VCS";

// The names of remarks: the release that has written a file, and since format 6 its format.
const RELEASE: &str = "slotcast-ver";
const FORMAT: &str = "slotcast-format";

/// A key and all that the file says of it.
#[derive(Debug)]
pub struct Key {
    /// The database it is in.
    pub database: u64,
    /// Its name.
    pub name: Vec<u8>,
    /// What it holds; may be empty, then the key is to be left out.
    pub value: Value,
    /// When it expires.
    pub deadline: Option<Millis>,
    /// What was remembered of its uses.
    pub past: Past,
    /// Where a large value is that was [skimmed](Reader::skimming); `value` is then only its last part.
    pub place: Option<Place>,
}

impl Key {
    /// All of its value, given the file that it was read from.
    pub fn content<'a>(&'a self, file: &'a File) -> Content<'a> {
        Content {
            last: self.value.as_ref(),
            stored: self.place.as_ref().map(|place| (Store::File(file), place)),
        }
    }

    /// Whether it has no elements, so that it is to be left out.
    pub fn is_empty(&self) -> bool {
        // No payload holds a field whose deadline is 0, and RESTORE refuses one without fields.
        let has_no_field = matches!(&self.value, Value::Hash(hash) if hash.count(0) == 0);
        self.place.is_none() && (has_no_field || self.value.is_spent())
    }
}

/// A key that holds a short string, in borrowed bytes.
pub struct ShortString<'a> {
    /// The database it is in.
    pub database: u64,
    /// Its name.
    pub name: &'a [u8],
    /// What it holds.
    pub value: &'a [u8],
    /// When it expires.
    pub deadline: Option<Millis>,
}

/// What a file holds.
#[derive(Debug)]
pub enum Item {
    /// A key.
    Key(Key),
    /// The source of a library of functions.
    Functions(Vec<u8>),
}

/// The server that has written a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Author {
    /// Redis of this major version.
    Redis(u16),
    /// Any Valkey.
    Valkey,
}

fn redis(version: &[u8]) -> Option<Author> {
    str::from_utf8(version).ok()?.split('.').next()?.parse().ok().map(Author::Redis)
}

/// Reads a file.
pub struct Reader<R> {
    from: Summed<BufReader<R>>,
    version: u16,
    templates: Arc<Templates>,
    database: u64,
    skims: bool,
    is_before_format_6: bool,
    author: Option<Author>,
}

impl<R: Read> Reader<R> {
    /// Reads its beginning.
    pub fn new(from: R) -> Result<Self, Unfit> {
        let mut from = Summed::new(BufReader::with_capacity(1 << 20, from));
        let head: [u8; 9] = read_array(&mut Source::new(&mut from, 0))?;
        let version = head.strip_prefix(b"REDIS").or(head.strip_prefix(b"VALKEY"));
        let version = version.and_then(|digits| std::str::from_utf8(digits).ok()?.parse().ok());
        match version {
            None if head.starts_with(COMPRESSED) => Err(Unfit::new(
                "Valkey has compressed it as a whole: run CONFIG SET rdbcompression yes there, then BGSAVE or \
                 BGREWRITEAOF, and load the result",
            )),
            None => Err(Unfit::new("it is no RDB file")),
            Some(version) if !is_known(version, NEWEST) => {
                Err(Unfit::new(format!("it is of version {version}, which isn't known here")))
            }
            Some(version) => Ok(Self {
                from,
                version,
                templates: Arc::default(),
                database: 0,
                skims: false,
                is_before_format_6: false,
                author: head.starts_with(b"VALKEY").then_some(Author::Valkey),
            }),
        }
    }

    /// Has it check large values part by part and keep only their [`Place`], so that it needs little memory.
    pub fn skimming(self) -> Self {
        Self { skims: true, ..self }
    }

    /// Whether the remarks so far show a slotcast of a format before 6.
    pub fn is_before_format_6(&self) -> bool {
        self.is_before_format_6
    }

    /// Who has written the file, if its remarks so far tell.
    pub fn author(&self) -> Option<Author> {
        self.author
    }

    /// Bytes that were read.
    pub fn position(&self) -> u64 {
        self.from.count
    }

    /// Passes on the short strings that come next and are in memory, without an allocation for each. [`Reader::item`] reads on from there.
    pub fn short_strings<E>(
        &mut self,
        mut take: impl FnMut(ShortString<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let (mut rest, mut name, mut value) = (self.from.buffered(), Vec::new(), Vec::new());
        loop {
            let (deadline, behind) = match rest.split_first_chunk::<9>() {
                Some(([DEADLINE, time @ ..], behind)) => (Some(Millis::from_le_bytes(*time)), behind),
                _ => (None, rest),
            };
            let Some(mut behind) = behind.strip_prefix(&[STRING]) else { break };
            let Some(name) = short_string(&mut behind, &mut name) else { break };
            let Some(value) = short_string(&mut behind, &mut value) else { break };
            take(ShortString { database: self.database, name, value, deadline })?;
            rest = behind;
        }
        let count = self.from.buffered().len() - rest.len();
        self.from.consume(count);
        Ok(())
    }

    /// The next thing in it; none: it has ended, and is whole.
    pub fn item(&mut self) -> Result<Option<Item>, Unfit> {
        let (mut deadline, mut past) = (None, Past::default());
        let mut extension = None;
        loop {
            let from = &mut Source::new(&mut self.from, u64::MAX);
            let [kind] = read_array(from)?;
            match kind {
                DEADLINE => deadline = Some(Millis::from_le_bytes(read_array(from)?)),
                DEADLINE_SECONDS => {
                    deadline = Some(Millis::from(u32::from_le_bytes(read_array(from)?)) * 1000);
                }
                IDLE => past.idle = Some(read_length(from)?),
                FREQUENCY => past.frequency = Some(read_array::<1>(from)?[0]),
                DATABASE => self.database = read_length(from)?,
                SIZES => _ = (read_length(from)?, read_length(from)?),
                SLOT_SIZES => _ = (read_length(from)?, read_length(from)?, read_length(from)?),
                REMARK => match (read_string(from)?, read_string(from)?) {
                    (name, _) if name == RELEASE.as_bytes() => self.is_before_format_6 = true,
                    (name, _) if name == FORMAT.as_bytes() => self.is_before_format_6 = false,
                    (name, value) if name == stream_extension::NAME => extension = Some(value),
                    (name, _) if name == b"valkey-ver" => self.author = Some(Author::Valkey),
                    (name, version) if name == b"redis-ver" => self.author = self.author.or(redis(&version)),
                    _ => {}
                },
                FUNCTIONS => return Ok(Some(Item::Functions(read_string(from)?))),
                MODULE => {
                    let _ = (read_length(from)?, read_length(from)?, read_length(from)?);
                    skip_fields(from)?;
                }
                KEY_REMARKS if self.version < VALKEY => {
                    for _ in 0..read_length(from)? {
                        read_array::<4>(from)?;
                        skip_fields(from)?;
                    }
                }
                TEMPLATE if (REDIS_8_10..VALKEY).contains(&self.version) => {
                    Arc::make_mut(&mut self.templates).read(from)?;
                }
                INLINE_COMMAND if self.version > VALKEY => {
                    return Err(Unfit::new(
                        "it has commands between its keys: load a file that BGSAVE has written",
                    ));
                }
                SLOT_IMPORT => {
                    return Err(Unfit::new(
                        "Valkey wrote it during a slot migration: try again when that has ended",
                    ));
                }
                END => return self.end(),
                kind => {
                    let name = read_string(from)?;
                    let (value, place) = self.value(kind, extension).map_err(|Unfit(why)| {
                        Unfit::new(format!("the key {}: {why}", name.escape_ascii()))
                    })?;
                    let database = self.database;
                    return Ok(Some(Item::Key(Key { database, name, value, deadline, past, place })));
                }
            }
        }
    }

    fn value(&mut self, kind: u8, extension: Option<Vec<u8>>) -> Result<(Value, Option<Place>), Unfit> {
        let (version, start, mut earlier) = (self.version, self.position(), 0);
        let templates = &self.templates;
        let count = &mut |part: Value| {
            earlier += elements(&part.as_ref());
            Ok(())
        };
        let mut value = match self.skims {
            true => read_value(kind, version, templates, &mut Source::in_parts(&mut self.from, count))?,
            false => read_value(kind, version, templates, &mut Source::new(&mut self.from, u64::MAX))?,
        };
        stream_extension::apply(extension.as_deref(), &mut value)?;
        let bytes = start..self.position();
        Ok((
            value,
            (earlier > 0).then(|| Place {
                kind,
                version,
                templates: templates.clone(),
                bytes,
                earlier,
                extension,
            }),
        ))
    }

    /// Compares the checksum: there is none before version 5, and zero stands for none.
    fn end(&mut self) -> Result<Option<Item>, Unfit> {
        if self.version >= 5 {
            let is = self.from.sum.get();
            let said = u64::from_le_bytes(read_array(&mut Source::new(&mut self.from, 0))?);
            if said != 0 && said != is {
                return Err(Unfit::new("its checksum is wrong: some of its bytes are not what they were"));
            }
        }
        Ok(None)
    }
}

/// How records are written for such a file; scripts that aren't functions are not in it, as in Redis.
pub const RECORDS: Form = Form {
    slot: |_, _, _| {},
    record: put_record,
    slice: put_slice,
    functions: put_library,
    script: |_, _, _| {},
};

/// See [`Form::slice`]. Nothing else may come between the slices of a record.
fn put_slice(record: &Record, first: usize, bytes: usize, out: &mut Vec<u8>) -> Option<usize> {
    let value = record.value();
    if first == 0 {
        stream_extension::put(out, &value);
        put_key(out, record.key(), record.expires_at(), kind(&value));
    }
    put_value_slice(out, &value, first, bytes)
}

/// Appends the beginning of a file.
pub fn put_head(out: &mut Vec<u8>, now: Millis) {
    out.extend_from_slice(format!("REDIS{VERSION:04}").as_bytes());
    let (time, format) = ((now / 1000).to_string(), NEWEST.to_string());
    for (name, remark) in [(RELEASE, env!("CARGO_PKG_VERSION")), ("ctime", &time), (FORMAT, &format)] {
        out.push(REMARK);
        put_string(out, name.as_bytes());
        put_string(out, remark.as_bytes());
    }
}

/// Appends the beginning of a database with about so many keys, of which so many expire.
pub fn put_database(out: &mut Vec<u8>, number: u64, keys: u64, volatile: u64) {
    out.push(DATABASE);
    put_length(out, number);
    out.push(SIZES);
    put_length(out, keys);
    put_length(out, volatile);
}

/// Appends a key of the database put before.
pub fn put_record(record: &Record, out: &mut Vec<u8>) {
    let value = record.value();
    stream_extension::put(out, &value);
    put_key(out, record.key(), record.expires_at(), kind(&value));
    put_value(out, &value);
}

/// Appends what stands in front of a value of this type.
pub(super) fn put_key(out: &mut Vec<u8>, name: &[u8], deadline: Option<Millis>, kind: u8) {
    if let Some(deadline) = deadline {
        out.push(DEADLINE);
        out.extend_from_slice(&deadline.to_le_bytes());
    }
    out.push(kind);
    put_string(out, name);
}

/// What stands behind the last key; the checksum of the whole file, this included, follows.
pub const LAST: [u8; 1] = [END];

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::rdb::checksum::checksum;
    use crate::types::hash::Hash;
    use crate::types::value::Typed;

    fn file() -> Vec<u8> {
        let mut out = Vec::new();
        put_head(&mut out, 1_700_000_000_000);
        put_database(&mut out, 0, 2, 1);
        put_record(&Record::inline(b"a", b"value", Some(77)), &mut out);
        let mut hash = Hash::default();
        hash.set(b"f", b"12345", 0);
        put_record(&Record::of(b"10", hash.into_value(), None), &mut out);
        put_database(&mut out, 3, 1, 0);
        put_record(&Record::inline(b"b", b"", None), &mut out);
        out.extend_from_slice(&LAST);
        let sum = checksum(&out);
        out.extend_from_slice(&sum.to_le_bytes());
        out
    }

    /// The keys' names with their databases, deadlines and types.
    fn read(bytes: &[u8]) -> Result<Vec<String>, Unfit> {
        let mut reader = Reader::new(bytes)?;
        let mut read = Vec::new();
        while let Some(item) = reader.item()? {
            read.push(match item {
                Item::Functions(source) => format!("functions {}", source.escape_ascii()),
                Item::Key(Key { database, name, value, deadline, past, .. }) => {
                    format!(
                        "{database} {} {deadline:?} {:?} {}",
                        name.escape_ascii(),
                        past.idle,
                        value.as_ref().type_name()
                    )
                }
            });
        }
        Ok(read)
    }

    #[test]
    fn what_is_written_is_read() {
        assert_eq!(
            read(&file()),
            Ok(vec![
                "0 a Some(77) None string".into(),
                "0 10 None None hash".into(),
                "3 b None None string".into(),
            ])
        );
    }

    #[test]
    fn short_strings_count_for_the_checksum() {
        let mut bytes = b"REDIS0011\xfe\x03".to_vec();
        for (name, deadline) in [(b"a", None), (b"b", Some(77)), (b"7", None)] {
            put_record(&Record::inline(name, b"v", deadline), &mut bytes);
        }
        bytes.push(END);
        bytes.extend(checksum(&bytes).to_le_bytes());
        let (mut reader, mut read) = (Reader::new(&bytes[..]).unwrap(), Vec::new());
        while reader.item().unwrap().is_some() {
            let take = |key: ShortString<'_>| {
                read.push((key.database, [key.name, key.value].concat(), key.deadline));
                Ok::<_, ()>(())
            };
            reader.short_strings(take).unwrap();
        }
        assert_eq!(read, [(3, b"bv".to_vec(), Some(77)), (3, b"7v".to_vec(), None)]);
    }

    #[test]
    fn what_is_of_no_use_here_is_passed_over() {
        let mut bytes = b"REDIS0013".to_vec();
        bytes.extend_from_slice(b"\xfa\x03abc\xc0\x07"); // a remark
        bytes.extend_from_slice(b"\xf7\x01\x02\x01\x02\x05\x05\x02xy\x04\0\0\0\0\0\0\0\0\x00"); // a module's
        bytes.extend_from_slice(b"\xf5\x05#!lua");
        bytes.extend_from_slice(
            b"\xf4\x01\x02\x03\xfd\x01\0\0\0\xf9\x07\xf8\x05\xf3\x01\0\0\0\0\x02\x09\x00\0\x01k\x01v",
        );
        bytes.extend_from_slice(b"\xff\0\0\0\0\0\0\0\0");
        assert_eq!(read(&bytes), Ok(vec!["functions #!lua".into(), "0 k Some(1000) Some(5) string".into()]));
    }

    #[test]
    fn a_refusal_says_why() {
        let why = |bytes: &[u8]| read(bytes).unwrap_err().0;
        assert_eq!(why(b"<html></html>"), "it is no RDB file");
        assert_eq!(why(b"REDIS0099"), "it is of version 99, which isn't known here");
        assert_eq!(
            why(b"REDIS0011\x07\x01k\x00"),
            "the key k: it is of a module's type, AAAAAAAAA, which slotcast lacks"
        );
        assert!(why(&file()[..60]).ends_with("it ends too early"));
        let mut changed = file();
        let at = changed.windows(5).position(|bytes| bytes == b"value").unwrap();
        changed[at] = b'V';
        assert!(why(&changed).starts_with("its checksum is wrong"));
    }

    proptest! {
        #[test]
        fn a_damaged_file_is_refused(at: prop::sample::Index, byte in 1..=255u8, cut: prop::sample::Index) {
            let whole = file();
            let mut changed = whole.clone();
            changed[at.index(whole.len())] ^= byte;
            prop_assert!(read(&changed).is_err());
            prop_assert!(read(&whole[..cut.index(whole.len())]).is_err());
        }
    }
}
