//! The hash type: fields in the order they were inserted (a removal moves the last field into the gap), their values, and deadlines of
//! some of them. The order is part of the state, equal on every replica, so a random choice by position is too.
//!
//! A field past its deadline by the log's clock is absent for whoever asks, which is why everybody says when. It stays where
//! it is until its removal comes through the log ([`Collection::drop_lapsed`]); so positions, and with them random choices and
//! cursors, are the same on every copy.

use std::ops::Range;

use either::Either;
use slotcast_base::codec::Malformed;
use slotcast_base::time::Millis;

use crate::containers::agenda::{Agenda, Due};
use crate::containers::allocation::granted;
use crate::containers::cell::Cell;
use crate::containers::packed::{IN_SMALL, Packed};
use crate::containers::table::Table;
use crate::memory::loose::{IsLoose, relocate_box};
use crate::types::collection::Collection;
use crate::types::element::Element;

/// See the module's documentation.
#[derive(Clone, Debug)]
pub enum Hash {
    /// Few fields without deadlines, found by a walk: field, value, field, value …
    Small(Packed),
    /// The same with a deadline's cell behind each value, and the earliest deadline at the end. There is one.
    Dated(Packed),
    /// Many fields, or long values.
    Large(Box<Large>),
}

/// The fields of a large hash. Each has a cell for a deadline, so that the first deadline changes only its own field.
#[derive(Clone, Debug, Default)]
pub struct Large {
    table: Table<DATED>,
    agenda: Agenda,
}

/// Cells of a field without one for a deadline, and with it.
const PLAIN: usize = 2;
const DATED: usize = 3;
/// Which of them is the value, and the deadline.
const VALUE: usize = 1;
const DEADLINE: usize = 2;

/// The latest deadline of a field: beyond the year 10,000, as in Redis.
pub const MAX_DEADLINE: Millis = (1 << 48) - 2;

/// Redis's limits of its compact encoding (its defaults).
const LISTPACK_ENTRIES: usize = 512;
const LISTPACK_VALUE: usize = 64;

impl Default for Hash {
    fn default() -> Self {
        Hash::Small(Packed::default())
    }
}

/// One field.
#[derive(Clone, Copy)]
struct Row<'a> {
    field: Cell<'a>,
    value: Cell<'a>,
    deadline: Option<Millis>,
}

impl<'a> Row<'a> {
    #[inline]
    fn plain([field, value]: [Cell<'a>; PLAIN]) -> Self {
        Row { field, value, deadline: None }
    }

    #[inline]
    fn dated([field, value, deadline]: [Cell<'a>; DATED]) -> Self {
        Row { field, value, deadline: deadline_in(deadline) }
    }

    fn cells(self) -> [Cell<'a>; DATED] {
        [self.field, self.value, cell_of(self.deadline)]
    }

    #[inline]
    fn has_lapsed(&self, now: Millis) -> bool {
        self.deadline.is_some_and(|deadline| deadline <= now)
    }

    #[inline]
    fn pair(self) -> (Element<'a>, Element<'a>) {
        (self.field.element(), self.value.element())
    }
}

fn cell_of(deadline: Option<Millis>) -> Cell<'static> {
    deadline.map_or(Cell::default(), |deadline| Cell::Number(deadline as i64))
}

fn deadline_in(cell: Cell<'_>) -> Option<Millis> {
    cell.number().map(|deadline| deadline as Millis)
}

impl Large {
    /// Has `change` find the entry of the field at a position in the agenda, if that is to have a deadline.
    fn with_due(
        &mut self,
        position: usize,
        deadline: Option<Millis>,
        change: impl FnOnce(&mut Agenda, Due, &dyn Fn(u32) -> bool),
    ) {
        let Some(deadline) = deadline else { return };
        let Large { table, agenda } = self;
        let position = position as u32;
        let field = table.key(position).element();
        change(agenda, Due { deadline, position }, &|other| table.key(other).element() < field);
    }

