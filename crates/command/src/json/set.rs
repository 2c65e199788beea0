//! JSON.SET.

use slotcast_keyspace::locked::Locked;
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
use crate::json::semantics::Semantics;

const NOT_STATIC: CommandError =
    CommandError::text("ERR wrong static path: only a path of names and indexes can add a member");
const OUT_OF_RANGE: CommandError = CommandError::text("ERR array index out of range");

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
    let path = Path::parse_for_write(args.at(2), keys.rules)?;
    match edit_document(keys, args.at(1), |document| assign(document, &path, args.at(3), condition))? {
        0 => reply.null(),
        _ => reply.ok(),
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
    if condition == Condition::IfAbsent && !path.is_plain() && path.semantics() == Semantics::Redis {
        return Err(NOT_STATIC);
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

/// The member that a write adds where its path matches nothing.
pub fn name_to_add<'p>(path: &'p Path<'_>) -> Result<&'p str, CommandError> {
    if path.is_plain() { path.last_name().ok_or(OUT_OF_RANGE) } else { Err(NOT_STATIC) }
}

/// Adds the last name of a path that matches nothing, if the rest of it leads to an object; 1 if it did.
pub fn add_member(document: &mut Document, path: &Path<'_>, value: Node<'_>) -> Result<usize, CommandError> {
    if path.semantics() == Semantics::Format6 && path.vacancies(document.root())?.is_empty() {
        return Ok(0);
    }
    let name = name_to_add(path)?;
    let Some(object) = path.vacancies(document.root())?.pop() else { return Ok(0) };
    let mut plan = Plan::default();
    plan.add(object, Edit::Add(name, value));
    plan.apply(document)
}
