//! JSON.MSET. Every path is resolved in its document as that was before the request; the values are then set in order.

use std::collections::BTreeMap;

use slotcast_base::version::NEWEST;
use slotcast_keyspace::locked::{Deadline, Locked};
use slotcast_keyspace::types::document::node::Shape;
use slotcast_keyspace::types::document::root::Document;
use slotcast_wire::args::Args;
use slotcast_wire::reply::Reply;

use crate::error::{CommandError, Outcome};
use crate::json::error::NOT_AT_ROOT;
use crate::json::operand::Operand;
use crate::json::path::matches::{Location, Match, distinct_locations};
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
        let (document, changed, searches) = staged
            .entry(key)
            .or_insert_with(|| (stored.cloned().unwrap_or_default(), 0, Searches::default()));
        if path.is_root() || path.semantics() == Semantics::Format6 {
            searches.admit(&path, document.root())?;
            *changed += assign(document, &path, value, Condition::Always)?;
        } else {
            let stored = stored.ok_or(NOT_AT_ROOT)?;
            searches.admit(&path, stored.root())?;
            *changed += assign_as_in(stored, document, &path, value)?;
        }
    }
    for (key, ..) in triples {
        if let Some((document, 1.., _)) = staged.remove(key) {
            keys.put(key, document, Deadline::Keep);
        }
    }
    reply.ok();
    Ok(())
}

pub fn validate(args: Args<'_>) -> Outcome {
    for at in (1..args.len()).step_by(3) {
        Path::parse_for_write(args.at(at + 1), NEWEST)?;
        Operand::parse(args.at(at + 2))?;
    }
    Ok(())
}

/// Does to `staged` what JSON.SET would do to `stored`, where earlier triples have left that possible; how many values it set.
fn assign_as_in(
    stored: &Document,
    staged: &mut Document,
    path: &Path<'_>,
    value: &[u8],
) -> Result<usize, CommandError> {
    let value = Operand::parse(value)?;
    let mut locations = distinct_locations(path.find(stored.root())?);
    locations.dedup_by(|inner, outer| inner.starts_with(outer));
    let mut relocation = Relocation::new(stored.root());
    let mut find_again = |location: &Location| {
        let location = relocation.find(location, staged.root())?;
        Some(Match { node: staged.at(&location)?, location })
    };
    if locations.is_empty() {
        let name = name_to_add(path)?;
        let value = value.into_document();
        let mut plan = Plan::default();
        for parent in path.parents(stored.root())?.iter().filter_map(|parent| find_again(&parent.location)) {
            if parent.node.shape() == Shape::Object && parent.node.member(name.as_bytes()).is_none() {
                plan.add(parent, Edit::Add(name, value.root()));
            }
        }
        return plan.apply(staged);
    }
    let mut plan = Plan::default();
    for target in locations.iter().filter_map(find_again) {
        plan.add(target, value.replacement());
    }
    plan.apply(staged)
}
