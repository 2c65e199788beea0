//! Values: each type read in every encoding it has had, and written in one, that of Redis 7.0 without packing.

use slotcast_base::time::Millis;
use slotcast_wire::number::parse_f64;

use crate::rdb::compact::{read_intset, read_ziplist, read_zipmap};
use crate::rdb::listpack::{Element, read_listpack};
use crate::rdb::module::document::put_document_slice;
use crate::rdb::module::filter::put_filter_slice;
use crate::rdb::module::read_module_value;
use crate::rdb::source::{
    Source, put_length, put_string, read_array, read_bytes, read_length, read_string, read_string_value,
};
use crate::rdb::stream::{PLAIN_STREAM, put_stream, put_stream_slice, read_stream};
use crate::rdb::template::Templates;
use crate::rdb::unfit::Unfit;
use crate::types::collection::Collection;
use crate::types::element;
use crate::types::hash::{Hash, MAX_DEADLINE};
use crate::types::list::{End, List};
use crate::types::set::Set;
use crate::types::sorted_set::SortedSet;
use crate::types::value::{Typed, Value, ValueRef};

/// Versions from here on are Valkey's own; those between Redis 7.2's and these are Redis's.
pub const VALKEY: u16 = 80;
/// The version of Redis 8.8.
pub const REDIS_8_8: u16 = 14;
/// That of Redis 8.10.
pub const REDIS_8_10: u16 = 15;
/// That of Valkey 9.2.
pub const VALKEY_9_2: u16 = 81;

/// The type of all values that Redis keeps in modules.
pub const MODULE_VALUE: u8 = 7;

/// The value behind its type's number. `version`: of the format, since Redis and Valkey use some numbers for different things.
pub fn read_value(
    kind: u8,
    version: u16,
    templates: &Templates,
    from: &mut Source<'_>,
) -> Result<Value, Unfit> {
    Ok(match kind {
        0 => Value::Bytes(read_string_value(from)?),
        1 => read_each(from, |from, list: &mut List| {
            list.push(End::Right, &read_string(from)?);
            Ok(())
        })?,
        2 => read_each(from, |from, set| add(set, &read_string(from)?))?,
        3 => read_each(from, |from, set| rank(set, &read_string(from)?, read_old_score(from)?))?,
        4 => read_each(from, |from, hash| fill(hash, &read_string(from)?, &read_string(from)?, None))?,
        5 => read_each(from, |from, set| {
            rank(set, &read_string(from)?, f64::from_le_bytes(read_array(from)?))
        })?,
        MODULE_VALUE => read_module_value(from)?,
        9 => hash(&read_zipmap(&read_string(from)?)?)?,
        10 => list(&read_ziplist(&read_string(from)?)?),
        11 => set(&read_intset(&read_string(from)?)?)?,
        12 => sorted_set(&read_ziplist(&read_string(from)?)?)?,
        13 => hash(&read_ziplist(&read_string(from)?)?)?,
        14 => read_each(from, |from, list| {
            push(list, &read_ziplist(&read_string(from)?)?);
            Ok(())
        })?,
        15 | 19 | 21 | 26 => read_stream(kind, from)?.into_value(),
        16 => hash(&read_listpack(&read_string(from)?)?)?,
        17 => sorted_set(&read_listpack(&read_string(from)?)?)?,
        18 => read_each(from, read_node)?,
        20 => set(&read_listpack(&read_string(from)?)?)?,
        22 if version >= VALKEY => read_each(from, |from, hash| {
            let (field, value) = (read_string(from)?, read_string(from)?);
            // Those without a deadline have -1.
            let deadline = Millis::try_from(i64::from_le_bytes(read_array(from)?)).ok();
            fill(hash, &field, &value, deadline)
        })?,
        22 | 24 if version < VALKEY => {
            // Either as they are, or counted from the first one, which is 1.
            let first = if kind == 24 { Millis::from_le_bytes(read_array(from)?) } else { 1 };
            read_each(from, |from, hash| {
                let deadline = read_length(from)?.checked_sub(1);
                let (field, value) = (read_string(from)?, read_string(from)?);
                fill(hash, &field, &value, deadline.map(|after| first.saturating_add(after)))
            })?
        }
        23 | 25 if version < VALKEY => {
            if kind == 25 {
                read_array::<8>(from)?; // the first deadline
            }
            dated_hash(&read_listpack(&read_string(from)?)?)?
        }
        27 if (REDIS_8_8..VALKEY).contains(&version) => read_stream(kind, from)?.into_value(),
        29..=32 if (REDIS_8_10..VALKEY).contains(&version) => templates.read_hash(kind, from)?.into_value(),
        _ => return Err(unsupported(kind, version)),
    })
}

