//! What is left to do after a session command's function has run.

use slotcast_topology::change::Change;
use slotcast_wire::args::OwnedArgs;

use crate::state::dry_run::DryRun;
use crate::state::migration::Migration;
use crate::state::reading::Reading;
use crate::state::transaction::Queued;
use crate::users::wish::Wish;

/// What WAIT and WAITAOF wait for.
#[derive(Clone, Copy, Debug)]
pub struct Copies {
    /// WAITAOF: copies count when they are on disks; whether this node's own is waited for. `None`: WAIT.
    pub on_disk: Option<bool>,
    /// Replicas to wait for.
    pub replicas: usize,
    /// At most (zero: without limit).
    pub timeout: std::time::Duration,
}

/// What the dispatcher does next.
pub enum Verdict {
    /// Nothing: the reply is written.
    Replied,
    /// Send what is written, then close the connection.
    Close,
    /// The reply is written; `Session::tracking` may have changed: enter the connection into the tracking table, or
    /// take it out.
    Tracking,
    /// Execute a transaction's requests as one unit and write their replies as an array.
    Execute(Queued),
    /// Note the state of these keys (a WATCH request's arguments), then reply OK.
    Watch(OwnedArgs),
    /// Reply with the number of copies that hold this connection's writes, waiting for so many at most so long.
    Wait(Copies),
    /// Deliver the message of this PUBLISH or SPUBLISH request, then reply with the number of its receivers here.
    Publish {
        /// SPUBLISH.
        sharded: bool,
    },
    /// Reply with what is new in the invalidation logs, once there is anything.
    Read(Box<Reading>),
    /// Change the users in the whole cluster, then confirm it.
    ChangeUsers(Box<Wish>),
    /// Ask all nodes how they are, and reply what is wrong with the cluster.
    Examine,
    /// Ask all nodes which near caches follow them, and reply with the list.
    ListCaches,
    /// Move keys to another server.
    Migrate(Box<Migration>),
    /// Nothing was done: execute it again when slots have moved, and answer CLUSTERDOWN if that takes too long.
    AwaitMove,
    /// Change the topology, then reply OK.
    ChangeTopology(Box<Change>),
    /// The same for a change that merges all shards, if the nodes have room for that.
    Merge(Box<Change>),
    /// Ask the nodes how full they are, then reply the steps that fit.
    Plan(Box<DryRun>),
    /// Have this region go on without the others, then reply what may be missing.
    TakeOver(String),
    /// Have these shards begin anew if they are lost, then reply what is gone.
    Abandon(std::collections::BTreeSet<slotcast_base::id::GroupId>),
    /// The reply is written; show the connection all requests from now on.
    Monitor,
    /// Reply OK after so long.
    Sleep(std::time::Duration),
    /// Reply OK once the save that was asked for has ended well.
    Saved,
    /// Send the keys that this node serves as a file, then close the connection.
    Backup,
    /// Stop the node in order, as SIGTERM does. Nothing is written: Redis answers by closing.
    Shutdown,
}
