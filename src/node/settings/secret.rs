//! Keeps a cluster together whose secret is its password, while that password changes.
//!
//! A node keeps the key that it last shared with all others in its directory. With a new password, from CONFIG SET or from its file, it
//! accepts both keys until all nodes have the new one. A `cluster-secret` is taken as it is written.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use slotcast_base::durable;
use slotcast_config::Config;
use slotcast_net::bus::secret::{Key, OPEN, Secret, derive};
use slotcast_session::context::Context;
use tokio::time::timeout;
use tracing::warn;

use crate::node::settings::peers::{POLL, Peers};
use crate::server::Server;

const FILE: &str = "cluster-key";

/// The secret that a node starts with.
pub fn at_start(config: &Config) -> Secret {
    let Some(key) = password(config).as_deref().map(derive) else {
        return Secret::new(&config.cluster_secret());
    };
    Secret::of([key, recall(config).unwrap_or(key)])
}

/// The password that serves as the secret; `None`: the operator manages the secret.
pub fn password(config: &Config) -> Option<String> {
    let [password] = <[String; 1]>::try_from(config.cluster_secret()).ok()?;
    config.startup.cluster_secret.is_empty().then_some(password)
}

/// Follows the password for ever. `first` is the [`password`] at the start.
pub async fn follow(
    server: Arc<Server>,
    peers: Arc<Peers>,
    secret: Secret,
    first: Option<String>,
) -> Option<()> {
    let context = &*server.context;
    let (config, mut changes) = (&context.config, context.users.changes());
    let Some(mut word) = first else {
        keep(&server, OPEN).await;
        return None;
    };
    let key_of = async |word: String| server.workers.call(move || derive(&word)).await;
    let started = key_of(word.clone()).await?;
    let mut current = started;
    let recalling = config.clone();
    let mut shared = server.workers.call(move || recall(&recalling)).await?;
    loop {
        changes.borrow_and_update();
        // Taking the clients' password away must not open the bus.
        if let Some(new) = password(config).filter(|new| *new != word && !new.is_empty()) {
            (current, word) = (key_of(new.clone()).await?, new);
        }
        // The other nodes' files may still have the password that this one started with.
        secret.replace([current, shared.filter(|shared| *shared != current).unwrap_or(started)]);
        if shared == Some(current) || context.users.table().is_behind {
            changes.changed().await.ok()?;
        } else if shared.is_none() && current == started || is_everywhere(context, &peers, &secret).await {
            keep(&server, current).await;
            shared = Some(current);
        } else {
            let _ = timeout(POLL, changes.changed()).await;
        }
    }
}

/// Whether all nodes use the key that this one does.
async fn is_everywhere(context: &Context, peers: &Peers, secret: &Secret) -> bool {
    let Some(view) = context.view() else { return false };
    let ([own, _], others) = (secret.fingerprints(), peers.ask(&view).await);
    let alike = others.iter().flat_map(|report| &report.settings).filter(|other| other.secrets[0] == own);
    alike.count() + 1 == view.topology.nodes.len()
}

fn path(config: &Config) -> PathBuf {
    Path::new(&config.startup.dir).join(FILE)
}

/// Never [`OPEN`], which a file of zeros would be: a node with a password lets in nobody without one.
fn recall(config: &Config) -> Option<Key> {
    Key::try_from(fs::read(path(config)).ok()?).ok().filter(|key| *key != OPEN)
}

async fn keep(server: &Server, key: Key) {
    let config = &server.context.config;
    let file = path(config);
    if let Some(Err(error)) = server.workers.call(move || write(&file, key)).await {
        warn!("{}: {error}; set cluster-secret before you change requirepass", path(config).display());
    }
}

fn write(path: &Path, key: Key) -> io::Result<()> {
    if key == OPEN {
        return if path.exists() { fs::remove_file(path) } else { Ok(()) };
    }
    let aside = path.with_extension("new");
    let mut file = File::options().write(true).create(true).truncate(true).mode(0o600).open(&aside)?;
    file.write_all(&key)?;
    file.sync_all()?;
    durable::rename(aside, path)
}
