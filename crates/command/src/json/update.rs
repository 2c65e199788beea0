//! The writes that change values of one JSON type, and answer for each match: booleans, numbers, strings and arrays.

use std::cmp::Reverse;

use slotcast_keyspace::locked::Locked;
use slotcast_keyspace::types::collection::Collection;
use slotcast_keyspace::types::document::node::{Node, Shape};
use slotcast_keyspace::types::document::root::Document;
use slotcast_wire::args::Args;
use slotcast_wire::reply::Reply;
use smallvec::SmallVec;

use crate::argument::{integer, positions};
use crate::error::{CommandError, Outcome};
use crate::json::answer::{Answer, KeptAnswer, check_size, write_answers, write_numbers};
use crate::json::array::{array_len, from_start, nearest_position};
use crate::json::error::{NO_KEY, no_match_of, wrong_type};
use crate::json::number::{Operation, as_double, is_identical};
use crate::json::operand::{Operand, ROOT, last_path, parse_all};
use crate::json::path::matches::{Match, most_occurrences};
use crate::json::path::query::Path;
use crate::json::plan::{Edit, MAX_OCCURRENCES, Plan, check_repeats, edit_document};
use crate::json::semantics::Semantics;

const OUT_OF_BOUNDS: CommandError = CommandError::text("ERR index out of bounds");
const TOO_OFTEN: CommandError = CommandError::text("ERR JSON path matches one value too many times");

/// The values that a command changes: what an error calls them, and how their answers are written.
struct Kind {
    name: &'static str,
    write: fn(&[Option<Answer<'_>>], bool, &mut Reply<'_>) -> Outcome,
}

impl Kind {
    /// Writes the reply, or refuses the request.
    fn answer(&self, path: &Path<'_>, answers: &[Option<Answer<'_>>], reply: &mut Reply<'_>) -> Outcome {
        if path.is_legacy() && answers.iter().all(Option::is_none) {
            return Err(no_match_of(path, self.name));
        }
        // By sizes that hold for both protocols, because a follower must refuse exactly what its leader refuses.
        check_size(0, answers.iter().map(|answer| answer.unwrap_or(Answer::Null).size()))?;
        (self.write)(answers, path.is_legacy(), reply)
    }
}

const BOOLEANS: Kind = Kind { name: "a bool", write: write_answers };
const NUMBERS: Kind = Kind { name: "a number", write: write_numbers };
const STRINGS: Kind = Kind { name: "a string", write: write_answers };
const ARRAYS: Kind = Kind { name: "an array", write: write_answers };

/// The answer for a match, with its edit unless it stays as it is; `None` for a match of another type.
type Decision<'d, 'v> = Result<Option<(Answer<'d>, Option<Edit<'v>>)>, CommandError>;

fn update<'v>(
    keys: &mut Locked<'_>,
    (key, path): (&[u8], &[u8]),
    kind: Kind,
    reply: &mut Reply<'_>,
    decide: impl for<'d> Fn(Node<'d>) -> Decision<'d, 'v>,
) -> Outcome {
    let path = Path::parse_for_write(path, keys.rules)?;
    let changed = edit_document(keys, key, |document| {
        if document.is_empty() {
            return Err(NO_KEY);
        }
        let matches = path.find(document.root())?;
        if path.semantics() == Semantics::Redis && most_occurrences(&matches) > 1 {
            let mut edited = document.clone();
            let (changed, kept) = update_in_turn(&mut edited, &matches, decide)?;
            let answers = Vec::from_iter(kept.iter().map(|kept| kept.as_ref().map(KeptAnswer::answer)));
            kind.answer(&path, &answers, reply)?;
            drop(matches);
            *document = edited;
            return Ok(changed);
        }
        let (mut plan, mut answers) = (Plan::default(), SmallVec::<_, 1>::new());
        for target in matches {
            let (answer, edit) = decide(target.node)?.unzip();
            answers.push(answer);
            if let Some(edit) = edit.flatten() {
                plan.add(target, edit);
            }
        }
        // The answers borrow from the document, so they come first. An error takes them back.
        kind.answer(&path, &answers, reply)?;
        drop(answers);
        plan.apply(document)
    });
    changed.map(drop)
}

