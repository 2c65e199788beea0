//! The manual stays short, and a table of contents leads to every page.

use std::path::PathBuf;

use crate::files::{entries, is_page, links, prose, read, root};

const MOST_PAGES: usize = 10;
/// Words are counted as by `wc -w`, code included.
const MOST_WORDS: usize = 13_000;

fn pages_in(folder: &str) -> Vec<PathBuf> {
    entries(folder).into_iter().filter(|path| is_page(path)).collect()
}

fn assert_links_every_page(index: &str, folder: &str) {
    let index = root().join(index);
    let mut unlinked = pages_in(folder);
    unlinked.retain(|page| *page != index);
    for link in links(&prose(&index)) {
        let linked = index.with_file_name(link.split('#').next().unwrap_or(link));
        unlinked.retain(|page| *page != linked);
    }
    assert!(unlinked.is_empty(), "{} does not link {unlinked:#?}", index.display());
}

#[test]
fn the_readme_links_every_page_of_the_manual() {
    assert_links_every_page("README.md", "docs");
}

#[test]
fn the_reference_lists_its_pages() {
    assert_links_every_page("docs/reference/README.md", "docs/reference");
}

#[test]
fn the_internals_list_their_pages() {
    assert_links_every_page("docs/internals/README.md", "docs/internals");
}

#[test]
fn the_manual_is_short() {
    let mut pages = pages_in("docs");
    pages.push(root().join("README.md"));
    assert!(pages.len() <= MOST_PAGES, "the manual has more than {MOST_PAGES} pages: {pages:#?}");
    let words: usize = pages.iter().map(|page| read(page).split_whitespace().count()).sum();
    assert!(
        words <= MOST_WORDS,
        "the manual has {words} words, over {MOST_WORDS}: move exceptions to docs/reference"
    );
}
