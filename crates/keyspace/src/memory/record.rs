//! A record: one key with its value, deadline, version and last use, in **one allocation** behind one thin pointer.
//!
//! Measured on 2 M keys of 16 + 64 bytes: a map of two boxed slices costs 186 bytes a key, this layout about 115;
//! and a lookup touches one cache line less. That is what the `unsafe` in this file pays for; it is the only such
//! file of the keyspace. Small collections lie in it too: 1 M hashes of ten fields then take a fifth less.
//!
//! ```text
//! header = | last use 44 + key_len 12 + flags 8 | version u32 | value_len u16 |
//! | header | [expires_at u64] |          [lengths] | key | string              |
//! | header | [expires_at u64] |          [lengths] | key | count u16, elements |
//! | header | [expires_at u64] | *Value | [lengths] | key |
//! ```
//!
//! If the header has no room for one of the two lengths, both stand in front of the key. Nothing behind the header is aligned.
//! A record knows nothing of hashing, slots or accounting.
//!
//! # Safety argument
//! A `Record` owns its allocation alone: it is made by [`Record::allocate`], only ever moved whole, freed in `Drop` with the
//! layout computed from the same header fields, which only [`Record::hold`] changes, together with the allocation (`version` and
//! the last use take no part in the layout). All offsets come from [`Record::body`] and the two lengths. Every body byte is
//! written before the record is handed out. A layout's size is what the allocator grants, so it holds a whole `Header`, and the allocation of one record serves
//! for any other of that size.

#![allow(unsafe_code)]

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error, realloc};
use std::cell::RefCell;
use std::mem::{ManuallyDrop, MaybeUninit, offset_of};
use std::ptr::NonNull;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;
use slotcast_base::time::Millis;

use slotcast_base::prefetch::prefetch;

use crate::containers::allocation::granted;
use crate::containers::packed::Packed;
use crate::memory::loose::{IsLoose, relocate_vec};
use crate::memory::spares::{self, Spares};
use crate::memory::totals::Usage;
use crate::reclaim::last_use::{self, LastUse};
use crate::types::collection::Collection;
use crate::types::value::{Lent, Value, ValueRef};

const HAS_DEADLINE: u64 = 1;
const BOXED: u64 = 2;
/// Some of the value's elements have deadlines.
const DATED: u64 = 4;
/// The other flags: the number of the form whose packed elements lie in the record; 0 if that is a string.
const PACKED: u64 = 8;
const FLAG_BITS: u32 = 8;
const FLAGS: u64 = (1 << FLAG_BITS) - 1;
const USE_SHIFT: u32 = u64::BITS - last_use::BITS;
/// In place of the length of a value that is at least so long.
const LONG_VALUE: usize = u16::MAX as usize;
/// In place of the length of a key that is at least so long, or whose value is long.
const LONG_KEY: usize = (1 << (USE_SHIFT - FLAG_BITS)) - 1;
/// Keys and inline values are limited by their length fields; the protocol's limit (512 MiB) lies below.
const MAX_LEN: usize = u32::MAX as usize;
/// Bytes of a packed collection that lies in its record: each change copies them twice. With header and key they seldom pass
/// 1,024, beyond which the allocator's next size would cost more than a second allocation.
const MAX_PACKED: usize = 960;
/// Bytes of a string that is copied whenever its record gets another key, or gains or loses a deadline.
pub(crate) const MAX_MOVED: usize = 16 << 10;
/// What stands before its elements: how many there are.
const COUNT: usize = size_of::<u16>();

#[repr(C, align(8))]
struct Header {
    meta: AtomicU64,
    version: u32,
    value_len: u16,
    /// The first bytes of what follows, which are reached through the record's pointer only.
    body: MaybeUninit<[u8; 2]>,
}

const HEADER: usize = offset_of!(Header, body);

/// Of the key and of the value.
type Lengths = [u32; 2];

/// Bytes of the next spare allocation that are fetched ahead; the processor goes on by itself from there.
const FETCHED_OF_A_SPARE: usize = 2048;

