//! Every link, path and page that a file names exists.

use std::path::{Path, PathBuf};

use crate::files::{FOLDERS, below, entries, is_page, links, prose, read, root};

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
    for page in below(root()).into_iter().filter(|path| is_page(path)) {
        for name in named(&prose(&page)) {
            count += 1;
            missing.extend((!is_there(&page, name)).then(|| format!("{}: {name}", page.display())));
        }
    }
    assert!(count > 100, "only {count} were found");
    assert!(missing.is_empty(), "not there:\n{}", missing.join("\n"));
}

/// Whether a link in the file `from` leads to a file, and to a heading if it names one.
fn leads_somewhere(from: &Path, link: &str) -> bool {
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let file = if file.is_empty() { from.to_owned() } else { from.with_file_name(file) };
    file.exists() && (anchor.is_empty() || anchors(&file).iter().any(|heading| heading == anchor))
}

#[test]
fn each_link_leads_to_a_file_and_a_heading() {
    assert_all_are_there(links, leads_somewhere);
}

#[test]
fn each_path_of_the_repository_that_a_page_names_is_there() {
    fn paths(text: &str) -> Vec<&str> {
        let is_ours = |word: &&str| word.split_once('/').is_some_and(|(first, _)| FOLDERS.contains(&first));
        // Patterns, placeholders, and files that the reader makes.
        let is_real = |word: &&str| !["*", "NAME", "/."].iter().any(|part| word.contains(part));
        let words = text.split('`').skip(1).step_by(2).flat_map(str::split_whitespace);
        words.filter(is_ours).filter(is_real).collect()
    }
    assert_all_are_there(paths, |page, path| {
        root().join(path).exists() || page.with_file_name(path).exists()
    });
}

/// The paths of Markdown files in a line, each with its anchor. Patterns, placeholders and URLs are left out.
fn pages_named(line: &str) -> Vec<&str> {
    let mut pages = Vec::new();
    for word in line.split(|c: char| !c.is_ascii_alphanumeric() && !"/.#-_*{}$".contains(c)) {
        let word = word.trim_end_matches('.');
        // The packages install the pages in this folder.
        let word = word.rsplit("/share/doc/slotcast/").next().unwrap_or(word);
        let file = word.split('#').next().unwrap_or(word);
        let is_pattern = word.contains(['*', '{', '}', '$']) || word.contains("NAME");
        if is_page(Path::new(file)) && !is_pattern && !word.starts_with("//") {
            pages.push(word.trim_start_matches('/'));
        }
    }
    pages
}

#[test]
fn each_page_that_a_message_a_script_or_a_comment_names_is_there() {
    let mut files: Vec<PathBuf> = entries(root());
    files.extend(FOLDERS.iter().chain(&[".ci", "fuzz/fuzz_targets"]).flat_map(below));
    let mut count = 0;
    let mut missing = Vec::new();
    for file in files.iter().filter(|file| file.is_file() && !is_page(file)) {
        // Images and other binary files are not UTF-8.
        let Ok(text) = std::fs::read_to_string(file) else { continue };
        // A path may start beside the file, at the root, or in the folder of the manual or the reference.
        let origins = [
            file.clone(),
            root().join("README.md"),
            root().join("docs/alerts.yml"),
            root().join("docs/reference/README.md"),
        ];
        for page in text.lines().filter(|line| line.contains(".md")).flat_map(pages_named) {
            count += 1;
            if !origins.iter().any(|origin| leads_somewhere(origin, page)) {
                missing.push(format!("{}: {page}", file.display()));
            }
        }
    }
    assert!(count > 50, "only {count} were found");
    assert!(missing.is_empty(), "not there:\n{}", missing.join("\n"));
}

#[test]
fn each_alert_names_the_section_with_its_remedy() {
    let rules = read("docs/alerts.yml");
    let alerts: Vec<&str> = rules.split("- alert: ").skip(1).collect();
    assert!(alerts.len() > 5, "only {} were found", alerts.len());
    for alert in alerts {
        let runbook = alert.lines().find_map(|line| line.trim_start().strip_prefix("runbook: "));
        let is_section = |link: &str| link.contains('#') && leads_somewhere(&root().join("README.md"), link);
        assert!(runbook.is_some_and(is_section), "no runbook that names a page and its heading: {alert}");
    }
}
