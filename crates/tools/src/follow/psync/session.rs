//! Starts the threads of one session, and shows their progress until one of them ends it.

use std::convert::Infallible;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::{Builder, Scope};
use std::time::{Duration, Instant};

use crate::follow::progress::Unit;
use crate::follow::psync::batcher::{Batcher, Pending};
use crate::follow::psync::position::Point;
use crate::follow::psync::resume::Plan;
use crate::follow::psync::state::{End, Import, Session, TICK};
use crate::follow::psync::{link, replay, sender, watch};
use crate::follow::rewrite::Rewriter;
use crate::follow::room::shortage;
use crate::follow::target::{Importer, Phase};

/// Sending threads of all masters together. Up to this number, each master has one for each shard.
const MAX_SENDERS: usize = 128;
/// A target that is so close has caught up.
const CAUGHT_UP_MS: u64 = 1000;

/// Runs a session to its end, for shards with these stored positions. Returns whether the target has caught up in it.
pub fn run(
    import: &Import<'_>,
    session: &Arc<Session>,
    target: &Importer,
    rewriter: &Rewriter,
    stored: &[Vec<u8>],
    plan: Plan,
) -> bool {
    // These are not joined: they may be waiting for a frozen node, and they write nothing.
    for watch in [watch::sample, watch::locate] {
        let watched = session.clone();
        if let Err(error) = Builder::new().spawn(move || watch(&watched)) {
            session.end(End::Failed(no_thread(&error)));
        }
    }
    let senders = (MAX_SENDERS / import.source.masters().len()).min(stored.len()).max(1);
    std::thread::scope(|scope| {
        for first in 0..senders {
            let own = stored.iter().cloned().enumerate().skip(first).step_by(senders).collect();
            let target = target.clone();
            spawn(scope, session, move || sender::send(import, session, target, own));
        }
        spawn(scope, session, move || {
            let mut pending = Pending::new(&session.outbox, stored.len());
            let receive = |from| spawn(scope, session, move || link::receive(import, session, from));
            let starts = match plan {
                Plan::Resume(points) => {
                    receive(span(&points));
                    points
                }
                Plan::Copy(_) => {
                    let _permit = session.wait_for(|| import.copies.try_take())?;
                    receive(None);
                    vec![replay::copy(import, session, rewriter, &mut pending)?; stored.len()]
                }
            };
            replay::follow(import, session, Batcher::new(pending, rewriter, starts).ok_or(End::Over)?)
        });
        show(import, session)
    })
}

/// The lowest point with the highest reach: what a master needs in order to serve all shards. All of it counts as writes, since only a
/// new session can take a shard back to a failover.
fn span(points: &[Point]) -> Option<Point> {
    let reach = points.iter().map(|point| point.reach).max()?;
    Some(Point { reach, last_write: reach, ..points.iter().min_by_key(|point| point.offset)?.clone() })
}

/// However the work ends, the session ends with it. Otherwise heartbeats would go on for a stream that stands still.
fn spawn<'a>(
    scope: &'a Scope<'a, '_>,
    session: &'a Session,
    work: impl FnOnce() -> Result<Infallible, End> + Send + 'a,
) {
    let spawned = Builder::new().spawn_scoped(scope, || match catch_unwind(AssertUnwindSafe(work)) {
        Ok(Err(end)) => session.end(end),
        Err(_) => session.end(End::Failed("a thread of the tool has panicked".into())),
    });
    if let Err(error) = spawned {
        session.end(End::Failed(no_thread(&error)));
    }
}

fn no_thread(error: &std::io::Error) -> String {
    format!("a thread cannot be started: {error}")
}

fn show(import: &Import<'_>, session: &Session) -> bool {
    let (name, mut has_caught_up) = (&session.master.name, false);
    loop {
        // When another master stops the tool, one that is unreachable may never send again what is in its spool.
        let is_unreachable = session.upstream.lock().trouble.is_some();
        if import.stop.load(Relaxed) || (import.is_stopped() && (!is_unreachable || session.drain())) {
            session.end(End::Over);
        }
        let progress = sender::progress(session);
        if session.check().is_err() {
            return has_caught_up;
        }
        let trouble = {
            let upstream = session.upstream.lock();
            let silent = |_| format!("the source {} does not answer", upstream.address);
            upstream.trouble.clone().or_else(|| upstream.lag.silence(Instant::now()).map(silent))
        };
        match (progress.phase, trouble) {
            _ if import.full.is_current(Instant::now()) => import.progress.waiting(name, shortage::WAITING),
            (Phase::Copying, _) => import.progress.copying(name, progress.done, progress.total, Unit::Keys),
            (Phase::Following, Some(why)) => import.progress.waiting(name, &why),
            (Phase::Following, None) => {
                has_caught_up |= progress.lag_ms < CAUGHT_UP_MS;
                import.progress.following(name, Duration::from_millis(progress.lag_ms));
            }
        }
        std::thread::sleep(TICK);
    }
}
