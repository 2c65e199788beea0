//! Finds and reads the repository's files.

use std::path::{Path, PathBuf};

/// The folders at the top of the repository that pages name files in.
pub const FOLDERS: [&str; 9] =
    ["benches", "clients", "crates", "deploy", "docs", "examples", "scripts", "src", "tests"];

pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// The text of a file. A relative path starts at the repository's root.
pub fn read(path: impl AsRef<Path>) -> String {
    let path = root().join(path);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// The files and folders directly in a folder. A relative path starts at the repository's root.
pub fn entries(folder: impl AsRef<Path>) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(root().join(folder)).expect("a readable folder");
    entries.map(|entry| entry.expect("a readable folder").path()).collect()
}

/// The files below a folder, without those that are built or installed there.
pub fn below(folder: impl AsRef<Path>) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for path in entries(folder) {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if !path.is_dir() {
            files.push(path);
        } else if !name.starts_with('.') && name != "node_modules" && name != "target" {
            files.extend(below(path));
        }
    }
    files
}

pub fn is_page(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "md")
}

/// A page without its blocks of code.
pub fn prose(page: impl AsRef<Path>) -> String {
    read(page).split("```").step_by(2).collect()
}

/// The targets of a text's links into the repository.
pub fn links(text: &str) -> Vec<&str> {
    let targets = text.split("](").skip(1).filter_map(|rest| Some(rest.split_once(')')?.0));
    targets.filter(|target| !target.contains("://")).collect()
}
