//! Two near caches of one language, as in two instances of an application. They read, write, load and write behind.

mod checks;
mod clients;
mod rounds;
mod slow_loads;

use std::cell::RefCell;
use std::rc::Rc;

use slotcast_wire::slot::slot_of;
use tokio::task::JoinSet;

use crate::application::calls::{Notice, Observer, Port, Settings};
use crate::application::{Application, Cache, Language};
use crate::matrix::balancer;
use crate::matrix::scene::{Case, DATABASE, LANE_SLOTS, LANES, NEAR_PREFIX, USER};
use crate::matrix::setup::{State, Way};
use crate::matrix::workloads::near::checks::BOUND;
use crate::matrix::workloads::near::clients::Clients;
use crate::node::{sentinel_address, standalone_address};
use crate::source::Source;

/// Write-behind queues of a name. A key waits in the one whose number is its slot modulo this.
const QUEUES: u16 = 16;

pub async fn run(case: Case, language: Language) {
    case.check("the caches do not start", work(&case, language).await);
}

async fn work(case: &Case, language: Language) -> Result<(), String> {
    let starting = case.pulse("the start of the caches".into());
    let (source, mut balancers) = (Rc::default(), JoinSet::new());
    let application = Application::start(language, &case.scene.node_library, observer(case, &source))?;
    let mut open = async |offset| -> Result<Cache, String> {
        application.open(&settings(case, language, offset, &mut balancers).await?).await
    };
    let caches = [open(0).await?, open(1).await?];
    let clients = Clients { case, language, caches, slow_loads: RefCell::default() };
    drop(starting);
    tokio::join!(
        clients.follow_changes(0),
        clients.follow_changes(LANES - 1),
        clients.read_own_writes(),
        clients.load(),
        clients.write_behind(&source),
    );
    Ok(())
}

fn observer(case: &Case, source: &Rc<RefCell<Source>>) -> Observer {
    let (case, source) = (case.clone(), source.clone());
    Rc::new(move |notice| match notice {
        Notice::Stored(key, value) => {
            source.borrow_mut().store([(key.into_bytes(), value.and_then(|text| text.parse().ok()))]);
        }
        Notice::Failure(_) if case.scene.has_failure() => {}
        Notice::Failure(why) => case.fail(format!("a cache reports: {why}")),
        Notice::Ended(why) => case.hangs(why),
    })
}

/// The first cache comes in by the run's way, and runs the worker. At the standalone ports, the second prefers the next node.
async fn settings(
    case: &Case,
    language: Language,
    offset: usize,
    balancers: &mut JoinSet<()>,
) -> Result<Settings, String> {
    let scene = &case.scene;
    let (port, seeds) = match scene.setup.way {
        Way::Single | Way::Journal if offset == 0 => {
            (Port::Standalone, vec![standalone_address(scene.nodes[0])])
        }
        Way::Single | Way::Journal => (Port::Standalone, scene.nodes.clone()),
        Way::Cluster => (Port::Cluster, scene.nodes.clone()),
        Way::Sentinel if language == Language::Node && offset == 0 => {
            (Port::Sentinel, scene.nodes.iter().copied().map(sentinel_address).collect())
        }
        _ => {
            let address = balancer::start(scene.clone(), offset, balancers).await;
            (Port::Standalone, vec![address.map_err(|error| format!("no load balancer: {error}"))?])
        }
    };
    // The queue of the first lane's keys lies in that lane's slots, which every event concerns.
    let queue = slot_of(scene.tagged(0, "").as_bytes()) % QUEUES;
    let mut names = (0..u32::MAX).map(|number| format!("{NEAR_PREFIX}{language:?}{number}"));
    let queues = names.find(|name| LANE_SLOTS[0].contains(&slot_of(format!("{name}:{queue}").as_bytes())));
    Ok(Settings {
        port,
        seeds,
        routes: Vec::new(),
        user: scene.setup.has(State::User).then_some(USER),
        database: if scene.setup.has(State::Db) { DATABASE } else { 0 },
        max_staleness: BOUND,
        queues: queues.unwrap_or_default(),
        has_worker: offset == 0,
    })
}
