//! The tests, messages and commands that pages quote are the real ones.

use std::path::PathBuf;

use crate::files::{below, is_page, prose, read, root};

fn rust_files(folders: &[&str]) -> Vec<PathBuf> {
    let files = folders.iter().flat_map(below);
    files.filter(|path| path.extension().is_some_and(|extension| extension == "rs")).collect()
}

#[test]
fn each_test_that_security_md_names_is_there() {
    let text = read("docs/reference/security.md");
    let sources: String =
        rust_files(&["src", "crates", "tests/cluster", "tests/server"]).iter().map(read).collect();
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
    let mut text = read("README.md");
    text.extend(below("docs").iter().filter(|path| is_page(path)).map(read));
    let is_import = |line: &&str| line.contains("--cluster-from") && !line.contains("--cluster reshard");
    let imports: Vec<&str> = text.lines().filter(is_import).collect();
    assert!(!imports.is_empty() && imports.iter().all(|line| line.contains("--cluster-copy")), "{imports:?}");
}

/// The code that can print a message to a user, without tests and comments. A string that continues on the next line is joined.
fn product_code() -> String {
    let mut code = read("scripts/cluster");
    let test_tools = ["load", "simulator", "testkit", "verify"].map(|name| root().join("crates").join(name));
    for file in rust_files(&["src", "crates"]) {
        let mut parts = file.strip_prefix(root()).expect("a file of the repository").iter();
        let is_test = parts.any(|part| part == "tests" || part == "tests.rs");
        if is_test || test_tools.iter().any(|folder| file.starts_with(folder)) {
            continue;
        }
        let text = read(file);
        let lines = text.lines().take_while(|line| *line != "mod tests {").map(str::trim_start);
        for line in lines.filter(|line| !line.starts_with("//")) {
            code += line.strip_suffix('\\').unwrap_or(line);
        }
    }
    code
}

/// The page quotes slotcast's messages as code in its headings and in the first column of tables headed "message". An ellipsis stands
/// for a part that varies. Tables with another head quote other programs.
#[test]
fn each_message_in_troubleshooting_md_is_in_the_sources() {
    let page = prose("docs/troubleshooting.md");
    let mut places: Vec<&str> = page.lines().filter(|line| line.starts_with('#')).collect();
    for table in page.split("\n\n").filter(|paragraph| paragraph.starts_with("| message |")) {
        places.extend(table.lines().filter_map(|row| row.split('|').nth(1)));
    }
    let mut messages: Vec<&str> =
        places.iter().flat_map(|place| place.split('`').skip(1).step_by(2)).collect();
    assert!(messages.len() > 20, "only {} were found", messages.len());
    // The code puts the command's name into this message at run time.
    let code =
        product_code().replace("} is not allowed in cluster mode", "SELECT is not allowed in cluster mode");
    messages.retain(|message| !message.split('…').all(|part| code.contains(part.trim())));
    assert!(messages.is_empty(), "slotcast does not say {messages:#?}");
}
