//! Each master of a cluster has its own function libraries, but the target has one set for all keys. So a FUNCTION command on only some
//! masters means something else here. No single command shows that, since the other masters may follow; the cutover compares the results.

use crate::client::failure::Failure;
use crate::client::nodes::Nodes;
use crate::follow::keys::side::{Side, quoted};

/// The name of a library that a master has, and that the target lacks or has with other code.
pub fn differing(source: Nodes, target: Nodes) -> Result<Option<String>, Failure> {
    let theirs = Side::new("the source", source)?.libraries()?;
    if theirs.iter().all(|libraries| libraries.is_empty()) {
        return Ok(None);
    }
    let ours = Side::new("the target", target)?.libraries()?;
    let differs = |name, code| ours.iter().any(|libraries| libraries.get(name) != Some(code));
    Ok(theirs.iter().flatten().find(|(name, code)| differs(*name, *code)).map(|(name, _)| quoted(name)))
}