    fn redate(&mut self, position: usize, old: Option<Millis>, new: Option<Millis>) {
        if old != new {
            self.with_due(position, old, |agenda, due, is_before| agenda.remove(due, is_before));
            self.with_due(position, new, |agenda, due, is_before| agenda.insert(due, is_before));
        }
    }

    fn push(&mut self, row: Row<'_>) {
        self.table.push(row.cells());
        self.redate(self.table.len() - 1, None, row.deadline);
    }

    fn swap_remove(&mut self, position: usize, deadline: Option<Millis>) {
        let last = self.table.len() - 1;
        self.redate(position, deadline, None);
        if position != last && self.agenda.len() > 0 {
            let moved = Row::dated(self.table.row(last)).deadline;
            self.with_due(last, moved, |agenda, due, is_before| {
                agenda.follow(due, position as u32, is_before)
            });
        }
        self.table.swap_remove(position);
    }
}

/// The forms.
impl Hash {
    /// The position of a field, and its row.
    #[inline]
    fn find(&self, field: Cell<'_>) -> Option<(usize, Row<'_>)> {
        let position = match self {
            Hash::Small(packed) => packed.find::<PLAIN>(field)?,
            Hash::Dated(packed) => packed.find::<DATED>(field)?,
            Hash::Large(large) => return large.table.find(field).map(|(at, row)| (at, Row::dated(row))),
        };
        Some((position, self.row(position)))
    }

    /// The row at a position, which must be there.
    #[inline]
    fn row(&self, position: usize) -> Row<'_> {
        match self {
            Hash::Small(packed) => Row::plain(packed.iter_from(position * PLAIN).row()),
            Hash::Dated(packed) => Row::dated(packed.iter_from(position * DATED).row()),
            Hash::Large(large) => Row::dated(large.table.row(position)),
        }
    }

