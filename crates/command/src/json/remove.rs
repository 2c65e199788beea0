//! JSON.DEL and JSON.CLEAR. Both count a match inside another one as part of that.

use std::cmp::Reverse;

use slotcast_keyspace::locked::Locked;
use slotcast_keyspace::types::collection::Collection;
use slotcast_keyspace::types::document::node::Shape;
use slotcast_keyspace::types::document::root::Document;
use slotcast_wire::args::Args;
use slotcast_wire::reply::Reply;

use crate::error::Outcome;
use crate::json::error::NO_KEY;
use crate::json::operand::last_path;
use crate::json::path::matches::Location;
use crate::json::path::query::Path;
use crate::json::plan::{Edit, Plan, edit_document};
use crate::json::relocation::as_index;
use crate::json::semantics::Semantics;

pub fn del(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let path = Path::parse_for_write(last_path(args, 2)?, keys.rules)?;
    let removed = edit_document(keys, args.at(1), |document| {
        if document.is_empty() {
            return Ok(0);
        }
        let matches = path.find(document.root())?;
        let removed = if matches.len() > 1 && path.semantics() == Semantics::Redis {
            let locations = matches.into_iter().map(|target| target.location).collect();
            remove_several(document, locations)
        } else {
            let mut plan = Plan::default();
            for target in matches {
                plan.add(target, Edit::Remove);
            }
            plan.apply(document)?
        };
        if removed > 0 && document.root().is_empty() {
            *document = Document::default();
        }
        Ok(removed)
    })?;
    reply.integer(removed as i64);
    Ok(())
}

/// Removes matches other than the root; how many.
fn remove_several(document: &mut Document, mut locations: Vec<Location>) -> usize {
    locations.sort_unstable();
    locations.dedup_by(|inner, outer| inner.len() > outer.len() && inner.starts_with(outer));
    // Deeper ones come first, because removing them moves no match at a lesser depth.
    locations.sort_by_key(Location::len);
    let children = Vec::from_iter(locations.iter().rev().filter_map(|location| location.split_last()));
    let mut removed = 0;
    for siblings in children.chunk_by(|a, b| a.1 == b.1) {
        let parent = siblings[0].1;
        let positions = Vec::from_iter(siblings.iter().map(|(position, _)| **position));
        removed += match document.at(parent).map(|node| node.shape()) {
            Some(Shape::Object) => remove_members(document, parent, positions),
            _ => remove_elements(document, parent, positions),
        };
    }
    removed
}

/// `positions` descend. As in Redis, one that occurs again takes the element that has moved up.
fn remove_elements(document: &mut Document, array: &[usize], positions: Vec<usize>) -> usize {
    let mut removed = 0;
    for run in positions.chunk_by(|position, next| *position == next + 1) {
        removed += document.remove_range(array, run[run.len() - 1]..run[0] + 1);
    }
    removed
}

/// The order of removals decides that of the remaining members. Redis takes names alphabetically, and then those that are
/// numbers from the highest down.
fn remove_members(document: &mut Document, object: &[usize], mut positions: Vec<usize>) -> usize {
    positions.dedup();
    let name_at = |position| Some(document.at(object)?.child(position)?.name().to_vec());
    let mut names = Vec::from_iter(positions.into_iter().filter_map(name_at));
    names.sort_unstable();
    names.sort_by_cached_key(|name| as_index(name).map(Reverse));
    for name in &names {
        if let Some((position, _)) = document.at(object).and_then(|object| object.member(name)) {
            document.remove(&child_location(object, position));
        }
    }
    names.len()
}

fn child_location(parent: &[usize], position: usize) -> Location {
    parent.iter().copied().chain([position]).collect()
}

pub fn clear(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let path = Path::parse_for_write(last_path(args, 2)?, keys.rules)?;
    let cleared = edit_document(keys, args.at(1), |document| {
        if document.is_empty() {
            return Err(NO_KEY);
        }
        let mut plan = Plan::default();
        for target in path.find(document.root())? {
            let empty = match target.node.shape() {
                Shape::Int(0) | Shape::Float(0.0) => continue,
                Shape::Int(_) | Shape::Uint(_) | Shape::Float(_) => Shape::Int(0),
                Shape::Array if !target.node.is_empty() => Shape::Array,
                Shape::Object if !target.node.is_empty() => Shape::Object,
                _ => continue,
            };
            plan.add(target, Edit::Set(empty));
        }
        plan.apply(document)
    })?;
    reply.integer(cleared as i64);
    Ok(())
}
