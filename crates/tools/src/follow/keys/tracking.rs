//! The changes of one Redis or Valkey master, by broadcast tracking, which needs no setting of the server.
//!
//! Tracking reports neither SWAPDB nor the commands of consumer groups, so these are noticed by their counts in INFO.

use std::sync::Arc;

use redis_protocol::resp2::types::OwnedFrame;

use crate::client::connection::Connection;
use crate::client::failure::Failure;
use crate::client::nodes::Nodes;
use crate::client::reply::{field, lines, part};
use crate::client::target::Address;
use crate::follow::keys::changes::Changes;
use crate::follow::keys::side::connect;
use crate::follow::keys::subscriber::{Inbox, Subscriber};

/// Stream commands that change nothing unreported. All others may, future ones too.
const REPORTED: [&str; 9] =
    ["xadd", "xdel", "xinfo", "xlen", "xpending", "xrange", "xread", "xrevrange", "xtrim"];

/// The calls of the chosen commands in INFO commandstats. Subcommands count for their command.
pub fn calls(report: &OwnedFrame, is_chosen: impl Fn(&str) -> bool) -> u64 {
    let chosen = lines(report, "cmdstat_")
        .into_iter()
        .filter(|(name, _)| name.split('|').next().is_some_and(&is_chosen));
    chosen.filter_map(|(_, counts)| part(&counts, "calls")).fold(0, u64::wrapping_add)
}

struct Counts {
    swaps: u64,
    groups: u64,
    /// The calls of INFO, which rise with each look unless the statistics were reset.
    looks: u64,
}

impl Counts {
    fn ask(node: &mut Connection) -> Result<Self, Failure> {
        let report = node.attempt(&["INFO", "commandstats", "replication"])?;
        if field(&report, "master_host").is_some() {
            return Err(Failure::Passing("its master has become a replica".into()));
        }
        Ok(Self {
            swaps: calls(&report, |name| name == "swapdb"),
            groups: calls(&report, |name| name.starts_with('x') && !REPORTED.contains(&name)),
            looks: calls(&report, |name| name == "info"),
        })
    }
}

/// A subscription. After a failure it has missed changes, and is of no more use.
pub struct Tracking {
    subscriber: Arc<Subscriber>,
    asker: Connection,
    counts: Counts,
}

impl Tracking {
    /// Fails for good if the server does not allow it.
    pub fn start(nodes: &Nodes, master: &Address, inbox: &Inbox) -> Result<Self, Failure> {
        let (mut subscriber, mut asker) = (connect(nodes, master)?, connect(nodes, master)?);
        let OwnedFrame::Integer(id) = subscriber.attempt(&["CLIENT", "ID"])? else {
            return Err(Failure::Lasting("its reply to CLIENT ID is not known".into()));
        };
        subscriber.attempt(&["SUBSCRIBE", "__redis__:invalidate"])?;
        asker.attempt(&["CLIENT", "TRACKING", "ON", "REDIRECT", &id.to_string(), "BCAST"])?;
        let counts = Counts::ask(&mut asker)?;
        if counts.looks == 0 && Counts::ask(&mut asker)?.looks == 0 {
            return Err(Failure::Lasting("its INFO has no commandstats".into()));
        }
        Ok(Self { subscriber: Subscriber::start(subscriber, inbox.clone())?, asker, counts })
    }

    /// Notes every change that was acknowledged before this call: those of keys in the inbox, and the others in `changes`.
    pub fn poll(&mut self, changes: &mut Changes) -> Result<(), Failure> {
        let counts = Counts::ask(&mut self.asker)?;
        if counts.looks <= self.counts.looks {
            changes.note_everything("the source's statistics were reset");
        } else if counts.swaps != self.counts.swaps {
            changes.note_everything("the source has swapped databases");
        }
        changes.groups |= counts.groups != self.counts.groups;
        self.counts = counts;
        // The server broadcasts at the end of each turn of its event loop, so all that preceded INFO precedes the pong.
        self.subscriber.catch_up().map_err(Failure::Passing)
    }
}
