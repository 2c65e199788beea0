//! JSON.GET and JSON.MGET: values as JSON text. Formatting and repeated matches multiply it, so it is measured first.

use std::collections::{BTreeMap, BTreeSet};

use slotcast_keyspace::locked::Locked;
use slotcast_keyspace::types::document::node::Node;
use slotcast_keyspace::types::document::root::Document;
use slotcast_keyspace::types::document::text::{Style, print, print_string, printed_size};
use slotcast_wire::args::Args;
use slotcast_wire::reply::Reply;
use smallvec::SmallVec;

use crate::argument::is_word;
use crate::error::{CommandError, Outcome};
use crate::json::answer::{bulk_text, check_size};
use crate::json::error::no_match;
use crate::json::operand::ROOT;
use crate::json::path::query::Path;
use crate::json::searches::Searches;
use crate::reply_limit::check;

pub fn get(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (mut style, mut paths) = (Style::default(), SmallVec::<&[u8], 4>::new());
    let mut words = args.from(2).iter();
    while let Some(word) = words.next() {
        let mut value = || words.next().ok_or_else(|| CommandError::arity("json.get"));
        match word {
            _ if is_word(word, "indent") => style.indent = value()?,
            _ if is_word(word, "newline") => style.newline = value()?,
            _ if is_word(word, "space") => style.space = value()?,
            _ if is_word(word, "noescape") => {}
            // Taken for paths, this option of Redis and its value would give a misleading reply.
            _ if is_word(word, "format") && value().is_ok() => return Err(CommandError::SYNTAX),
            path => paths.push(path),
        }
    }
    let Some(root) = keys.get::<Document>(args.at(1))?.map(Document::root) else {
        reply.null();
        return Ok(());
    };
    bulk_text(reply, |out| {
        if paths.len() > 1 {
            return print_by_path(root, &paths, keys.rules, &style, out);
        }
        let path = Path::parse(paths.first().copied().unwrap_or(ROOT), keys.rules)?;
        print_matches(&path, &path.nodes(root)?, path.is_legacy(), (&style, 0), out)
    })
}

pub fn mget(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (last, start) = (args.len() - 1, reply.mark());
    let path = Path::parse(args.at(last), keys.rules)?;
    let (mut searches, mut steps) = (BTreeMap::<_, Searches>::new(), 0);
    reply.array(last - 1);
    for key in args.to(last).from(1) {
        let document = keys.get::<Document>(key).ok().flatten();
        if let Some(document) = document.filter(|_| !path.is_plain()) {
            searches.entry(key).or_default().admit(&path, document.root())?;
        }
        match document.map(|document| path.nodes_after(document.root(), &mut steps)).transpose()? {
            Some(nodes) if !(path.is_legacy() && nodes.is_empty()) => {
                bulk_text(reply, |out| {
                    print_matches(&path, &nodes, path.is_legacy(), (&Style::default(), 0), out)
                })?;
            }
            _ => reply.null(),
        }
        check(reply, start)?;
    }
    Ok(())
}

/// Prints an object with a member for each distinct path.
fn print_by_path(
    root: Node<'_>,
    paths: &[&[u8]],
    rules: u16,
    style: &Style<'_>,
    out: &mut Vec<u8>,
) -> Outcome {
    // Each is parsed twice rather than kept, since a path may hold compiled patterns.
    let (mut are_legacy, mut seen, mut searches) = (true, BTreeSet::new(), Searches::default());
    for text in paths {
        let path = Path::parse(text, rules)?;
        searches.admit(&path, root)?;
        are_legacy &= path.is_legacy();
    }
    for (nth, text) in paths.iter().filter(|text| seen.insert(**text)).enumerate() {
        let path = Path::parse(text, rules)?;
        check_size(out.len(), [line_size(style, 1), style.space.len(), line_size(style, 0)].into_iter())?;
        out.push(if nth == 0 { b'{' } else { b',' });
        style.break_line(1, out);
        print_string(text, out);
        out.push(b':');
        out.extend_from_slice(style.space);
        print_matches(&path, &path.nodes(root)?, are_legacy, (style, 1), out)?;
    }
    check_size(out.len(), [line_size(style, 0)].into_iter())?;
    style.break_line(0, out);
    out.push(b'}');
    Ok(())
}

/// Prints an array of a path's matches, or only the first, at a level of indentation.
fn print_matches(
    path: &Path<'_>,
    nodes: &[Node<'_>],
    only_first: bool,
    (style, level): (&Style<'_>, usize),
    out: &mut Vec<u8>,
) -> Outcome {
    // One compact value is within the limit of a document, so the usual request is not measured.
    let may_multiply = level > 0 || nodes.len() > 1 || line_size(style, 1) + style.space.len() > 0;
    if only_first {
        let node = *nodes.first().ok_or_else(|| no_match(path))?;
        if may_multiply {
            check_size(out.len(), [printed_size(node, style, level)].into_iter())?;
        }
        print(node, style, level, out);
        return Ok(());
    }
    if may_multiply {
        let sizes = nodes
            .iter()
            .flat_map(|node| [line_size(style, level + 1), printed_size(*node, style, level + 1)]);
        check_size(out.len() + nodes.len() + line_size(style, level), sizes)?;
    }
    out.push(b'[');
    for (nth, node) in nodes.iter().enumerate() {
        out.extend((nth > 0).then_some(b','));
        style.break_line(level + 1, out);
        print(*node, style, level + 1, out);
    }
    if !nodes.is_empty() {
        style.break_line(level, out);
    }
    out.push(b']');
    Ok(())
}

/// Bytes of a line break with its indentation.
fn line_size(style: &Style<'_>, level: usize) -> usize {
    style.newline.len() + level * style.indent.len()
}