/// Changes a value once for each time that it is matched, so each decision sees the edits before it. Returns how many edits that
/// took, and the answers. After an error, `document` is partly edited.
fn update_in_turn<'v>(
    document: &mut Document,
    matches: &[Match<'_>],
    decide: impl for<'d> Fn(Node<'d>) -> Decision<'d, 'v>,
) -> Result<(usize, Vec<Option<KeptAnswer>>), CommandError> {
    if most_occurrences(matches) > MAX_OCCURRENCES {
        return Err(TOO_OFTEN);
    }
    let mut turns = Vec::from_iter(matches.iter().map(|target| &target.location).enumerate());
    turns.sort_by_key(|(_, location)| Reverse(*location));
    let mut answers = Vec::from_iter(matches.iter().map(|_| None));
    let mut changed = 0;
    for (nth, location) in turns {
        let Some(node) = document.at(location) else { continue };
        let Some((answer, edit)) = decide(node)? else { continue };
        answers[nth] = Some(answer.keep());
        let Some(edit) = edit else { continue };
        if let (0, Edit::Insert { values, .. }) = (changed, &edit) {
            let arrays = matches.iter().filter(|target| target.node.shape() == Shape::Array);
            check_repeats(arrays.map(|target| &target.location), values.len())?;
        }
        let mut plan = Plan::default();
        plan.add(Match { node, location: location.clone() }, edit);
        changed += plan.apply(document)?;
    }
    Ok((changed, answers))
}

pub fn toggle(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    update(keys, (args.at(1), last_path(args, 2)?), BOOLEANS, reply, |node| {
        let Shape::Bool(value) = node.shape() else { return Ok(None) };
        Ok(Some((Answer::Bool(!value), Some(Edit::Set(Shape::Bool(!value))))))
    })
}

pub fn numincrby(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    calculate(keys, args, Operation::Add, reply)
}

pub fn nummultby(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    calculate(keys, args, Operation::Multiply, reply)
}

fn calculate(keys: &mut Locked<'_>, args: Args<'_>, operation: Operation, reply: &mut Reply<'_>) -> Outcome {
    let operand = Operand::parse(args.at(3))?;
    as_double(operand.shape()).ok_or(CommandError::text("ERR bad input number"))?;
    let semantics = Semantics::of(keys.rules);
    update(keys, (args.at(1), args.at(2)), NUMBERS, reply, |node| {
        let old = node.shape();
        let Some(new) = operation.apply(old, operand.shape(), semantics)? else { return Ok(None) };
        Ok(Some((Answer::Number(new), (!is_identical(old, new)).then_some(Edit::Set(new)))))
    })
}

pub fn strappend(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let last = args.len() - 1;
    let (path, operand) = (last_path(args.to(last), 2)?, Operand::parse(args.at(last))?);
    let Shape::String(more) = operand.shape() else { return Err(wrong_type("string", operand.shape())) };
    update(keys, (args.at(1), path), STRINGS, reply, |node| {
        let Shape::String(old) = node.shape() else { return Ok(None) };
        Ok(Some((Answer::Length(old.len() + more.len()), (!more.is_empty()).then_some(Edit::Append(more)))))
    })
}

pub fn arrappend(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    insert(keys, args, None, reply)
}

pub fn arrinsert(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    insert(keys, args, Some(integer(args.at(3))?), reply)
}

/// Inserts before `index`, or at the end.
fn insert(keys: &mut Locked<'_>, args: Args<'_>, index: Option<i64>, reply: &mut Reply<'_>) -> Outcome {
    let (values, size) = parse_all(args.from(if index.is_some() { 4 } else { 3 }))?;
    update(keys, (args.at(1), args.at(2)), ARRAYS, reply, |node| {
        let Some(len) = array_len(node) else { return Ok(None) };
        let position = index.map_or(Ok(len), |index| usize::try_from(from_start(index, len)));
        let position = position.ok().filter(|position| *position <= len).ok_or(OUT_OF_BOUNDS)?;
        Ok(Some((Answer::Length(len + values.len()), Some(Edit::Insert { position, values: &values, size }))))
    })
}

pub fn arrpop(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    if args.len() > 4 {
        return Err(CommandError::arity("json.arrpop"));
    }
    let index = args.get(3).map_or(Ok(-1), integer)?;
    update(keys, (args.at(1), args.get(2).unwrap_or(ROOT)), ARRAYS, reply, |node| {
        let Some(len) = array_len(node) else { return Ok(None) };
        let position = nearest_position(index, len);
        let element = node.child(position);
        Ok(Some((element.map_or(Answer::Null, Answer::Text), element.map(|_| Edit::Pop(position)))))
    })
}

pub fn arrtrim(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (first, last) = (integer(args.at(3))?, integer(args.at(4))?);
    let semantics = Semantics::of(keys.rules);
    update(keys, (args.at(1), args.at(2)), ARRAYS, reply, |node| {
        let Some(len) = array_len(node) else { return Ok(None) };
        // Unlike LTRIM, Redis takes an end before the first element for that element.
        let last = if semantics == Semantics::Redis { nearest_position(last, len) as i64 } else { last };
        let kept = positions(first, last, len);
        Ok(Some((Answer::Length(kept.len()), (kept.len() < len).then_some(Edit::Trim(kept)))))
    })
}