    fn rows_from(&self, position: usize) -> impl Iterator<Item = Row<'_>> + Clone {
        match self {
            Hash::Small(packed) => Either::Left(packed.iter_from(position * PLAIN).rows().map(Row::plain)),
            Hash::Dated(packed) => {
                Either::Right(Either::Left(packed.iter_from(position * DATED).rows().map(Row::dated)))
            }
            Hash::Large(large) => {
                Either::Right(Either::Right(large.table.iter_from(position).map(Row::dated)))
            }
        }
    }

    /// Takes the large form, unless the small one has room for so many fields and so many more bytes.
    fn make_room(&mut self, len: usize, more: usize) {
        let (Hash::Small(packed) | Hash::Dated(packed)) = self else { return };
        if len > LISTPACK_ENTRIES || !packed.stays_small(len, more) {
            let mut large = Box::<Large>::default();
            for row in self.rows_from(0) {
                large.push(row);
            }
            *self = Hash::Large(large);
        }
    }

    /// Gives a small hash the form for this earliest deadline, and notes that.
    fn set_earliest(&mut self, earliest: Option<Millis>) {
        match self {
            Hash::Dated(packed) if earliest.is_some() => {
                packed.splice(packed.len() - 1..packed.len(), &[cell_of(earliest)], IN_SMALL);
            }
            _ => *self = Hash::small(self.rows_from(0), earliest),
        }
    }

    fn small<'a>(rows: impl Iterator<Item = Row<'a>>, earliest: Option<Millis>) -> Hash {
        let each = if earliest.is_some() { DATED } else { PLAIN };
        let mut cells = Vec::from_iter(rows.flat_map(|row| row.cells().into_iter().take(each)));
        cells.extend(earliest.map(|earliest| cell_of(Some(earliest))));
        let mut packed = Packed::default();
        packed.splice(0..0, &cells, IN_SMALL);
        if earliest.is_some() { Hash::Dated(packed) } else { Hash::Small(packed) }
    }

    /// To be called before a field gets a deadline.
    fn expect(&mut self, deadline: Option<Millis>) {
        if !matches!(self, Hash::Large(_))
            && deadline.is_some_and(|deadline| self.next_lapse().is_none_or(|earliest| deadline < earliest))
        {
            self.set_earliest(deadline);
        }
    }

    /// To be called after a field has lost a deadline.
    fn forget(&mut self, deadline: Option<Millis>) {
        let Hash::Dated(packed) = &*self else { return };
        if deadline != self.next_lapse() {
            return;
        }
        let mut earliest = None;
        for other in packed.last_numbers::<DATED>().map(|other| other as Millis) {
            if Some(other) == deadline {
                return;
            }
            earliest = Some(other.min(earliest.unwrap_or(other)));
        }
        self.set_earliest(earliest);
    }

    fn push(&mut self, row: Row<'_>) {
        let len = self.len();
        self.make_room(len + 1, row.field.size() + row.value.size());
        self.expect(row.deadline);
        match self {
            Hash::Small(packed) => packed.splice(len * PLAIN..len * PLAIN, &row.cells()[..PLAIN], IN_SMALL),
            Hash::Dated(packed) => packed.splice(len * DATED..len * DATED, &row.cells(), IN_SMALL),
            Hash::Large(large) => large.push(row),
        }
    }

    /// Gives the field at a position a new value, if one is given, and the deadline `new` for its `old` one.
    fn replace(
        &mut self,
        position: usize,
        value: Option<Cell<'_>>,
        old: Option<Millis>,
        new: Option<Millis>,
    ) {
        let cells = [Cell::default(), value.unwrap_or_default(), cell_of(new)];
        let columns =
            if value.is_some() { VALUE } else { DEADLINE }..if old == new { DEADLINE } else { DATED };
        let within = |each: usize| position * each + columns.start..position * each + columns.end;
        let cells = &cells[columns.clone()];
        self.expect(new);
        match self {
            Hash::Small(packed) => packed.splice(within(PLAIN), cells, IN_SMALL),
            Hash::Dated(packed) => packed.splice(within(DATED), cells, IN_SMALL),
            Hash::Large(large) => {
                large.table.replace(position, columns.start, cells);
                large.redate(position, old, new);
            }
        }
        if old != new {
            self.forget(old);
        }
    }

    /// To be followed by [`Hash::forget`].
    fn remove_at(&mut self, position: usize, deadline: Option<Millis>) {
        match self {
            Hash::Small(packed) => packed.swap_remove::<PLAIN>(position),
            Hash::Dated(packed) => packed.swap_remove::<DATED>(position),
            Hash::Large(large) => large.swap_remove(position, deadline),
        }
    }

    /// The fields with deadlines at some ranks in the order of their deadlines, and then of their names.
    fn by_deadline(&self, ranks: Range<usize>) -> impl Iterator<Item = (Millis, Element<'_>)> {
        if let Hash::Large(large) = self {
            let named = |due: Due| (due.deadline, large.table.key(due.position).element());
            return Either::Left(large.agenda.range(ranks).map(named));
        }
        let rows = self.rows_from(if ranks.is_empty() { self.len() } else { 0 });
        let mut dated: Vec<_> = rows.filter_map(|row| Some((row.deadline?, row.field.element()))).collect();
        dated.sort_unstable();
        Either::Right(dated.into_iter().skip(ranks.start).take(ranks.len()))
    }
}

impl Hash {
    /// Number of fields that are there now.
    pub fn count(&self, now: Millis) -> usize {
        self.len() - self.lapsed(now)
    }

