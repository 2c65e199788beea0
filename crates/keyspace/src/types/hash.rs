//! The hash type: fields, and deadlines of some of them.
//!
//! A field past its deadline by the log's clock is absent for whoever asks, which is why everybody says when. It stays where
//! it is until its removal comes through the log ([`Collection::drop_lapsed`]); so positions, and with them random choices and
//! cursors, are the same on every copy. A hash without deadlines is its fields and nothing else.

use std::ops::Range;

use either::Either;
use slotcast_base::codec::Malformed;
use slotcast_base::time::Millis;

use crate::types::collection::Collection;
use crate::types::fields::Fields;
use crate::types::sorted_set::SortedSet;

/// See the module's documentation.
#[derive(Clone, Debug)]
pub enum Hash {
    /// No field has a deadline.
    Plain(Fields),
    /// One of them has.
    Dated(Box<Dated>),
}

/// Fields, and those that have deadlines by their deadlines.
#[derive(Clone, Debug, Default)]
pub struct Dated {
    fields: Fields,
    /// Milliseconds as scores, exact up to [`MAX_DEADLINE`].
    deadlines: SortedSet,
}

/// The latest deadline of a field: beyond the year 10,000, as in Redis.
pub const MAX_DEADLINE: Millis = (1 << 48) - 2;

const _: () = assert!(size_of::<Hash>() == size_of::<Fields>());

impl Default for Hash {
    fn default() -> Self {
        Hash::Plain(Fields::default())
    }
}

impl Dated {
    fn lapsed(&self, now: Millis) -> usize {
        self.deadlines.count_while(|deadline, _| deadline <= now as f64)
    }

    fn has_lapsed(&self, field: &[u8], now: Millis) -> bool {
        self.deadlines.score(field).is_some_and(|deadline| deadline <= now as f64)
    }
}

impl Hash {
    fn fields(&self) -> &Fields {
        match self {
            Hash::Plain(fields) => fields,
            Hash::Dated(dated) => &dated.fields,
        }
    }

    fn has_lapsed(&self, field: &[u8], now: Millis) -> bool {
        match self {
            Hash::Plain(_) => false,
            Hash::Dated(dated) => dated.has_lapsed(field, now),
        }
    }

    /// Number of fields that are there now.
    pub fn count(&self, now: Millis) -> usize {
        self.len() - self.lapsed(now)
    }

    /// The value of a field.
    pub fn get(&self, field: &[u8], now: Millis) -> Option<&[u8]> {
        self.fields().get(field).filter(|_| !self.has_lapsed(field, now))
    }

    /// Sets a field, which then has no deadline; true if it is new.
    pub fn set(&mut self, field: &[u8], value: &[u8], now: Millis) -> bool {
        let is_new = self.change(field, value, now);
        self.date(field, None);
        is_new
    }

    /// Sets a field; true if it is new. One that was there keeps its deadline.
    pub fn change(&mut self, field: &[u8], value: &[u8], now: Millis) -> bool {
        match self {
            Hash::Plain(fields) => fields.set(field, value),
            Hash::Dated(dated) => {
                let lapsed = dated.has_lapsed(field, now);
                let is_new = dated.fields.set(field, value) || lapsed;
                if lapsed {
                    self.date(field, None);
                }
                is_new
            }
        }
    }

    /// Removes a field; true if it was there.
    pub fn remove(&mut self, field: &[u8], now: Millis) -> bool {
        match self {
            Hash::Plain(fields) => fields.remove(field),
            // Who finds it absent leaves it to the removal that comes.
            Hash::Dated(dated) if dated.has_lapsed(field, now) => false,
            Hash::Dated(dated) => {
                let removed = dated.fields.remove(field);
                self.date(field, None);
                removed
            }
        }
    }

    /// The deadline of a field, if it has one.
    pub fn deadline(&self, field: &[u8]) -> Option<Millis> {
        match self {
            Hash::Plain(_) => None,
            Hash::Dated(dated) => dated.deadlines.score(field).map(|deadline| deadline as Millis),
        }
    }

    /// Gives a field, which must be there, a deadline of at most [`MAX_DEADLINE`], or takes it away.
    pub fn date(&mut self, field: &[u8], deadline: Option<Millis>) {
        match (&mut *self, deadline) {
            (Hash::Plain(_), None) => {}
            (Hash::Plain(fields), Some(deadline)) => {
                let mut dated = Dated { fields: std::mem::take(fields), ..Dated::default() };
                dated.deadlines.set(field, deadline as f64);
                *self = Hash::Dated(Box::new(dated));
            }
            (Hash::Dated(dated), Some(deadline)) => _ = dated.deadlines.set(field, deadline as f64),
            (Hash::Dated(dated), None) => {
                dated.deadlines.remove(field);
                if dated.deadlines.is_empty() {
                    *self = Hash::Plain(std::mem::take(&mut dated.fields));
                }
            }
        }
    }

    /// Fields and values in their order.
    pub fn iter(&self, now: Millis) -> impl Iterator<Item = (&[u8], &[u8])> + Clone {
        let fields = self.fields().iter();
        if self.lapsed(now) == 0 {
            return Either::Left(fields);
        }
        Either::Right(fields.filter(move |(field, _)| !self.has_lapsed(field, now)))
    }

    /// The field at a position of the order, below [`Collection::len`]; none if it is past its deadline.
    pub fn at(&self, position: usize, now: Millis) -> Option<(&[u8], &[u8])> {
        self.fields().at(position).filter(|(field, _)| !self.has_lapsed(field, now))
    }
}

/// Redis's limits of its compact encoding (its defaults).
const LISTPACK_ENTRIES: usize = 512;
const LISTPACK_VALUE: usize = 64;

