//! How much memory a write takes beyond its own length ([`crate::spec::AllocateFn`]): a path with many matches stores its
//! value many times. The leader asks before it proposes the request, to make room or to refuse it.

use std::collections::BTreeSet;

use slotcast_keyspace::locked::Locked;
use slotcast_keyspace::types::document::limits::MAX_TEXT;
use slotcast_keyspace::types::document::node::{Node, Shape};
use slotcast_keyspace::types::document::parse::parse;
use slotcast_keyspace::types::document::root::Document;
use slotcast_wire::args::Args;

use crate::argument::is_word;
use crate::json::mset::Staged;
use crate::json::number::Operation;
use crate::json::operand::{Operand, parse_all};
use crate::json::path::matches::most_occurrences;
use crate::json::path::query::Path;
use crate::json::plan::{Edit, MAX_OCCURRENCES, Plan, check_repeats};
use crate::json::semantics::Semantics;

pub fn set(keys: &Locked<'_>, args: Args<'_>, ahead: u64) -> u64 {
    if args.get(4).is_some_and(|word| is_word(word, "nx")) {
        return 0;
    }
    estimate(keys, args, ahead, |path, root| {
        let value = Operand::parse(args.at(3)).ok()?;
        added_text(path, root, |_| Some(value.replacement()))
    })
}

/// Of all triples of one key. Those behind the last path that searches cannot multiply anything.
pub fn mset(keys: &Locked<'_>, args: Args<'_>, ahead: u64) -> u64 {
    let searches =
        |at: &usize| Path::parse_for_write(args.at(*at), keys.rules).is_ok_and(|path| !path.is_plain());
    let Some(last) = (2..args.len() - 1).step_by(3).rfind(searches) else { return 0 };
    if ahead > 0 {
        return u64::MAX;
    }
    let value = keys.live(args.at(1)).map(|record| record.value());
    let stored = match value.as_ref().map(|value| value.of::<Document>()) {
        Some(None) => return 0,
        stored => stored.flatten(),
    };
    multiplied_text(Staged::new(stored), args.to(last + 2), keys.rules).map_or(0, memory_for)
}

/// Measures each triple that searches on what those before it have made of the document.
fn multiplied_text(mut staged: Staged<'_>, args: Args<'_>, rules: u16) -> Option<usize> {
    let mut added = 0;
    let mut largest = 0;
    for at in (2..args.len()).step_by(3) {
        let path = Path::parse_for_write(args.at(at), rules).ok()?;
        let text = args.at(at + 1);
        staged.admit(&path).ok()?;
        if !path.is_plain() {
            let value = Operand::parse(text).ok()?;
            let mut plan = Plan::default();
            for target in staged.targets(&path).ok()? {
                plan.add(target, value.replacement());
            }
            let more = plan.validate(staged.root()).ok()?;
            added += more;
            largest = largest.max(staged.root().text_size() + more);
        }
        if at + 2 < args.len() {
            staged.set(&path, text).ok()?;
        }
    }
    // A triple may overwrite what another has added.
    Some(added.min(largest))
}

/// At most, every match gains the whole patch.
pub fn merge(keys: &Locked<'_>, args: Args<'_>, ahead: u64) -> u64 {
    estimate(keys, args, ahead, |path, root| {
        let patch = parse(args.at(3)).ok()?;
        let locations = BTreeSet::from_iter(path.find(root).ok()?.into_iter().map(|target| target.location));
        check_repeats(locations.iter().rev(), patch.root().nodes()).ok()?;
        patch.root().text_size().checked_mul(locations.len()).filter(|added| *added <= MAX_TEXT)
    })
}

pub fn strappend(keys: &Locked<'_>, args: Args<'_>, ahead: u64) -> u64 {
    estimate(keys, args, ahead, |path, root| {
        let value = Operand::parse(args.at(3)).ok()?;
        let Shape::String(more) = value.shape() else { return None };
        added_text(path, root, |shape| matches!(shape, Shape::String(_)).then_some(Edit::Append(more)))
    })
}

pub fn arrappend(keys: &Locked<'_>, args: Args<'_>, ahead: u64) -> u64 {
    estimate(keys, args, ahead, |path, root| inserted_text(path, root, args.from(3)))
}

pub fn arrinsert(keys: &Locked<'_>, args: Args<'_>, ahead: u64) -> u64 {
    estimate(keys, args, ahead, |path, root| inserted_text(path, root, args.from(4)))
}

pub fn numincrby(keys: &Locked<'_>, args: Args<'_>, ahead: u64) -> u64 {
    estimate(keys, args, ahead, |path, root| added_digits(path, root, Operation::Add, args.at(3)))
}

pub fn nummultby(keys: &Locked<'_>, args: Args<'_>, ahead: u64) -> u64 {
    estimate(keys, args, ahead, |path, root| added_digits(path, root, Operation::Multiply, args.at(3)))
}

/// `added` tells the bytes of text that the request adds, or `None` if it will be refused.
fn estimate(
    keys: &Locked<'_>,
    args: Args<'_>,
    ahead: u64,
    added: impl FnOnce(&Path<'_>, Node<'_>) -> Option<usize>,
) -> u64 {
    // JSON.STRAPPEND may come without a path.
    let path = args.get(3).and_then(|_| Path::parse_for_write(args.at(2), keys.rules).ok());
    let Some(path) = path.filter(|path| !path.is_plain()) else { return 0 };
    if ahead > 0 {
        return u64::MAX;
    }
    let text = keys.live(args.at(1)).and_then(|record| added(&path, record.value().of::<Document>()?.root()));
    text.map_or(0, memory_for)
}

/// A typical document takes up to one and a half times its text.
fn memory_for(text: usize) -> u64 {
    text as u64 * 3 / 2
}

fn inserted_text(path: &Path<'_>, root: Node<'_>, values: Args<'_>) -> Option<usize> {
    let (values, size) = parse_all(values).ok()?;
    added_text(path, root, |shape| {
        (shape == Shape::Array).then_some(Edit::Insert { position: 0, values: &values, size })
    })
}

fn added_digits(path: &Path<'_>, root: Node<'_>, operation: Operation, operand: &[u8]) -> Option<usize> {
    let operand = Operand::parse(operand).ok()?;
    added_text(path, root, |shape| {
        operation.apply(shape, operand.shape(), path.semantics()).ok()?.map(Edit::Set)
    })
}

fn added_text<'v>(
    path: &Path<'_>,
    root: Node<'_>,
    edit_for: impl Fn(Shape<'_>) -> Option<Edit<'v>>,
) -> Option<usize> {
    let matches = path.find(root).ok()?;
    let occurrences = if path.semantics() == Semantics::Redis { most_occurrences(&matches) } else { 1 };
    let mut plan = Plan::default();
    let mut appended = 0;
    for target in matches {
        let Some(edit) = edit_for(target.node.shape()) else { continue };
        // A plan counts a value once, but these edits add to it each time that it is matched.
        if occurrences > 1 && matches!(edit, Edit::Append(_) | Edit::Insert { .. }) {
            appended += edit.added();
            if appended > MAX_TEXT || occurrences > MAX_OCCURRENCES {
                return None;
            }
        }
        plan.add(target, edit);
    }
    Some(plan.validate(root).ok()?.max(appended))
}
