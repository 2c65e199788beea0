//! Everything that is simulated, put together, and what orders do to it.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::Mutex;
use tokio::time::{sleep, sleep_until};

use crate::application::Application;
use crate::line::Line;
use crate::nodes::Nodes;
use crate::orders::{Order, Scenario};
use crate::world::{Mode, World};
use crate::{CACHES, KEYS};

/// Somebody changes a key so often.
const WRITES: Duration = Duration::from_millis(250);
/// Between two looks at a condition.
const POLL: Duration = Duration::from_millis(20);
/// The cluster is formed, and all caches have read all keys, within this.
const READY: Duration = Duration::from_secs(180);
/// When all is mended, everybody has so long to be right again before that is counted,
const REST: Duration = Duration::from_secs(3);
/// and slotcast's caches have so long at most.
const PATIENCE: Duration = Duration::from_secs(20);

/// How a scenario has ended.
#[derive(Clone, Copy, Debug)]
pub struct Outcome {
    /// How long slotcast's caches took to be right when all was mended; none: they are not.
    pub right_after: Option<Duration>,
    /// Of each kind: how many keys of how many caches are not read as the database has them.
    pub wrong: [usize; Mode::ALL.len()],
}

/// See the module's documentation.
pub struct Stage {
    /// What is known of all.
    pub world: Arc<World>,
    /// The cluster.
    pub nodes: Nodes,
    /// Each application's way to it.
    pub lines: Vec<Line>,
    /// What is in front of it.
    pub applications: Vec<Application>,
    /// A key is changed by one application at a time, as a database's lock sees to.
    turns: [Mutex<()>; KEYS],
    /// Whether keys are changed without an order.
    is_busy: AtomicBool,
    /// Whether a scenario is played.
    is_playing: AtomicBool,
}

impl Stage {
    /// Starts all of it, and waits until every cache has read every key.
    pub async fn open(server: &Path) -> Result<Arc<Stage>, String> {
        let (world, nodes) = (Arc::new(World::default()), Nodes::start(server)?);
        let (mut lines, mut applications) = (Vec::new(), Vec::new());
        for number in 0..CACHES {
            let line = Line::new(&nodes.addresses()).map_err(|error| error.to_string())?;
            let application = Application::start(number, line.addresses.clone(), world.clone());
            applications.push(application.map_err(|error| error.to_string())?);
            lines.push(line);
        }
        let (turns, is_busy, is_playing) = (Default::default(), true.into(), false.into());
        let stage = Stage { world, nodes, lines, applications, turns, is_busy, is_playing };
        let all_right = || Mode::ALL.iter().all(|mode| stage.world.wrong(*mode, Duration::ZERO) == 0);
        if !holds_within(READY, all_right).await {
            return Err(format!("the caches find no cluster within {} s", READY.as_secs()));
        }
        stage.world.count_anew();
        Ok(Arc::new(stage))
    }

    /// Changes a key now and then, for ever.
    pub async fn keep_writing(self: Arc<Self>, seed: u64) {
        let mut random = SmallRng::seed_from_u64(seed);
        loop {
            sleep(WRITES).await;
            let (cache, key) = (random.random_range(0..CACHES), random.random_range(0..KEYS));
            // Who stands still writes nothing, and a key that somebody else is at is left alone.
            let may = !self.applications[cache].stands_still() && self.turns[key].try_lock().is_ok();
            if may && self.is_busy.load(Ordering::Relaxed) {
                let stage = self.clone();
                tokio::spawn(async move { stage.write(cache, key).await });
            }
        }
    }

    /// An application changes a key: in the database first, and then it tells its caches.
    async fn write(&self, cache: usize, key: usize) {
        let _turn = self.turns[key].lock().await;
        if let Ok(version) = self.world.database.write(key).await {
            self.applications[cache].write(key, version).await;
        }
    }

    /// Does what it says.
    pub async fn obey(self: &Arc<Self>, order: &Order) {
        let applications = |who: &Range<usize>| self.applications[who.clone()].iter();
        match order {
            Order::Cut(cut, who) => self.lines[who.clone()].iter().for_each(|line| line.cut(*cut)),
            Order::Pause(who) => applications(who).for_each(|application| application.stand_still(true)),
            Order::Kill(who) => applications(who).for_each(Application::kill),
            Order::Mend(who) => {
                self.lines[who.clone()].iter().for_each(Line::mend);
                applications(who).for_each(|application| application.stand_still(false));
            }
            Order::KillLeader(shard) => {
                self.nodes.leaders().await[*shard].into_iter().for_each(|node| self.nodes.kill(node))
            }
            Order::PauseLeader(shard) => {
                self.nodes.leaders().await[*shard].into_iter().for_each(|node| self.nodes.pause(node))
            }
            Order::Revive => self.revive(),
            Order::Database(answers) => self.world.database.set_away(!answers),
            Order::Write(cache, key) => {
                let (stage, cache, key) = (self.clone(), *cache, *key);
                tokio::spawn(async move { stage.write(cache, key).await });
            }
            Order::MendAll => {
                self.lines.iter().for_each(Line::mend);
                self.applications.iter().for_each(|application| application.stand_still(false));
                self.world.database.set_away(false);
                self.revive();
            }
        }
    }

    fn revive(&self) {
        if let Err(error) = self.nodes.revive() {
            self.world.tell(format!("a node can't be started: {error}"));
        }
    }

    /// Plays a scenario to its end, and lets everybody come to rest. An error: another one is being played.
    pub async fn play(self: &Arc<Self>, scenario: &Scenario) -> Result<Outcome, &'static str> {
        if self.is_playing.swap(true, Ordering::AcqRel) {
            return Err("another scenario is being played");
        }
        self.world.count_anew();
        self.world.tell(format!("scenario {}: {}", scenario.name, scenario.about));
        let began = tokio::time::Instant::now();
        for (at, text, order) in scenario.steps() {
            sleep_until(began + at).await;
            self.world.tell(text);
            self.obey(&order).await;
        }
        self.is_busy.store(false, Ordering::Relaxed);
        let outcome = self.rest().await;
        self.is_busy.store(true, Ordering::Relaxed);
        self.is_playing.store(false, Ordering::Release);
        let verdict = match outcome.right_after {
            Some(took) => format!("slotcast's caches are right after {:.1} s", took.as_secs_f64()),
            None => format!("slotcast's caches are not right after {} s", PATIENCE.as_secs()),
        };
        self.world.tell(verdict);
        Ok(outcome)
    }

    async fn rest(&self) -> Outcome {
        let mended = self.world.now();
        // What is being written is written to its end.
        for turn in &self.turns {
            drop(turn.lock().await);
        }
        let written = self.world.now();
        let is_right = || self.world.wrong(Mode::Resuming, written) == 0;
        let right_after = holds_within(PATIENCE, is_right).await.then(|| self.world.now() - mended);
        sleep((mended + REST).saturating_sub(self.world.now())).await;
        Outcome { right_after, wrong: Mode::ALL.map(|mode| self.world.wrong(mode, written)) }
    }

    /// Whether a scenario is being played.
    pub fn is_playing(&self) -> bool {
        self.is_playing.load(Ordering::Acquire)
    }
}

/// Polls a condition.
async fn holds_within(limit: Duration, holds: impl Fn() -> bool) -> bool {
    tokio::time::timeout(limit, async {
        while !holds() {
            sleep(POLL).await;
        }
    })
    .await
    .is_ok()
}
