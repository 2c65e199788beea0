//! What a key holds.
//!
//! Short strings, most of a cache, and small collections live inside their record; everything else is a [`Value`] behind the
//! record's pointer.
//!
//! **To add a type**: write it in a file of its own here (`Clone`, `Debug`, `Default` and
//! [`Collection`]; `set` is a short example), give it a line in the table below, and a family of commands in the room
//! `command`, whose functions reach it with `Locked::get::<Type>` and `Locked::edit::<Type, _>`. Snapshots, memory, TYPE,
//! SCAN, OBJECT, COPY, RENAME and freeing then know it. (`crates/command/tests/command/model.rs` should learn a few of its commands.)

use std::cell::OnceCell;
use std::marker::PhantomData;
use std::ops::Deref;

use either::Either;
use slotcast_base::version::understood;
use typed_arena::Arena;

use crate::containers::allocation::granted;
use crate::containers::numbers::Numbers;
use crate::containers::packed::Packed;
use crate::memory::discard::discard;
use crate::types::collection::Collection;
use crate::types::document::root::Document;
use crate::types::filter::Filter;
use crate::types::hash::Hash;
use crate::types::list::List;
use crate::types::set::Set;
use crate::types::sorted_set::SortedSet;
use crate::types::stream::Stream;

/// Elements from which on a value is freed elsewhere: fewer go in less than a millisecond.
const MANY: usize = 16 << 10;

/// One type of [`Value`].
pub trait Typed: Collection + Default {
    /// The value as this type, if it is one.
    fn of(value: &Value) -> Option<&Self>;
    /// The same, to change it.
    fn of_mut(value: &mut Value) -> Option<&mut Self>;
    /// As a value.
    fn into_value(self) -> Value;
}

