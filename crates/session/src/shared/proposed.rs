//! The way of a change to the metadata group, and back: handed to who can propose it, and done when it holds here.

use slotcast_topology::change::Change;
use tokio::sync::oneshot;

/// A change on its way to the metadata group.
pub struct Proposed {
    /// What to propose.
    pub change: Change,
    /// Told once it is in the log and applied there, or why that isn't known.
    pub done: oneshot::Sender<Result<(), String>>,
}

/// A region that is to go on without the others, on its way to who can see to that.
pub struct Takeover {
    /// Which.
    pub region: String,
    /// Told what may be missing, in sentences, or why nothing has happened.
    pub done: oneshot::Sender<Result<Vec<String>, String>>,
}

/// Changes that wait to be proposed; one more is refused.
pub const PROPOSALS: usize = 64;

/// Why a change may not hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// Another one came first: work it out anew.
    Overtaken,
    /// Whether it holds, or will, is not known.
    Unknown(String),
}
