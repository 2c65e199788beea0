//! Admits short requests that take much memory ([`Command::allocates`](slotcast_command::spec::Command::allocates)). Other writes may
//! pass the limit by their own size. These wait until their room is made, and are refused at once if it cannot be.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use slotcast_base::id::GroupId;
use slotcast_base::time::Millis;
use slotcast_command::allocation::{Allocation, SMALL_ALLOCATION, by_key};
use slotcast_command::error::CommandError;
use slotcast_command::execute::execute_imported;
use slotcast_command::import::Action;
use slotcast_command::needs::{named_keys, needs};
use slotcast_command::spec::{AllocateFn, Command, Run};
use slotcast_keyspace::Keyspace;
use slotcast_keyspace::effect::Nobody;
use slotcast_keyspace::locked::{Locked, Needs};
use slotcast_keyspace::overlay::Overlay;
use slotcast_shard::Shard;
use slotcast_shard::import::batch::Batch;
use slotcast_shard::unit::Resolved;
use slotcast_wire::args::Args;
use slotcast_wire::reply::{Proto, Reply};
use slotcast_wire::slot::{SLOTS, slot_of};
use smallvec::SmallVec;
use tokio::time::Instant;

use crate::server::dispatch::import::importable_databases;
use crate::server::dispatch::step::{Obstacle, Refusal};
use crate::server::dispatch::turn::Turn;
use crate::server::memory::budget::Charge;
use crate::server::memory::fit::Fit;

/// A write and its database.
type Write<'a> = (&'a Keyspace, Resolved<'a>);
/// The hashes of keys, each with the items that a request adds to it.
type Items = SmallVec<(u64, u64), 2>;

const WAIT: Refusal = Refusal::Passing(Obstacle::Room);

/// The allocations of one write batch, and what its other writes may do to their keys.
#[derive(Default)]
pub struct Allocations {
    /// The memory that is set aside for the batch, on a single node too.
    charge: Option<Charge>,
    /// The batch has other writes, which may remove a key that a later request would then create.
    may_remove: bool,
    /// The hashes of the keys to which other writes may give a value of any type. The length of a batch bounds their number.
    replaced: BTreeSet<u64>,
    /// Another write may replace any key.
    replaces_any: bool,
}

