//! XCLAIM and XAUTOCLAIM: a consumer takes over entries that are pending with others.

use slotcast_base::id::StreamId;
use slotcast_base::time::Millis;
use slotcast_keyspace::effect::Scope;
use slotcast_keyspace::locked::Locked;
use slotcast_keyspace::types::stream::Stream;
use slotcast_wire::args::Args;
use slotcast_wire::reply::Reply;

use crate::argument::{integer, is_word};
use crate::error::{CommandError, Outcome};
use crate::reply_limit::Room;
use crate::spec::{Command, Flags, one_key};
use crate::stream::stream_group::{Caller, announce_consumer, nothing_there};
use crate::stream::{GROUP, edit, id, interval, write_entry, write_id};

/// The rows of this file.
pub const ROWS: &[Command] = &[
    Command::write("xclaim", -6, xclaim)
        .flags(Flags::FAST)
        .keys(&[one_key("RW UPDATE")])
        .tips(&["nondeterministic_output"])
        .docs(
            GROUP,
            "5.0.0",
            "O(log N) with N being the number of messages in the PEL of the consumer group.",
            "Changes, or acquires, ownership of a message in a consumer group, as if the message was delivered a consumer group member.",
        ),
    Command::write("xautoclaim", -6, xautoclaim)
        .flags(Flags::FAST)
        .keys(&[one_key("RW DELETE")])
        .tips(&["nondeterministic_output"])
        .docs(
            GROUP,
            "6.2.0",
            "O(1) if COUNT is small.",
            "Changes, or acquires, ownership of messages in a consumer group, as if the messages were delivered to a consumer group member.",
        ),
];

/// What XCLAIM does with the entries it is given.
struct Claim {
    ids: Vec<StreamId>,
    delivered: Millis,
    times: Option<u64>,
    force: bool,
    only_ids: bool,
    last: Option<StreamId>,
}

impl Claim {
    fn parse(args: Args<'_>, now: Millis) -> Result<Claim, CommandError> {
        let number = |arg: &[u8], option: &str| {
            let text = || CommandError(format!("ERR Invalid {option} option argument for XCLAIM").into());
            integer(arg).map_err(|_| text())
        };
        let ids = args.from(5).iter().map_while(|arg| StreamId::parse(arg, 0));
        let mut claim = Claim {
            ids: ids.collect(),
            delivered: now,
            times: None,
            force: false,
            only_ids: false,
            last: None,
        };
        let mut at = 5 + claim.ids.len();
        while let Some(word) = args.get(at) {
            let value = args.get(at + 1);
            let takes = match (word, value) {
                (word, _) if is_word(word, "force") => {
                    claim.force = true;
                    1
                }
                (word, _) if is_word(word, "justid") => {
                    claim.only_ids = true;
                    1
                }
                (word, Some(value)) if is_word(word, "idle") => {
                    claim.delivered = past(now as i64 - number(value, "IDLE")?, now);
                    2
                }
                (word, Some(value)) if is_word(word, "time") => {
                    claim.delivered = past(number(value, "TIME")?, now);
                    2
                }
                (word, Some(value)) if is_word(word, "retrycount") => {
                    claim.times = u64::try_from(number(value, "RETRYCOUNT")?).ok();
                    2
                }
                (word, Some(value)) if is_word(word, "lastid") => {
                    claim.last = Some(id(value, 0)?);
                    2
                }
                _ => {
                    let word = String::from_utf8_lossy(word);
                    return Err(CommandError(format!("ERR Unrecognized XCLAIM option '{word}'").into()));
                }
            };
            at += takes;
        }
        Ok(claim)
    }
}

/// A moment that isn't in the future, or now.
fn past(at: i64, now: Millis) -> Millis {
    Millis::try_from(at).ok().filter(|at| *at <= now).unwrap_or(now)
}

fn idle_time(arg: &[u8], command: &str) -> Result<u64, CommandError> {
    let idle = integer(arg);
    let idle =
        idle.map_err(|_| CommandError(format!("ERR Invalid min-idle-time argument for {command}").into()))?;
    Ok(u64::try_from(idle).unwrap_or(0))
}

