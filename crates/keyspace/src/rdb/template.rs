//! Hashes that share their field names, as Redis writes them since 8.10. They become plain hashes here.
//!
//! A file has each list of names, a template, once in front of its keys, and a hash refers to it by id. A payload brings its
//! names along.

use std::collections::BTreeMap;

use crate::rdb::listpack::{Element, read_listpack};
use crate::rdb::source::{Source, read_length, read_string};
use crate::rdb::unfit::Unfit;
use crate::types::hash::Hash;

// The types: how a hash names its fields, and how its values follow.
const NAMES_AND_LISTPACK: u8 = 29;
const ID_IN_LISTPACK: u8 = 30;
const NAMES_AND_STRINGS: u8 = 31;
const ID_AND_STRINGS: u8 = 32;

/// Memory for the names of one hash, and for all templates of a file. They are held whole, so more are refused.
const MAX_NAME_BYTES: usize = 1 << 30;
const TOO_MANY_NAMES: &str = "its shared field names take more than 1 GB";

/// The field names of one template, in one buffer.
#[derive(Clone, Debug, Default)]
struct Names {
    bytes: Vec<u8>,
    ends: Vec<u32>,
}

impl Names {
    /// A count, and as many strings.
    fn read(from: &mut Source<'_>) -> Result<Self, Unfit> {
        let mut names = Self::default();
        (0..read_length(from)?).try_for_each(|_| names.push(&read_string(from)?))?;
        Ok(names)
    }

    /// Those that a hash brings along, in either form.
    fn read_inline(from: &mut Source<'_>) -> Result<Self, Unfit> {
        match read_length(from)? {
            0 => {
                let mut names = Self::default();
                read_listpack(&read_string(from)?)?.iter().try_for_each(|name| names.push(&name.text()))?;
                Ok(names)
            }
            1 => Self::read(from),
            _ => Err(Unfit::DAMAGED),
        }
    }

    fn push(&mut self, name: &[u8]) -> Result<(), Unfit> {
        if self.memory() + name.len() > MAX_NAME_BYTES {
            return Err(Unfit::new(TOO_MANY_NAMES));
        }
        self.bytes.extend_from_slice(name);
        self.ends.push(self.bytes.len() as u32);
        Ok(())
    }

    fn memory(&self) -> usize {
        size_of::<Self>() + self.bytes.len() + size_of_val(&self.ends[..])
    }

    fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let starts = std::iter::once(&0).chain(&self.ends);
        starts.zip(&self.ends).map(|(start, end)| &self.bytes[*start as usize..*end as usize])
    }

    /// The hash whose values follow as strings; of a large one, the last part.
    fn with_strings(&self, from: &mut Source<'_>) -> Result<Hash, Unfit> {
        let mut hash = Hash::default();
        for name in self.iter() {
            from.hand_over(&mut hash)?;
            if !hash.set(name, &read_string(from)?, 0) {
                return Err(Unfit::DAMAGED);
            }
        }
        Ok(hash)
    }

    /// The hash whose values stand in a listpack, behind a template's id.
    fn with_listpack(&self, elements: &[Element<'_>]) -> Result<Hash, Unfit> {
        let mut hash = Hash::default();
        let is_sound = elements.len() == self.ends.len() + 1
            && self.iter().zip(&elements[1..]).all(|(name, value)| hash.set(name, &value.text(), 0));
        if is_sound { Ok(hash) } else { Err(Unfit::DAMAGED) }
    }
}

/// The templates of a file.
#[derive(Clone, Debug, Default)]
pub struct Templates {
    by_id: BTreeMap<u64, Names>,
    memory: usize,
}

impl Templates {
    /// Reads one more.
    pub fn read(&mut self, from: &mut Source<'_>) -> Result<(), Unfit> {
        let (id, names) = (read_length(from)?, Names::read(from)?);
        self.memory += names.memory();
        if self.memory > MAX_NAME_BYTES {
            return Err(Unfit::new(TOO_MANY_NAMES));
        }
        self.by_id.insert(id, names).map_or(Ok(()), |_| Err(Unfit::DAMAGED))
    }

    fn names(&self, id: u64) -> Result<&Names, Unfit> {
        self.by_id.get(&id).ok_or_else(|| Unfit::new(format!("its field names, template {id}, are missing")))
    }

    /// Reads a hash of this type.
    pub fn read_hash(&self, kind: u8, from: &mut Source<'_>) -> Result<Hash, Unfit> {
        match kind {
            NAMES_AND_LISTPACK => {
                Names::read_inline(from)?.with_listpack(&read_listpack(&read_string(from)?)?)
            }
            ID_IN_LISTPACK => {
                let listpack = read_string(from)?;
                let elements = read_listpack(&listpack)?;
                let id = elements.first().and_then(|id| u64::try_from(id.integer()?).ok());
                self.names(id.ok_or(Unfit::DAMAGED)?)?.with_listpack(&elements)
            }
            NAMES_AND_STRINGS => Names::read_inline(from)?.with_strings(from),
            ID_AND_STRINGS => self.names(read_length(from)?)?.with_strings(from),
            _ => Err(Unfit::DAMAGED),
        }
    }
}