thread_local! {
    /// Evicted records that are not boxed, so that they own nothing but their allocation.
    static SPARES: RefCell<Spares<Record>> = const { RefCell::new(Spares::new()) };
}

static POOL: Mutex<Spares<Record>> = Mutex::new(Spares::new());
static KEEPS_SPARES: AtomicBool = AtomicBool::new(true);

/// Whether evicted records are kept for reuse. They lie scattered over the pages that a relocation is to empty.
pub fn keep_spares(keeps: bool) {
    KEEPS_SPARES.store(keeps, Relaxed);
    // They are freed after the lock is given back.
    let _spares = std::mem::replace(&mut *POOL.lock(), Spares::new());
}

/// Does a pooled thread's work with the spares that the pool shares. Otherwise each of its threads would keep its own while it is idle.
pub fn with_pool_spares(work: impl FnOnce()) {
    SPARES.with_borrow_mut(|own| std::mem::swap(own, &mut POOL.lock()));
    work();
    let mut own = SPARES.replace(Spares::new());
    // The smaller set is freed after the lock is given back.
    own.trade_up(&mut POOL.lock());
}

/// One key and what it holds.
pub struct Record(NonNull<Header>);

// SAFETY: a record owns its allocation and its `Value` (which is Send and Sync); the only interior mutability is an
// atomic.
unsafe impl Send for Record {}
// SAFETY: as above; `&Record` gives shared references and relaxed atomic stores only.
unsafe impl Sync for Record {}

impl Record {
    /// A record of a string that lies inside it.
    pub fn inline(key: &[u8], value: &[u8], expires_at: Option<Millis>) -> Self {
        Self::within(key, 0, value, expires_at)
    }

    /// A record of any other value: inside it if that is small.
    pub fn of(key: &[u8], value: Value, expires_at: Option<Millis>) -> Self {
        let Some((number, packed)) = small(&value) else {
            return Self::boxed(key, Box::new(value), expires_at);
        };
        let kind = u64::from(number) * PACKED;
        let mut record = Self::allocate(key, COUNT + packed.size(), kind, expires_at);
        record.write_packed(packed);
        record.set_dated(value.is_dated());
        record
    }

    /// A record whose value lies inside it, packed if it has the number of a type.
    fn within(key: &[u8], number: u8, value: &[u8], expires_at: Option<Millis>) -> Self {
        let mut record = Self::allocate(key, value.len(), u64::from(number) * PACKED, expires_at);
        // SAFETY: `allocate` left `value_len` bytes behind the key for this.
        unsafe { record.value_ptr().copy_from_nonoverlapping(value.as_ptr(), value.len()) };
        if number != 0 {
            record.follow_elements();
        }
        record
    }

    /// A record whose value has an allocation of its own.
    fn boxed(key: &[u8], value: Box<Value>, expires_at: Option<Millis>) -> Self {
        let dated = if value.is_dated() { DATED } else { 0 };
        let record = Self::allocate(key, 0, BOXED | dated, expires_at);
        // SAFETY: with BOXED set `allocate` left a pointer's room at `body()`.
        unsafe { record.body().cast::<*mut Value>().write_unaligned(Box::into_raw(value)) };
        record
    }

    /// The same key and content with another deadline; keeps version and last use.
    pub fn with_deadline(mut self, expires_at: Option<Millis>) -> Self {
        if self.expires_at().is_some() == expires_at.is_some() {
            self.write_deadline(expires_at);
            return self;
        }
        self.set_apart_if_long();
        let (version, last_use) = (self.version(), self.last_use());
        let mut changed = if self.is_boxed() {
            let value = self.take_value();
            Self::boxed(self.key(), value, expires_at)
        } else {
            Self::within(self.key(), self.packed_type(), self.inline_bytes(), expires_at)
        };
        changed.set_version(version);
        changed.touch(last_use);
        changed
    }