fn unsupported(kind: u8, version: u16) -> Unfit {
    match (kind, version) {
        (6, _) => Unfit::new("it is of a module's type"),
        (23, VALKEY_9_2..) => Unfit::new("it is a path hash, a type that slotcast lacks"),
        (28, REDIS_8_8..VALKEY) => Unfit::new("it is an array, a type that slotcast lacks"),
        _ => Unfit::new(format!("it is of type {kind} of version {version}, which isn't known here")),
    }
}

/// A value of as many parts as the number in front of them says.
fn read_each<T: Typed>(
    from: &mut Source<'_>,
    read: impl Fn(&mut Source<'_>, &mut T) -> Result<(), Unfit>,
) -> Result<Value, Unfit> {
    let mut value = T::default();
    for _ in 0..read_length(from)? {
        from.hand_over(&mut value)?;
        read(from, &mut value)?;
    }
    Ok(value.into_value())
}

fn add(set: &mut Set, member: &[u8]) -> Result<(), Unfit> {
    if set.add(member) { Ok(()) } else { Err(Unfit::DAMAGED) }
}

fn rank(set: &mut SortedSet, member: &[u8], score: f64) -> Result<(), Unfit> {
    if !score.is_nan() && set.set(member, score).is_none() { Ok(()) } else { Err(Unfit::DAMAGED) }
}

fn fill(hash: &mut Hash, field: &[u8], value: &[u8], deadline: Option<Millis>) -> Result<(), Unfit> {
    if deadline.is_some_and(|deadline| deadline > MAX_DEADLINE)
        || !hash.set_dated(field, value, 0, |_| deadline)
    {
        return Err(Unfit::DAMAGED);
    }
    Ok(())
}

fn push(list: &mut List, elements: &[Element<'_>]) {
    elements.iter().for_each(|element| list.push(End::Right, &element.text()));
}

/// A part of a list: one long element, or several in a listpack.
fn read_node(from: &mut Source<'_>, list: &mut List) -> Result<(), Unfit> {
    match read_length(from)? {
        1 => list.push(End::Right, &read_string(from)?),
        2 => push(list, &read_listpack(&read_string(from)?)?),
        _ => return Err(Unfit::DAMAGED),
    }
    Ok(())
}

/// A score as text.
fn read_old_score(from: &mut Source<'_>) -> Result<f64, Unfit> {
    let [len] = read_array(from)?;
    match len {
        253 => Ok(f64::NAN),
        254 => Ok(f64::INFINITY),
        255 => Ok(f64::NEG_INFINITY),
        len => parse_f64(&read_bytes(from, len.into())?).ok_or(Unfit::DAMAGED),
    }
}

fn list(elements: &[Element<'_>]) -> Value {
    let mut list = List::default();
    push(&mut list, elements);
    list.into_value()
}

fn set(members: &[Element<'_>]) -> Result<Value, Unfit> {
    let mut set = Set::default();
    members.iter().try_for_each(|member| add(&mut set, &member.text()))?;
    Ok(set.into_value())
}

fn hash(elements: &[Element<'_>]) -> Result<Value, Unfit> {
    let mut hash = Hash::default();
    for pair in elements.chunks(2) {
        let [field, value] = pair else { return Err(Unfit::DAMAGED) };
        fill(&mut hash, &field.text(), &value.text(), None)?;
    }
    Ok(hash.into_value())
}

/// Fields, values and deadlines; zero stands for none.
fn dated_hash(elements: &[Element<'_>]) -> Result<Value, Unfit> {
    let mut hash = Hash::default();
    for three in elements.chunks(3) {
        let [field, value, deadline] = three else { return Err(Unfit::DAMAGED) };
        let deadline = deadline.integer().and_then(|deadline| Millis::try_from(deadline).ok());
        let deadline = deadline.ok_or(Unfit::DAMAGED)?;
        fill(&mut hash, &field.text(), &value.text(), Some(deadline).filter(|deadline| *deadline > 0))?;
    }
    Ok(hash.into_value())
}

fn sorted_set(elements: &[Element<'_>]) -> Result<Value, Unfit> {
    let mut set = SortedSet::default();
    for pair in elements.chunks(2) {
        let [member, score] = pair else { return Err(Unfit::DAMAGED) };
        let score = match score {
            Element::Integer(score) => *score as f64,
            Element::Text(text) => parse_f64(text).ok_or(Unfit::DAMAGED)?,
        };
        rank(&mut set, &member.text(), score)?;
    }
    Ok(set.into_value())
}

/// The number of a value's type, which stands in front of it (and, in a file, of its key).
pub fn kind(value: &ValueRef<'_>) -> u8 {
    let ValueRef::Collection(value) = value else { return 0 };
    match **value {
        Value::Bytes(_) => 0,
        Value::List(_) => 1,
        Value::Set(_) => 2,
        Value::Hash(_) if value.is_dated() => 24,
        Value::Hash(_) => 4,
        Value::SortedSet(_) => 5,
        Value::Stream(_) => PLAIN_STREAM,
        Value::Document(_) | Value::Filter(_) => MODULE_VALUE,
    }
}

/// Appends a value.
pub fn put_value(out: &mut Vec<u8>, value: &ValueRef<'_>) {
    let value = match value {
        ValueRef::Bytes(bytes) => return put_string(out, bytes),
        ValueRef::Collection(value) => value,
    };
    match &**value {
        Value::Bytes(bytes) => put_string(out, bytes),
        Value::List(list) => put_list(out, list),
        Value::Set(set) => put_set(out, set),
        Value::Hash(hash) => put_hash(out, hash),
        Value::SortedSet(set) => put_sorted_set(out, set),
        Value::Stream(stream) => put_stream(out, stream, PLAIN_STREAM),
        Value::Document(document) => _ = put_document_slice(out, document, 0, usize::MAX),
        Value::Filter(filter) => _ = put_filter_slice(out, filter, 0, usize::MAX),
    }
}

fn put_element(out: &mut Vec<u8>, element: element::Element<'_>) {
    put_string(out, &element);
}

fn put_list(out: &mut Vec<u8>, list: &List) {
    put_length(out, list.len() as u64);
    list.iter().for_each(|element| put_string(out, &element));
}

fn put_set(out: &mut Vec<u8>, set: &Set) {
    put_length(out, set.len() as u64);
    set.iter().for_each(|member| put_string(out, &member));
}

/// One whose fields have deadlines as Redis has it since 7.4: counted from the first, which is 1.
fn put_hash(out: &mut Vec<u8>, hash: &Hash) {
    let first = hash.next_lapse();
    put_hash_head(out, hash);
    hash.dated_from(0).for_each(|field| put_field(out, first, field));
}

fn put_hash_head(out: &mut Vec<u8>, hash: &Hash) {
    out.extend(hash.next_lapse().iter().flat_map(|first| first.to_le_bytes()));
    put_length(out, hash.count(0) as u64);
}

/// A field with its value and its deadline.
type Field<'a> = (element::Element<'a>, element::Element<'a>, Option<Millis>);

/// Appends a field, unless its deadline is 0: such a one is not counted either.
fn put_field(out: &mut Vec<u8>, first: Option<Millis>, (field, value, deadline): Field<'_>) {
    if deadline == Some(0) {
        return;
    }
    if let Some(first) = first {
        put_length(out, deadline.map_or(0, |deadline| deadline - first + 1));
    }
    put_string(out, &field);
    put_string(out, &value);
}

/// The type of a hash with deadlines in Valkey's versions.
pub const VALKEY_HASH: u8 = 22;

/// Appends the fields of such a hash, without their number.
pub fn put_valkey_fields(out: &mut Vec<u8>, hash: &Hash) {
    for (field, value, deadline) in hash.dated_from(0).filter(|(_, _, deadline)| *deadline != Some(0)) {
        put_string(out, &field);
        put_string(out, &value);
        out.extend(deadline.map_or(-1, |deadline| deadline as i64).to_le_bytes());
    }
}

fn put_sorted_set(out: &mut Vec<u8>, set: &SortedSet) {
    put_length(out, set.len() as u64);
    set.iter().for_each(|pair| put_member(out, pair));
}

fn put_member(out: &mut Vec<u8>, (member, score): (element::Element<'_>, f64)) {
    put_string(out, &member);
    out.extend_from_slice(&score.to_le_bytes());
}

/// Appends about so many bytes of a value, from a position on; with which position to go on, if with any.
pub fn put_value_slice(out: &mut Vec<u8>, value: &ValueRef<'_>, first: usize, bytes: usize) -> Option<usize> {
    let until = out.len().saturating_add(bytes);
    let value = match value {
        ValueRef::Bytes(text) => return put_string_slice(out, text, first, bytes),
        ValueRef::Collection(value) => &**value,
    };
    let len = value.collection().map_or(0, |(_, collection)| collection.len());
    match value {
        Value::Hash(hash) if first == 0 => put_hash_head(out, hash),
        Value::List(_) | Value::Set(_) | Value::SortedSet(_) if first == 0 => put_length(out, len as u64),
        _ => {}
    }
    let written = match value {
        Value::Bytes(text) => return put_string_slice(out, text, first, bytes),
        Value::Stream(stream) => return put_stream_slice(out, stream, first, until),
        Value::Document(document) => return put_document_slice(out, document, first, until),
        Value::Filter(filter) => return put_filter_slice(out, filter, first, until),
        Value::List(list) => put_until(out, until, list.range(first..len), put_element),
        Value::Set(set) => put_until(out, until, set.iter_from(first), put_element),
        Value::SortedSet(set) => put_until(out, until, set.range(first..len), put_member),
        Value::Hash(hash) => {
            let earliest = hash.next_lapse();
            put_until(out, until, hash.dated_from(first), |out, field| put_field(out, earliest, field))
        }
    };
    written.map(|written| first + written).filter(|next| *next < len)
}

/// Appends elements until `out` has so many bytes; how many, unless they have run out before.
fn put_until<T>(
    out: &mut Vec<u8>,
    until: usize,
    mut elements: impl Iterator<Item = T>,
    put: impl Fn(&mut Vec<u8>, T),
) -> Option<usize> {
    let last = elements.position(|element| {
        put(out, element);
        out.len() >= until
    });
    last.map(|last| last + 1)
}

fn put_string_slice(out: &mut Vec<u8>, text: &[u8], first: usize, bytes: usize) -> Option<usize> {
    if first == 0 {
        put_length(out, text.len() as u64);
    }
    let end = text.len().min(first.saturating_add(bytes.max(1)));
    out.extend_from_slice(&text[first..end]);
    (end < text.len()).then_some(end)
}
