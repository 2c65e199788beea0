//! A connection's consecutive requests for one shard, on their way through the log.
//!
//! The writes among them are bytes in the entry; the piece itself stays on this node and tells the apply loop whose
//! they are, which reads lie between them, and where the replies go. So the replies are written once, in order, by
//! the loop that applies, and one wake-up per piece brings them back.

use std::sync::Arc;

use parking_lot::Mutex;
use slotcast_wire::args::OwnedArgs;
use slotcast_wire::reply::Proto;

use crate::asker::Asker;
use crate::blocking::waiters::Waiter;
use crate::log::mailbox::ReturnAddress;

/// What a piece executes, in order.
#[derive(Debug)]
pub enum PieceStep {
    /// The entry's next unit.
    Logged,
    /// A read between writes of the same connection: executed here where its turn comes, never logged.
    Read(OwnedArgs),
    /// The entry's next unit, which is the request of somebody who has waited for an element.
    Awaited(Arc<Waiter>),
}

/// See the module's documentation.
#[derive(Debug)]
pub struct Piece {
    /// Whose it is.
    pub asker: Asker,
    /// How its replies are written.
    pub proto: Proto,
    /// What to execute.
    pub steps: Vec<PieceStep>,
    /// Where the replies go.
    pub reply: ReturnAddress,
}

/// The pieces an entry was made of; taken by whoever answers them.
pub type Pieces = Mutex<Vec<Piece>>;
