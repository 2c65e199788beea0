//! `slotcast follow --by-scan`: an import that needs no replication stream, into slotcast or back into a Redis.
//!
//! It copies state, not commands, so a repeat does no harm and the cure for every failure is another scan. The tool that holds the
//! target's [mark](sink::Mark) works in [rounds](copier). `--finish` waits for one whole round, claims the mark, which shuts that
//! tool out, and copies what has changed meanwhile.

mod copier;
mod full;
pub mod into_redis;
pub mod into_slotcast;
mod requests;
pub mod sink;

use std::time::{Duration, Instant};

use crate::client::dialect::version;
use crate::client::failure::Failure;
use crate::client::nodes::Nodes;
use crate::client::reply::field;
use crate::follow::by_scan::copier::{Copier, Ends};
use crate::follow::by_scan::full::RoomWait;
use crate::follow::by_scan::into_redis::IntoRedis;
use crate::follow::by_scan::into_slotcast::{IntoSlotcast, SOURCE};
use crate::follow::by_scan::sink::{Mark, Sink, Standing, await_round};
use crate::follow::keys::feed::Feed;
use crate::follow::keys::retries::{Retries, repeating};
use crate::follow::keys::side::{MARK_KEY, PAGE, Side};
use crate::follow::keys::writes::Writes;
use crate::follow::progress::Progress;
use crate::follow::source::Source;
use crate::follow::target::Importer;

/// A round is followed by a pause as long as itself, within these bounds, so that a large and busy key does not occupy the source.
const MIN_PAUSE: Duration = Duration::from_millis(50);
const MAX_PAUSE: Duration = Duration::from_millis(500);
/// `--finish` watches the source for writes at least so long, to notice a writer that comes once a second.
const QUIET: Duration = Duration::from_secs(2);
/// `--finish` scans by itself if the mark has not changed for so long.
const FINISH_SILENCE: Duration = Duration::from_secs(3);
/// A tool that was displaced claims the mark again if it has not changed for so long.
const STANDBY_SILENCE: Duration = Duration::from_secs(30);

/// What the command line adds.
pub struct Options {
    /// A Redis as the target may hold keys and functions, which are replaced or removed.
    pub overwrite: bool,
}

fn sink_of(target: &Side) -> Result<Box<dyn Sink>, String> {
    Ok(match target.is_slotcast() {
        true => Box::new(IntoSlotcast::new(Importer::connect(target.nodes.target.clone())?)),
        false => Box::new(IntoRedis::new(target)),
    })
}

fn connect(source: Nodes, target: Nodes) -> Result<Ends, String> {
    let (source, target) = Side::pair(source, target)?;
    Ok(Ends { sink: sink_of(&target)?, source, target })
}

fn new_claim() -> u64 {
    rand::random::<u64>().max(1)
}

/// The checks that precede [`follow`]. It writes nothing.
pub fn check(source: Nodes, target: Nodes, options: &Options, say: &dyn Fn(&str)) -> Result<(), String> {
    check_ends(&mut connect(source, target)?, options, say)
}

fn check_ends(ends: &mut Ends, options: &Options, say: &dyn Fn(&str)) -> Result<(), String> {
    for side in [&mut ends.source, &mut ends.target] {
        if version(&side.server, "redis_version").is_some_and(|version| version < (7, 0)) {
            return Err(format!("{} is older than Redis 7.0; upgrade it first", side.role));
        }
        let allowed = repeating(say, || {
            side.scan(0, None)?.page()?;
            side.absent(0, &[MARK_KEY.into()])?;
            side.read(0, &[MARK_KEY.into()], |_, _| Ok(()))?;
            side.libraries()
        });
        allowed.map_err(|why| {
            format!("{why}; --by-scan needs +scan +exists +dump +pexpiretime +select +function|dump, and %R~* unless the user has all keys")
        })?;
        side.warn_of_touching(say)?;
    }
    let keys = ends.source.count_keys()?;
    ends.check_databases()?;
    if !ends.target.is_slotcast() {
        check_redis(&mut ends.target)?;
        if ends.sink.standing()? == Standing::Absent {
            if !options.overwrite {
                check_empty(&mut ends.target)?;
            } else if keys == 0 && ends.target.count_keys()? > 0 {
                return Err(
                    "the source is empty, so --overwrite would only remove the target's keys. The order is \
                            `follow SOURCE URL`; if it is right, run FLUSHALL at each master of the target first"
                        .into(),
                );
            }
        }
    }
    if let Some(why) = repeating(say, || Feed::listen(&mut ends.source))?.refusal() {
        say(&format!(
            "warning: the source does not report its changes ({why}). So it is scanned over and over, and --finish takes a whole scan"
        ));
    }
    Ok(())
}

