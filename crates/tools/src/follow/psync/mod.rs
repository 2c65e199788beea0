//! Follows a source as a replica of each of its masters: a first copy, then their writes, each exactly once.
//!
//! The tool keeps nothing that matters; the target's shards store their [`position`] with each batch. Start from [`follow`].
//! docs/internals/follow.md has the threads and the invariants.

mod batcher;
mod follower;
pub mod framing;
mod lag;
mod link;
mod outbox;
pub mod position;
mod replay;
mod resume;
mod sender;
mod session;
pub(crate) mod spool;
mod state;
mod watch;

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use crate::client::target::Target;
use crate::follow::progress::Progress;
use crate::follow::psync::state::{Import, Permits};
use crate::follow::source::Source;
use crate::follow::target::Importer;

/// Masters whose files are loaded at the same time. Each takes buffers here, and a fork at the source.
const PARALLEL_COPIES: usize = 4;

/// Feeds the open import `id`. Returns `Ok` when the target no longer has it open, or soon after `stop` is set.
pub fn follow(
    source: &Source,
    target: &Target,
    id: &str,
    spool_dir: &Path,
    progress: &Progress,
    stop: &AtomicBool,
) -> Result<(), String> {
    let target = Importer::connect(target.clone())?;
    let import = &Import {
        source,
        id,
        spool_dir,
        progress,
        stop,
        is_over: false.into(),
        tool: rand::random(),
        batches: 0.into(),
        copies: Permits(PARALLEL_COPIES.into()),
        full: Default::default(),
        large_commands: Permits(1.into()),
    };
    std::thread::scope(|scope| {
        let threads = Vec::from_iter(source.masters().iter().map(|master| {
            let target = target.clone();
            scope.spawn(move || {
                let ended = follower::follow(import, master, target);
                import.is_over.store(true, Relaxed);
                ended
            })
        }));
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })
}