    /// The same string, in an allocation of its own.
    pub fn with_room(&self) -> Self {
        let value = Box::new(Value::Bytes(self.inline_bytes().to_vec()));
        let mut roomy = Self::boxed(self.key(), value, self.expires_at());
        roomy.set_version(self.version());
        roomy.touch(self.last_use());
        roomy
    }

    /// Gives a long string an allocation of its own before the record is rebuilt, so that it is copied only this once.
    fn set_apart_if_long(&mut self) {
        if self.is_short() && self.inline_bytes().len() > MAX_MOVED {
            *self = self.with_room();
        }
    }

    /// The same content and deadline under another key (RENAME).
    pub fn under(mut self, key: &[u8]) -> Self {
        self.set_apart_if_long();
        let deadline = self.expires_at();
        if self.is_boxed() { Self::boxed(key, self.take_value(), deadline) } else { self.copy_under(key) }
    }

    /// A copy of content and deadline under another key (COPY).
    pub fn copy_under(&self, key: &[u8]) -> Self {
        let deadline = self.expires_at();
        match self.boxed_ptr() {
            // SAFETY: as in `value`.
            Some(value) => Self::boxed(key, Box::new(unsafe { (*value).clone() }), deadline),
            None => Self::within(key, self.packed_type(), self.inline_bytes(), deadline),
        }
    }

    /// Where it lies: for [`prefetch_record_at`].
    pub fn address(&self) -> *const u8 {
        self.0.as_ptr().cast()
    }

    /// The key.
    #[inline]
    pub fn key(&self) -> &[u8] {
        let (start, length) = self.key_place();
        // SAFETY: these bytes were written on creation and live as long as `self`.
        unsafe { std::slice::from_raw_parts(start, length) }
    }

