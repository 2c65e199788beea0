//! What documents say of the sources is true. The table in docs/commands.md is what the rows say;
//! `UPDATE_GOLDEN=1 cargo test --test readme` writes it anew.

use std::collections::BTreeMap;
use std::path::Path;

use slotcast_session::entry::Entry;
use slotcast_session::table;

const BEGIN: &str = "<!-- commands:begin -->";
const END: &str = "<!-- commands:end -->";

/// A line a group, commands in alphabetical order; a container stands with its subcommands.
fn commands() -> String {
    let mut groups: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for entry in table::entries() {
        groups.entry(entry.command.group).or_default().push(shown(entry));
    }
    let line = |(group, names): (&str, Vec<String>)| format!("| {group} | {} |\n", names.join(", "));
    let lines: String = groups.into_iter().map(line).collect();
    format!("{BEGIN}\n| group | commands |\n| --- | --- |\n{lines}{END}")
}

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
fn lists_every_command() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/commands.md");
    let text = std::fs::read_to_string(&path).expect("docs/commands.md");
    let (before, rest) = text.split_once(BEGIN).expect("the table's begin");
    let (_, after) = rest.split_once(END).expect("the table's end");
    let expected = format!("{before}{}{after}", commands());
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(&path, &expected).expect("docs/commands.md can be written");
    } else {
        assert!(
            text == expected,
            "docs/commands.md's commands differ from the rows: UPDATE_GOLDEN=1 cargo test --test readme"
        );
    }
}

/// Everything below a folder that ends in `.rs`, as one text.
fn sources(folder: &Path) -> String {
    let entries = std::fs::read_dir(folder).expect("a readable folder");
    let text = |path: std::path::PathBuf| match path.extension() {
        _ if path.is_dir() => sources(&path),
        Some(end) if end == "rs" => std::fs::read_to_string(&path).expect("a readable source"),
        _ => String::new(),
    };
    entries.map(|entry| text(entry.expect("a readable folder").path())).collect()
}

#[test]
fn each_test_that_security_md_names_is_there() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let text = std::fs::read_to_string(root.join("docs/security.md")).expect("docs/security.md");
    let sources =
        ["src", "crates", "tests/cluster", "tests/server"].map(|folder| sources(&root.join(folder))).concat();
    let named = text.split('`').skip(1).step_by(2).filter(|name| name.matches('_').count() > 2);
    let named: Vec<&str> = named.collect();
    assert!(named.len() > 5, "the table names no tests");
    for name in named {
        assert!(sources.contains(&format!("fn {name}(")), "docs/security.md names {name}, which is no test");
    }
}

#[test]
fn no_documented_import_empties_its_source() {
    for page in ["README.md", "docs/backup.md"] {
        let text = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(page)).expect(page);
        let imports = Vec::from_iter(text.lines().filter(|line| line.contains("--cluster-from")));
        assert!(
            !imports.is_empty() && imports.iter().all(|line| line.contains("--cluster-copy")),
            "{imports:?}"
        );
    }
}
