//! Requests of the standalone port that are put together from the answers of several shards' leaders.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::join_all;
use slotcast_base::id::GroupId;
use slotcast_command::error::CommandError;
use slotcast_keyspace::scan::{cursor_of_slot, slot_of_cursor};
use slotcast_session::commands::debug::describe_object;
use slotcast_session::state::transaction::Watched;
use slotcast_shard::Shard;
use slotcast_shard::asker::PieceReply;
use slotcast_shard::forwarding::errand::{Errand, read_version};
use slotcast_shard::log::piece::PieceStep;
use slotcast_wire::args::OwnedArgs;
use slotcast_wire::reply::{Proto, Reply};
use slotcast_wire::slot::{SLOTS, slot_of};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::server::connection::Connection;
use crate::server::dispatch::afar::Afar;
use crate::server::dispatch::piece::{first_request, propose};
use crate::server::dispatch::step::Step;
use crate::server::script::attendant::bytes_of;
use crate::server::wait::frames::{elements, is_null, number};
use crate::server::wait::pending::{Deferred, UNCERTAIN};

/// The shards that a request is for.
#[derive(Clone, Copy)]
enum Meant {
    /// The one with the range of slots that this one is in.
    RangeOf(u16),
    /// Those that have slots.
    WithSlots,
    /// Those, and the first: it has the numbered databases even without a slot.
    InUse,
}

impl Connection {
    /// Sees the first request of the input through.
    pub(super) async fn afar(&mut self, afar: &mut Afar) -> Deferred {
        let request = first_request(&self.input).0;
        let ended = match afar {
            Afar::Split(known) => self.split(&request, known).await,
            Afar::Walk => self.walk(&request).await,
            Afar::Sweep => self.sweep(&request).await,
            Afar::Kill => self.kill_anywhere(&request).await,
            Afar::Watch => self.watch_afar(&request).await,
            Afar::Describe => self.describe_afar(request.as_args().at(2)).await,
        };
        ended.map(|reply| self.send_later(reply)).err().unwrap_or(Deferred::Answered)
    }

    /// What takes the requests of each shard that is meant, and the ranges of its slots that are.
    #[allow(clippy::type_complexity)]
    fn holders(&mut self, meant: Meant) -> Result<Vec<(Arc<Shard>, Vec<(u16, u16)>)>, Deferred> {
        let found = self.dispatching(|dispatch| {
            let mut ranges = BTreeMap::<GroupId, Vec<_>>::new();
            for range in dispatch.turn.view.iter().flat_map(|view| view.topology.slots.ranges()) {
                if !matches!(meant, Meant::RangeOf(slot) if !(range.first..=range.last).contains(&slot)) {
                    ranges.entry(range.shard).or_default().push((range.first, range.last));
                }
            }
            if let (Meant::InUse, Some(first)) = (meant, dispatch.turn.whole(1)) {
                ranges.entry(first).or_default();
            }
            ranges
                .into_iter()
                .map(|(id, ranges)| Ok((dispatch.holder(id)?.clone(), ranges)))
                .collect::<Result<Vec<_>, Step>>()
        });
        match found {
            Ok(holders) if !holders.is_empty() => Ok(holders),
            Err(Step::Done) => Err(Deferred::Answered),
            _ => Err(Deferred::unrouted()),
        }
    }

