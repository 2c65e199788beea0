//! The fault `late`: a write behind fails or is dropped, a later write of its key is acknowledged and stored, and only then does
//! the first one get its chance to arrive. The [`Source`] judges what the campaign's workers bring.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use futures::future::try_join_all;
use slotcast_verify::writes::Fate;
use tokio::time::{sleep, timeout};

use crate::application::calls::{Call, Notice, Observer, Port, Settings};
use crate::application::{Application, Cache, Language, fate};
use crate::clock;
use crate::near::behind::QUEUES;
use crate::near::relay::{LINGER, Mode, Relays};
use crate::source::Source;

/// What the abandoned write's value begins with. The value is still its number.
const MARKER: &str = "000000000000000000000000";
/// Keys that two processes first write in quick succession: a fence that refuses too much loses the second write.
const HANDOVERS: usize = 6;
/// Between two attempts, or two looks at the source.
const GLANCE: Duration = Duration::from_millis(50);
/// For one scenario. After a restore, a queue may be without a worker for 30 seconds.
const PATIENCE: Duration = Duration::from_secs(90);

/// One way to abandon a write.
#[derive(Clone, Copy)]
struct Scenario {
    /// Part of its keys' names, so that the report names it.
    name: &'static str,
    language: Language,
    obstacle: Mode,
    /// Whether the caller drops the future once the request has left, instead of waiting for the error.
    is_dropped: bool,
    /// Whether the same cache makes the later write, instead of one in the other language's process.
    overwrites_itself: bool,
}

const fn scenario(name: &'static str, language: Language, obstacle: Mode) -> Scenario {
    Scenario { name, language, obstacle, is_dropped: false, overwrites_itself: false }
}

const SCENARIOS: [Scenario; 8] = [
    scenario("node-cut", Language::Node, Mode::Cut),
    scenario("node-unanswered", Language::Node, Mode::LoseReply(MARKER)),
    scenario("node-held", Language::Node, Mode::Hold(MARKER)),
    scenario("rust-cut", Language::Rust, Mode::Cut),
    scenario("rust-unanswered", Language::Rust, Mode::LoseReply(MARKER)),
    scenario("rust-held", Language::Rust, Mode::Hold(MARKER)),
    Scenario { is_dropped: true, ..scenario("rust-dropped", Language::Rust, Mode::Hold(MARKER)) },
    Scenario { overwrites_itself: true, ..scenario("rust-itself", Language::Rust, Mode::Hold(MARKER)) },
];

/// Plays all scenarios at once, each with a cache and relays of its own.
pub async fn abandon_writes(
    nodes: &[SocketAddr],
    library: &Path,
    source: &RefCell<Source>,
) -> Result<(), String> {
    let observer: Observer = Rc::new(|notice| {
        if let Notice::Ended(why) = notice {
            println!("{why}");
        }
    });
    let settings = Settings {
        port: Port::Cluster,
        seeds: nodes.to_vec(),
        routes: Vec::new(),
        user: None,
        database: 0,
        max_staleness: Duration::from_secs(2),
        queues: QUEUES.into(),
        has_worker: false,
    };
    let rust = Application::start(Language::Rust, library, observer.clone())?;
    let node = Application::start(Language::Node, library, observer)?;
    let (rust_rival, node_rival) = (rust.open(&settings).await?, node.open(&settings).await?);
    let races = SCENARIOS.map(async |scenario| {
        let (application, rival) = match scenario.language {
            Language::Rust => (&rust, &node_rival),
            Language::Node => (&node, &rust_rival),
        };
        let relays = Relays::start(nodes).await.map_err(|error| format!("no relay: {error}"))?;
        let cache =
            &application.open(&Settings { routes: relays.routes.clone(), ..settings.clone() }).await?;
        let rival = if scenario.overwrites_itself { cache } else { rival };
        let played = timeout(PATIENCE, Race { scenario, relays, cache, rival, source }.run()).await;
        played
            .unwrap_or(Err("its writes are not served, or not stored"))
            .map_err(|why| format!("{}: {why}", scenario.name))
    });
    try_join_all(races).await.map(drop)
}

/// A scenario under way.
struct Race<'a> {
    scenario: Scenario,
    relays: Relays,
    /// It abandons a write.
    cache: &'a Cache,
    /// It makes the later one.
    rival: &'a Cache,
    source: &'a RefCell<Source>,
}

impl Race<'_> {
    async fn run(self) -> Result<(), &'static str> {
        // The hash tag puts all keys that begin so into one queue.
        let key = format!("{{{}:{}}}", self.scenario.name, clock::now() / 1_000_000);
        let mut writers = [self.cache, self.rival];
        for handover in 0..HANDOVERS {
            for writer in writers {
                self.insist(writer, &format!("{key}handover:{handover}")).await;
            }
            writers.reverse();
        }
        self.insist(self.cache, &key).await;
        self.abandon(&key).await?;
        self.insist(self.rival, &key).await;
        self.until_stored(&key).await;
        self.relays.set(Mode::Open);
        sleep(LINGER).await;
        // This follows the abandoned write through the client and the queue, so by then the source has seen whatever came of it.
        let last = format!("{key}last");
        self.insist(self.cache, &last).await;
        self.until_stored(&last).await;
        Ok(())
    }

    async fn abandon(&self, key: &str) -> Result<(), &'static str> {
        self.relays.set(self.scenario.obstacle);
        // So that a cache which is cut off knows it, and the write stays in its process.
        sleep(GLANCE).await;
        let value = format!("{MARKER}{}", self.source.borrow_mut().begin(key.as_bytes()));
        let fate = tokio::select! {
            result = self.cache.call(key, Call::WriteBehind(&value)) => fate(&result),
            () = self.relays.trapped(), if self.scenario.is_dropped => Fate::Unknown,
        };
        self.source.borrow_mut().end(key.as_bytes(), fate);
        match (fate, self.scenario.obstacle) {
            (Fate::Acknowledged(_), _) => Err("a write that got no reply was acknowledged"),
            (_, Mode::Cut) => Ok(()),
            _ => timeout(LINGER, self.relays.trapped())
                .await
                .map_err(|_| "the write has not reached the relay"),
        }
    }

    /// Writes a key until a write is acknowledged.
    async fn insist(&self, cache: &Cache, key: &str) {
        loop {
            let value = self.source.borrow_mut().begin(key.as_bytes()).to_string();
            let result = cache.call(key, Call::WriteBehind(&value)).await;
            self.source.borrow_mut().end(key.as_bytes(), fate(&result));
            if result.is_ok() {
                return;
            }
            sleep(GLANCE).await;
        }
    }

    async fn until_stored(&self, key: &str) {
        while self.source.borrow().missing().any(|(missing, _)| missing == key.as_bytes()) {
            sleep(GLANCE).await;
        }
    }
}
