//! Redis's append-only files, which are only ever read here: a manifest lists files, a file may begin with an RDB file, and the
//! rest of it is commands.

pub mod commands;
pub mod manifest;
pub mod replay;
