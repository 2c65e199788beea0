//! The scripts that run on threads of their own: who is told BUSY, and whom SCRIPT KILL ends.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use slotcast_base::time::Millis;
use slotcast_command::error::{CommandError, Outcome};
use slotcast_command::script::source::is_function;
use slotcast_shard::script::running::Running;
use tokio::sync::{Notify, Semaphore};

/// Scripts of a cluster's node that run on threads of their own at once; further ones wait for their turn.
const MAX_RUNNING: usize = 32;
/// Who waits for one to end looks again after so long: the wake-up may have come just before it waited.
const LOOK_AGAIN: Duration = Duration::from_millis(5);

const UNKILLABLE: CommandError = CommandError::text(
    "UNKILLABLE Sorry the script already executed write commands against the dataset. You can either wait the script \
     termination or kill the server in a hard way using the SHUTDOWN NOSAVE command.",
);

/// See the module's documentation.
pub struct LongScripts {
    all: Mutex<Vec<Arc<Running>>>,
    /// How many they are, for who would rather take no lock.
    count: AtomicUsize,
    /// Leave to run one in a cluster.
    pub turns: Semaphore,
    /// Held while a single node's script runs in place. If two could go on at once, each might need the other's database.
    pub in_place: Mutex<()>,
    /// The total of their [claims](slotcast_shard::script::claim).
    pub claimed: Arc<AtomicI64>,
    released: Notify,
}

impl Default for LongScripts {
    fn default() -> Self {
        let (all, count, in_place, claimed, released) = Default::default();
        Self { all, count, turns: Semaphore::new(MAX_RUNNING), in_place, claimed, released }
    }
}

/// One of them, until this is dropped; then it is killed, if it still runs and can be.
pub struct Entered {
    scripts: Arc<LongScripts>,
    running: Arc<Running>,
}

impl LongScripts {
    /// One more.
    pub fn enter(self: &Arc<Self>, running: Running) -> Entered {
        let running = Arc::new(running);
        self.all.lock().push(running.clone());
        self.count.fetch_add(1, Relaxed);
        Entered { scripts: self.clone(), running }
    }

    /// Whether there are any.
    #[inline]
    pub fn are_any(&self) -> bool {
        self.count.load(Relaxed) > 0
    }

    /// The oldest of those that fit.
    pub fn find(&self, fits: impl Fn(&Running) -> bool) -> Option<Arc<Running>> {
        self.all.lock().iter().find(|running| fits(running)).cloned()
    }

    /// What a request is told that waits for one of those that fit, if that has run since before `then`.
    pub fn busy(&self, then: Millis, fits: impl Fn(&Running) -> bool) -> Option<CommandError> {
        let is_overdue =
            |running: &Running| running.resumed.load(Relaxed) <= then && !running.is_in_the_log();
        self.find(|running| is_overdue(running) && fits(running)).map(|running| busy(&running))
    }

    /// SCRIPT KILL and FUNCTION KILL end the oldest of their kind: younger ones may be about to end by themselves.
    pub fn kill(&self, of_functions: bool) -> Outcome {
        let lives = |running: &Running| !running.is_killed();
        match self.find(|running| lives(running) && is_function(running.request.0) == of_functions) {
            Some(running) if running.kill() => Ok(()),
            Some(_) => Err(UNKILLABLE),
            None => Err(self
                .busy(Millis::MAX, lives)
                .unwrap_or(CommandError::text("NOTBUSY No scripts in execution right now."))),
        }
    }

    /// Waits until one has ended, or so long at most; a moment, if there is none.
    pub async fn ended(&self, limit: Duration) {
        let ended = self.released.notified();
        let _ = tokio::time::timeout(if self.are_any() { limit } else { LOOK_AGAIN }, ended).await;
    }

    /// Waits until one may have given slots back.
    pub async fn released(&self) {
        let _ = tokio::time::timeout(LOOK_AGAIN, self.released.notified()).await;
    }
}

fn busy(running: &Running) -> CommandError {
    CommandError::text(match is_function(running.request.0) {
        true => "BUSY Redis is busy running a script. You can only call FUNCTION KILL or SHUTDOWN NOSAVE.",
        false => "BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.",
    })
}

impl Deref for Entered {
    type Target = Arc<Running>;

    fn deref(&self) -> &Arc<Running> {
        &self.running
    }
}

impl Drop for Entered {
    fn drop(&mut self) {
        self.running.kill();
        self.running.release();
        self.scripts.all.lock().retain(|other| !Arc::ptr_eq(other, &self.running));
        self.scripts.count.fetch_sub(1, Relaxed);
        self.scripts.released.notify_waiters();
    }
}
