//! Pulls the chunks of a [`Cut`] on its machine's workers, beside the entries that are applied meanwhile.

use std::time::Duration;

use bytes::Bytes;
use slotcast_base::chores::{self, Chore};

use crate::machine::{Cut, CutLost};
use crate::workers::{Strand, Workers};

/// Chunks that wait in a cut and are taken along with the next.
const MAX_WAITING: usize = 16;

/// A cut that Raft's tasks may hold.
pub struct Pulling {
    cut: Strand<Cut>,
    /// Whether chunks waited in it at the last pull. They take memory, and cost nothing to pull.
    pub has_backlog: bool,
}

impl Pulling {
    /// Nothing is pulled yet.
    pub fn new(cut: Cut, workers: Workers) -> Pulling {
        Pulling { cut: Strand::new(cut, workers), has_backlog: false }
    }

    /// After a pause, the next chunk with those that wait behind it: a cut that is pulled more slowly than the state changes makes
    /// the writers wait. Empty: that was all.
    pub async fn pull(&mut self, pause: Duration) -> Result<Vec<Bytes>, CutLost> {
        match pause.is_zero() {
            true => tokio::task::yield_now().await,
            false => tokio::time::sleep(pause).await,
        }
        let step =
            |cut: &mut Cut| (chores::measure(Chore::Snapshots, || next_chunks(cut)), cut.size_hint().0 > 0);
        let pulled = self.cut.call(step).await;
        let (chunks, has_backlog) = pulled.ok_or(CutLost("the node is stopping"))?;
        self.has_backlog = has_backlog;
        chunks
    }
}

fn next_chunks(cut: &mut Cut) -> Result<Vec<Bytes>, CutLost> {
    let Some(first) = cut.next() else { return Ok(Vec::new()) };
    // And one more, so that the cut gets on.
    let more = match cut.size_hint().0 {
        0 => 0,
        waiting => (waiting + 1).min(MAX_WAITING),
    };
    std::iter::once(first).chain(cut.take(more)).collect()
}