impl Collection for Hash {
    fn type_name(&self) -> &'static str {
        "hash"
    }

    fn encoding(&self) -> &'static str {
        let fits = |(field, value): (&[u8], &[u8])| field.len().max(value.len()) <= LISTPACK_VALUE;
        match self {
            _ if self.len() > LISTPACK_ENTRIES || !self.fields().iter().all(fits) => "hashtable",
            Hash::Plain(_) => "listpack",
            Hash::Dated(_) => "listpackex",
        }
    }

    fn len(&self) -> usize {
        self.fields().len()
    }

    fn memory(&self) -> usize {
        match self {
            Hash::Plain(fields) => fields.memory(),
            Hash::Dated(dated) => size_of::<Dated>() + dated.fields.memory() + dated.deadlines.memory(),
        }
    }

    fn parts(&self) -> usize {
        match self {
            Hash::Plain(fields) => fields.len(),
            Hash::Dated(dated) => dated.fields.len() + dated.deadlines.len(),
        }
    }

    /// The fields, then once more those with deadlines, each with its deadline.
    fn write(&self, parts: Range<usize>, put: &mut dyn FnMut(&[u8], &[u8])) {
        let fields = self.fields();
        let count = fields.len();
        let own = parts.start.min(count)..parts.end.min(count);
        own.filter_map(|position| fields.at(position)).for_each(|(field, value)| put(field, value));
        if let Hash::Dated(dated) = self {
            let rest = parts.start.max(count) - count..parts.end.max(count) - count;
            for (field, deadline) in dated.deadlines.range(rest) {
                put(field, &(deadline as Millis).to_le_bytes());
            }
        }
    }

    fn restore(&mut self, field: &[u8], value: &[u8]) -> Result<(), Malformed> {
        if self.fields().get(field).is_none() {
            self.set(field, value, 0);
            return Ok(());
        }
        let deadline = value.try_into().map(Millis::from_le_bytes).map_err(|_| Malformed)?;
        if self.deadline(field).is_some() || deadline > MAX_DEADLINE {
            return Err(Malformed);
        }
        self.date(field, Some(deadline));
        Ok(())
    }

    fn next_lapse(&self) -> Option<Millis> {
        match self {
            Hash::Plain(_) => None,
            Hash::Dated(dated) => dated.deadlines.range(0..1).next().map(|(_, deadline)| deadline as Millis),
        }
    }

    fn lapsed(&self, now: Millis) -> usize {
        match self {
            Hash::Plain(_) => 0,
            Hash::Dated(dated) => dated.lapsed(now),
        }
    }

    fn shift_times(&mut self, shifted: &dyn Fn(Millis) -> Millis) {
        let Hash::Dated(dated) = self else { return };
        let before = std::mem::take(&mut dated.deadlines);
        for (field, deadline) in before.range(0..before.len()) {
            dated.deadlines.set(field, shifted(deadline as Millis).min(MAX_DEADLINE) as f64);
        }
    }

    fn drop_lapsed(&mut self, now: Millis, most: usize) {
        let Hash::Dated(dated) = self else { return };
        let count = dated.lapsed(now).min(most);
        let gone: Vec<Vec<u8>> = dated.deadlines.range(0..count).map(|(field, _)| field.to_vec()).collect();
        for field in &gone {
            dated.fields.remove(field);
            dated.deadlines.remove(field);
        }
        if dated.deadlines.is_empty() {
            *self = Hash::Plain(std::mem::take(&mut dated.fields));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn what_has_lapsed_is_absent_whether_or_not_it_is_gone(steps in proptest::collection::vec((0..6u8, 0..200u16, 0..20u64), 0..300)) {
            let mut hash = Hash::default();
            let mut model = BTreeMap::<Vec<u8>, (Vec<u8>, Option<Millis>)>::new();
            for (now, (step, field, amount)) in (100..).zip(steps) {
                model.retain(|_, (_, deadline)| deadline.is_none_or(|deadline| deadline > now));
                let (field, value) = (field.to_string().into_bytes(), vec![b'v'; amount as usize]);
                let held = model.get(&field).cloned();
                match step {
                    0 => {
                        prop_assert_eq!(hash.remove(&field, now), held.is_some());
                        model.remove(&field);
                    }
                    1 | 2 => {
                        prop_assert_eq!(hash.change(&field, &value, now), held.is_none());
                        model.entry(field.clone()).or_default().0 = value;
                    }
                    3 | 4 if held.is_some() => {
                        let deadline = (step == 3).then_some(now + 1 + amount);
                        hash.date(&field, deadline);
                        model.entry(field.clone()).or_default().1 = deadline;
                    }
                    _ => hash.drop_lapsed(now, 2),
                }
                let held = model.get(&field);
                prop_assert_eq!(hash.get(&field, now), held.map(|(value, _)| &value[..]));
                if held.is_some() {
                    prop_assert_eq!(hash.deadline(&field), held.and_then(|(_, deadline)| *deadline));
                }
                prop_assert_eq!(hash.count(now), model.len());
                let all: BTreeMap<_, _> = hash.iter(now).collect();
                prop_assert!(all.into_iter().eq(model.iter().map(|(field, (value, _))| (&field[..], &value[..]))));
                let mut copy = Hash::default();
                for part in 0..hash.parts() {
                    hash.write(part..part + 1, &mut |one, other| copy.restore(one, other).unwrap());
                }
                prop_assert!(hash.iter(now).eq(copy.iter(now)) && hash.lapsed(now) == copy.lapsed(now));
                prop_assert_eq!(hash.next_lapse(), copy.next_lapse());
            }
        }
    }
}