/// Each type's number in snapshots (never used for another; 0, 2 and 3 are taken, see `item`), the
/// [version](slotcast_base::version) since which nodes know it, its name, what it is.
macro_rules! types {
    ($($number:literal since $version:literal $name:ident $doc:literal),* $(,)?) => {
        /// A value with an allocation of its own.
        #[derive(Clone, Debug)]
        pub enum Value {
            /// A string that has been grown in place (APPEND, SETRANGE): room to grow, so that n appends cost O(n).
            Bytes(Vec<u8>),
            $(#[doc = $doc] $name($name)),*
        }

        impl Value {
            /// An empty value of the type with this number; `None`: it is of a newer version.
            pub fn numbered(number: u8) -> Option<Value> {
                match number {
                    $($number if understood() >= $version => Some(Value::$name($name::default())),)*
                    _ => None,
                }
            }

            /// Its type's number and its elements; none in a string.
            pub fn collection(&self) -> Option<(u8, &dyn Collection)> {
                match self {
                    Value::Bytes(_) => None,
                    $(Value::$name(value) => Some(($number, value)),)*
                }
            }

            /// Its elements, to change them.
            pub fn collection_mut(&mut self) -> Option<&mut dyn Collection> {
                match self {
                    Value::Bytes(_) => None,
                    $(Value::$name(value) => Some(value),)*
                }
            }
        }

        $(impl Typed for $name {
            fn of(value: &Value) -> Option<&Self> {
                if let Value::$name(value) = value { Some(value) } else { None }
            }

            fn of_mut(value: &mut Value) -> Option<&mut Self> {
                if let Value::$name(value) = value { Some(value) } else { None }
            }

            fn into_value(self) -> Value {
                Value::$name(self)
            }
        })*
    };
}

types! {
    1 since 1 Hash "Fields and their values.",
    7 since 2 Stream "Entries by id, and groups of consumers.",
    4 since 2 Set "Members.",
    5 since 2 List "Elements in order.",
    6 since 2 SortedSet "Members with scores.",
    8 since 6 Document "A JSON value.",
    9 since 6 Filter "A Bloom filter.",
}

/// A value as a reader sees it.
#[derive(Debug)]
pub enum ValueRef<'a> {
    /// A string, wherever it lives.
    Bytes(&'a [u8]),
    /// Anything else.
    Collection(Lent<'a>),
}

/// A collection to look at, wherever it is kept.
#[derive(Debug)]
pub struct Lent<'a>(Either<&'a Value, Value>, PhantomData<&'a [u8]>);

impl<'a> Lent<'a> {
    /// One that lies in a record: put together for the look, with elements that the record lends for `'a` only. Nobody gets it
    /// but by reference.
    pub(crate) fn within(value: Value) -> Self {
        Lent(Either::Right(value), PhantomData)
    }
}

impl Deref for Lent<'_> {
    type Target = Value;

    fn deref(&self) -> &Value {
        self.0.as_ref().either(|apart| *apart, |within| within)
    }
}

/// Where what was put together stays for as long as somebody looks at it: a few dozen bytes for each look, until the locks
/// under which it happens are given back.
#[derive(Default)]
pub struct Shelf {
    first: OnceCell<Value>,
    others: OnceCell<Box<Arena<Value>>>,
}

impl Shelf {
    /// The collection as a reference.
    pub fn keep<'a>(&'a self, lent: Lent<'a>) -> &'a Value {
        let value = match lent.0 {
            Either::Left(value) => return value,
            Either::Right(value) => value,
        };
        // What stays here after 'a is never looked at again, and has nothing to free.
        if self.first.get().is_none() {
            return self.first.get_or_init(|| value);
        }
        self.others.get_or_init(Box::default).alloc(value)
    }
}

/// Collections that are packed as a whole can lie in their record.
impl Value {
    /// The number of its form, from 1 to 31 and for memory only, and its elements, if they are packed.
    pub fn packed(&self) -> Option<(u8, &Packed)> {
        match self {
            Value::Hash(Hash::Small(packed)) => Some((1, packed)),
            Value::Hash(Hash::Dated(packed)) => Some((2, packed)),
            Value::Set(Set::Numbers(Numbers(packed))) => Some((3, packed)),
            Value::Set(Set::Small(packed)) => Some((4, packed)),
            Value::List(List::Small(packed)) => Some((5, packed)),
            Value::Document(document) => Some((8, document.packed()?)),
            Value::SortedSet(SortedSet::Small(packed)) => Some((6, packed)),
            _ => None,
        }
    }

    /// The value that `packed` gave this of.
    pub fn unpack(number: u8, packed: Packed) -> Value {
        match number {
            1 => Value::Hash(Hash::Small(packed)),
            2 => Value::Hash(Hash::Dated(packed)),
            3 => Value::Set(Set::Numbers(Numbers(packed))),
            4 => Value::Set(Set::Small(packed)),
            5 => Value::List(List::Small(packed)),
            8 => Value::Document(Document::unpack(packed)),
            _ => Value::SortedSet(SortedSet::Small(packed)),
        }
    }
}

impl Value {
    /// Borrows it.
    pub fn as_ref(&self) -> ValueRef<'_> {
        match self {
            Value::Bytes(bytes) => ValueRef::Bytes(bytes),
            other => ValueRef::Collection(Lent(Either::Left(other), PhantomData)),
        }
    }

    /// Bytes on the heap, as the allocator grants them.
    pub fn memory(&self) -> usize {
        let own = match self {
            Value::Bytes(bytes) => bytes.capacity(),
            _ => self.collection().map_or(0, |(_, collection)| collection.memory()),
        };
        granted(size_of::<Value>()) + own
    }

    /// Whether the key should go, since nothing is left in it (Redis removes empty aggregates).
    pub fn is_spent(&self) -> bool {
        self.collection().is_some_and(|(_, collection)| collection.is_empty())
    }

    /// Whether some of its elements have deadlines.
    pub fn is_dated(&self) -> bool {
        self.collection().is_some_and(|(_, collection)| collection.next_lapse().is_some())
    }

    /// Frees it, without holding anybody up if it is large.
    pub fn free(self: Box<Self>) {
        if self.collection().is_some_and(|(_, collection)| collection.len() > MANY) {
            discard(self);
        }
    }
}

impl ValueRef<'_> {
    /// The value as one type, if it is that.
    pub fn of<T: Typed>(&self) -> Option<&T> {
        match self {
            ValueRef::Bytes(_) => None,
            ValueRef::Collection(value) => T::of(value),
        }
    }

    /// Number of elements; none in a string.
    pub fn len(&self) -> usize {
        match self {
            ValueRef::Bytes(_) => 0,
            ValueRef::Collection(value) => value.collection().map_or(0, |(_, collection)| collection.len()),
        }
    }

    /// Whether it has no elements.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The answer of TYPE.
    pub fn type_name(&self) -> &'static str {
        match self {
            ValueRef::Bytes(_) => "string",
            ValueRef::Collection(value) => {
                value.collection().map_or("string", |(_, value)| value.type_name())
            }
        }
    }
}
