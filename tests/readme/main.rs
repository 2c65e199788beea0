//! What the documents say of the sources is true, and what the sources say of the documents.
//! `UPDATE_GOLDEN=1 cargo test --test readme` rewrites the generated tables.

mod contents;
mod files;
mod links;
mod quotes;
mod tables;
