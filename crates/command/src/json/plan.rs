//! The edits of one write: collected from its matches, checked against the limits together, and only then applied.
//!
//! A path can match a value twice, or inside another match. A plan edits a value once, and not at all if one around it is
//! overwritten. Edits run from the last location to the first, so none moves a value that is still to be edited.

use std::ops::Range;

use slotcast_keyspace::locked::Locked;
use slotcast_keyspace::types::document::limits::{Invalid, MAX_DEPTH, MAX_TEXT};
use slotcast_keyspace::types::document::node::{Node, Shape};
use slotcast_keyspace::types::document::root::Document;
use slotcast_keyspace::types::document::scalar::string_size;
use smallvec::SmallVec;

use crate::error::{CommandError, Outcome};
use crate::json::path::matches::{Location, Match};

/// Values that a write may put one by one into its matches, apart from the first value and the first match. Their number is
/// a product, which neither the request's length nor the path's budget bounds.
const MAX_REPEATED: usize = 1 << 20;
/// Reaching a match through so many levels takes the time of another value.
const LEVELS_PER_VALUE: usize = 16;

/// How often a write may change one value, which may have to be copied each time. `$..a..b` stays within it in any document.
pub const MAX_OCCURRENCES: usize = MAX_DEPTH;

/// What happens to one match.
#[derive(Clone)]
pub enum Edit<'v> {
    /// It becomes a scalar or an empty container.
    Set(Shape<'v>),
    Replace(Node<'v>),
    Remove,
    /// An object gets a member that it lacks.
    Add(&'v str, Node<'v>),
    /// A string gets longer.
    Append(&'v [u8]),
    /// An array gets elements, whose text takes `size` bytes with a comma for each.
    Insert {
        position: usize,
        values: &'v [Document],
        size: usize,
    },
    /// An array loses the element at this position.
    Pop(usize),
    /// An array keeps only these elements.
    Trim(Range<usize>),
}

impl Edit<'_> {
    fn overwrites(&self) -> bool {
        matches!(self, Edit::Set(_) | Edit::Replace(_) | Edit::Remove)
    }

    /// Bytes of text that it puts in.
    pub fn added(&self) -> usize {
        match self {
            Edit::Set(shape) => shape.text_size(),
            Edit::Replace(value) => value.text_size(),
            Edit::Add(name, value) => string_size(name.as_bytes()) + value.text_size() + ",:".len(),
            Edit::Append(more) => string_size(more) - string_size(b""),
            Edit::Insert { size, .. } => *size,
            Edit::Remove | Edit::Pop(_) | Edit::Trim(_) => 0,
        }
    }

    /// Bytes to set against those: the old value, or the comma that a first element does not need.
    fn saved(&self, target: Node<'_>) -> usize {
        match self {
            Edit::Set(_) | Edit::Replace(_) => target.text_size(),
            Edit::Add(..) | Edit::Insert { .. } => target.is_empty().into(),
            _ => 0,
        }
    }

    /// Levels of nesting that it brings, counted from the match. Only a container is ever set to an empty one.
    fn depth(&self) -> usize {
        match self {
            Edit::Replace(value) => value.depth(),
            Edit::Add(_, value) => 1 + value.depth(),
            Edit::Insert { values, .. } => {
                1 + values.iter().map(|value| value.root().depth()).max().unwrap_or(0)
            }
            _ => 0,
        }
    }

    fn apply(&self, document: &mut Document, location: &[usize]) {
        match self {
            Edit::Set(shape) => document.set(location, *shape),
            Edit::Replace(value) => document.replace(location, *value),
            Edit::Remove => document.remove(location),
            Edit::Add(name, value) => document.put(location, name, *value),
            Edit::Append(more) => document.append_string(location, more),
            Edit::Insert { position, values, .. } => {
                for (nth, value) in values.iter().enumerate() {
                    document.insert(location, position + nth, value.root());
                }
            }
            Edit::Pop(position) => {
                document.remove(&Location::from_iter(location.iter().copied().chain([*position])))
            }
            Edit::Trim(kept) => document.trim(location, kept.clone()),
        }
    }
}

struct Step<'v> {
    location: Location,
    edit: Edit<'v>,
    /// Measured at once only for the first match: the others may turn out to be duplicates.
    saved: Option<usize>,
}

impl Step<'_> {
    fn saved(&self, root: Node<'_>) -> usize {
        let target = || self.location.iter().copied().try_fold(root, Node::child);
        self.saved.or_else(|| Some(self.edit.saved(target()?))).unwrap_or(0)
    }
}

/// Edits that borrow from the request, and not from the document.
#[derive(Default)]
pub struct Plan<'v> {
    steps: SmallVec<Step<'v>, 1>,
}

impl<'v> Plan<'v> {
    pub fn add(&mut self, target: Match<'_>, edit: Edit<'v>) {
        let saved = self.steps.is_empty().then(|| edit.saved(target.node));
        self.steps.push(Step { saved, location: target.location, edit });
    }

    /// Drops the needless edits and checks the others; by how many bytes the document's text will grow.
    pub fn validate(&mut self, root: Node<'_>) -> Result<usize, CommandError> {
        self.steps.sort_unstable_by(|a, b| a.location.cmp(&b.location));
        self.steps.dedup_by(|step, kept| {
            step.location == kept.location
                || kept.edit.overwrites() && step.location.starts_with(&kept.location)
        });
        if let Some(Step { edit: Edit::Insert { values, .. }, .. }) = self.steps.first() {
            check_repeats(self.steps.iter().map(|step| &step.location), values.len())?;
        }
        let before = root.text_size();
        let mut size = before.saturating_sub(self.steps.iter().map(|step| step.saved(root)).sum());
        for step in &self.steps {
            // Stopping at the limit also bounds the time spent on measuring one value for many matches.
            size += step.edit.added();
            if size > MAX_TEXT {
                return Err(Invalid::TooLarge.into());
            }
            check_depth(step.location.len() + step.edit.depth())?;
        }
        Ok(size.saturating_sub(before))
    }

    /// Applies all edits or none; how many values it has changed.
    pub fn apply(&mut self, document: &mut Document) -> Result<usize, CommandError> {
        self.validate(document.root())?;
        self.steps.iter().rev().for_each(|step| step.edit.apply(document, &step.location));
        Ok(self.steps.len())
    }
}

/// Fails if so many values at each of these locations exceed [`MAX_REPEATED`].
pub fn check_repeats<'a>(locations: impl Iterator<Item = &'a Location>, values: usize) -> Outcome {
    let matches: usize = locations.skip(1).map(|location| 1 + location.len() / LEVELS_PER_VALUE).sum();
    if matches.saturating_mul(values.saturating_sub(1)) > MAX_REPEATED {
        return Err(CommandError::text("ERR too many values for so many matches; send fewer at a time"));
    }
    Ok(())
}

pub fn check_depth(depth: usize) -> Result<(), Invalid> {
    if depth > MAX_DEPTH { Err(Invalid::TooDeep) } else { Ok(()) }
}

/// Runs `write` on a key's document, which is empty if the key is absent. `write` tells how many values it has changed, and
/// must have changed none if it fails. The key keeps its deadline.
pub fn edit_document(
    keys: &mut Locked<'_>,
    key: &[u8],
    write: impl FnOnce(&mut Document) -> Result<usize, CommandError>,
) -> Result<usize, CommandError> {
    keys.edit(key, |document: &mut Document| {
        let changed = write(document);
        (matches!(changed, Ok(1..)), changed)
    })?
}