impl Allocations {
    /// Admits requests that execute as one, while memory is limited. `databases` has the database of each, unless all are in that of `shard`.
    #[inline(never)]
    pub fn admit(
        &mut self,
        turn: &Turn<'_>,
        shard: &Shard,
        requests: &[Resolved<'_>],
        databases: Option<&[u32]>,
    ) -> Result<(), Refusal> {
        let Some(first) = turn.shards.get(&shard.id) else { return Ok(()) };
        let keyspace = |database: u32| &*first.database(database).keyspace;
        if let [(command, args)] = *requests
            && matches!(command.run, Run::Import)
        {
            let Ok(Action::Apply(_, advance)) = Action::parse(command, args) else { return Ok(()) };
            let bytes = advance.requests();
            let Ok(batch) = Batch::parse(&bytes, importable_databases(turn)) else { return Ok(()) };
            let writes = batch.before_flush().map(|(database, request)| (keyspace(database), request));
            // Imported requests see nothing as expired.
            return self.allocate(turn, shard.id, &Vec::from_iter(writes), 0);
        }
        let database = |at| databases.and_then(|all| all.get(at).copied()).unwrap_or(shard.keyspace.number);
        let writes = requests.iter().enumerate().filter(|(_, (command, _))| command.is_write());
        let writes: SmallVec<_, 2> = writes.map(|(at, request)| (keyspace(database(at)), *request)).collect();
        self.allocate(turn, shard.id, &writes, shard.stamp.for_read(turn.now))
    }

    /// Hands over the memory that is set aside.
    pub fn take_charge(&mut self) -> Option<Charge> {
        self.charge.take()
    }

    fn allocate(
        &mut self,
        turn: &Turn<'_>,
        shard: GroupId,
        writes: &[Write<'_>],
        now: Millis,
    ) -> Result<(), Refusal> {
        let budget = &turn.server.budget;
        let is_first = self.charge.is_none() && !self.may_remove;
        let (bound, items) = self.upper_bound(turn, writes, now);
        // A single node executes them before it admits the next.
        if items.is_empty() || turn.view.is_none() && bound.bytes <= SMALL_ALLOCATION {
            return Ok(());
        }
        let before = self.charge.as_ref().map_or(0, |charge| charge.bytes());
        if bound.bytes == 0 || bound.bytes.saturating_add(before) <= SMALL_ALLOCATION {
            budget.add_to(&mut self.charge, bound.bytes, &items);
            return Ok(());
        }
        let fit = |allocation: Allocation| match allocation.bytes > SMALL_ALLOCATION || !is_first {
            true => turn.server.fit(shard, allocation),
            false => Fit::Now,
        };
        let [least, most] = match bound.bytes < u64::MAX && fit(bound) == Fit::Now {
            true => [bound; 2],
            // The request begins the next batch, where it is known what this one has left.
            false if !is_first => return Err(WAIT),
            false => try_out(turn, writes, now, |allocation| fit(allocation) == Fit::Now),
        };
        // Held until the charge is made, so that no two threads are given the same room.
        let mut demands = budget.demands.lock();
        let demand = (shard, least.bytes);
        let admitted = match fit(least) {
            Fit::Now if most.bytes == least.bytes || fit(most) == Fit::Now => {
                budget.add_to(&mut self.charge, most.bytes, &items);
                Ok(())
            }
            Fit::AfterEvicting(missing) if demands.renew(demand, missing, Instant::now()) => {
                budget.wake();
                return Err(WAIT);
            }
            Fit::Now | Fit::Undecided | Fit::Outdated => Err(WAIT),
            Fit::AfterEvicting(_) | Fit::Never => Err(Refusal::Lasting(CommandError::OUT_OF_MEMORY)),
        };
        if demands.withdraw(demand) {
            budget.changed.notify_one();
        }
        admitted
    }

    /// Notes what a write that allocates nothing may do to the keys of those behind it.
    #[inline]
    pub fn note_other_write(&mut self, keyspace: &Keyspace, command: &Command, args: Args<'_>) {
        self.may_remove = true;
        if matches!(command.run, Run::Across(..)) || command.keys.is_empty() {
            self.replaces_any = true;
        } else if command.runs_scripts() || command.group == "generic" && !command.name.contains("expire") {
            let positions = command.key_positions(args).unwrap_or_default();
            self.replaced.extend(positions.iter().map(|at| keyspace.hash(args.at(*at as usize))));
        }
    }

    /// What writes take at most, judged without executing any; `u64::MAX` bytes if that cannot be told.
    fn upper_bound(&mut self, turn: &Turn<'_>, writes: &[Write<'_>], now: Millis) -> (Allocation, Items) {
        static EMPTY: LazyLock<Keyspace> = LazyLock::new(Keyspace::new);
        let mut sum = Allocation::default();
        let mut items = Items::new();
        let mut added = BTreeMap::<u64, u64>::new();
        for &(keyspace, (command, args)) in writes {
            let Some(allocates) = command.allocates else {
                self.note_other_write(keyspace, command, args);
                continue;
            };
            by_key(command, args, |args| {
                let hash = keyspace.hash(args.at(1));
                let count = args.len() as u64;
                let own = added.get(&hash).copied().unwrap_or(0);
                let ahead = own + turn.server.budget.items_ahead(hash);
                let mut one = measure(turn, keyspace, now, allocates, args, ahead);
                if self.may_remove {
                    let is_unknown = self.replaces_any || self.replaced.contains(&hash);
                    one.bytes =
                        one.bytes.max(measure(turn, &EMPTY, now, allocates, args, is_unknown.into()).bytes);
                }
                sum = Allocation { bytes: sum.bytes.saturating_add(one.bytes), held: sum.held.max(one.held) };
                items.push((hash, count));
                if writes.len() > 1 {
                    added.insert(hash, own + count);
                }
            });
        }
        (sum, items)
    }
}

/// What writes take if they execute next, and behind what other connections have had admitted. Each is measured on an overlay
/// on which those before it have executed, as long as it all `fits`.
#[cold]
fn try_out(
    turn: &Turn<'_>,
    writes: &[Write<'_>],
    now: Millis,
    fits: impl Fn(Allocation) -> bool,
) -> [Allocation; 2] {
    let last = writes.iter().rposition(|(_, (command, _))| command.allocates.is_some()).unwrap_or(0);
    // RENAME and COPY may bring a value from any key that they name.
    let allocating =
        writes.iter().filter(|(_, (command, _))| command.allocates.is_some() || command.keys.len() > 1);
    let keys = BTreeSet::from_iter(
        allocating.filter_map(|(_, (command, args))| named_keys(command, *args)).flatten(),
    );
    let mut overlays = BTreeMap::<u32, Overlay>::new();
    let mut peaks = [Allocation::default(); 2];
    for (at, &(beneath, (command, args))) in writes.iter().enumerate().take(last + 1) {
        let mut sums = [overlays.values().map(Overlay::growth).sum::<i64>(); 2];
        if let Some(allocates) = command.allocates {
            by_key(command, args, |args| {
                let key = args.at(1);
                let overlay = overlays.get(&beneath.number);
                if let Some(overlay) = overlay {
                    overlay.take(beneath, slot_of(key), key);
                }
                let keyspace = overlay.map_or(beneath, Overlay::keyspace);
                let ahead = turn.server.budget.items_ahead(beneath.hash(key));
                let next = measure(turn, keyspace, now, allocates, args, 0);
                // Waiting until nothing is under way for a key might take for ever.
                let later = (ahead > 0).then(|| measure(turn, keyspace, now, allocates, args, ahead));
                let later =
                    later.filter(|later| (next.bytes..u64::MAX).contains(&later.bytes)).unwrap_or(next);
                for (which, one) in [next, later].into_iter().enumerate().filter(|(_, one)| one.bytes > 0) {
                    sums[which] = sums[which].saturating_add_unsigned(one.bytes);
                    let held = measure(turn, beneath, now, |_, _, _| 0, args, 0).held;
                    peaks[which] = peaks[which].max(Allocation { bytes: sums[which].max(0) as u64, held });
                }
            });
        }
        if at == last || sums[0] >= peaks[0].bytes as i64 && !fits(peaks[0]) {
            break;
        }
        if named_keys(command, args).is_none_or(|mut named| named.any(|key| keys.contains(key))) {
            let overlay = overlays.entry(beneath.number).or_insert_with(|| Overlay::over(beneath));
            execute_on(turn, overlay, beneath, command, args, now);
        }
    }
    peaks
}

/// What a request with one key allocates.
fn measure(
    turn: &Turn<'_>,
    keyspace: &Keyspace,
    now: Millis,
    allocates: AllocateFn,
    args: Args<'_>,
    ahead: u64,
) -> Allocation {
    let keys = lock_for_estimate(turn, keyspace, &Needs::Slot(slot_of(args.at(1))), now);
    Allocation::of(allocates, &keys, args, ahead)
}

/// Executes a write on an overlay. Scripts are left out: they ask for room at each call.
fn execute_on(
    turn: &Turn<'_>,
    overlay: &Overlay,
    beneath: &Keyspace,
    command: &'static Command,
    args: Args<'_>,
    now: Millis,
) {
    if let (Some(keys), Ok(needs)) = (named_keys(command, args), needs(command, args)) {
        for key in keys {
            overlay.take(beneath, slot_of(key), key);
        }
        let locked = lock_for_estimate(turn, overlay.keyspace(), &needs, now);
        execute_imported(command, &mut [locked], args, &mut Reply::new(&mut Vec::new(), Proto::Resp2));
    } else if matches!(command.name, "flushall" | "flushdb") {
        for slot in 0..SLOTS as u16 {
            overlay.hide_all(beneath, slot);
        }
    }
}

/// During an upgrade, a write may add more under the cluster's rules than under this node's newest.
fn lock_for_estimate<'k>(turn: &Turn<'_>, keyspace: &'k Keyspace, needs: &Needs, now: Millis) -> Locked<'k> {
    let mut locked = Locked::new(keyspace, needs, now, 0, &Nobody);
    locked.rules = turn.rules();
    locked
}