    /// What it holds.
    pub fn value(&self) -> ValueRef<'_> {
        match self.boxed_ptr() {
            // SAFETY: the pointer came from `Box::into_raw` and is owned by this record.
            Some(value) => unsafe { (*value).as_ref() },
            None => match self.packed_type() {
                0 => ValueRef::Bytes(self.inline_bytes()),
                number => ValueRef::Collection(self.packed(number)),
            },
        }
    }

    /// The collection of this type that lies in it.
    fn packed(&self, number: u8) -> Lent<'_> {
        let (count, elements) =
            self.inline_bytes().split_first_chunk::<COUNT>().unwrap_or((&[0; COUNT], b""));
        // SAFETY: whoever gets the value gets `&Value`, for no longer than `self` is borrowed; `Packed` hands its bytes on by
        // references bound to itself only, and a copy of it has bytes of its own.
        let elements = unsafe { std::mem::transmute::<&[u8], &'static [u8]>(elements) };
        Lent::within(Value::unpack(number, Packed::lent(elements, u16::from_le_bytes(*count).into())))
    }

    /// The string it holds, if it is one.
    #[inline]
    pub fn string(&self) -> Option<&[u8]> {
        if self.is_short() {
            return Some(self.inline_bytes()); // Nearly always.
        }
        match self.value() {
            ValueRef::Bytes(bytes) => Some(bytes),
            ValueRef::Collection(_) => None,
        }
    }

    /// Changes its value, unless that is a string inside it.
    pub fn edit<R>(&mut self, f: impl FnOnce(&mut Value) -> R) -> Option<R> {
        if let Some(value) = self.boxed_ptr() {
            // SAFETY: as in `value`, and `&mut self` makes the access exclusive.
            let value = unsafe { &mut *value };
            let result = f(value);
            // One that has shrunk moves back in, but not as soon as it could: it might move with every change.
            if small(value).is_some_and(|(_, packed)| packed.size() <= MAX_PACKED / 2) {
                let value = self.take_value();
                self.rebuild(*value);
            } else {
                self.follow_elements();
            }
            return Some(result);
        }
        let ValueRef::Collection(lent) = self.value() else { return None };
        let (number, packed) = lent.packed()?;
        let mut value = Value::unpack(number, packed.copy_to_grow());
        let result = f(&mut value);
        self.hold(value);
        Some(result)
    }

    /// Holds this instead of what lies in it.
    pub(crate) fn hold(&mut self, value: Value) {
        let Some((number, packed)) = small(&value) else { return self.rebuild(value) };
        let old = self.layout();
        // SAFETY: `&mut self` makes the access exclusive. The value lies behind everything else, so that `realloc` keeps the rest
        // in its place; the value is written anew.
        unsafe {
            let header = self.0.as_mut();
            header.value_len = (COUNT + packed.size()) as u16;
            let meta = header.meta.get_mut();
            *meta = *meta & (!0 << FLAG_BITS | (PACKED - 1)) | (u64::from(number) * PACKED);
            let new = self.layout();
            if new.size() != old.size() {
                let moved = realloc(self.0.as_ptr().cast(), old, new.size()).cast::<Header>();
                self.0 = NonNull::new(moved).unwrap_or_else(|| handle_alloc_error(new));
            }
        }
        self.write_packed(packed);
        self.set_dated(value.is_dated());
    }

    /// Makes it anew with another value.
    fn rebuild(&mut self, value: Value) {
        let mut rebuilt = Self::of(self.key(), value, self.expires_at());
        rebuilt.set_version(self.version());
        rebuilt.touch(self.last_use());
        *self = rebuilt;
    }

    /// Writes the elements of a collection to where there is room for just them.
    fn write_packed(&mut self, packed: &Packed) {
        debug_assert_eq!(self.value_len(), COUNT + packed.size());
        let count = (packed.len() as u16).to_le_bytes();
        // SAFETY: `value_len` bytes behind the key are for this, and callers have set it to what is written.
        unsafe {
            let target = self.value_ptr();
            target.copy_from_nonoverlapping(count.as_ptr(), COUNT);
            target.add(COUNT).copy_from_nonoverlapping(packed.bytes().as_ptr(), packed.size());
        }
    }

    /// Replaces an inline value by one of the same length without allocating; false if that does not fit.
    pub fn overwrite(&mut self, value: &[u8]) -> bool {
        if !self.is_short() || self.value_len() != value.len() {
            return false;
        }
        // SAFETY: the room behind the key is exactly `value_len` long and `&mut self` makes the access exclusive;
        // a `value` that overlapped it would need a live shared borrow of `self`.
        unsafe {
            let target = self.value_ptr();
            target.copy_from_nonoverlapping(value.as_ptr(), value.len());
        }
        true
    }

    /// When it expires.
    pub fn expires_at(&self) -> Option<Millis> {
        if self.header().meta.load(Relaxed) & HAS_DEADLINE == 0 {
            return None;
        }
        // SAFETY: with HAS_DEADLINE set a u64 follows the header.
        Some(unsafe { self.0.as_ptr().byte_add(HEADER).cast::<u64>().read_unaligned() })
    }

    /// Whether anything of it has a deadline.
    #[inline]
    pub fn is_volatile(&self) -> bool {
        self.header().meta.load(Relaxed) & (HAS_DEADLINE | DATED) != 0
    }

    /// Whether some of its value's elements have deadlines.
    fn is_dated(&self) -> bool {
        self.header().meta.load(Relaxed) & DATED != 0
    }

    /// What `look` makes of its value, if some of the elements have deadlines.
    #[inline]
    fn dated<R>(&self, look: impl FnOnce(&dyn Collection) -> R) -> Option<R> {
        if !self.is_dated() {
            return None; // Nearly always.
        }
        let ValueRef::Collection(value) = self.value() else { return None };
        value.collection().map(|(_, value)| look(value))
    }

    /// Whether its time has come: its own, or that of all its elements.
    #[inline]
    pub fn is_lapsed(&self, now: Millis) -> bool {
        self.is_volatile()
            && (self.expires_at().is_some_and(|deadline| deadline <= now)
                || self.dated(|value| value.lapsed(now) == value.len()) == Some(true))
    }

    /// How many elements are past their deadline.
    pub fn lapsed_elements(&self, now: Millis) -> usize {
        self.dated(|value| value.lapsed(now)).unwrap_or(0)
    }

    /// Until when it stays as it is if nobody changes it.
    #[inline]
    pub fn lasts_until(&self) -> Option<Millis> {
        if !self.is_dated() {
            return self.expires_at(); // Nearly always.
        }
        self.expires_at().into_iter().chain(self.dated(|value| value.next_lapse()).flatten()).min()
    }

    fn follow_elements(&mut self) {
        let is_dated = matches!(self.value(), ValueRef::Collection(value) if value.is_dated());
        self.set_dated(is_dated);
    }

    fn set_dated(&mut self, is_dated: bool) {
        if is_dated != self.is_dated() {
            self.header().meta.fetch_xor(DATED, Relaxed);
        }
    }

    /// What it adds to the keyspace's totals.
    pub fn usage(&self) -> Usage {
        Usage {
            keys: 1,
            bytes: self.memory() as i64,
            volatile: self.expires_at().is_some() as i64,
            dated: self.is_dated() as i64,
        }
    }

    /// The version its last change gave it (`Slot::next_version`).
    pub fn version(&self) -> u32 {
        self.header().version
    }

    /// Stamps a change.
    pub fn set_version(&mut self, version: u32) {
        // SAFETY: `&mut self`: nobody else reads the header now.
        unsafe { self.0.as_mut().version = version };
    }

    /// What it remembers of its uses.
    #[inline]
    pub fn last_use(&self) -> LastUse {
        LastUse(self.header().meta.load(Relaxed) >> USE_SHIFT)
    }

    /// Remembers that of its uses. Stores only what is new, so that hot reads leave the line clean.
    #[inline]
    pub fn touch(&self, used: LastUse) {
        let meta = self.header().meta.load(Relaxed);
        let touched = used.0 << USE_SHIFT | meta & ((1 << USE_SHIFT) - 1);
        if touched != meta {
            self.header().meta.store(touched, Relaxed);
        }
    }

    /// Bytes that it takes, the value's own included.
    pub fn memory(&self) -> usize {
        // SAFETY: as in `value`.
        self.layout().size() + self.boxed_ptr().map_or(0, |value| unsafe { (*value).memory() })
    }

    /// Moves those of its allocations that are loose; of a collection, those from a cursor on. Returns the next cursor, if more are
    /// left.
    pub(crate) fn relocate(&mut self, cursor: Option<usize>, is_loose: &mut IsLoose<'_>) -> Option<usize> {
        if cursor.is_none() && is_loose(self.address()) {
            let layout = self.layout();
            // SAFETY: both allocations have this layout, and nothing in a record points into it. The copy owns the value from here
            // on, and `&mut self` rules out references to the old bytes.
            unsafe {
                let moved = NonNull::new(alloc(layout)).unwrap_or_else(|| handle_alloc_error(layout));
                moved.as_ptr().copy_from_nonoverlapping(self.address(), layout.size());
                dealloc(std::mem::replace(&mut self.0, moved.cast()).as_ptr().cast(), layout);
            }
        }
        let value = self.boxed_ptr()?;
        if cursor.is_none() && is_loose(value.cast()) {
            let mut old = self.take_value();
            let moved = Box::new(std::mem::replace(&mut *old, Value::Bytes(Vec::new())));
            // SAFETY: as in `boxed`.
            unsafe { self.body().cast::<*mut Value>().write_unaligned(Box::into_raw(moved)) };
        }
        // SAFETY: as in `edit`.
        let value = unsafe { &mut *self.boxed_ptr()? };
        if let Value::Bytes(bytes) = value {
            relocate_vec(bytes, is_loose);
        }
        value.collection_mut()?.relocate(cursor.unwrap_or(0), is_loose)
    }

    /// Drops it, and keeps its allocation for a record that this thread is about to make.
    pub fn recycle(self) {
        let size = self.layout().size();
        if spares::SIZES.contains(&size) && !self.is_boxed() && KEEPS_SPARES.load(Relaxed) {
            SPARES.with_borrow_mut(|spares| spares.put(size, self));
        }
    }

    fn allocate(key: &[u8], value_len: usize, kind: u64, expires_at: Option<Millis>) -> Self {
        assert!(key.len() < MAX_LEN && value_len < MAX_LEN, "the protocol's bulk limit lies below 4 GiB");
        let deadline = if expires_at.is_some() { HAS_DEADLINE } else { 0 };
        let key_len = if value_len < LONG_VALUE { key.len().min(LONG_KEY) } else { LONG_KEY };
        let meta = (key_len as u64) << FLAG_BITS | kind | deadline;
        let header = Header {
            meta: AtomicU64::new(meta),
            version: 0,
            value_len: value_len.min(LONG_VALUE) as u16,
            body: MaybeUninit::uninit(),
        };
        let layout = layout(meta, key.len() + value_len);
        // SAFETY: the layout is never empty (it holds the header); the header is written before the record exists,
        // deadline and key go to the offsets that `layout` counted.
        unsafe {
            let Some(pointer) = spare(layout.size()).or_else(|| NonNull::new(alloc(layout).cast::<Header>()))
            else {
                handle_alloc_error(layout)
            };
            pointer.as_ptr().write(header);
            let mut record = Self(pointer);
            record.write_deadline(expires_at);
            if key_len == LONG_KEY {
                record
                    .behind_pointer()
                    .cast::<Lengths>()
                    .write_unaligned([key.len() as u32, value_len as u32]);
            }
            record.key_place().0.copy_from_nonoverlapping(key.as_ptr(), key.len());
            record
        }
    }

    fn write_deadline(&mut self, expires_at: Option<Millis>) {
        if let Some(expires_at) = expires_at {
            // SAFETY: callers have checked that the record was laid out with a deadline.
            unsafe { self.0.as_ptr().byte_add(HEADER).cast::<u64>().write_unaligned(expires_at) };
        }
    }

    fn header(&self) -> &Header {
        // SAFETY: the header was written on creation.
        unsafe { self.0.as_ref() }
    }

    /// Whether the value has an allocation of its own.
    pub fn is_boxed(&self) -> bool {
        self.header().meta.load(Relaxed) & BOXED != 0
    }

    /// The number of the type whose packed elements lie in the record; 0: none do.
    fn packed_type(&self) -> u8 {
        ((self.header().meta.load(Relaxed) & FLAGS) / PACKED) as u8
    }

    /// Whether it is a string that lies in the record.
    #[inline]
    fn is_short(&self) -> bool {
        self.header().meta.load(Relaxed) & FLAGS & !HAS_DEADLINE == 0
    }

    /// Behind the header and the deadline.
    fn body(&self) -> *mut u8 {
        let deadline = (self.header().meta.load(Relaxed) & HAS_DEADLINE) as usize * size_of::<u64>();
        // SAFETY: stays inside the allocation, whose layout counts both.
        unsafe { self.0.as_ptr().cast::<u8>().add(HEADER + deadline) }
    }

    fn behind_pointer(&self) -> *mut u8 {
        let pointer = if self.is_boxed() { size_of::<*mut Value>() } else { 0 };
        // SAFETY: as in `body`.
        unsafe { self.body().add(pointer) }
    }

    /// Where the key begins, and its length.
    #[inline]
    fn key_place(&self) -> (*mut u8, usize) {
        let at = self.behind_pointer();
        match (self.header().meta.load(Relaxed) >> FLAG_BITS) as usize & LONG_KEY {
            // SAFETY: `allocate` wrote the lengths there, and left room for the key behind them.
            LONG_KEY => unsafe {
                (at.add(size_of::<Lengths>()), at.cast::<Lengths>().read_unaligned()[0] as usize)
            },
            length => (at, length),
        }
    }

    /// Of what lies behind the key.
    #[inline]
    fn value_len(&self) -> usize {
        match usize::from(self.header().value_len) {
            // SAFETY: `allocate` wrote the lengths there, and only it gives a record a long value.
            LONG_VALUE => unsafe { self.behind_pointer().cast::<Lengths>().read_unaligned()[1] as usize },
            length => length,
        }
    }

    /// Behind the key.
    #[inline]
    fn value_ptr(&self) -> *mut u8 {
        let (start, length) = self.key_place();
        // SAFETY: as in `body`.
        unsafe { start.add(length) }
    }

    fn inline_bytes(&self) -> &[u8] {
        // SAFETY: `value_len` bytes follow the key (none in a boxed record).
        unsafe { std::slice::from_raw_parts(self.value_ptr(), self.value_len()) }
    }

    /// The value's pointer; null after `take_value`, whose callers drop the record or give it another right away.
    fn boxed_ptr(&self) -> Option<*mut Value> {
        // SAFETY: with BOXED set a pointer was written at `body()`.
        self.is_boxed()
            .then(|| unsafe { self.body().cast::<*mut Value>().read_unaligned() })
            .filter(|pointer| !pointer.is_null())
    }

    fn take_value(&mut self) -> Box<Value> {
        // SAFETY: the record owns the pointer; nulling it hands the ownership on. Callers have checked `is_boxed`.
        unsafe {
            let at = self.body().cast::<*mut Value>();
            let value = at.read_unaligned();
            at.write_unaligned(std::ptr::null_mut());
            Box::from_raw(value)
        }
    }

    fn layout(&self) -> Layout {
        layout(self.header().meta.load(Relaxed), self.key_place().1 + self.value_len())
    }
}

