//! Forwarded questions: the read index, and all that a node without a replica cannot find out itself.
//!
//! The answers count if the lease still holds behind them, or if a quorum has confirmed the leadership since they were asked.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use slotcast_base::version;
use slotcast_command::blocking::awaited::{Awaited, with_last_ids};
use slotcast_command::needs::needs;
use slotcast_event_loop::class::Class;
use slotcast_event_loop::spawn_joined;
use slotcast_keyspace::Keyspace;
use slotcast_keyspace::lock_queue::Lock;
use slotcast_keyspace::locked::Needs;
use slotcast_keyspace::memory::slot::KeyVersion;
use slotcast_keyspace::parking::{Priority, TakenLock, is_contended};
use slotcast_keyspace::territory::Territory;
use slotcast_raft::group::Group;
use slotcast_session::verdict::Copies;
use slotcast_shard::Shard;
use slotcast_shard::asker::{Asker, Occasion};
use slotcast_shard::forwarding::errand::{Errand, put_version};
use slotcast_shard::forwarding::outcome::{Basis, Outcome, Told};
use slotcast_shard::log::request::parse_logged;
use slotcast_wire::reply::{Proto, Reply};
use slotcast_wire::request::Request;
use slotcast_wire::slot::slot_of;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::server::Server;
use crate::server::dispatch::execution::expiry::is_overdue;
use crate::server::forwarded::fills::{self, Clearance};
use crate::server::forwarded::limits::{MAX_ANSWER, MAX_JOINED, patience};
use crate::server::forwarded::queues;
use crate::server::forwarded::readers::in_turn;
use crate::server::script::spared::Spared;
use crate::server::wait::copies::Tally;

/// Between two looks whether there is something for a waiter of a version 5 node, while entries come.
const LOOK: Duration = Duration::from_millis(2);
/// For so long a message waits for locks on its thread while no other request probes. Parking would make them all probe.
const BRIEF_HOLD: Duration = Duration::from_millis(1);
const TOO_LONG: &str = "ERR The reply is too long to be relayed: ask a node that has a replica of the shard";

