//! Reads the configured users whenever the cluster's change, and proposes what [`Comparison`] finds.

use std::sync::Arc;
use std::time::SystemTime;

use slotcast_base::version;
use slotcast_session::context::Context;
use slotcast_session::users::file::named;
use slotcast_session::users::filing::{Comparison, digest_of_all};
use slotcast_session::users::{DEFAULT, Rules};
use slotcast_topology::accounts::to_bytes;
use slotcast_topology::health::settings::MAX_NAMED;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::node::settings::peers::{POLL, Peers};
use crate::server::admin::settings_report::printable;

/// Runs for ever.
pub async fn reconcile(context: Arc<Context>, peers: Arc<Peers>) {
    let mut changes = context.users.changes();
    loop {
        changes.borrow_and_update();
        let (table, written) = (context.users.table(), modified(&context).await);
        let file = if table.is_behind || table.revision == 0 { None } else { read(&context).await };
        *peers.settings.users_file.lock() = file.as_ref().map(|file| (table.revision, digest_of_all(file)));
        loop {
            let is_done = match &file {
                Some(file) => compare(&context, &peers, table.revision, file).await,
                None => true,
            };
            let changed =
                if is_done { Ok(changes.changed().await) } else { timeout(POLL, changes.changed()).await };
            // The file may reach this node some time after ACL LOAD was sent to another.
            if changed.is_ok() || modified(&context).await != written {
                break;
            }
        }
    }
}

async fn modified(context: &Context) -> Option<SystemTime> {
    let file = Some(context.config.startup.aclfile.clone()).filter(|file| !file.is_empty())?;
    spawn_blocking(move || std::fs::metadata(file)?.modified()).await.ok()?.ok()
}

/// The configured users as of now; `None`: the file is being edited, and ACL LOAD or the next start says what is wrong with it.
async fn read(context: &Context) -> Option<Rules> {
    let (config, vocabulary) = (context.config.clone(), context.users.vocabulary());
    if config.startup.aclfile.is_empty() {
        return Some(context.users.configured());
    }
    let mut file = spawn_blocking(move || named(&config, vocabulary)).await.ok()?.ok()?;
    file.entry(DEFAULT.to_vec()).or_insert_with(|| context.users.plain_default());
    Some(file)
}

/// Proposes what is due for a file that was read at this revision. Whether nothing is left to wait for.
async fn compare(context: &Context, peers: &Peers, revision: u64, file: &Rules) -> bool {
    let Some(view) = context.view().filter(|view| view.topology.accounts.revision == revision) else {
        return false;
    };
    let (topology, configured) = (&view.topology, &context.users.configured());
    let is_password_transient = context.config.live().requirepass != context.config.configured.requirepass;
    let members = topology.nodes.keys().copied().collect();
    let comparison = Comparison {
        me: view.me,
        members,
        accounts: &topology.accounts,
        file,
        configured,
        has_aclfile: !context.config.startup.aclfile.is_empty(),
        is_password_transient,
    };
    let overridden =
        Vec::from_iter(comparison.overridden().take(MAX_NAMED).map(|name| printable(&to_bytes(name))));
    peers.settings.overridden.lock().clone_from(&overridden);
    if topology.version < version::ACL_FILINGS {
        return false;
    }
    let mut change = comparison.confirmation();
    if change.is_empty() || !context.users.has_room(&change) {
        if comparison.edit(topology.nodes.len()).is_empty() {
            // The nodes whose files an account stands on may yet leave.
            return overridden.is_empty();
        }
        let (own, others) = (Some((revision, digest_of_all(file))), peers.ask(&view).await);
        let others = others.iter().flat_map(|report| &report.settings);
        change = comparison.edit(1 + others.filter(|other| other.users_file == own).count());
    }
    if !change.is_empty() && context.users.has_room(&change) {
        // Whatever comes of it, the next comparison sees.
        let _ = context.users.propose(change).await;
    }
    false
}
