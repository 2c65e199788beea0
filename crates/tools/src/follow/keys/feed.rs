//! Which keys of a source have changed. It is polled. Between two polls the reports wait in slotcast's log, or in an inbox here.

use std::time::{Duration, Instant};

use slotcast_keyspace::rdb::checksum::checksum;

use crate::client::failure::Failure;
use crate::client::target::Address;
use crate::follow::keys::changes::Changes;
use crate::follow::keys::invalidation_log::Cursor;
use crate::follow::keys::side::{Side, all_masters};
use crate::follow::keys::subscriber::Inbox;
use crate::follow::keys::tracking::Tracking;

/// How often a Redis is asked for its masters. One that was deposed may live on, and report nothing.
const LAYOUT_INTERVAL: Duration = Duration::from_secs(1);

/// The origin of a feed that cannot tell its source from another.
pub const UNKNOWN_ORIGIN: u64 = 0;

enum Listeners {
    Logs(Vec<Cursor>),
    Masters {
        trackings: Vec<Tracking>,
        inbox: Inbox,
        addresses: Vec<Address>,
        checked: Instant,
    },
    /// The source allows neither, in these words.
    Refused(String),
}

/// The changes of all masters since it began to listen. After a failure it may have missed some.
pub struct Feed {
    listeners: Listeners,
    /// What the polls have found.
    pub changes: Changes,
    /// The same for two feeds that listen to the same history of the same servers.
    pub origin: u64,
}

impl Feed {
    /// Begins to listen.
    pub fn listen(source: &mut Side) -> Result<Self, Failure> {
        source.find_other_databases().map_err(|why| why.about(source.role))?;
        let listeners = match Self::listeners(source) {
            Err(Failure::Lasting(why)) => Listeners::Refused(why.into()),
            listeners => listeners.map_err(|why| why.about(source.role))?,
        };
        let origin = match &listeners {
            Listeners::Logs(cursors) => {
                checksum(String::from_iter(cursors.iter().map(Cursor::history)).as_bytes())
            }
            _ => origin_of_masters(source)?,
        };
        Ok(Self { listeners, changes: Changes::default(), origin })
    }

    fn listeners(source: &mut Side) -> Result<Listeners, Failure> {
        source.nodes.refresh().map_err(Failure::Passing)?;
        if source.is_slotcast() {
            return Cursor::all(&mut source.nodes).map(Listeners::Logs);
        }
        let addresses = all_masters(&source.nodes)?;
        let inbox = Inbox::default();
        let trackings = addresses
            .iter()
            .map(|master| Tracking::start(&source.nodes, master, &inbox))
            .collect::<Result<_, _>>()?;
        Ok(Listeners::Masters { trackings, inbox, addresses, checked: Instant::now() })
    }

    /// Why the source reports no changes, if it does not. Polls then find nothing.
    pub fn refusal(&self) -> Option<&str> {
        if let Listeners::Refused(why) = &self.listeners { Some(why) } else { None }
    }

    /// Notes every change that was acknowledged before this call.
    pub fn poll(&mut self, source: &mut Side) -> Result<(), Failure> {
        if self.refusal().is_some() && origin_of_masters(source)? != self.origin {
            return Err(Failure::Passing("the source has a new master".into()));
        }
        self.poll_listeners(source).map_err(|why| why.about(source.role))
    }

    fn poll_listeners(&mut self, Side { nodes, .. }: &mut Side) -> Result<(), Failure> {
        match &mut self.listeners {
            Listeners::Logs(cursors) => {
                cursors.iter_mut().try_for_each(|cursor| cursor.poll(nodes, &mut self.changes))
            }
            Listeners::Masters { trackings, inbox, addresses, checked } => {
                if checked.elapsed() >= LAYOUT_INTERVAL {
                    let _ = nodes.refresh(); // or nobody knows of another master
                    *checked = Instant::now();
                }
                if all_masters(nodes)? != *addresses {
                    return Err(Failure::Passing("it has a new master".into()));
                }
                trackings.iter_mut().try_for_each(|tracking| tracking.poll(&mut self.changes))?;
                let heard = std::mem::take(&mut *inbox.lock());
                self.changes.merge(heard);
                Ok(())
            }
            Listeners::Refused(_) => Ok(()),
        }
    }
}

fn origin_of_masters(source: &mut Side) -> Result<u64, Failure> {
    // The history of a slotcast cluster does not depend on who leads it.
    if source.is_slotcast() && source.nodes.is_cluster() {
        return Ok(UNKNOWN_ORIGIN);
    }
    Ok(checksum(String::from_iter(source.run_ids()?).as_bytes()))
}