/// The outcome of each.
pub async fn answer(
    server: &Arc<Server>,
    (shard, group): (&Arc<Shard>, &Group),
    (message, errands): (&Bytes, &[Errand<'_>]),
) -> Option<Vec<Bytes>> {
    if let [Errand::Copies { index, replicas, on_disk, millis }] = *errands {
        let copies = Copies { on_disk, replicas: replicas as usize, timeout: Duration::from_millis(millis) };
        let mut tally = Tally::new(group.clone(), index);
        let _ = timeout(copies.timeout.min(patience(0)), tally.reach(copies)).await;
        let (mine, theirs) = tally.count(copies);
        return Some(vec![Outcome::of(theirs as u64, &[mine.into()]).bytes().into()]);
    }
    match fills::wait(shard, message, errands).await {
        Clearance::Whole => answer_as_leader(server, (shard, group), (message, errands)).await,
        Clearance::Prefix(prefix) => {
            let (_, errands) = Errand::all_of(&prefix).ok()?;
            Box::pin(answer_as_leader(server, (shard, group), (&prefix, &errands))).await
        }
        Clearance::PutOff(outcomes) => Some(outcomes),
    }
}

/// `None`: this node cannot tell that it still leads.
async fn answer_as_leader(
    server: &Arc<Server>,
    (shard, group): (&Arc<Shard>, &Group),
    (message, errands): (&Bytes, &[Errand<'_>]),
) -> Option<Vec<Bytes>> {
    let begun = server.context.clock.now();
    let is_confirmed = !shard.is_leased(Instant::now()) && group.read_barrier().await.ok().map(|()| true)?;
    if let [Errand::Queue(update)] = errands {
        // Whose turn it is needs no lease: the request then goes through the log, or is read under one.
        return Some(vec![queues::answer(server, shard, (message, update)).await?.into()]);
    }
    let until = Instant::now() + patience(0);
    let mut head = None;
    let mut has_parked = false;
    let outcomes = match errands.iter().all(|errand| *errand == Errand::Index) {
        true => vec![index(server, shard, group); errands.len()],
        false => loop {
            let (there, applied) =
                ((server.clone(), shard.clone(), group.clone(), message.clone()), shard.history.applied());
            // The queue behind a head must not wait for a worker with it.
            let own_head = head.take().filter(|_| shard.remote_readers.available_permits() > 0);
            let work = move || {
                let priority = match &own_head {
                    None if has_parked => Priority::AheadOfQueues,
                    head => Priority::of(head.as_ref()),
                };
                look(&there.0, (&there.1, &there.2), &there.3, until, priority)
            };
            let found = match errands.iter().any(|errand| matches!(errand, Errand::Read { .. })) {
                true => in_turn((&server.readers, &server.workers), shard, until, work).await,
                // These copy little, and a crowd of them would start a worker each.
                false => Some(spawn_joined(Class::Apply, async move { work() }).await.ok()?),
            };
            let Some(found) = found else { break vec![Outcome::Running.bytes().into(); errands.len()] };
            let (outcomes, is_final) = match found? {
                Ok(found) => found,
                Err(taken) => {
                    has_parked = true;
                    head = timeout_at(until, taken.wait()).await.ok();
                    if head.is_some() {
                        continue;
                    }
                    break vec![Outcome::Running.bytes().into(); errands.len()];
                }
            };
            if let [only] = errands
                && let Some(slot) = first_held(shard, only).filter(|_| !is_final)
            {
                match timeout_at(until, shard.holds.until(|holds| !holds.has(slot))).await {
                    Ok(()) => continue,
                    Err(_) => break outcomes,
                }
            }
            if is_final
                || timeout_at(until, group.until_applied(applied + 1)).await.is_err()
                || Instant::now() >= until
            {
                break outcomes;
            }
            sleep(LOOK).await;
        },
    };
    let is_current = is_confirmed || shard.is_leased(Instant::now());
    (is_current && !shard.history.was_vacant_since(begun)).then_some(outcomes)
}

/// The entry that is being applied counts: a read here may have seen a part of it.
fn index(server: &Server, shard: &Shard, group: &Group) -> Bytes {
    // In this order: a script that is not named has either its entry applied, or its slots reserved after that time.
    let mut told = Vec::from(shard.stamp.now().to_le_bytes());
    let is_understood =
        |_: &Spared| shard.proposer().is_some_and(|proposer| proposer.version() >= version::SPARED_KEYS);
    Spared::of(server, shard).filter(is_understood).inspect(|spared| spared.put(&mut told));
    Outcome::of(group.reached(), &told).bytes().into()
}

/// The outcomes as of now, and whether nothing is to be waited for; or the lock that the only errand has to wait for. Blocking.
fn look(
    server: &Server,
    (first, group): (&Arc<Shard>, &Group),
    message: &[u8],
    until: Instant,
    priority: Priority<'_>,
) -> Option<Result<(Vec<Bytes>, bool), TakenLock>> {
    let mut is_final = true;
    let mut meets_hold = false;
    let mut each = |errand| match errand {
        Errand::Index => index(server, first, group),
        Errand::Read { proto, is_stamped, is_tracked, no_touch, database, slots, requests } => {
            let asker = Asker { stamped: is_stamped, no_touch, ..Asker::default() };
            let read = || read(server, first.database(database), (proto, asker), &slots, &requests);
            if is_tracked { with_basis(first, read) } else { read() }.into()
        }
        Errand::Watch(database, key) => watched_version(server, first, database, key, None).into(),
        Errand::Renew(database, key, seen) => {
            watched_version(server, first, database, key, Some(seen)).into()
        }
        Errand::Wake { database, waits, request } => {
            let found = find(first.database(database), request);
            is_final &= !waits || found.as_ref().is_none_or(|(finds, _)| *finds);
            found
                .as_ref()
                .map_or(Outcome::Gone, |(finds, fixed)| Outcome::of((*finds).into(), fixed))
                .bytes()
                .into()
        }
        Errand::Kill(of_functions) => {
            let reply = server
                .scripts
                .kill(of_functions)
                .map_or_else(|error| format!("-{}\r\n", error.0), |()| "+OK\r\n".into());
            Outcome::of(0, reply.as_bytes()).bytes().into()
        }
        Errand::Write(_) | Errand::Copies { .. } | Errand::Fetch(..) | Errand::Queue(_) => {
            Outcome::Again.bytes().into()
        }
    };
    let (mut outcomes, mut length) = (Vec::<Bytes>::new(), 0);
    let errands = Errand::all_of(message).ok()?.1;
    let is_alone = errands.len() == 1;
    let begun = std::time::Instant::now();
    for errand in errands {
        // A reply for which the answer has no room is not made, nor one that could make those before it miss their call.
        let is_full = length > MAX_JOINED || length > 0 && Instant::now() >= until;
        let is_held = first_held(first, &errand).is_some();
        let is_put_off = is_full && matches!(errand, Errand::Read { .. }) || is_held && !is_alone;
        meets_hold |= is_held && is_alone;
        let mut probed = probe(first, &errand, priority);
        while probed.is_err() && !is_contended() && begun.elapsed() < BRIEF_HOLD {
            std::thread::yield_now();
            probed = probe(first, &errand, priority);
        }
        let outcome = match probed {
            Err(taken) if is_alone => return Some(Err(taken)),
            Ok(()) if !is_put_off => each(errand),
            // Its sender repeats it alone.
            _ => Outcome::Running.bytes().into(),
        };
        length += outcome.len();
        outcomes.push(outcome);
    }
    Some(Ok((outcomes, is_final && !meets_hold)))
}

/// The slot of an errand's first key, if a transaction holds it. Alone the errand waits for that; otherwise its sender repeats it alone.
fn first_held(first: &Shard, errand: &Errand<'_>) -> Option<u16> {
    match errand {
        _ if !first.holds.is_any() => None,
        Errand::Read { database: 0, requests, .. } => {
            let encoded = requests.first()?;
            let mut request = Request::default();
            let command = parse_logged(encoded, &mut request)?;
            first.holds.first_of(&needs(command, request.args(encoded)).ok()?)
        }
        Errand::Watch(0, key) => first.holds.first_of(&Needs::Slot(slot_of(key))),
        _ => None,
    }
}

/// The outcome of reads, with the position that they include.
fn with_basis(shard: &Shard, read: impl FnOnce() -> Vec<u8>) -> Vec<u8> {
    // Taken before: what is read may be newer, never older.
    let basis = Basis { lineage: shard.history.lineage(), index: shard.history.applied(), read: Vec::new() };
    let outcome = read();
    if outcome == Outcome::Again.bytes() { outcome } else { basis.around(&outcome) }
}

/// The outcome that names a key's version. If the key was `seen` absent and may have been written since, that version stays.
fn watched_version(
    server: &Server,
    first: &Arc<Shard>,
    database: u32,
    key: &[u8],
    seen: Option<u32>,
) -> Vec<u8> {
    let shard = first.database(database);
    let slot = slot_of(key);
    let locked = shard.lock(&Needs::Slot(slot), shard.stamp.now());
    let is_untouched = |seen: &u32| {
        let version = format!("{}-absent-{seen}", first.history.lineage());
        locked.is_absent(key)
            && (locked.is_untouched_since(key, version.as_bytes())
                || server.forwarded_watches.lock().has_stayed_absent(shard, &locked, key, *seen))
    };
    let mut version = Vec::new();
    put_version(
        &mut version,
        seen.filter(|seen| !is_untouched(seen)).map_or(locked.stamp(key), KeyVersion::Absent),
    );
    server.forwarded_watches.lock().begin(shard, &locked, key, Instant::now());
    drop(locked);
    if shard.ownership.serves(slot) { Outcome::of(0, &version) } else { Outcome::Gone }.bytes()
}

/// Probes an errand's locks, whether or not the loop has stalled: their holder may be another worker.
fn probe(first: &Arc<Shard>, errand: &Errand<'_>, priority: Priority<'_>) -> Result<(), TakenLock> {
    let (database, requests) = match errand {
        Errand::Read { database, requests, .. } => (database, &requests[..]),
        Errand::Wake { database, request, .. } => (database, std::slice::from_ref(request)),
        Errand::Watch(database, key) | Errand::Renew(database, key, _) => {
            return first.database(*database).keyspace.probe([Lock::Slot(slot_of(key))], priority);
        }
        _ => return Ok(()),
    };
    let mut request = Request::default();
    for encoded in requests {
        if let Some(command) = parse_logged(encoded, &mut request) {
            first.database(*database).probe((command, request.args(encoded)), priority)?;
        }
    }
    Ok(())
}

/// Some ranges of a keyspace's slots, ascending.
struct Ranges<'a>(&'a Keyspace, &'a [(u16, u16)]);

impl Territory for Ranges<'_> {
    fn keyspace_of(&self, slot: u16) -> Option<&Keyspace> {
        let range = self.1.get(self.1.partition_point(|(_, last)| *last < slot));
        range.is_some_and(|(first, _)| *first <= slot).then_some(self.0)
    }

    fn keyspaces(&self) -> Option<Vec<&Keyspace>> {
        Some(vec![self.0])
    }

    fn occupied(&self, word: usize) -> u64 {
        self.0.occupied(word)
    }
}

fn read(
    server: &Server,
    shard: &Shard,
    (proto, asker): (Proto, Asker),
    slots: &[(u16, u16)],
    requests: &[&[u8]],
) -> Vec<u8> {
    let (mut bytes, mut refused, mut request) = (Vec::new(), Vec::new(), Request::default());
    for (nth, encoded) in requests.iter().enumerate() {
        let Some(command) = parse_logged(encoded, &mut request) else { return Outcome::Gone.bytes() };
        let (args, mark) = (request.args(encoded), bytes.len());
        let needs = needs(command, args).map_or(Needs::Nothing, Needs::closed);
        let occasion = Occasion::local(shard.stamp.now(), shard.stamp.seed(), asker);
        if is_overdue(shard, (command, args), occasion.now, server.context.clock.now()) {
            return Outcome::Again.bytes();
        }
        if shard.holds.first_of(&needs).is_some() {
            let is_gone = refused.len() == nth;
            let done = Outcome::Done { index: 0, reached: nth, refused, told: Told::of(&bytes) };
            return if is_gone { Outcome::Gone } else { done }.bytes();
        }
        let reply = &mut Reply::new(&mut bytes, proto);
        let spared =
            Spared::of(server, shard).filter(|spared| spared.concerns(shard, (command, args), occasion.now));
        match (spared.map(|spared| spared.busy), slots) {
            (Some(None), _) => return Outcome::Again.bytes(),
            (Some(Some(busy)), _) => reply.error(&busy.0),
            (None, []) => shard.observer.looked_up(shard.read((command, args), &needs, occasion, reply)),
            _ => shard.read_over(&Ranges(&shard.keyspace, slots), (command, args), &needs, occasion, reply),
        }
        // Asked behind the read: if the slots are still here, they were so before.
        let are_here =
            slots.iter().flat_map(|(first, last)| *first..=*last).all(|slot| shard.ownership.serves(slot));
        if !are_here || shard.ownership.missing(&needs).is_some() {
            reply.truncate(mark);
            refused.push(nth);
        } else if reply.mark() - mark > MAX_ANSWER / 2 {
            reply.truncate(mark);
            reply.error(TOO_LONG);
        }
        if bytes.len() > MAX_JOINED || nth + 1 == requests.len() {
            let is_gone = refused.len() == nth + 1;
            return if is_gone {
                Outcome::Gone
            } else {
                Outcome::Done { index: 0, reached: nth + 1, refused, told: Told::of(&bytes) }
            }
            .bytes();
        }
    }
    Outcome::Gone.bytes()
}

/// Whether a blocking request would be answered now, and that request with the ids that its `$` stand for; `None`: its slot has gone.
fn find(shard: &Shard, encoded: &[u8]) -> Option<(bool, Vec<u8>)> {
    let mut request = Request::default();
    let command = parse_logged(encoded, &mut request)?;
    let (args, needs) = (request.args(encoded), needs(command, request.args(encoded)).ok()?);
    let locked = shard.lock(&needs, shard.stamp.now());
    let fixed = with_last_ids(command, args, &locked).unwrap_or_else(|| args.into());
    let waits = |awaited: Awaited| {
        awaited.check(&locked).is_ok() && awaited.keys.iter().all(|key| !awaited.finds(&locked, key))
    };
    let finds = !Awaited::by(command, fixed.as_args()).ok().flatten().is_some_and(waits);
    shard.ownership.missing(&needs).is_none().then(|| (finds, fixed.encoded().to_vec()))
}