    /// KEYS, DBSIZE, RANDOMKEY in database 0, SCRIPT EXISTS and SHOW over all shards; SCAN over the range of slots that its cursor is in.
    async fn walk(&mut self, request: &OwnedArgs) -> Result<Vec<u8>, Deferred> {
        let (args, proto) = (request.as_args(), self.session.proto);
        let name = args.name().to_ascii_lowercase();
        let cursor = (name == b"scan")
            .then(|| str::from_utf8(args.at(1)).ok().and_then(|text| text.parse().ok()).unwrap_or(0));
        let holders = self.holders(match cursor {
            Some(cursor) => Meant::RangeOf(slot_of_cursor(cursor).min(SLOTS - 1) as u16),
            None if name == b"script" => Meant::InUse,
            None => Meant::WithSlots,
        })?;
        let ask = |(shard, slots): &(Arc<Shard>, Vec<_>)| {
            shard.outbound.ask(&Errand::Read {
                is_stamped: false,
                is_tracked: false,
                no_touch: false,
                proto,
                database: 0,
                slots: slots.clone(),
                requests: vec![request.encoded()],
            })
        };
        let mut answers = all_answered(holders.iter().map(ask).collect()).await?;
        if name == b"script" {
            return Ok(known_to_any(answers, proto));
        }
        if let Some(error) = answers.iter().position(|answer| answer.starts_with(b"-")) {
            return Ok(answers.swap_remove(error));
        }
        let mut bytes = Vec::new();
        let reply = &mut Reply::new(&mut bytes, proto);
        match &name[..] {
            b"dbsize" => reply.integer(answers.iter().filter_map(|answer| number(answer)).sum()),
            b"keys" => {
                reply.array(answers.iter().filter_map(|answer| number(answer)).sum::<i64>() as usize);
                answers.iter().flat_map(|answer| elements(answer)).for_each(|key| reply.raw(key));
            }
            b"scan" => {
                let next = holders
                    .iter()
                    .flat_map(|(_, ranges)| ranges)
                    .map(|(_, last)| last + 1)
                    .find(|next| usize::from(*next) < SLOTS);
                reply.array(2);
                for (nth, part) in answers.iter().flat_map(|answer| elements(answer)).enumerate() {
                    match next.filter(|_| nth == 0 && part == b"$1\r\n0\r\n") {
                        Some(next) => reply.bulk(cursor_of_slot(next).to_string().as_bytes()),
                        None => reply.raw(part),
                    }
                }
            }
            _ => {
                answers.retain(|answer| !is_null(answer));
                let drawn = (holders[0].0.stamp.seed() >> 32) as usize;
                match drawn.checked_rem(answers.len()) {
                    Some(nth) => reply.raw(&answers[nth]),
                    None => reply.null(),
                }
            }
        }
        Ok(bytes)
    }

    /// FLUSHALL, SCRIPT LOAD and their kin.
    async fn sweep(&mut self, request: &OwnedArgs) -> Result<Vec<u8>, Deferred> {
        let mut holders = self.holders(Meant::InUse)?;
        let (mut done, mut first) = (Vec::new(), None);
        loop {
            let ask = |(shard, _): &(Arc<Shard>, _)| {
                propose(&self.session, shard, vec![PieceStep::Logged], shard.unit_of(request.encoded()))
            };
            let asked = join_all(holders.iter().map(ask));
            let Some(answers) = self.await_outcome(asked, Instant::now(), 0).await else {
                return Ok(uncertain());
            };
            for ((shard, _), answer) in holders.iter().zip(answers) {
                match answer {
                    Ok(PieceReply::Applied { bytes, index, .. }) => {
                        self.note_write(shard.id, index);
                        done.push(shard.id);
                        first = first.filter(|first: &Vec<u8>| first.starts_with(b"-")).or(Some(bytes));
                    }
                    Ok(_) => {}
                    Err(_) => return Ok(uncertain()),
                }
            }
            if holders.iter().all(|(shard, _)| done.contains(&shard.id)) {
                return first.ok_or_else(Deferred::unrouted);
            }
            if first.is_none() {
                return Err(Deferred::unrouted());
            }
            holders = loop {
                if !self.park().await || self.close_if_abandoned() {
                    return Ok(uncertain());
                }
                match self.holders(Meant::InUse) {
                    Err(Deferred::Instead(_)) => {}
                    holders => break holders?,
                }
            };
            match request.as_args().name().to_ascii_lowercase().starts_with(b"flush") {
                // It is refused while slots move, so keys may have come to a shard that it has flushed.
                true => done.clear(),
                // A library cannot be loaded twice.
                false => holders.retain(|(shard, _)| !done.contains(&shard.id)),
            }
        }
    }

    /// SCRIPT KILL and FUNCTION KILL, on one leader after the other until one has a script.
    async fn kill_anywhere(&mut self, request: &OwnedArgs) -> Result<Vec<u8>, Deferred> {
        let (kill, mut answer) =
            (Errand::Kill(request.as_args().name().eq_ignore_ascii_case(b"function")), Vec::new());
        for (shard, _) in self.holders(Meant::InUse)? {
            answer = all_answered(vec![shard.outbound.ask(&kill)]).await?.concat();
            if !answer.starts_with(b"-NOTBUSY") {
                break;
            }
        }
        Ok(answer)
    }

