//! Replaces a machine's state by that of a snapshot file without holding both: frees the one, then reads the other.
//!
//! That takes seconds for each gigabyte. openraft answers no heartbeat while it waits for an install, so it does not wait for this.

use std::io::ErrorKind;
use std::sync::Arc;

use crate::runtime::types::SnapshotMeta;
use crate::storage::applier::Applier;
use crate::storage::kept::Kept;
use crate::storage::snapshot_file::{SnapshotDir, SnapshotError};
use crate::workers::Strand;

const ENDED: &str = "the threads that apply entries have ended";

/// The file must be published, so that a crash loses nothing. After an error the machine stays vacant.
pub async fn load(
    applier: Strand<Applier>,
    kept: Arc<Kept>,
    dir: SnapshotDir,
    meta: SnapshotMeta,
) -> Result<(), String> {
    let vacated = applier.call(|applier| (applier.vacate(), applier.workers(), applier.stager()));
    let (free, workers, stager) = vacated.await.ok_or(ENDED)?;
    workers.call(free).await.ok_or(ENDED)?;
    let staged = dir.stage(meta.last_log_id.map_or(0, |id| id.index), &stager).await;
    match &staged {
        // The replica was taken off this node meanwhile, with its files. The disk, which all groups share, is well.
        Err(SnapshotError::Io(_, error)) if error.kind() == ErrorKind::NotFound => {}
        Err(error) => kept.note_failure(error),
        Ok(_) => {}
    }
    let staged = staged.map_err(|error| error.to_string())?;
    let installed = applier.call(move |applier| applier.install(meta, staged)).await;
    installed.ok_or(ENDED)?.map_err(|error| error.to_string())?;
    kept.note_installed();
    Ok(())
}
