//! Builds a document from the events of a parser, and checks its limits as they come.

use crate::containers::index::hash;
use crate::types::collection::Collection;
use crate::types::document::entry::{Entries, Entry, FLAT_BYTES, FLAT_CHILDREN, Kind, Size};
use crate::types::document::limits::{Invalid, MAX_DEPTH, MAX_TEXT};
use crate::types::document::node::{Node, Shape};
use crate::types::document::packer::{Packer, leaf_of};
use crate::types::document::root::Document;

/// A document in the making. A repeated name keeps its first position and its last value.
#[derive(Debug, Default)]
pub struct Builder {
    /// The first `depth` are open; the others are kept for their buffers.
    levels: Vec<Level>,
    depth: usize,
    /// Bytes of compact text so far.
    text: usize,
    document: Document,
}

/// An open container.
#[derive(Debug, Default)]
struct Level {
    kind: Kind,
    /// Of the member whose value is being read, if `has_name`.
    name: Vec<u8>,
    has_name: bool,
    len: usize,
    /// The children and their size, for as long as they can be flat.
    flat: Vec<u8>,
    size: Size,
    /// A bit for the hash of each name in `flat`, which spares most searches for a repeated one.
    seen: [u64; 8],
    large: Option<Packer>,
}

fn syntax(reason: &str) -> Invalid {
    Invalid::Syntax(reason.to_owned())
}

impl Level {
    fn push(&mut self, value: Node<'_>) {
        let child = value.named(std::mem::take(&mut self.has_name).then_some(&self.name));
        self.len += 1;
        if let Some(packer) = &mut self.large {
            return packer.push(child);
        }
        let is_repeated = child.entry.name.is_some_and(|name| {
            let hashed = hash(name) as usize;
            let (word, bit) = (&mut self.seen[hashed / 64 % 8], 1 << (hashed % 64));
            std::mem::replace(word, *word | bit) & bit != 0
                && Entries(&self.flat).any(|entry| entry.name == Some(name))
        });
        let fits = self.len <= FLAT_CHILDREN && self.flat.len() + child.entry.width() <= FLAT_BYTES;
        if fits && child.large.is_none() && !is_repeated {
            child.entry.put(&mut self.flat);
            self.size = self.size + child.size_with_label();
        } else {
            self.large = Some(Packer::of(Entries(&self.flat).map(Node::flat).chain([child])));
        }
    }
}

impl Builder {
    /// The name of the next member.
    pub fn name(&mut self, name: &str) -> Result<(), Invalid> {
        // Its comma counts with the value.
        self.count(Size::of_label(Some(name.as_bytes())).text - 1)?;
        let object = self.levels[..self.depth]
            .last_mut()
            .filter(|level| level.kind == Kind::Object && !level.has_name);
        let object = object.ok_or_else(|| syntax("expected value"))?;
        name.as_bytes().clone_into(&mut object.name);
        object.has_name = true;
        Ok(())
    }

    /// A scalar, or the beginning of a container.
    pub fn value(&mut self, shape: Shape<'_>) -> Result<(), Invalid> {
        if !shape.is_valid() {
            let is_number = matches!(shape, Shape::Float(_));
            return Err(syntax(if is_number { "number out of range" } else { "invalid unicode code point" }));
        }
        let has_comma = match self.levels[..self.depth].last() {
            None if !self.document.is_empty() => return Err(syntax("trailing characters")),
            Some(level) if level.kind == Kind::Object && !level.has_name => {
                return Err(syntax("key must be a string"));
            }
            level => level.is_some_and(|level| level.len > 0),
        };
        let mut room = [0; 8];
        let entry = shape.node(&mut room).entry;
        let size = entry.size();
        self.count(size.text + usize::from(has_comma))?;
        if !entry.kind.is_container() {
            self.push(Node::sized(entry, size));
            return Ok(());
        }
        if self.depth == MAX_DEPTH {
            return Err(Invalid::TooDeep);
        }
        if self.depth == self.levels.len() {
            self.levels.push(Level { flat: Vec::with_capacity(FLAT_BYTES), ..Level::default() });
        }
        self.levels[self.depth].kind = entry.kind;
        self.depth += 1;
        Ok(())
    }

    /// The end of the innermost open container.
    pub fn end(&mut self) -> Result<(), Invalid> {
        let level = self.levels[..self.depth].last_mut().filter(|level| !level.has_name);
        let Level { kind, name, mut flat, size, large, .. } =
            std::mem::take(level.ok_or_else(|| syntax("expected value"))?);
        self.depth -= 1;
        match large {
            // Without its repeated names it may be flat after all.
            Some(packer) => self.push(Node::of_leaf(&leaf_of(Node::of_container(&packer.finish(kind))))),
            None => self.push(Node::sized(Entry { name: None, kind, body: &flat }, size.enclosed())),
        }
        flat.clear();
        self.levels[self.depth] = Level { name, flat, ..Level::default() };
        Ok(())
    }

    /// The document, if it is complete.
    pub fn finish(self) -> Result<Document, Invalid> {
        if self.document.is_empty() { Err(syntax("EOF while parsing a value")) } else { Ok(self.document) }
    }

    fn count(&mut self, text: usize) -> Result<(), Invalid> {
        self.text += text;
        if self.text > MAX_TEXT { Err(Invalid::TooLarge) } else { Ok(()) }
    }

    fn push(&mut self, value: Node<'_>) {
        match self.levels[..self.depth].last_mut() {
            Some(level) => level.push(value),
            None => self.document = Document::copy_of(value),
        }
    }
}