fn check_redis(target: &mut Side) -> Result<(), String> {
    if target
        .ask_masters(0, &["INFO", "replication"])?
        .iter()
        .any(|report| field(report, "master_host").is_some())
    {
        return Err("the target is a replica; name its master".into());
    }
    // No client has this id.
    let nobody = i64::MAX.to_string();
    ["LIST", "KILL"].iter().try_for_each(|verb| {
        let allowed = target.ask_masters(0, &["CLIENT", verb, "ID", &nobody]).map(drop).map_err(String::from);
        allowed.map_err(|why| {
            format!("{why}; --by-scan needs +client|list +client|kill +client|setname there, to shut an earlier run out")
        })
    })
}

fn check_empty(target: &mut Side) -> Result<(), String> {
    let keys = target.count_keys()?;
    let libraries = target.libraries()?.iter().map(|libraries| libraries.len()).max().unwrap_or(0);
    if keys == 0 && libraries == 0 {
        return Ok(());
    }
    Err(format!(
        "the target is not empty: it has {keys} keys and {libraries} function libraries. With --overwrite they are \
         replaced by the source's, or removed"
    ))
}

/// Refuses a Redis whose import is closed, or is from another source.
pub fn admit_at_redis(source: &Source, target: Nodes, say: &dyn Fn(&str)) -> Result<(), String> {
    let (mut side, target) = Side::pair(source.nodes()?, target)?;
    repeating(say, || IntoRedis::new(&target).admit(&source.aliases(), Feed::listen(&mut side)?.origin))
}

/// Checks, and opens an import at a target that has no IMPORT command, unless one is open.
pub fn begin_at_redis(
    source: &Source,
    target: Nodes,
    options: &Options,
    say: &dyn Fn(&str),
) -> Result<(), String> {
    let mut ends = connect(source.nodes()?, target)?;
    let is_new = ends.sink.standing()? == Standing::Absent;
    check_ends(&mut ends, options, say)?;
    if is_new {
        let named = source.aliases().into_iter().next().unwrap_or_default();
        repeating(say, || IntoRedis::new(&ends.target).begin(&named))?;
    }
    let verb = if is_new { "beginning" } else { "resuming" };
    say(&format!("{verb} the import; nobody else may write to the target until --finish"));
    Ok(())
}

/// Keeps the target of an open import current, until that is finished.
pub fn follow(source: Nodes, target: Nodes) -> Result<(), String> {
    let mut ends = connect(source, target)?;
    let (display, mut retries) = (Progress::new(1), Retries::default());
    let mut room = RoomWait::default();
    // The claims that this tool replaces at once: the one that it found, and its own, which may or may not have been written.
    let (mut replaceable, mut failure) = (None::<[u64; 2]>, None);
    loop {
        let mark = match ends.sink.standing()? {
            Standing::Open(mark) => mark,
            Standing::Absent => return Err("the import was aborted, or the target has lost it by a restart, a flush or an eviction (see its maxmemory)".into()),
            Standing::Ended => return Ok(()),
        };
        if mark.claim != 0 && replaceable.is_some_and(|claims| !claims.contains(&mark.claim)) {
            display.waiting(SOURCE, "another `slotcast follow` has taken over");
            (failure, retries) = (None, Retries::default());
            if !falls_silent(&mut *ends.sink, mark)? {
                continue;
            }
        }
        if let Some(failure) = failure.take() {
            retries.after(failure, |why| display.note(format!("scanning again: {why}")))?;
        }
        let [_, claim] = *replaceable.insert([mark.claim, new_claim()]);
        let ended = keep_copying(&mut ends, mark, claim, &display, || {
            retries = Retries::default();
            room = RoomWait::default();
        });
        match ended {
            Err(Failure::Lasting(why)) if ends.is_target_full(&why) => {
                room.wait(&mut ends, &why, &display)?
            }
            ended => failure = ended.err(),
        }
    }
}