fn xclaim(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (key, name, caller, now) = (args.at(1), args.at(2), Caller::new(keys, args.at(3)), keys.now());
    if keys.get::<Stream>(key)?.and_then(|stream| stream.group(name)).is_none() {
        return Err(nothing_there(key, name, ""));
    }
    let idle = idle_time(args.at(4), "XCLAIM")?;
    let claim = Claim::parse(args, now)?;
    let (mark, mut claimed, mut room, mut joined) = (reply.mark(), 0, Room::default(), false);
    let written = edit(keys, key, Scope::Group(name.into()), |stream| {
        stream.edit_group(name, |group| {
            group.last = claim.last.map_or(group.last, |last| last.max(group.last));
            joined = caller.join(group);
        });
        for id in &claim.ids {
            let pending = stream.group(name).and_then(|group| group.pending_at(*id));
            let (is_pending, fits) = (pending.is_some(), pending.is_none_or(|it| it.has_idled(idle, now)));
            let times = pending.map_or(1, |pending| pending.times);
            if !stream.has(*id) {
                // What is gone from the stream can't be worked on any more.
                stream.edit_group(name, |group| group.release(*id));
                continue;
            }
            if !fits || !is_pending && !claim.force {
                continue;
            }
            let times =
                claim.times.unwrap_or(if claim.only_ids { times } else { caller.count_delivery(times) });
            stream.edit_group(name, |group| caller.take(group, *id, claim.delivered, times));
            if let Err(error) = write_claimed(stream, *id, claim.only_ids, (&mut room, reply)) {
                return (true, Err(error));
            }
            claimed += 1;
        }
        (true, Ok(()))
    })?;
    if joined {
        announce_consumer(keys, key);
    }
    written.unwrap_or(Ok(()))?;
    reply.array_at(mark, claimed);
    Ok(())
}

fn write_claimed(
    stream: &Stream,
    id: StreamId,
    only_id: bool,
    (room, reply): (&mut Room, &mut Reply<'_>),
) -> Outcome {
    let start = reply.mark();
    match stream.range(id, id).next() {
        Some(entry) if !only_id => write_entry(entry, reply),
        _ => write_id(id, reply),
    }
    room.take(reply, start)
}

/// Entries looked at for each that may be claimed.
const LOOKS: usize = 10;

/// XAUTOCLAIM key group consumer min-idle-time start [COUNT count] \[JUSTID\]
fn xautoclaim(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (key, name, caller, now) = (args.at(1), args.at(2), Caller::new(keys, args.at(3)), keys.now());
    let idle = idle_time(args.at(4), "XAUTOCLAIM")?;
    let (start, _) = interval(args.at(5), b"+")?;
    let (mut count, mut only_ids, mut at) = (100, false, 6);
    while let Some(word) = args.get(at) {
        if is_word(word, "count") && at + 1 < args.len() {
            count = usize::try_from(integer(args.at(at + 1)).unwrap_or(0)).unwrap_or(0);
            if count == 0 || count > usize::MAX / LOOKS / 16 {
                return Err(CommandError::text("ERR COUNT must be > 0"));
            }
            at += 2;
        } else if is_word(word, "justid") {
            only_ids = true;
            at += 1;
        } else {
            return Err(CommandError::SYNTAX);
        }
    }
    if keys.get::<Stream>(key)?.and_then(|stream| stream.group(name)).is_none() {
        return Err(nothing_there(key, name, ""));
    }
    reply.array(3);
    let mut joined = false;
    let written = edit(keys, key, Scope::Group(name.into()), |stream| {
        stream.edit_group(name, |group| joined = caller.join(group));
        let pending = stream.group(name).into_iter().flat_map(|group| group.pending(start, StreamId::MAX));
        let mut looked = pending.take(count * LOOKS + 1);
        let (mut taken, mut gone, mut looks, mut next) = (Vec::new(), Vec::new(), 0, StreamId::MIN);
        for (id, pending) in &mut looked {
            if looks == count * LOOKS || taken.len() + gone.len() == count {
                next = id;
                break;
            }
            looks += 1;
            if !stream.has(id) {
                gone.push(id);
            } else if pending.has_idled(idle, now) {
                taken.push((id, if only_ids { pending.times } else { caller.count_delivery(pending.times) }));
            }
        }
        drop(looked);
        stream.edit_group(name, |group| {
            gone.iter().for_each(|id| {
                group.release(*id);
            });
            taken.iter().for_each(|(id, times)| caller.take(group, *id, now, *times));
        });
        write_id(next, reply);
        reply.array(taken.len());
        let mut room = Room::default();
        let mut taken = taken.iter();
        let written = taken.try_for_each(|(id, _)| write_claimed(stream, *id, only_ids, (&mut room, reply)));
        reply.array(gone.len());
        gone.iter().for_each(|id| write_id(*id, reply));
        (true, written)
    })?;
    if joined {
        announce_consumer(keys, key);
    }
    written.unwrap_or(Ok(()))
}
