//! The requests that replace a key with a value. During an import nothing expires or is evicted, so they need no checks.

use slotcast_base::time::Millis;
use slotcast_keyspace::rdb::content::Content;
use slotcast_keyspace::rdb::dialect::Dialect;
use slotcast_keyspace::rdb::payload::Refused;
use slotcast_keyspace::rdb::skimmed::Skimmed;
use slotcast_keyspace::reclaim::uses::Past;
use slotcast_keyspace::types::document::root::Document;
use slotcast_keyspace::types::value::ValueRef;

use crate::client::failure::Failure;
use crate::client::large::sink::Sink;
use crate::client::large::staging::temporary_name;
use crate::client::large::{document, fill};
use crate::follow::rewrite::requests::Output;

/// Bytes of a value or a command above which it goes in slices. With the rest of its batch it fits the lowest `proto-max-bulk-len`.
pub const WHOLE_BYTES: usize = 1000 << 10;

/// All of a key but its value.
#[derive(Clone, Copy)]
pub struct Header<'a> {
    pub name: &'a [u8],
    pub deadline: Option<Millis>,
    pub past: Past,
}

impl<'a> Header<'a> {
    pub fn new(name: &'a [u8], deadline: Option<Millis>) -> Self {
        Self { name, deadline, past: Past::default() }
    }

    /// Redis's deadlines are signed, and no command sets one below 1.
    fn deadline_text(self) -> Option<String> {
        self.deadline.map(|deadline| (deadline as i64).max(1).to_string())
    }
}

/// From a decoded value.
pub(super) fn send_content(
    key: Header<'_>,
    content: &Content<'_>,
    out: &mut Output<'_>,
) -> Result<(), String> {
    if !content.is_in_memory() || content.size() > WHOLE_BYTES as u64 {
        return send_slices(key, content, out);
    }
    match (&content.last, key.past) {
        (ValueRef::Bytes(value), Past { idle: None, frequency: None }) => send_string(key, value, out),
        _ => send_restore(key, &content.dump(Dialect::Redis).map_err(Failure::from)?, out),
    }
}

/// From a string that fits one request.
pub(super) fn send_string(key: Header<'_>, value: &[u8], out: &mut Output<'_>) -> Result<(), String> {
    match key.deadline_text() {
        None => out.send([b"SET", key.name, value]),
        Some(deadline) => out.send([b"SET", key.name, value, b"PXAT", deadline.as_bytes()]),
    }
}

/// From what DUMP gives. The slices differ from run to run: a part ends by its memory, which depends on random hashes.
pub(super) fn send_payload(key: Header<'_>, payload: &[u8], out: &mut Output<'_>) -> Result<(), String> {
    if payload.len() <= WHOLE_BYTES {
        return send_restore(key, payload, out);
    }
    let name = key.name.escape_ascii();
    match Skimmed::of(payload) {
        Ok(value) => send_slices(key, &value.content(), out),
        Err(Refused::Foreign) => {
            Err(format!("the key {name}: its payload has an unknown version or a wrong checksum"))
        }
        Err(Refused::Unfit(why)) => Err(format!("the key {name}: {why}")),
    }
}

fn send_restore(key: Header<'_>, payload: &[u8], out: &mut Output<'_>) -> Result<(), String> {
    let deadline = key.deadline_text();
    let deadline = deadline.as_deref().unwrap_or("0").as_bytes();
    let (option, number) = match key.past {
        Past { idle: Some(idle), .. } => ("IDLETIME", idle.to_string()),
        Past { frequency: Some(frequency), .. } => ("FREQ", frequency.to_string()),
        _ => ("", String::new()),
    };
    let words = [
        b"RESTORE",
        key.name,
        deadline,
        payload,
        b"ABSTTL",
        b"REPLACE",
        option.as_bytes(),
        number.as_bytes(),
    ];
    out.send(&words[..words.len() - if option.is_empty() { 2 } else { 0 }])
}

/// The value grows under a temporary name, so readers see the old value until they see all of the new one.
fn send_slices(key: Header<'_>, content: &Content<'_>, out: &mut Output<'_>) -> Result<(), String> {
    let mut temporary = GrowingKey { name: temporary_name(key.name, "partial"), out };
    temporary.push("DEL", &[])?;
    fill(&mut temporary, content)?;
    if let Some(deadline) = key.deadline_text() {
        temporary.push("PEXPIREAT", &[deadline.as_bytes()])?;
    }
    Ok(temporary.push("RENAME", &[key.name])?)
}

/// Builds a document under its own name: RENAME would lose the key's deadline, which is not known here.
pub(super) fn send_document(name: &[u8], whole: &Document, out: &mut Output<'_>) -> Result<(), String> {
    Ok(document::fill(&mut GrowingKey { name: name.to_vec(), out }, whole.root())?)
}

struct GrowingKey<'a, 'e> {
    name: Vec<u8>,
    out: &'a mut Output<'e>,
}

impl Sink for GrowingKey<'_, '_> {
    fn dialect(&mut self) -> Result<Dialect, Failure> {
        Ok(self.out.target)
    }

    fn push(&mut self, command: &str, arguments: &[&[u8]]) -> Result<(), Failure> {
        let words =
            command.split(' ').map(str::as_bytes).chain([&self.name[..]]).chain(arguments.iter().copied());
        self.out.send(Vec::from_iter(words)).map_err(Failure::lasting)
    }
}