fn falls_silent(sink: &mut dyn Sink, mark: Mark) -> Result<bool, Failure> {
    let since = Instant::now();
    while since.elapsed() < STANDBY_SILENCE {
        std::thread::sleep(MIN_PAUSE);
        if sink.standing()? != Standing::Open(mark) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Ends only by a failure, of which the end of the import is one.
fn keep_copying(
    ends: &mut Ends,
    from: Mark,
    claim: u64,
    display: &Progress,
    mut after_round: impl FnMut(),
) -> Result<(), Failure> {
    let feed = Feed::listen(&mut ends.source)?;
    let mut copier = Copier::claim(ends, feed, from, claim, display)?;
    loop {
        let began = Instant::now();
        copier.round()?;
        after_round();
        std::thread::sleep(began.elapsed().clamp(MIN_PAUSE, MAX_PAUSE));
    }
}

/// Makes the target exact and ends the import. It refuses if it sees the source take a write.
pub fn finish(source: Nodes, target: Nodes, say: &dyn Fn(&str)) -> Result<(), String> {
    let mut ends = connect(source, target)?;
    repeating(say, || match ends.sink.standing()? {
        Standing::Absent => Err(Failure::Lasting("the target has no open import".into())),
        // An earlier attempt may have reached only some shards.
        Standing::Ended => ends.sink.end(),
        Standing::Open(_) => match last_round(&mut ends, say) {
            Err(Failure::Lasting(why)) if ends.is_target_full(&why) => {
                let shortage = full::shortage(&mut ends, &why).map_err(Failure::passing)?;
                Err(Failure::lasting(format!("{}, and run --finish again", shortage.advice)))
            }
            round => round.and_then(|()| ends.sink.end()),
        },
    })
}

fn last_round(ends: &mut Ends, say: &dyn Fn(&str)) -> Result<(), Failure> {
    let mut feed = Feed::listen(&mut ends.source)?;
    let (mut writes, losses) = (Writes::watch(&mut ends.source)?, ends.target.losses()?);
    ends.source.count_keys()?;
    let watched = Instant::now();
    let completed = match feed.refusal() {
        None => await_round(&mut *ends.sink, feed.origin, FINISH_SILENCE, || {
            check_quiet(&mut feed, &mut ends.source, &mut writes)
        })?,
        Some(_) => None,
    };
    std::thread::sleep(QUIET.saturating_sub(watched.elapsed()));
    check_quiet(&mut feed, &mut ends.source, &mut writes)?;
    let Standing::Open(mark) = ends.sink.standing()? else {
        return Err(Failure::Passing("the import was closed meanwhile".into()));
    };
    // The target's keys may be the better ones.
    if !mark.may_follow(feed.origin) {
        return Err(Failure::Lasting("the source has restarted or failed over since it was last followed, or is another one. If it has the right \
             keys, run `slotcast follow SOURCE URL --by-scan` first".into()));
    }
    let display = Progress::new(1);
    let mut copier = Copier::claim(ends, feed, mark, new_claim(), &display)?;
    match completed {
        Some(completed) if completed.claim == mark.claim => copier.inherit(&losses)?,
        _ => say("no running import has confirmed the target, so both sides are scanned"),
    }
    copier.round()?;
    let mut feed = copier.feed;
    check_quiet(&mut feed, &mut ends.source, &mut writes)
}

/// Expiry changes keys without a write, and a pop from an empty list is a write that changes none. So it takes both to refuse.
fn check_quiet(feed: &mut Feed, source: &mut Side, writes: &mut Writes) -> Result<(), Failure> {
    feed.poll(source)?;
    let may_have_changed = feed.changes.reports > 0 || feed.changes.groups || feed.refusal().is_some();
    // The slotcast node that counts a write may be out of reach. But a key that has changed and exists has not just expired, unless it
    // is a hash, whose fields may have.
    let is_written = source.is_slotcast()
        && source.types(&feed.changes.names.sample(PAGE))?.iter().any(|kind| kind != "hash");
    if is_written || may_have_changed && writes.have_come(source)? {
        return Err(Failure::Lasting(
            "the source still takes writes, which would be lost. Stop its writers and consumers, and run --finish again".into(),
        ));
    }
    Ok(())
}

/// Gives up what [`begin_at_redis`] has opened.
pub fn abort_at_redis(target: Nodes, say: &dyn Fn(&str)) -> Result<(), String> {
    let mut sink = IntoRedis::new(&Side::new("the target", target)?);
    repeating(say, || sink.abort()).map(|outcome| say(&outcome))
}
