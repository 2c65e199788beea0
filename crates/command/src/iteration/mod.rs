//! What the commands share that walk a collection or draw from it.

pub(crate) mod draw;
pub(crate) mod old_zscan;
pub(crate) mod scan_options;