    /// DEBUG OBJECT, out of the reads that tell the same.
    async fn describe_afar(&mut self, key: &[u8]) -> Result<Vec<u8>, Deferred> {
        let stand_in = self.dispatching(|dispatch| dispatch.relay_of(slot_of(key))).ok_or(Deferred::Again)?;
        let ask = |[name, subcommand]: [&str; 2]| {
            let request = OwnedArgs::from_iter([name.as_bytes(), subcommand.as_bytes(), key]);
            stand_in.outbound.ask(&Errand::Read {
                is_stamped: false,
                is_tracked: false,
                no_touch: false,
                proto: Proto::Resp2,
                database: self.session.database,
                slots: Vec::new(),
                requests: vec![request.encoded()],
            })
        };
        let asked = [["OBJECT", "ENCODING"], ["MEMORY", "USAGE"], ["OBJECT", "IDLETIME"]].map(ask);
        let mut answers = all_answered(asked.into()).await?;
        if answers[0].starts_with(b"-") {
            return Ok(answers.swap_remove(0));
        }
        if answers.iter().any(|answer| is_null(answer)) {
            return Ok(bytes_of(&CommandError::NO_SUCH_KEY));
        }
        // Under an LFU policy no idle time is kept, and an error says so.
        let figure = |answer: &[u8]| number(answer).and_then(|figure| figure.try_into().ok()).unwrap_or(0);
        let encoding = String::from_utf8_lossy(&answers[0]);
        let encoding = encoding.lines().nth(1).unwrap_or_default();
        let text = describe_object(
            encoding,
            figure(&answers[1]),
            figure(&answers[2]),
            self.server.context.clock.now(),
        );
        Ok(format!("+{text}\r\n").into())
    }

    async fn watch_afar(&mut self, request: &OwnedArgs) -> Result<Vec<u8>, Deferred> {
        /// Keys whose versions are asked for together. An open question takes far more memory than its key, and the
        /// answers are read in a task that heartbeats wait for.
        const AT_ONCE: usize = 512;
        let database = self.session.database;
        let limit = self.server.context.config.live().client_query_buffer_limit;
        let args = request.as_args();
        for first in (1..args.len()).step_by(AT_ONCE) {
            let keys = Vec::from_iter(args.from(first).iter().take(AT_ONCE));
            let asked: Result<Vec<_>, Step> = self.dispatching(|dispatch| {
                keys.iter()
                    .map(|key| {
                        Ok(dispatch.holder_of(slot_of(key))?.outbound.ask(&Errand::Watch(database, key)))
                    })
                    .collect()
            });
            let asked = asked.map_err(|step: Step| {
                if matches!(step, Step::Done) { Deferred::Answered } else { Deferred::unrouted() }
            })?;
            for (key, version) in keys.into_iter().zip(all_answered(asked).await?) {
                let stamp = read_version(&mut &version[..]).map_err(|_| Deferred::unrouted())?;
                let watched = Watched { database, key: key.into(), stamp };
                if let Err(error) = self.session.transaction.watch(watched, limit) {
                    return Ok(format!("-{}\r\n", error.0).into_bytes());
                }
            }
        }
        Ok(b"+OK\r\n".into())
    }
}

/// SCRIPT EXISTS or SCRIPT SHOW, of what each shard has answered.
fn known_to_any(mut answers: Vec<Vec<u8>>, proto: Proto) -> Vec<u8> {
    let Some(count) =
        answers.iter().find(|answer| answer.starts_with(b"*")).and_then(|answer| number(answer))
    else {
        let text = answers.iter().position(|answer| answer.starts_with(b"$"));
        return answers.swap_remove(text.unwrap_or(0));
    };
    let (mut known, mut bytes) = (vec![false; count as usize], Vec::new());
    for answer in answers.iter().filter(|answer| answer.starts_with(b"*")) {
        known.iter_mut().zip(elements(answer)).for_each(|(known, there)| *known |= number(there) == Some(1));
    }
    let reply = &mut Reply::new(&mut bytes, proto);
    reply.array(known.len());
    known.into_iter().for_each(|known| reply.integer(known.into()));
    bytes
}

/// The reply of a write of which nobody knows whether it counts.
pub(super) fn uncertain() -> Vec<u8> {
    format!("-{UNCERTAIN}\r\n").into()
}

/// The bytes of the answers to questions.
async fn all_answered(asked: Vec<oneshot::Receiver<PieceReply>>) -> Result<Vec<Vec<u8>>, Deferred> {
    let bytes = |answer| {
        if let Ok(PieceReply::Applied { bytes, .. }) = answer { Ok(bytes) } else { Err(Deferred::unrouted()) }
    };
    join_all(asked).await.into_iter().map(bytes).collect()
}
