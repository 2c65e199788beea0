//! The reads that answer for each match in the protocol's own types: lengths, names, types and positions.

use slotcast_keyspace::locked::Locked;
use slotcast_keyspace::types::document::limits::MAX_DEPTH;
use slotcast_keyspace::types::document::node::{Node, Shape};
use slotcast_keyspace::types::document::parse::parse;
use slotcast_keyspace::types::document::root::Document;
use slotcast_wire::args::Args;
use slotcast_wire::reply::{Proto, Reply};
use smallvec::SmallVec;

use crate::argument::integer;
use crate::error::{CommandError, Outcome};
use crate::json::answer::{check_size, type_name, write_number};
use crate::json::array::{from_start, nearest_position};
use crate::json::error::{NO_KEY, no_match, wrong_type};
use crate::json::operand::last_path;
use crate::json::path::error::PathError;
use crate::json::path::query::Path;
use crate::reply_limit::check;

/// Bytes of text that JSON.ARRINDEX may search however small the document is.
const MIN_SEARCH_BUDGET: usize = 1 << 20;

const HELP: &[&str] =
    &["MEMORY <key> [path] - the bytes that a value takes on this node", "HELP - this list"];

/// Calls `write` for each match that has the `expected` type, if one is named; for a legacy path, for the first match.
fn write_each(
    path: &Path<'_>,
    nodes: &[Node<'_>],
    expected: Option<&str>,
    reply: &mut Reply<'_>,
    write: impl Fn(Node<'_>, &mut Reply<'_>),
) -> Outcome {
    let start = reply.mark();
    let nodes = if path.is_legacy() {
        nodes.get(..1).ok_or_else(|| no_match(path))?
    } else {
        reply.array(nodes.len());
        nodes
    };
    for node in nodes {
        match expected.filter(|expected| *expected != type_name(node.shape())) {
            Some(expected) if path.is_legacy() => return Err(wrong_type(expected, node.shape())),
            Some(_) => reply.null(),
            None => write(*node, reply),
        }
        check(reply, start)?;
    }
    Ok(())
}

type Nodes<'d> = SmallVec<Node<'d>, 1>;

/// The optional path behind the key at this position, and its matches if the key exists.
fn look_up<'a, 'd>(
    keys: &'d Locked<'_>,
    args: Args<'a>,
    key: usize,
) -> Result<(Path<'a>, Option<Nodes<'d>>), CommandError> {
    let path = Path::parse(last_path(args, key + 1)?, keys.rules)?;
    let nodes =
        keys.get::<Document>(args.at(key))?.map(|document| path.nodes(document.root())).transpose()?;
    Ok((path, nodes))
}

fn describe(
    keys: &Locked<'_>,
    args: Args<'_>,
    expected: &str,
    reply: &mut Reply<'_>,
    write: impl Fn(Node<'_>, &mut Reply<'_>),
) -> Outcome {
    let (path, nodes) = look_up(keys, args, 1)?;
    match nodes {
        None if path.is_legacy() => reply.null(),
        None => return Err(NO_KEY),
        // As in Redis, only the commands on objects forgive a legacy path that matches nothing.
        Some(nodes) if nodes.is_empty() && path.is_legacy() && expected == "object" => reply.null(),
        Some(nodes) => write_each(&path, &nodes, Some(expected), reply, write)?,
    }
    Ok(())
}

fn write_len(node: Node<'_>, reply: &mut Reply<'_>) {
    let len = if let Shape::String(bytes) = node.shape() { bytes.len() } else { node.len() };
    reply.integer(len as i64);
}

pub fn strlen(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    describe(keys, args, "string", reply, write_len)
}

pub fn arrlen(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    describe(keys, args, "array", reply, write_len)
}

pub fn objlen(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    describe(keys, args, "object", reply, write_len)
}

pub fn objkeys(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    describe(keys, args, "object", reply, |object, reply| {
        reply.array(object.len());
        object.children().for_each(|member| reply.bulk(member.name()));
    })
}

pub fn type_of(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (path, nodes) = look_up(keys, args, 1)?;
    if reply.proto() == Proto::Resp3 {
        reply.array(1);
    }
    let Some(nodes) = nodes.filter(|nodes| !(path.is_legacy() && nodes.is_empty())) else {
        reply.null();
        return Ok(());
    };
    write_each(&path, &nodes, None, reply, |node, reply| reply.bulk(type_name(node.shape()).as_bytes()))
}

pub fn resp(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (path, Some(nodes)) = look_up(keys, args, 1)? else {
        reply.null();
        return Ok(());
    };
    if !path.is_legacy() {
        check_size(0, nodes.iter().map(|node| node.text_size()))?;
    }
    write_each(&path, &nodes, None, reply, write_frames)
}

fn write_frames(node: Node<'_>, reply: &mut Reply<'_>) {
    match node.shape() {
        Shape::Null => reply.null(),
        Shape::Bool(value) => reply.simple(if value { "true" } else { "false" }),
        Shape::String(bytes) => reply.bulk(bytes),
        Shape::Array => {
            reply.array(1 + node.len());
            reply.simple("[");
            node.children().for_each(|element| write_frames(element, reply));
        }
        Shape::Object => {
            reply.array(1 + 2 * node.len());
            reply.simple("{");
            for member in node.children() {
                reply.bulk(member.name());
                write_frames(member, reply);
            }
        }
        number => write_number(number, reply),
    }
}

pub fn arrindex(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    if args.len() > 6 {
        return Err(CommandError::arity("json.arrindex"));
    }
    let (path, wanted) = (Path::parse(args.at(2), keys.rules)?, parse(args.at(3))?);
    let index = |at| args.get(at).map_or(Ok(0), integer);
    let (start, stop) = (index(4)?, index(5)?);
    let root = keys.get::<Document>(args.at(1))?.ok_or(NO_KEY)?.root();
    let nodes = path.nodes(root)?;
    // Only a path that matches the same values again and again can exceed this.
    let budget = MIN_SEARCH_BUDGET + MAX_DEPTH * root.text_size();
    nodes
        .iter()
        .map(|node| node.text_size())
        .try_fold(budget, usize::checked_sub)
        .ok_or(PathError::TooCostly)?;
    write_each(&path, &nodes, Some("array"), reply, |array, reply| {
        let len = array.len();
        let first = nearest_position(start, len);
        let end = if stop == 0 { len } else { from_start(stop, len).max(0) as usize };
        let found =
            (first..end).zip(array.children_from(first)).find(|(_, element)| element.equals(wanted.root()));
        reply.integer(found.map_or(-1, |(position, _)| position as i64));
    })
}

pub fn memory(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (path, nodes) = look_up(keys, args, 2)?;
    if nodes.is_none() && path.is_legacy() {
        reply.integer(0);
        return Ok(());
    }
    write_each(&path, &nodes.unwrap_or_default(), None, reply, |node, reply| {
        reply.integer(node.memory() as i64)
    })
}

pub fn help(_: &Locked<'_>, _: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.array(HELP.len());
    HELP.iter().for_each(|line| reply.simple(line));
    Ok(())
}
