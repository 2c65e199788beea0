//! Reads the sources as text, and finds their declarations and imports. The rules that judge them are in `main.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// The crates that are not parts of the server: what it shares with its clients, those clients, and tools.
const BESIDE: &[&str] =
    &["load", "near-cache", "near-cache-driver", "simulator", "testkit", "verify", "wire"];

/// A source file, with its tests (below the first `#[cfg(test)]`) told apart.
pub struct Source {
    pub path: String,
    pub lines: Vec<String>,
    pub code_lines: usize,
}

impl Source {
    pub fn new(path: &str, text: &str) -> Source {
        let lines: Vec<String> = text.lines().map(str::to_owned).collect();
        let tests = lines.iter().position(|line| line.starts_with("#[cfg(test)]"));
        Source { path: path.to_owned(), code_lines: tests.unwrap_or(lines.len()), lines }
    }

    pub fn is_of_the_server(&self) -> bool {
        !BESIDE.iter().any(|name| self.path.starts_with(&format!("crates/{name}/")))
    }

    /// Every line but comments, numbered from 1.
    pub fn statements(&self) -> impl Iterator<Item = (usize, &str)> {
        let numbered = self.lines.iter().enumerate().map(|(index, line)| (index + 1, line.as_str()));
        numbered.filter(|(_, line)| !line.trim_start().starts_with("//"))
    }

    /// The same without the tests.
    pub fn code(&self) -> impl Iterator<Item = (usize, &str)> {
        self.statements().take_while(|(number, _)| *number <= self.code_lines)
    }

    pub fn finding(&self, line: usize, rule: impl AsRef<str>) -> String {
        format!("{}:{line}: {}", self.path, rule.as_ref())
    }
}

pub fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

fn files_below(folder: &Path, found: &mut Vec<PathBuf>) {
    let Ok(entries) = fs::read_dir(folder) else { return };
    for entry in entries.map(|entry| entry.expect("a readable folder").path()) {
        let name = entry.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
        if entry.is_dir() && !["target", "node_modules", ".venv"].contains(&name.as_str()) {
            files_below(&entry, found);
        } else if name.ends_with(".rs") {
            found.push(entry);
        }
    }
}

pub fn sources(folders: &[&str]) -> Vec<Source> {
    let mut paths = Vec::new();
    folders.iter().for_each(|folder| files_below(&root().join(folder), &mut paths));
    paths.sort();
    let source = |path: &PathBuf| {
        let text = fs::read_to_string(path).expect("a readable source");
        let name = path.strip_prefix(root()).expect("below the root").to_string_lossy().into_owned();
        Source::new(&name, &text)
    };
    paths.iter().map(source).collect()
}

/// The server and the crates beside it: what the rules of design are about.
pub fn product() -> Vec<Source> {
    let sources = sources(&["src", "crates"]);
    assert!(sources.len() > 20, "tidy does not find the sources");
    sources.into_iter().filter(|source| source.path.split('/').any(|folder| folder == "src")).collect()
}

pub fn server() -> Vec<Source> {
    product().into_iter().filter(Source::is_of_the_server).collect()
}

/// The identifiers that follow each occurrence of `prefix`.
pub fn names_after<'a>(line: &'a str, prefix: &str) -> Vec<&'a str> {
    let name =
        |rest: &'a str| rest.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or_default();
    line.match_indices(prefix).map(|(at, _)| name(&line[at + prefix.len()..])).collect()
}

/// The paths that `text` begins with: `a::{b, c::{self, d}};` gives `a::b`, `a::c::self` and `a::c::d`.
pub fn paths(text: &str) -> Vec<String> {
    let (mut found, mut prefixes, mut path) = (Vec::new(), Vec::<String>::new(), String::new());
    let mut rest = text.chars();
    loop {
        match rest.next() {
            Some(c) if c.is_alphanumeric() || c == '_' || c == ':' => path.push(c),
            Some('{') if path.ends_with("::") || path.is_empty() => prefixes.push(path.clone()),
            next => {
                if Some(&path) != prefixes.last() {
                    found.push(path);
                }
                // Up to the next branch: white space, `as name`, and the ends of inner braces.
                let mut next = next;
                while !prefixes.is_empty() && !matches!(next, Some(',' | '\n') | None) {
                    if next == Some('}') {
                        prefixes.pop();
                    }
                    next = rest.next();
                }
                let (Some(prefix), Some(_)) = (prefixes.last(), next) else { return found };
                path = prefix.clone();
                rest = rest.as_str().trim_start().chars();
            }
        }
    }
}

