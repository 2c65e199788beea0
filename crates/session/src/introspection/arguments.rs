//! Commands' arguments as COMMAND DOCS tells them, read from `arguments.txt`, where its form is explained.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use slotcast_wire::reply::Reply;

/// An argument.
#[derive(Debug, PartialEq, Eq)]
struct Argument {
    name: &'static str,
    kind: &'static str,
    key: Option<i64>,
    token: Option<String>,
    since: Option<&'static str>,
    deprecated: Option<&'static str>,
    flags: Vec<&'static str>,
    /// Of a `oneof` or a `block`.
    children: Vec<Argument>,
}

static ALL: LazyLock<BTreeMap<&'static str, &'static str>> = LazyLock::new(|| {
    let lines = include_str!("arguments.txt").lines().filter(|line| !line.starts_with('#'));
    lines.filter_map(|line| line.split_once(' ')).collect()
});

/// Writes a command's arguments, with the field's name before them; none: nothing is written.
pub fn write(command: &str, reply: &mut Reply<'_>) {
    if let Some(arguments) = ALL.get(command) {
        reply.bulk(b"arguments");
        write_list(&list(&mut { *arguments }).0, reply);
    }
}

/// Whether [`write()`] writes anything.
pub fn are_known(command: &str) -> bool {
    ALL.contains_key(command)
}

fn write_list(arguments: &[Argument], reply: &mut Reply<'_>) {
    reply.array(arguments.len());
    for Argument { name, kind, key, token, since, deprecated, flags, children } in arguments {
        let texts = [("token", token.as_deref()), ("since", *since), ("deprecated_since", *deprecated)];
        let texts = texts.iter().filter_map(|(field, text)| Some((field, (*text)?)));
        let others = [key.is_some(), !flags.is_empty(), !children.is_empty()];
        reply.map(2 + texts.clone().count() + others.iter().filter(|is_there| **is_there).count());
        [("name", name), ("type", kind)].iter().for_each(|(field, text)| {
            reply.bulk(field.as_bytes());
            reply.bulk(text.as_bytes());
        });
        if let Some(key) = key {
            reply.bulk(b"key_spec_index");
            reply.integer(*key);
        }
        for (field, text) in texts {
            reply.bulk(field.as_bytes());
            reply.bulk(text.as_bytes());
        }
        if !flags.is_empty() {
            reply.bulk(b"flags");
            reply.set(flags.len());
            flags.iter().for_each(|flag| reply.simple(flag));
        }
        if !children.is_empty() {
            reply.bulk(b"arguments");
            write_list(children, reply);
        }
    }
}

/// Takes what comes before the first of some characters.
fn until(text: &mut &'static str, ends: &[char]) -> &'static str {
    let (taken, rest) = text.split_at(text.find(ends).unwrap_or(text.len()));
    *text = rest;
    taken
}

fn skip(text: &mut &'static str, mark: char) -> bool {
    let rest = text.strip_prefix(mark);
    *text = rest.unwrap_or(text);
    rest.is_some()
}

/// Reads arguments up to a closing bracket or the end; whether only one of them is given.
fn list(text: &mut &'static str) -> (Vec<Argument>, bool) {
    let (mut arguments, mut is_choice) = (vec![argument(text)], false);
    loop {
        is_choice |= text.starts_with('|');
        if !skip(text, '|') && !skip(text, ' ') {
            return (arguments, is_choice);
        }
        arguments.push(argument(text));
    }
}

fn argument(text: &mut &'static str) -> Argument {
    const MARKS: [char; 11] = ['#', '"', '@', '!', '?', '*', '+', '(', ')', '|', ' '];
    let word = until(text, &MARKS);
    let typed = word
        .rsplit_once(':')
        .filter(|(_, kind)| ["string", "integer", "double", "pattern", "unix-time"].contains(kind));
    let (name, kind) = typed.map_or((word, None), |(name, kind)| (name, Some(kind)));
    let key = skip(text, '#').then(|| until(text, &MARKS).parse().unwrap_or(0));
    let token = skip(text, '"').then(|| until(text, &['"'])).inspect(|_| _ = skip(text, '"'));
    let since = skip(text, '@').then(|| until(text, &MARKS));
    let deprecated = skip(text, '!').then(|| until(text, &MARKS));
    let flags = [('?', "optional"), ('*', "multiple"), ('+', "multiple_token")];
    let flags = flags.into_iter().filter(|(mark, _)| skip(text, *mark)).map(|(_, flag)| flag).collect();
    let (children, is_choice) = if skip(text, '(') { list(text) } else { (Vec::new(), false) };
    let is_group = !children.is_empty() && skip(text, ')');
    let kind = match (kind, key, token) {
        (Some(kind), ..) => kind,
        _ if is_choice => "oneof",
        _ if is_group => "block",
        (None, Some(_), _) => "key",
        (None, None, Some(_)) => "pure-token",
        (None, None, None) => "string",
    };
    let token = token.map(|token| if token.is_empty() { name.to_uppercase() } else { token.to_owned() });
    Argument { name, kind, key, token, since, deprecated, flags, children }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_line_is_read_to_its_end() {
        for (command, mut line) in ALL.iter().map(|(command, line)| (*command, *line)) {
            let (arguments, _) = list(&mut line);
            assert!(line.is_empty() && !arguments.is_empty(), "{command}: {line}");
        }
    }
}
