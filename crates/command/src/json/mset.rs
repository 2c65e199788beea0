//! JSON.MSET. Every path is resolved in its document as that was before the request; the values are then set in order.
//!
//! In a document that the request creates, a path sees the earlier triples instead. Redis refuses such a request, so no import
//! depends on it, and programs written for format 6 do.

use std::collections::BTreeMap;

use slotcast_keyspace::locked::{Deadline, Locked};
use slotcast_keyspace::types::document::node::{Node, Shape};
use slotcast_keyspace::types::document::root::Document;
use slotcast_wire::args::Args;
use slotcast_wire::reply::Reply;

use crate::error::{CommandError, Outcome};
use crate::json::operand::Operand;
use crate::json::path::matches::{Location, Match, Matches, distinct_locations};
use crate::json::path::query::Path;
use crate::json::plan::{Edit, Plan};
use crate::json::relocation::Relocation;
use crate::json::searches::Searches;
use crate::json::semantics::Semantics;
use crate::json::set::{Condition, assign, name_to_add};

/// Works on clones, which share their pages, so that the last triple may still fail them all.
pub fn mset(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    if args.len() % 3 != 1 {
        return Err(CommandError::arity("json.mset"));
    }
    let triples = (1..args.len()).step_by(3).map(|at| (args.at(at), args.at(at + 1), args.at(at + 2)));
    let mut staged = BTreeMap::new();
    for (key, path, value) in triples.clone() {
        let stored = keys.get::<Document>(key)?;
        let path = Path::parse_for_write(path, keys.rules)?;
        let staged = staged.entry(key).or_insert_with(|| Staged::new(stored));
        staged.admit(&path)?;
        staged.set(&path, value)?;
    }
    let mut changed = BTreeMap::from_iter(
        staged
            .into_iter()
            .filter(|(_, staged)| staged.has_changed)
            .map(|(key, staged)| (key, staged.document)),
    );
    for (key, ..) in triples {
        if let Some(document) = changed.remove(key) {
            keys.put(key, document, Deadline::Keep);
        }
    }
    reply.ok();
    Ok(())
}

pub fn validate(args: Args<'_>, rules: u16) -> Outcome {
    for at in (1..args.len()).step_by(3) {
        Path::parse_for_write(args.at(at + 1), rules)?;
        Operand::parse(args.at(at + 2))?;
    }
    Ok(())
}

/// One key's document after the triples so far.
pub struct Staged<'d> {
    stored: Option<&'d Document>,
    document: Document,
    has_changed: bool,
    searches: Searches,
}

impl<'d> Staged<'d> {
    pub fn new(stored: Option<&'d Document>) -> Self {
        let document = stored.cloned().unwrap_or_default();
        Self { stored, document, has_changed: false, searches: Searches::default() }
    }

    pub fn root(&self) -> Node<'_> {
        self.document.root()
    }

    /// Counts a path among the request's searches of this key.
    pub fn admit(&mut self, path: &Path<'_>) -> Outcome {
        let searched = self.original_for(path).unwrap_or(self.document.root());
        self.searches.admit(path, searched)
    }

    /// The values that a triple with this path would replace.
    pub fn targets(&self, path: &Path<'_>) -> Result<Matches<'_>, CommandError> {
        Ok(match self.original_for(path) {
            Some(original) => self.find_again(original, path.find(original)?),
            None => path.find(self.root())?,
        })
    }

    /// Applies a triple, where the earlier ones have left that possible.
    pub fn set(&mut self, path: &Path<'_>, value: &[u8]) -> Outcome {
        let count = match self.original_for(path) {
            Some(original) => self.set_as_in(original, path, value)?,
            None => assign(&mut self.document, path, value, Condition::Always)?,
        };
        self.has_changed |= count > 0;
        Ok(())
    }

    /// The stored document, if the path is resolved there and not in the staged one.
    fn original_for(&self, path: &Path<'_>) -> Option<Node<'d>> {
        self.stored.filter(|_| !path.is_root() && path.semantics() == Semantics::Redis).map(Document::root)
    }

    /// Does what JSON.SET would do to `original`; how many values it set.
    fn set_as_in(
        &mut self,
        original: Node<'_>,
        path: &Path<'_>,
        value: &[u8],
    ) -> Result<usize, CommandError> {
        let value = Operand::parse(value)?;
        let matches = path.find(original)?;
        if matches.is_empty() {
            let name = name_to_add(path)?;
            let value = value.into_document();
            let mut plan = Plan::default();
            for parent in self.find_again(original, path.parents(original)?) {
                if parent.node.shape() == Shape::Object && parent.node.member(name.as_bytes()).is_none() {
                    plan.add(parent, Edit::Add(name, value.root()));
                }
            }
            return plan.apply(&mut self.document);
        }
        let mut plan = Plan::default();
        for target in self.find_again(original, matches) {
            plan.add(target, value.replacement());
        }
        plan.apply(&mut self.document)
    }

    /// The outermost of the matches in `original`, as far as the staged document still has them.
    fn find_again(&self, original: Node<'_>, matches: Matches<'_>) -> Matches<'_> {
        let mut locations = distinct_locations(matches);
        locations.dedup_by(|inner, outer| inner.starts_with(outer));
        let mut relocation = Relocation::new(original);
        let find = |location: &Location| {
            let location = relocation.find(location, self.root())?;
            Some(Match { node: self.document.at(&location)?, location })
        };
        locations.iter().filter_map(find).collect()
    }
}
