//! The target's memory: how much an import may take, and what the tool says when that is used up.

pub mod limits;
pub mod shortage;