    /// The value of a field.
    pub fn get(&self, field: &[u8], now: Millis) -> Option<Element<'_>> {
        let (_, row) = self.find(Cell::of(field))?;
        (!row.has_lapsed(now)).then(|| row.value.element())
    }

    /// Sets a field, which then has no deadline; true if it is new.
    pub fn set(&mut self, field: &[u8], value: &[u8], now: Millis) -> bool {
        self.set_dated(field, value, now, |_| None)
    }

    /// Sets a field; true if it is new. One that was there keeps its deadline.
    pub fn change(&mut self, field: &[u8], value: &[u8], now: Millis) -> bool {
        self.set_dated(field, value, now, |deadline| deadline)
    }

    /// Sets a field; true if it is new. `date` makes its deadline, of at most [`MAX_DEADLINE`], from the one that it has.
    pub fn set_dated(
        &mut self,
        field: &[u8],
        value: &[u8],
        now: Millis,
        date: impl FnOnce(Option<Millis>) -> Option<Millis>,
    ) -> bool {
        let field = Cell::of(field);
        let value = Cell::of(value);
        let Some((position, row)) = self.find(field) else {
            self.push(Row { field, value, deadline: date(None) });
            return true;
        };
        let is_new = row.has_lapsed(now);
        let old = row.deadline;
        if let Some(growth @ 1..) = value.size().checked_sub(row.value.size()) {
            self.make_room(self.len(), growth);
        }
        self.replace(position, Some(value), old, date(old.filter(|_| !is_new)));
        is_new
    }

    /// Removes a field; true if it was there. Who finds it past its deadline leaves it to the removal that comes.
    pub fn remove(&mut self, field: &[u8], now: Millis) -> bool {
        let field = Cell::of(field);
        if let Hash::Large(large) = self {
            large.table.prefetch_removal(field);
        }
        let found = self.find(field).filter(|(_, row)| !row.has_lapsed(now));
        let Some((position, Row { deadline, .. })) = found else { return false };
        self.remove_at(position, deadline);
        self.forget(deadline);
        true
    }

    /// The deadline of a field, if it has one.
    pub fn deadline(&self, field: &[u8]) -> Option<Millis> {
        self.next_lapse()?;
        self.find(Cell::of(field))?.1.deadline
    }

    /// Gives a field a deadline of at most [`MAX_DEADLINE`], or takes it away.
    pub fn date(&mut self, field: &[u8], deadline: Option<Millis>) {
        if let Some((position, Row { deadline: old, .. })) = self.find(Cell::of(field))
            && old != deadline
        {
            self.replace(position, None, old, deadline);
        }
    }

    /// Fields and values in their order.
    pub fn iter(&self, now: Millis) -> impl Iterator<Item = (Element<'_>, Element<'_>)> + Clone {
        self.rows_from(0).filter(move |row| !row.has_lapsed(now)).map(Row::pair)
    }

    /// The fields from a position on with their values and deadlines, also those that are past them.
    pub fn dated_from(
        &self,
        position: usize,
    ) -> impl Iterator<Item = (Element<'_>, Element<'_>, Option<Millis>)> {
        self.rows_from(position).map(|row| (row.field.element(), row.value.element(), row.deadline))
    }

    /// The field at a position of the order, below [`Collection::len`]; none if it is past its deadline.
    pub fn at(&self, position: usize, now: Millis) -> Option<(Element<'_>, Element<'_>)> {
        (position < self.len()).then(|| self.row(position)).filter(|row| !row.has_lapsed(now)).map(Row::pair)
    }
}

