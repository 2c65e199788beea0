//! The tables of commands and of directives are generated from the code.

use std::collections::BTreeMap;

use slotcast_config::catalog::{self, Agreement, Description};
use slotcast_session::entry::Entry;
use slotcast_session::table;

use crate::files::{read, root};

/// Compares what stands between the markers of the reference page `name` with `generated`, or writes it there.
fn assert_is_current(name: &str, generated: &str) {
    let page = format!("docs/reference/{name}.md");
    let begin = format!("<!-- {name}:begin -->");
    let end = format!("<!-- {name}:end -->");
    let text = read(&page);
    let (before, rest) = text.split_once(&begin).expect(&begin);
    let (_, after) = rest.split_once(&end).expect(&end);
    let expected = format!("{before}{begin}\n{generated}{end}{after}");
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(root().join(&page), expected).expect("a writable page");
    } else {
        assert!(text == expected, "{page} differs from the code: UPDATE_GOLDEN=1 cargo test --test readme");
    }
}

#[test]
fn lists_every_command() {
    let mut groups: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for entry in table::entries() {
        groups.entry(entry.command.group).or_default().push(shown(entry));
    }
    let mut text = String::from("| group | commands |\n| --- | --- |\n");
    for (group, names) in groups {
        text += &format!("| {group} | {} |\n", names.join(", "));
    }
    assert_is_current("commands", &text);
}

/// A command's name, with its subcommands.
fn shown(entry: &Entry) -> String {
    let name = entry.name.to_uppercase();
    let subcommands: Vec<String> =
        entry.subcommands.iter().map(|sub| sub.command.name.to_uppercase()).collect();
    if subcommands.is_empty() {
        format!("`{name}`")
    } else {
        format!("`{name}` ({})", subcommands.join(", "))
    }
}

#[test]
fn lists_every_directive() {
    let mut text = String::new();
    for topic in catalog::topics() {
        text += &format!("\n## {}\n\n", topic.title);
        text += "| directive | default | values | live | nodes | meaning |\n";
        text += "| --- | --- | --- | --- | --- | --- |\n";
        text.extend(topic.directives.iter().map(row));
    }
    assert_is_current("directives", &text);
}

fn row(directive: &Description) -> String {
    let live = if directive.is_live { "yes" } else { "no" };
    let nodes = match directive.agreement {
        Agreement::Own => "own",
        Agreement::Same => "same",
        Agreement::Any => "any",
    };
    let values = escaped(&directive.values);
    let meaning = escaped(directive.meaning);
    format!("| `{}` | `{}` | {values} | {live} | {nodes} | {meaning} |\n", directive.name, directive.default)
}

/// Plain text as the content of a cell in Markdown.
fn escaped(text: &str) -> String {
    text.replace('*', "\\*").replace('|', "\\|")
}
