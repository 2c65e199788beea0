//! JSON.MERGE: the merge patches of RFC 7396. Unlike there, a patch that has no target is stored with its nulls.

use slotcast_keyspace::locked::Locked;
use slotcast_keyspace::types::collection::Collection;
use slotcast_keyspace::types::document::limits::{Invalid, MAX_TEXT};
use slotcast_keyspace::types::document::node::{Node, Shape};
use slotcast_keyspace::types::document::parse::parse;
use slotcast_keyspace::types::document::root::Document;
use slotcast_wire::args::Args;
use slotcast_wire::reply::Reply;

use crate::error::{CommandError, Outcome};
use crate::json::error::NOT_AT_ROOT;
use crate::json::number::is_identical;
use crate::json::path::matches::{Location, distinct_locations};
use crate::json::path::query::Path;
use crate::json::plan::{check_depth, check_repeats, edit_document};
use crate::json::relocation::Relocation;
use crate::json::semantics::Semantics;
use crate::json::set::add_member;

const TOO_MANY: CommandError =
    CommandError::text("ERR the patch, counted once for each match, exceeds the size limit of a document");

pub fn merge(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    if args.len() > 4 {
        return Err(CommandError::SYNTAX);
    }
    let path = Path::parse_for_write(args.at(2), keys.rules)?;
    let patch = parse(args.at(3))?;
    let mut has_matched = false;
    let changed = edit_document(keys, args.at(1), |document| {
        if document.is_empty() {
            *document =
                path.is_root().then(|| new_value(patch.root(), path.semantics())).ok_or(NOT_AT_ROOT)?;
            return Ok(1);
        }
        let mut locations = distinct_locations(path.find(document.root())?);
        has_matched = !locations.is_empty();
        if !has_matched {
            return add_member(document, &path, new_value(patch.root(), path.semantics()).root());
        }
        locations.reverse();
        merge_all(document, &mut locations, patch.root(), path.semantics())
    })?;
    if has_matched || changed > 0 {
        reply.ok()
    } else {
        reply.null()
    }
    Ok(())
}

/// What a patch makes where there was nothing.
fn new_value(patch: Node<'_>, semantics: Semantics) -> Document {
    if semantics == Semantics::Redis {
        return Document::copy_of(patch);
    }
    let mut value = Document::of(Shape::Null);
    merge_at(&mut value, &mut Location::new(), patch);
    value
}

/// Patches the values at `locations`, which descend, or none of them; how many have changed.
fn merge_all(
    document: &mut Document,
    locations: &mut [Location],
    patch: Node<'_>,
    semantics: Semantics,
) -> Result<usize, CommandError> {
    check_depth(locations.iter().map(Location::len).max().unwrap_or(0) + patch.depth())?;
    check_repeats(locations.iter(), patch.nodes())?;
    let most_added = patch.text_size().saturating_mul(locations.len());
    if most_added > MAX_TEXT {
        return Err(TOO_MANY);
    }
    // Only the result tells the exact size, so near the limit a clone keeps the way back.
    let original = (document.root().text_size() + most_added > MAX_TEXT).then(|| document.clone());
    let are_nested = locations.windows(2).any(|pair| pair[0].starts_with(&pair[1]));
    let changed = if are_nested && semantics == Semantics::Redis {
        merge_outer_first(document, locations, patch)
    } else {
        locations.iter_mut().map(|location| usize::from(merge_at(document, location, patch))).sum()
    };
    if let Some(original) = original.filter(|_| document.root().text_size() > MAX_TEXT) {
        *document = original;
        return Err(Invalid::TooLarge.into());
    }
    Ok(changed)
}

/// Patches a match before those inside it, which that may move or remove; how many have changed.
fn merge_outer_first(document: &mut Document, descending: &[Location], patch: Node<'_>) -> usize {
    let original = document.clone();
    let mut relocation = Relocation::new(original.root());
    let mut changed = 0;
    for location in descending.iter().rev() {
        if let Some(mut location) = relocation.find(location, document.root()) {
            changed += usize::from(merge_at(document, &mut location, patch));
        }
    }
    changed
}

/// Patches one value; whether it has changed.
fn merge_at(document: &mut Document, location: &mut Location, patch: Node<'_>) -> bool {
    let Some(target) = document.at(location) else { return false };
    if patch.shape() != Shape::Object {
        let differs = !has_same_text(target, patch);
        if differs {
            document.replace(location, patch);
        }
        return differs;
    }
    let mut changed = target.shape() != Shape::Object;
    if changed {
        document.set(location, Shape::Object);
    }
    for member in patch.children() {
        changed |= merge_member(document, location, member);
    }
    changed
}

/// Stricter than [`Node::equals`]: the order of members counts.
fn has_same_text(a: Node<'_>, b: Node<'_>) -> bool {
    is_identical(a.shape(), b.shape())
        && a.len() == b.len()
        && a.children().zip(b.children()).all(|(a, b)| a.name() == b.name() && has_same_text(a, b))
}

/// Applies one member of a patch to the object at `location`; whether that has changed.
fn merge_member(document: &mut Document, location: &mut Location, member: Node<'_>) -> bool {
    let Some(object) = document.at(location) else { return false };
    let (end, found) = (object.len(), object.member(member.name()).map(|(position, _)| position));
    if found.is_none() {
        let name = String::from_utf8_lossy(member.name());
        match member.shape() {
            Shape::Null => return false,
            // Its own members are merged in below, which leaves out their nulls.
            Shape::Object => document.put(location, &name, Document::of(Shape::Object).root()),
            _ => {
                document.put(location, &name, member);
                return true;
            }
        }
    }
    location.push(found.unwrap_or(end));
    let changed = if member.shape() == Shape::Null {
        document.remove(location);
        true
    } else {
        merge_at(document, location, member)
    };
    location.pop();
    changed || found.is_none()
}