impl Collection for Hash {
    fn type_name(&self) -> &'static str {
        "hash"
    }

    fn encoding(&self) -> &'static str {
        let fits = |row: Row<'_>| row.field.size().max(row.value.size()) <= LISTPACK_VALUE;
        match self.next_lapse() {
            _ if self.len() > LISTPACK_ENTRIES || !self.rows_from(0).all(fits) => "hashtable",
            None => "listpack",
            Some(_) => "listpackex",
        }
    }

    fn len(&self) -> usize {
        match self {
            Hash::Small(packed) => packed.len() / PLAIN,
            Hash::Dated(packed) => packed.len() / DATED,
            Hash::Large(large) => large.table.len(),
        }
    }

    fn memory(&self) -> usize {
        match self {
            Hash::Small(packed) | Hash::Dated(packed) => packed.memory(),
            Hash::Large(large) => granted(size_of::<Large>()) + large.table.memory() + large.agenda.memory(),
        }
    }

    fn parts(&self) -> usize {
        self.len() + self.lapsed(MAX_DEADLINE)
    }

    /// The fields, then once more those with deadlines, each with its deadline.
    fn write(&self, parts: Range<usize>, put: &mut dyn FnMut(&[u8], &[u8])) {
        let count = self.len();
        for (field, value) in self.rows_from(parts.start.min(count)).take(parts.len()).map(Row::pair) {
            put(&field, &value);
        }
        for (deadline, field) in
            self.by_deadline(parts.start.max(count) - count..parts.end.max(count) - count)
        {
            put(&field, &deadline.to_le_bytes());
        }
    }

    fn restore(&mut self, field: &[u8], value: &[u8]) -> Result<(), Malformed> {
        let field = Cell::of(field);
        let Some((position, Row { deadline: old, .. })) = self.find(field) else {
            self.push(Row { field, value: Cell::of(value), deadline: None });
            return Ok(());
        };
        let deadline = value.try_into().map(Millis::from_le_bytes).map_err(|_| Malformed)?;
        if old.is_some() || deadline > MAX_DEADLINE {
            return Err(Malformed);
        }
        self.replace(position, None, None, Some(deadline));
        Ok(())
    }

    fn next_lapse(&self) -> Option<Millis> {
        match self {
            Hash::Small(_) => None,
            Hash::Dated(packed) => deadline_in(packed.iter().next_back()?),
            Hash::Large(large) => large.agenda.earliest(),
        }
    }

    fn lapsed(&self, now: Millis) -> usize {
        match self {
            Hash::Large(large) => large.agenda.count_until(now),
            Hash::Dated(packed) if self.next_lapse().is_some_and(|earliest| earliest <= now) => {
                packed.last_numbers::<DATED>().filter(|deadline| *deadline as Millis <= now).count()
            }
            _ => 0,
        }
    }

    fn shift_times(&mut self, shifted: &dyn Fn(Millis) -> Millis) {
        let shifted = |deadline: Option<Millis>| deadline.map(|deadline| shifted(deadline).min(MAX_DEADLINE));
        match self {
            Hash::Small(_) => {}
            Hash::Dated(_) => {
                let rows = self.rows_from(0).map(|row| Row { deadline: shifted(row.deadline), ..row });
                *self = Hash::small(rows.clone(), rows.filter_map(|row| row.deadline).min());
            }
            Hash::Large(large) => {
                let before = std::mem::take(&mut large.agenda);
                for Due { deadline, position } in before.range(0..before.len()) {
                    let deadline = shifted(Some(deadline));
                    large.table.replace(position as usize, DEADLINE, &[cell_of(deadline)]);
                    large.redate(position as usize, None, deadline);
                }
            }
        }
    }

    fn drop_lapsed(&mut self, now: Millis, most: usize) {
        let count = self.lapsed(now).min(most);
        let gone: Vec<Vec<u8>> = self.by_deadline(0..count).map(|(_, field)| field.to_vec()).collect();
        for field in &gone {
            if let Some((position, Row { deadline, .. })) = self.find(Cell::of(field)) {
                self.remove_at(position, deadline);
            }
        }
        self.forget(self.next_lapse());
    }

    fn relocate(&mut self, from: usize, is_loose: &mut IsLoose<'_>) -> Option<usize> {
        match self {
            Hash::Small(packed) | Hash::Dated(packed) => packed.relocate(is_loose),
            Hash::Large(large) => {
                relocate_box(large, std::mem::take, is_loose);
                return large.table.relocate(from, is_loose).or(large.agenda.relocate(from, is_loose));
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::types::examples::{Kinds, assert_survives, parts_of};

    /// Fields, values and deadlines in their order, with those that have lapsed.
    type Model = Vec<(Vec<u8>, Vec<u8>, Option<Millis>)>;

    fn by_deadline(model: &Model) -> Vec<(Millis, Vec<u8>)> {
        let mut dated: Vec<_> =
            model.iter().filter_map(|(field, _, deadline)| Some(((*deadline)?, field.clone()))).collect();
        dated.sort();
        dated
    }

    fn assert_holds(hash: &Hash, model: &Model, now: Millis) {
        let fields = model.iter().map(|(field, value, _)| (field.clone(), value.clone()));
        let dated = by_deadline(model);
        let deadlines =
            dated.iter().map(|(deadline, field)| (field.clone(), deadline.to_le_bytes().to_vec()));
        assert!(parts_of(hash, 100).into_iter().eq(fields.chain(deadlines)));
        let there = model.iter().filter(|(_, _, deadline)| deadline.is_none_or(|deadline| deadline > now));
        assert!(hash.iter(now).eq(there.map(|(field, value, _)| (field[..].into(), value[..].into()))));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn order_and_deadlines_follow_from_what_happened_in_every_form(
            (fields, values) in (Kinds::any(), Kinds::any()),
            names in proptest::sample::select(&[3, 30, 1500u16][..]),
            lifetime in proptest::sample::select(&[1, 10, 1000u64][..]),
            steps in proptest::collection::vec((0..12u8, any::<u16>(), 0..4u16), 0..2000),
        ) {
            let mut hashes = [Hash::default(), Hash::Large(Box::default())];
            let mut model = Model::new();
            for (nth, (step, n, amount)) in (0..).zip(steps) {
                let now: Millis = 100 + nth / 50;
                let (field, value) = (fields.text(n % names), values.text(n / 64));
                let at = model.iter().position(|(other, ..)| *other == field);
                let live = at.filter(|at| model[*at].2.is_none_or(|deadline| deadline > now));
                let deadline = (amount > 0).then_some(now + u64::from(amount) * lifetime);
                for hash in &mut hashes {
                    prop_assert_eq!(hash.get(&field, now), live.map(|at| model[at].1[..].into()));
                    prop_assert_eq!(hash.deadline(&field), at.and_then(|at| model[at].2));
                    match step {
                        0 => prop_assert_eq!(hash.remove(&field, now), live.is_some()),
                        1 => prop_assert_eq!(hash.set(&field, &value, now), live.is_none()),
                        2 | 3 => prop_assert_eq!(hash.change(&field, &value, now), live.is_none()),
                        4 => hash.date(&field, deadline),
                        5 => hash.drop_lapsed(now, 2),
                        _ => prop_assert_eq!(hash.set_dated(&field, &value, now, |_| deadline), live.is_none()),
                    }
                }
                let kept = live.and_then(|at| model[at].2);
                match (step, at) {
                    (0, _) => _ = live.map(|at| model.swap_remove(at)),
                    (4, _) => at.into_iter().for_each(|at| model[at].2 = deadline),
                    (5, _) => {
                        for (_, field) in by_deadline(&model).into_iter().take(2).filter(|(deadline, _)| *deadline <= now) {
                            model.swap_remove(model.iter().position(|(other, ..)| *other == field).unwrap());
                        }
                    }
                    (_, at) => {
                        let row = (field, value, match step { 1 => None, 2 | 3 => kept, _ => deadline });
                        if let Some(at) = at { model[at] = row } else { model.push(row) }
                    }
                }
                let deadlines = || model.iter().filter_map(|(_, _, deadline)| *deadline);
                for hash in &hashes {
                    prop_assert_eq!((hash.len(), hash.next_lapse()), (model.len(), deadlines().min()));
                    prop_assert_eq!(hash.lapsed(now), deadlines().filter(|deadline| *deadline <= now).count());
                }
            }
            prop_assert_eq!(hashes[0].encoding(), hashes[1].encoding());
            // Two deadlines become one, so that names decide their order.
            let shifted = |deadline: Millis| deadline / 2 + 60;
            for (_, _, deadline) in &mut model {
                *deadline = deadline.map(shifted);
            }
            for hash in &mut hashes {
                hash.shift_times(&shifted);
                assert_holds(hash, &model, 120);
                assert_survives(hash);
                prop_assert!(model.iter().all(|(field, ..)| hash.remove(field, 0)));
                prop_assert!(hash.is_empty() && hash.next_lapse().is_none() && hash.memory() < 1024, "{}", hash.memory());
            }
        }
    }
}
