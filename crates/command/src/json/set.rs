//! JSON.SET and JSON.MSET.

use std::collections::BTreeMap;

use slotcast_keyspace::locked::{Deadline, Locked};
use slotcast_keyspace::types::collection::Collection;
use slotcast_keyspace::types::document::node::Node;
use slotcast_keyspace::types::document::root::Document;
use slotcast_wire::args::Args;
use slotcast_wire::reply::Reply;

use crate::argument::is_word;
use crate::error::{CommandError, Outcome};
use crate::json::error::NOT_AT_ROOT;
use crate::json::operand::Operand;
use crate::json::path::query::Path;
use crate::json::plan::{Edit, Plan, edit_document};
use crate::json::searches::Searches;

const NOT_STATIC: CommandError =
    CommandError::text("ERR wrong static path: only a path of names and indexes can add a member");

#[derive(Clone, Copy, PartialEq)]
pub enum Condition {
    Always,
    IfAbsent,
    IfPresent,
}

pub fn set(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let condition = match args.len() {
        4 => Condition::Always,
        5 if is_word(args.at(4), "nx") => Condition::IfAbsent,
        5 if is_word(args.at(4), "xx") => Condition::IfPresent,
        _ => return Err(CommandError::SYNTAX),
    };
    let path = Path::parse_for_write(args.at(2))?;
    match edit_document(keys, args.at(1), |document| assign(document, &path, args.at(3), condition))? {
        0 => reply.null(),
        _ => reply.ok(),
    }
    Ok(())
}

/// Works on clones, which share their pages: a triple sees what earlier ones did to its key, and may still fail them all.
pub fn mset(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    if args.len() % 3 != 1 {
        return Err(CommandError::arity("json.mset"));
    }
    let triples = (1..args.len()).step_by(3).map(|at| (args.at(at), args.at(at + 1), args.at(at + 2)));
    let mut staged = BTreeMap::new();
    for (key, path, value) in triples.clone() {
        let (stored, path) = (keys.get::<Document>(key)?, Path::parse_for_write(path)?);
        let (document, changed, searches) = staged
            .entry(key)
            .or_insert_with(|| (stored.cloned().unwrap_or_default(), 0, Searches::default()));
        searches.admit(&path, document.root())?;
        *changed += assign(document, &path, value, Condition::Always)?;
    }
    for (key, ..) in triples {
        if let Some((document, 1.., _)) = staged.remove(key) {
            keys.put(key, document, Deadline::Keep);
        }
    }
    reply.ok();
    Ok(())
}

pub fn validate_mset(args: Args<'_>) -> Outcome {
    for at in (1..args.len()).step_by(3) {
        Path::parse_for_write(args.at(at + 1))?;
        Operand::parse(args.at(at + 2))?;
    }
    Ok(())
}

/// Sets the matches of a path, or adds its last name; how many values that was.
pub fn assign(
    document: &mut Document,
    path: &Path<'_>,
    value: &[u8],
    condition: Condition,
) -> Result<usize, CommandError> {
    let value = Operand::parse(value)?;
    let forbids = |exists| condition == if exists { Condition::IfAbsent } else { Condition::IfPresent };
    if document.is_empty() || path.is_root() {
        if forbids(!document.is_empty()) {
            return Ok(0);
        }
        if !path.is_root() {
            return Err(NOT_AT_ROOT);
        }
        *document = value.into_document();
        return Ok(1);
    }
    let matches = path.find(document.root())?;
    if forbids(!matches.is_empty()) {
        return Ok(0);
    }
    if matches.is_empty() {
        drop(matches);
        return add_member(document, path, value.into_document().root());
    }
    let mut plan = Plan::default();
    matches.into_iter().for_each(|target| plan.add(target, value.replacement()));
    plan.apply(document)
}

/// Adds the last name of a path that matches nothing, if the rest of it leads to an object; 1 if it did.
pub fn add_member(document: &mut Document, path: &Path<'_>, value: Node<'_>) -> Result<usize, CommandError> {
    let Some((name, object)) = path.last_name().zip(path.vacancies(document.root())?.pop()) else {
        return Ok(0);
    };
    if !path.is_plain() {
        return Err(NOT_STATIC);
    }
    let mut plan = Plan::default();
    plan.add(object, Edit::Add(name, value));
    plan.apply(document)
}
