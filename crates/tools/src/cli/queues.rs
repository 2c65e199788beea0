//! The warning that a backup holds write-behind queues, whose old values the near caches' workers would store again.

use std::collections::{BTreeMap, BTreeSet};

use tracing::warn;

use crate::client::reply::printable;
use crate::import::checked::Checked;

/// Names the queues and the remedy, once for each database that has queues.
pub fn warn_of(files: &[Checked]) {
    let mut databases = BTreeMap::<u64, BTreeSet<String>>::new();
    for (database, name) in files.iter().flat_map(|file| &file.queues) {
        databases.entry(*database).or_default().insert(format!("'{}'", printable(name)));
    }
    for (database, names) in databases {
        warn!(
            "database {database} of this backup has keys that look like a near cache's write-behind queues: {}. Once they are \
             restored, workers store their old values again, also over newer ones. To prevent that, stop the workers now, and \
             delete these keys after the restore, before you start them again. That also discards queued values that were never stored",
            Vec::from_iter(names).join(" ")
        );
    }
}
