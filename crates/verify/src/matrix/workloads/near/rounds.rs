//! The rounds of one client of the near caches: their pace, and when a call may fail.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::ptr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use slotcast_wire::slot::slot_of;
use tokio::time::sleep;

use crate::application::Cache;
use crate::application::calls::{Call, Failed, Reply, Served};
use crate::matrix::scene::{Case, GLANCE, Pulse};
use crate::matrix::setup::Event;
use crate::matrix::workloads::near::slow_loads::SlowLoads;

/// Between two rounds, unless clients hurry.
const PAUSE: Duration = Duration::from_millis(200);

/// By cache and slot.
pub type Loads = RefCell<HashMap<(*const Cache, u16), SlowLoads>>;

/// One client, whose keys are all in one slot.
pub struct Rounds<'a> {
    case: &'a Case,
    slow_loads: &'a Loads,
    pulse: Rc<Pulse>,
    began: Instant,
    /// Whether a call of this round has failed, or was served without the cluster.
    is_spoiled: Cell<bool>,
    /// When the last round began that was completed.
    completed: Instant,
}

impl<'a> Rounds<'a> {
    pub fn new(case: &'a Case, slow_loads: &'a Loads, name: &str) -> Rounds<'a> {
        let (pulse, now) = (case.pulse(name.into()), Instant::now());
        Rounds { case, slow_loads, pulse, began: now, is_spoiled: Cell::new(false), completed: now }
    }

    /// Pauses; whether another round begins.
    pub async fn begin(&mut self) -> bool {
        sleep(if Instant::now() < self.case.scene.rush.get() { GLANCE } else { PAUSE }).await;
        self.began = Instant::now();
        self.is_spoiled.set(false);
        self.case.goes_on()
    }

    /// The round counts as progress, unless it is spoiled.
    pub fn complete(&mut self) {
        if !self.is_spoiled.get() {
            self.completed = self.began;
            self.pulse.beat(self.began);
        }
    }

    /// Whether the nodes are at rest and this client has got over the last event. A library may still wait to reconnect when
    /// the nodes are well again.
    pub fn is_calm(&self) -> bool {
        self.case.scene.is_calm_since(self.completed)
    }

    /// Makes a call, and fails the cell if nothing excuses its failure.
    pub async fn call(&self, cache: &Cache, key: &str, call: Call<'_>) -> Result<Reply, Failed> {
        let (began, is_load) = (Instant::now(), matches!(call, Call::Load(_)));
        let place = (ptr::from_ref(cache), slot_of(key.as_bytes()));
        if is_load {
            self.slow_loads.borrow_mut().entry(place).or_default().begin(began);
        }
        let result = cache.call(key, call).await;
        if is_load {
            self.slow_loads.borrow_mut().entry(place).or_default().end(began, Instant::now());
        }
        let why = match &result {
            Ok(reply) if reply.served != Served::Degraded => return result,
            Ok(_) => "it is served without the cluster",
            Err(failed) => &failed.why,
        };
        self.is_spoiled.set(true);
        if result.is_ok()
            && self.slow_loads.borrow_mut().entry(place).or_default().explain(began, Instant::now())
        {
            return result;
        }
        // In these no node ends. A library cannot tell a connection that a stopping node closes from one that breaks.
        if self.is_calm() || matches!(self.case.scene.setup.event, Event::Add | Event::Reshard) {
            self.case.fail(format!("{key}: {why}"));
        }
        result
    }
}
