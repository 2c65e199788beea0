//! Requests that run scripts ([`slotcast_shard::script`]). A script runs [in place](in_place) where it can. Otherwise it becomes a
//! [`Job`] for its shard's leader or for another thread.

pub mod busy;
pub mod in_place;
pub mod replica_cache;

use slotcast_base::id::GroupId;
use slotcast_command::needs::needs;
use slotcast_command::script::run::Memory;
use slotcast_command::spec::Command;
use slotcast_keyspace::locked::Needs;
use slotcast_keyspace::memory::slot::KeyVersion;
use slotcast_session::Session;
use slotcast_session::table::entry_of;
use slotcast_shard::Shard;
use slotcast_shard::log::parts::PART_BYTES;
use slotcast_shard::log::proposal::put_request;
use slotcast_shard::script::job::{Databases, Job};
use slotcast_shard::unit::Resolved;
use slotcast_wire::args::{Args, OwnedArgs};

use crate::server::dispatch::admission::{Admission, LEEWAY};
use crate::server::dispatch::turn::Turn;
use crate::server::script::caller::{Client, Postponed, SharedClient};

/// Requests that execute as one, and may have scripts among them.
#[derive(Clone, Copy)]
pub struct Scripted<'r> {
    pub requests: &'r [Resolved<'r>],
    /// A transaction's watched keys, with the versions that they must have.
    pub watched: Option<&'r [(&'r [u8], KeyVersion)]>,
    /// In a cluster, the slot of the keys that the requests name.
    pub slot: Option<u16>,
    /// The database by which they were routed.
    pub database: u32,
}

/// A transaction's job, whose scripts put their messages among the queued ones if there are any.
pub fn holding(messages: Option<&Postponed>, job: Job) -> Job {
    match messages {
        Some(messages) => Job { caller: messages.caller(), ..job },
        None => job,
    }
}

/// Prepares the scripts of one turn that run later.
#[derive(Default)]
pub struct ScriptJobs {
    /// The SHA1 of each text that was brought to a shard in this turn.
    lent: Vec<(GroupId, Box<[u8]>)>,
    /// A copy of the session that all jobs share. It cannot go stale, because the turn ends with the batch of its first job.
    caller: Option<SharedClient>,
}

impl ScriptJobs {
    /// Copies requests into a job.
    pub fn job(&mut self, turn: &Turn<'_>, session: &Session, scripted: Scripted<'_>, memory: Memory) -> Job {
        let Scripted { requests, watched, slot, database } = scripted;
        let selected = |count| vec![database; count];
        let databases = turn.whole(database).map(|_| Databases {
            requests: selected(requests.len()),
            watched: selected(watched.map_or(0, <[_]>::len)),
        });
        Job {
            requests: requests.iter().map(|(command, args)| (*command, (*args).into())).collect(),
            watched: watched
                .map(|watched| watched.iter().map(|(key, version)| ((*key).into(), *version)).collect()),
            slot: slot.filter(|_| databases.is_none()),
            databases,
            caller: self.caller(turn, session).clone(),
            memory,
            for_sender: None,
        }
    }

    /// The job for a script that has been routed to a shard and admitted there.
    pub fn job_of(
        &mut self,
        turn: &Turn<'_>,
        session: &Session,
        admission: &Admission,
        args: Args<'_>,
        shard: GroupId,
    ) -> Option<Job> {
        let command = entry_of(args).ok()?.command;
        let slot = match needs(command, args).map(Needs::closed) {
            Ok(Needs::Slot(slot)) => Some(slot),
            _ => turn.is_standalone().then_some(None)?,
        };
        let scripted =
            Scripted { requests: &[(command, args)], watched: None, slot, database: session.database };
        // A script that would have to wait by now runs as if it had come a moment earlier.
        let memory = turn
            .shards
            .get(&shard)
            .and_then(|shard| admission.script_memory(turn, session, shard, scripted.requests).ok());
        let memory = memory.unwrap_or(Memory { is_full: false, most: Some(LEEWAY), up_to: None });
        Some(self.job(turn, session, scripted, memory))
    }

    /// The client for which the turn's jobs run.
    pub fn caller(&mut self, turn: &Turn<'_>, session: &Session) -> &SharedClient {
        self.caller.get_or_insert_with(|| Client::shared(turn.server, session))
    }

    /// Brings the text that an EVALSHA means to its shard, ahead of the request, if only another shard of this node knows it.
    ///
    /// SCRIPT LOAD reaches the shards that a node leads just then, and leaderships move. Until scripts
    /// [run once](Turn::runs_scripts_once), EVALSHA itself goes into a shard's log, so its text has to be there first.
    #[inline]
    pub fn lend_text(&mut self, turn: &Turn<'_>, shard: &Shard, command: &Command, args: Args<'_>) {
        if command.name == "evalsha" {
            self.lend_if_missing(turn, shard, args.at(1));
        }
    }

    #[inline(never)]
    fn lend_if_missing(&mut self, turn: &Turn<'_>, shard: &Shard, sha: &[u8]) {
        let find = |shard: &Shard| shard.keyspace.scripts.find(sha, false);
        if find(shard).is_some() {
            return;
        }
        // A pipeline may mean the same text many times before the log has brought it once.
        let lent = (shard.id, sha.into());
        if self.lent.contains(&lent) {
            return;
        }
        // A text that has to go in parts would come too late.
        let known = turn.shards.values().find_map(|other| find(other));
        let Some((_, text)) = known.filter(|(_, text)| text.len() < PART_BYTES / 2) else { return };
        let request: OwnedArgs = [&b"SCRIPT"[..], b"LOAD", &text].into_iter().collect();
        let mut units = Vec::new();
        put_request(request.encoded(), &mut units);
        if let Some(proposer) = shard.proposer() {
            proposer.submit_upkeep(units);
            self.lent.push(lent);
        }
    }
}
