//! Where a write of valkey-json or RedisJSON 2 leaves another document than slotcast's, which follows Redis 8.

use std::collections::BTreeMap;

use slotcast_keyspace::locked::Locked;
use slotcast_keyspace::types::document::node::{Node, Shape};
use slotcast_keyspace::types::document::root::Document;
use slotcast_wire::args::{Args, OwnedArgs};
use slotcast_wire::number::parse_i64;

use crate::argument::positions;
use crate::dialect::origin::{Difference, Origin, Translation};
use crate::json::array::{array_len, nearest_position};
use crate::json::number::{Operation, as_double};
use crate::json::operand::{Operand, ROOT};
use crate::json::path::query::Path;
use crate::json::path::valkey::{adds_alike, locations, selects_alike};
use crate::json::semantics::Semantics;
use crate::json::set::{Condition, assign};

const SELECTS: Difference = Difference("in Valkey, its path may select other values");
const ADDS: Difference = Difference("in Valkey, its path may add other members");
const CLEARS: Difference = Difference("Valkey clears strings, booleans and doubles differently");
const TRIMS: Difference = Difference("Valkey does not count its negative indexes from the end");
const CALCULATES: Difference = Difference("Valkey computes another number or type of number");
const MERGES: Difference = Difference("Valkey may treat the nulls of its patch differently");
const EMPTIES: Difference =
    Difference("it empties the document, and only some releases of the module then remove the key");

/// valkey-json stores a sum with 17 digits, so a whole number below this one reads as an integer.
const WHOLE_SUMS_BELOW: f64 = 1e17;

/// See [`crate::dialect::may_differ`].
pub(crate) fn may_differ(origin: Origin, name: &str, args: Args<'_>) -> bool {
    match name {
        _ if origin == Origin::Redis8 => false,
        "json.del" | "json.forget" => !matches!(path_of(name, args), b"$" | b"."),
        _ if !origin.may_be_valkey() => false,
        "json.clear" | "json.arrtrim" | "json.numincrby" | "json.nummultby" | "json.merge" => true,
        "json.mset" => args.len() > 4 || !is_simple(args.at(2)),
        _ => !is_simple(path_of(name, args)),
    }
}

/// Whether a path has only ordinary names and indexes from the start, as far as that shows without parsing it.
fn is_simple(path: &[u8]) -> bool {
    let may_count_from_end = path.contains(&b'[') && path.contains(&b'-');
    let descends = path.windows(2).any(|pair| pair == b"..");
    !may_count_from_end && !descends && !path.iter().any(|byte| b"*?:,/~\\".contains(byte))
}

fn path_of<'a>(name: &str, args: Args<'a>) -> &'a [u8] {
    args.get(2).filter(|_| name != "json.strappend" || args.len() > 3).unwrap_or(ROOT)
}

/// See [`crate::dialect::translate`].
pub(crate) fn translate(origin: Origin, name: &str, args: Args<'_>, keys: &Locked<'_>) -> Translation {
    if name == "json.mset" {
        return check_mset(args, keys).map(|()| None);
    }
    let Ok(path) = Path::parse_for_write(path_of(name, args), keys.rules) else { return Ok(None) };
    let Ok(Some(document)) = keys.get::<Document>(args.at(1)) else {
        return if name == "json.merge" && !merges_alike(&[], args.at(3)) { Err(MERGES) } else { Ok(None) };
    };
    let root = document.root();
    if origin.may_be_valkey() {
        check_path(&path, root, matches!(name, "json.set" | "json.merge"))?;
    }
    let Ok(nodes) = path.nodes(root) else { return Ok(None) };
    match name {
        "json.del" | "json.forget" if empties(&path, root) => match origin {
            Origin::Valkey => Ok(Some(OwnedArgs::from_iter([b"JSON.CLEAR", args.at(1), b"$"]))),
            _ => Err(EMPTIES),
        },
        "json.clear" if !nodes.iter().all(|node| clears_alike(node.shape())) => Err(CLEARS),
        "json.arrtrim" => match other_trim(&nodes, args) {
            Some(_) if origin != Origin::Valkey => Err(TRIMS),
            other => Ok(other),
        },
        // valkey-json has changed nothing. Without XX that is an error here.
        "json.set" if nodes.is_empty() && !path.is_plain() => {
            Ok(Some(args.to(4).iter().chain([&b"XX"[..]]).collect()))
        }
        "json.merge" if !merges_alike(&nodes, args.at(3)) => Err(MERGES),
        "json.numincrby" | "json.nummultby" => {
            let operation = if name == "json.numincrby" { Operation::Add } else { Operation::Multiply };
            match nodes.iter().find_map(|node| other_result(operation, node.shape(), args.at(3))) {
                None => Ok(None),
                Some(number) if origin == Origin::Valkey && nodes.len() == 1 => {
                    Ok(Some(OwnedArgs::from_iter([b"JSON.SET", args.at(1), args.at(2), number.as_bytes()])))
                }
                Some(_) => Err(CALCULATES),
            }
        }
        _ => Ok(None),
    }
}

