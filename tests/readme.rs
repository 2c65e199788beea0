//! What documents say of the sources is true. The table in docs/reference/commands.md is what the rows say;
//! `UPDATE_GOLDEN=1 cargo test --test readme` writes it anew.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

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
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/reference/commands.md");
    let text = std::fs::read_to_string(&path).expect("docs/reference/commands.md");
    let (before, rest) = text.split_once(BEGIN).expect("the table's begin");
    let (_, after) = rest.split_once(END).expect("the table's end");
    let expected = format!("{before}{}{after}", commands());
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(&path, &expected).expect("docs/reference/commands.md can be written");
    } else {
        assert!(
            text == expected,
            "docs/reference/commands.md's commands differ from the rows: UPDATE_GOLDEN=1 cargo test --test readme"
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
    let text =
        std::fs::read_to_string(root.join("docs/reference/security.md")).expect("docs/reference/security.md");
    let sources =
        ["src", "crates", "tests/cluster", "tests/server"].map(|folder| sources(&root.join(folder))).concat();
    let named = text.split('`').skip(1).step_by(2).filter(|name| name.matches('_').count() > 2);
    let named: Vec<&str> = named.collect();
    assert!(named.len() > 5, "the table names no tests");
    for name in named {
        assert!(
            sources.contains(&format!("fn {name}(")),
            "docs/reference/security.md names {name}, which is no test"
        );
    }
}

#[test]
fn no_documented_import_empties_its_source() {
    for page in ["docs/move-from-redis.md", "docs/reference/backup.md"] {
        let text = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(page)).expect(page);
        let imports = Vec::from_iter(text.lines().filter(|line| line.contains("--cluster-from")));
        assert!(
            !imports.is_empty() && imports.iter().all(|line| line.contains("--cluster-copy")),
            "{imports:?}"
        );
    }
}

/// The Markdown files below a folder, without those of what is built or installed there.
fn pages(folder: &Path) -> Vec<PathBuf> {
    let is_ours = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        !name.starts_with('.') && name != "node_modules" && name != "target"
    };
    let entries = std::fs::read_dir(folder).expect("a readable folder");
    let found = |path: PathBuf| match path.extension() {
        _ if path.is_dir() => pages(&path),
        Some(end) if end == "md" => vec![path],
        _ => Vec::new(),
    };
    entries.map(|entry| entry.expect("a readable folder").path()).filter(is_ours).flat_map(found).collect()
}

/// A page without its blocks of code.
fn prose(page: &Path) -> String {
    let text = std::fs::read_to_string(page).expect("a readable page");
    text.split("```").step_by(2).collect()
}

/// What links to the headings of a page end in, by GitHub's rule.
fn anchors(page: &Path) -> Vec<String> {
    let mut anchors = Vec::new();
    for heading in prose(page).lines().filter(|line| line.starts_with('#')) {
        let words = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        let anchor = words.replace(|c: char| !c.is_alphanumeric() && c != '-' && c != '_', "");
        let numbered = (1..).map(|n| format!("{anchor}-{n}"));
        anchors.extend(std::iter::once(anchor.clone()).chain(numbered).find(|new| !anchors.contains(new)));
    }
    anchors
}

/// Fails unless all that `named` finds in the prose of any page `is_there`.
fn assert_all_are_there(named: fn(&str) -> Vec<&str>, is_there: fn(&Path, &str) -> bool) {
    let (mut count, mut missing) = (0, Vec::new());
    for page in pages(Path::new(env!("CARGO_MANIFEST_DIR"))) {
        for name in named(&prose(&page)) {
            count += 1;
            missing.extend((!is_there(&page, name)).then(|| format!("{}: {name}", page.display())));
        }
    }
    assert!(count > 100, "only {count} were found");
    assert!(missing.is_empty(), "not there:\n{}", missing.join("\n"));
}

#[test]
fn each_link_leads_to_a_file_and_a_heading() {
    fn links(text: &str) -> Vec<&str> {
        let targets = text.split("](").skip(1).filter_map(|rest| Some(rest.split_once(')')?.0));
        targets.filter(|target| !target.contains("://")).collect()
    }
    assert_all_are_there(links, |page, link| {
        let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
        let file = if file.is_empty() { page.to_owned() } else { page.with_file_name(file) };
        file.exists() && (anchor.is_empty() || anchors(&file).iter().any(|heading| heading == anchor))
    });
}

#[test]
fn each_path_of_the_repository_that_a_page_names_is_there() {
    fn paths(text: &str) -> Vec<&str> {
        const FOLDERS: [&str; 9] =
            ["benches", "clients", "crates", "deploy", "docs", "examples", "scripts", "src", "tests"];
        let is_ours = |word: &&str| word.split_once('/').is_some_and(|(first, _)| FOLDERS.contains(&first));
        // Patterns, placeholders, and files that the reader makes.
        let is_real = |word: &&str| !["*", "NAME", "/."].iter().any(|part| word.contains(part));
        let words = text.split('`').skip(1).step_by(2).flat_map(str::split_whitespace);
        words.filter(is_ours).filter(is_real).collect()
    }
    assert_all_are_there(paths, |page, path| {
        Path::new(env!("CARGO_MANIFEST_DIR")).join(path).exists() || page.with_file_name(path).exists()
    });
}
