//! The slots this node leads, over all its shards: what SCAN, KEYS and DBSIZE show in a cluster. Where it is a replica they
//! show those that it follows.

use std::collections::BTreeMap;

use slotcast_wire::args::Args;
use slotcast_wire::redirect::{ClusterDown, Redirect};
use slotcast_wire::reply::Reply;

use crate::command::error::CommandError;
use crate::command::execute::answer_nowhere;
use crate::command::spec::Command;
use crate::id::GroupId;
use crate::keyspace::Keyspace;
use crate::keyspace::locked::Needs;
use crate::keyspace::territory::Territory;
use crate::server::dispatch::{Dispatch, Step};
use crate::server::moving::has_all;
use crate::shard::Shard;
use crate::topology::view::View;

/// What a replica answers if some of its copies may be too old to be walked. Redis's words.
const MASTER_DOWN: CommandError =
    CommandError::text("MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'.");

/// See the module's documentation.
struct Shown<'a> {
    view: &'a View,
    shards: BTreeMap<GroupId, &'a Shard>,
}

impl Territory for Shown<'_> {
    fn keyspace_of(&self, slot: u16) -> Option<&Keyspace> {
        let owner = self.view.topology.slots.owner(slot)?;
        self.shards.get(&owner).map(|shard| &*shard.keyspace)
    }
}

impl Dispatch<'_> {
    /// A command without keys, in a cluster: over all shards that this node leads, each under its lease; or over all others,
    /// if each copy is new enough.
    pub(super) fn everywhere(&mut self, command: &'static Command, args: Args<'_>, needs: &Needs) -> Step {
        // A script without keys comes to none.
        if command.is_write() && !command.runs_scripts() {
            return Step::ProposeAll;
        }
        let (Some(view), shards) = (self.view.clone(), self.shards) else { return Step::Done };
        if view.topology.shards.is_empty() {
            // A node that belongs to no cluster yet is empty, which tools make sure of.
            answer_nowhere(command, args, &mut Reply::new(self.out, self.session.proto));
            return Step::Done;
        }
        let Some(any) = self.any_led() else {
            return self.redirect(&Redirect::ClusterDown(ClusterDown::Cluster));
        };
        let replica = self.session.port.replica;
        let is_copy =
            |group| view.topology.shards.get(group).is_some_and(|shard| shard.copies.contains_key(&view.me));
        let is_shown =
            |group| if replica { is_copy(group) && !view.serves(*group) } else { view.serves(*group) };
        let mut shown = Shown { view: &view, shards: BTreeMap::new() };
        for (group, shard) in shards.iter().filter(|(group, _)| is_shown(group)) {
            if replica && (self.session.linearizable || !has_all(&view, shard) || !self.is_fresh(shard)) {
                return self.error(&MASTER_DOWN);
            }
            if !replica && let Err(step) = self.under_lease(shard) {
                return step;
            }
            shown.shards.insert(*group, shard);
        }
        let permit = self.session.permit(command);
        let (occasion, mark) = (self.occasion(any, permit.as_deref()), self.out.len());
        let mut reply = Reply::new(self.out, self.session.proto);
        any.read_over(&shown, (command, args), needs, occasion, &mut reply);
        // A script without keys has read none, and what it has published must not be published again.
        if !command.runs_scripts()
            && let Some(shard) = shards.values().find(|shard| self.is_revoked(shard.id))
        {
            self.out.truncate(mark);
            return Step::Confirm(shard.clone());
        }
        Step::Done
    }
}
