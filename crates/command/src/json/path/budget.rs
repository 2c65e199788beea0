//! How much a path may cost, since `$..*..*` and unions multiply.
//!
//! The budget and all charges depend on the document's content alone, never on its layout or on time. So all replicas refuse the
//! same writes.

use slotcast_keyspace::types::document::node::Node;

use crate::json::path::error::PathError;

/// A step visits a node, applies a selector or tests a condition. Any document allows this many, and more by its size.
const BASE_STEPS: usize = 1 << 17;
const STEPS_PER_NODE: usize = 16;
const STEPS_PER_BYTE: usize = 4;
/// The shard waits meanwhile, so even the largest document allows no more.
pub(super) const MAX_STEPS: usize = 1 << 26;

/// Bytes that one step compares or hashes.
pub(super) const BYTES_PER_STEP: usize = 16;

const BASE_MATCHES: usize = 1 << 14;
const MATCHES_PER_NODE: usize = 4;
/// Bounds the memory of the matches.
const MAX_MATCHES: usize = 1 << 22;
/// A location of so many levels takes the memory of another match.
const LEVELS_PER_MATCH: usize = 16;

/// What is left.
pub(super) struct Budget {
    steps: usize,
    matches: usize,
}

impl Budget {
    pub(super) fn of(root: Node<'_>) -> Self {
        let (nodes, bytes) = (root.nodes(), root.text_size());
        Self {
            steps: MAX_STEPS.min(BASE_STEPS + STEPS_PER_NODE * nodes + STEPS_PER_BYTE * bytes),
            matches: MAX_MATCHES.min(BASE_MATCHES + MATCHES_PER_NODE * nodes),
        }
    }

    pub(super) fn steps(&self) -> usize {
        self.steps
    }

    pub(super) fn charge_step(&mut self) -> Result<(), PathError> {
        charge(&mut self.steps, 1)
    }

    pub(super) fn charge_bytes(&mut self, bytes: usize) -> Result<(), PathError> {
        charge(&mut self.steps, bytes / BYTES_PER_STEP)
    }

    pub(super) fn charge_match(&mut self, levels: usize) -> Result<(), PathError> {
        charge(&mut self.matches, 1 + levels / LEVELS_PER_MATCH)
    }
}

fn charge(left: &mut usize, cost: usize) -> Result<(), PathError> {
    *left = left.checked_sub(cost).ok_or(PathError::TooCostly)?;
    Ok(())
}