impl Drop for Record {
    fn drop(&mut self) {
        let layout = self.layout();
        // SAFETY: same layout as on creation, since it follows from fields that never change; the value is owned.
        unsafe {
            if let Some(value) = self.boxed_ptr() {
                Box::from_raw(value).free();
            }
            dealloc(self.0.as_ptr().cast(), layout);
        }
    }
}

/// An allocation of this size that an evicted record has left.
#[inline]
fn spare(size: usize) -> Option<NonNull<Header>> {
    let take = |spares: &mut Spares<Record>| {
        let (record, next) = spares.take(size)?;
        let lines = (0..size.min(FETCHED_OF_A_SPARE)).step_by(64);
        next.into_iter()
            .for_each(|next| lines.clone().for_each(|at| prefetch(next.address().wrapping_add(at))));
        Some(ManuallyDrop::new(record).0)
    };
    spares::SIZES.contains(&size).then(|| SPARES.with_borrow_mut(take)).flatten()
}

/// The number of its type and the elements of a value that may lie in its record.
fn small(value: &Value) -> Option<(u8, &Packed)> {
    value.packed().filter(|(_, packed)| packed.size() <= MAX_PACKED && packed.is_whole())
}

/// `content`: the bytes of the key and of what lies behind it.
fn layout(meta: u64, content: usize) -> Layout {
    let deadline = if meta & HAS_DEADLINE != 0 { size_of::<u64>() } else { 0 };
    let pointer = if meta & BOXED != 0 { size_of::<*mut Value>() } else { 0 };
    let lengths = if (meta >> FLAG_BITS) as usize & LONG_KEY == LONG_KEY { size_of::<Lengths>() } else { 0 };
    let size = HEADER + deadline + pointer + lengths + content;
    Layout::from_size_align(granted(size), align_of::<Header>())
        .expect("lengths are 32 bits, so the size fits")
}

/// Starts fetching a record that is about to be used: the two cache lines that hold most records whole.
#[inline]
pub fn prefetch_record(record: &Record) {
    prefetch_record_at(record.address());
}

/// The same by its address, where it may be no more.
#[inline]
pub fn prefetch_record_at(start: *const u8) {
    prefetch(start);
    prefetch(start.wrapping_add(64));
}

#[cfg(test)]
mod tests;