fn check_path(path: &Path<'_>, root: Node<'_>, may_add: bool) -> Result<(), Difference> {
    if !selects_alike(path, root) {
        return Err(SELECTS);
    }
    if may_add && !adds_alike(path, root) { Err(ADDS) } else { Ok(()) }
}

/// valkey-json resolves each path after the writes before it, and slotcast resolves all of them first.
fn check_mset(args: Args<'_>, keys: &Locked<'_>) -> Result<(), Difference> {
    let mut writes = BTreeMap::<_, Vec<_>>::new();
    for at in (1..args.len()).step_by(3) {
        let Ok(path) = Path::parse_for_write(args.at(at + 1), keys.rules) else { return Ok(()) };
        writes.entry(args.at(at)).or_default().push((path, args.at(at + 2)));
    }
    for (key, writes) in writes {
        let Ok(Some(stored)) = keys.get::<Document>(key) else { continue };
        check_path(&writes[0].0, stored.root(), true)?;
        let mut staged = stored.clone();
        for ((earlier, value), (path, _)) in writes.iter().zip(&writes[1..]) {
            assign(&mut staged, earlier, value, Condition::Always).map_err(|_| SELECTS)?;
            let targets = |root| [path.find(root), path.vacancies(root)].map(locations);
            if !path.is_plain() || targets(stored.root()) != targets(staged.root()) {
                return Err(SELECTS);
            }
            check_path(path, staged.root(), true)?;
        }
    }
    Ok(())
}

/// Whether a path matches as many children of the root as there are.
fn empties(path: &Path<'_>, root: Node<'_>) -> bool {
    let count = locations(path.find(root)).iter().filter(|location| location.len() == 1).count();
    count > 0 && count >= root.len()
}

fn clears_alike(shape: Shape<'_>) -> bool {
    match shape {
        Shape::String(text) => text.is_empty(),
        Shape::Bool(value) => !value,
        Shape::Float(number) => number == 0.0,
        _ => true,
    }
}

/// The JSON.ARRTRIM that has valkey-json's effect, unless this one has. There a negative start is 0, and a negative stop keeps nothing.
fn other_trim(nodes: &[Node<'_>], args: Args<'_>) -> Option<OwnedArgs> {
    let given = [parse_i64(args.at(3))?, parse_i64(args.at(4))?];
    let theirs = if given[1] < 0 { [1, 0] } else { [given[0].max(0), given[1]] };
    let kept = |[first, last]: [i64; 2], len| positions(first, nearest_position(last, len) as i64, len);
    let differs =
        nodes.iter().copied().filter_map(array_len).any(|len| kept(given, len) != kept(theirs, len));
    let ends = theirs.map(|index| index.to_string());
    differs.then(|| args.to(3).iter().chain(ends.iter().map(String::as_bytes)).collect())
}

/// The modules agree on a null only where it names a member of an object that exists.
fn merges_alike(targets: &[Node<'_>], patch: &[u8]) -> bool {
    let Ok(patch) = Operand::parse(patch).map(Operand::into_document) else { return true };
    match targets {
        [target] => nulls_only_remove(Some(*target), patch.root()),
        _ => nulls_only_remove(None, patch.root()),
    }
}

fn nulls_only_remove(target: Option<Node<'_>>, patch: Node<'_>) -> bool {
    let object = target.filter(|target| target.shape() == Shape::Object);
    match patch.shape() {
        Shape::Object => patch.children().all(|member| match member.shape() {
            Shape::Null => object.is_some(),
            _ => nulls_only_remove(object.and_then(|object| Some(object.member(member.name())?.1)), member),
        }),
        shape => shape != Shape::Null,
    }
}

/// The text of valkey-json's result, unless that is slotcast's too. It computes in doubles, except for a sum of integers that fits.
fn other_result(operation: Operation, old: Shape<'_>, operand: &[u8]) -> Option<String> {
    let operand = Operand::parse(operand).ok()?;
    let ours = operation.apply(old, operand.shape(), Semantics::Redis).ok().flatten();
    let (left, right) = as_double(old).zip(as_double(operand.shape()))?;
    let (result, whole_below) = match operation {
        Operation::Add if matches!(ours, Some(Shape::Int(_))) => return None,
        Operation::Add => (left + right, WHOLE_SUMS_BELOW),
        Operation::Multiply => (left * right, i64::MAX as f64),
    };
    if result.fract() == 0.0 && result.abs() < whole_below {
        (ours != Some(Shape::Int(result as i64))).then(|| (result as i64).to_string())
    } else {
        (ours != Some(Shape::Float(result))).then(|| format!("{result:e}"))
    }
}