/// The paths of the modules that a file declares and then names without `crate::`.
fn children_named(file: &str, code: &str) -> Vec<String> {
    let folder = file.trim_end_matches("lib.rs").trim_end_matches("mod.rs").replace(".rs", "/");
    let children = code.lines().filter_map(declared).filter(|(kind, _)| *kind == "mod").map(|(_, name)| name);
    let begins_a_path =
        |at: usize| !code[..at].ends_with(|c: char| c.is_alphanumeric() || c == '_' || c == ':');
    let is_named = |name: &&str| code.match_indices(&format!("{name}::")).any(|(at, _)| begins_a_path(at));
    children.filter(is_named).map(|name| format!("{folder}{name}").replace('/', "::")).collect()
}

/// Of each file, the files of its crate that its code names.
pub fn imports(sources: &[Source]) -> BTreeMap<&str, BTreeSet<&str>> {
    let files: BTreeSet<&str> = sources.iter().map(|source| source.path.as_str()).collect();
    let file_of = |root: &str, path: &str| {
        let names: Vec<&str> = path.split("::").collect();
        let modules = (1..=names.len()).rev().map(|length| names[..length].join("/"));
        let candidates = modules.flat_map(|module| [format!("{module}.rs"), format!("{module}/mod.rs")]);
        let mut candidates = candidates.chain(["lib.rs".to_owned()]);
        candidates.find_map(|file| files.get(format!("{root}{file}").as_str()).copied())
    };
    let mut imports = BTreeMap::new();
    for source in sources {
        let root = &source.path[..source.path.find("src/").expect("a crate's source") + "src/".len()];
        let code = source.code().map(|(_, line)| line).collect::<Vec<_>>().join("\n");
        let mut named: Vec<String> = code.split("crate::").skip(1).flat_map(paths).collect();
        named.extend(children_named(&source.path[root.len()..], &code));
        let named = named.iter().filter_map(|path| file_of(root, path));
        imports.insert(source.path.as_str(), named.filter(|file| *file != source.path).collect());
    }
    imports
}

/// The sets of files that import each other in a circle.
pub fn circles(sources: &[Source]) -> Vec<Vec<&str>> {
    let imports = imports(sources);
    let reached = |from: &&str| {
        let mut seen = imports[from].clone();
        let mut open: Vec<&str> = seen.iter().copied().collect();
        while let Some(next) = open.pop() {
            open.extend(imports[next].iter().copied().filter(|target| seen.insert(*target)));
        }
        seen
    };
    let reached: BTreeMap<&str, BTreeSet<&str>> = imports.keys().map(|file| (*file, reached(file))).collect();
    let circle = |file: &&str| -> Vec<&str> {
        reached[file].iter().copied().filter(|other| reached[other].contains(file)).collect()
    };
    let circles: BTreeSet<Vec<&str>> = imports.keys().map(circle).filter(|files| !files.is_empty()).collect();
    circles.into_iter().collect()
}

/// What a line declares: the keyword and the name.
pub fn declared(line: &str) -> Option<(&'static str, &str)> {
    let mut rest = line.trim_start();
    if rest.starts_with("pub(") {
        rest = rest.split_once(") ").map_or("", |(_, rest)| rest);
    }
    for qualifier in ["pub ", "default ", "const ", "async ", "unsafe ", "extern \"C\" "] {
        rest = rest.strip_prefix(qualifier).unwrap_or(rest);
    }
    let kinds = ["fn", "struct", "enum", "trait", "type", "mod"];
    let declares = |kind: &&str| rest.strip_prefix(*kind).is_some_and(|rest| rest.starts_with(' '));
    let kind = kinds.into_iter().find(declares)?;
    Some((kind, names_after(rest, " ").first().copied().unwrap_or_default()))
}

/// `read_line` and `ReadLine` as their words, in lower case.
pub fn words(name: &str) -> Vec<String> {
    let mut words = vec![String::new()];
    for c in name.chars() {
        if c == '_' || c.is_uppercase() {
            words.push(String::new());
        }
        words.last_mut().expect("never empty").extend(c.to_lowercase().filter(|c| *c != '_'));
    }
    words.retain(|word| !word.is_empty());
    words
}

/// Whether line `number` stands in an `impl Trait for Type`: its names are the trait's, chosen elsewhere.
pub fn named_by_a_trait(source: &Source, number: usize) -> bool {
    let mut before = source.lines[..number - 1].iter().rev();
    let opens = |line: &&String| line.starts_with("impl") || line.starts_with('}');
    before.find(opens).is_some_and(|line| line.starts_with("impl") && line.contains(" for "))
}
