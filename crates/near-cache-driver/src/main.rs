//! Runs the calls of the table of behaviour on the Rust near cache. `tests/near-caches/README.md` defines the JSON lines that it
//! reads and writes. A request that it does not understand ends the program.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::future::join_all;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use serde_json::{Value, json};
use slotcast_near_cache::cache::{NearCache, Source};
use slotcast_near_cache::content::Json;
use slotcast_near_cache::error::Error;
use slotcast_near_cache::events::{End, Event, Listener};
use slotcast_near_cache::failure::Failures;
use slotcast_near_cache::options::Options;
use slotcast_near_cache::policy::Policy;
use slotcast_near_cache::recovering::Sent;
use tokio::sync::{mpsc, watch};

/// Requests that have been read and not begun.
const MAX_REQUESTS: usize = 64;

type Subjects = RefCell<HashMap<String, Rc<Subject>>>;

/// Stands for one case's source.
#[derive(Default)]
struct Loader {
    loads: AtomicU64,
    held: AtomicU64,
    released: watch::Sender<bool>,
}

impl Loader {
    async fn load(self: Arc<Self>, call: Value) -> Result<Option<Json<Value>>, &'static str> {
        self.loads.fetch_add(1, Ordering::Relaxed);
        if call["held"] == true {
            self.held.fetch_add(1, Ordering::Relaxed);
            self.released.subscribe().wait_for(|released| *released).await.expect("the sender is in self");
        }
        match call.get("value") {
            None => Err("the source is down"),
            Some(Value::Null) => Ok(None),
            Some(value) => Ok(Some(Json(value.clone()))),
        }
    }
}

/// A cache under test, and what has been observed of it.
struct Subject {
    /// None once it is dropped.
    cache: RefCell<Option<NearCache>>,
    policy: Policy,
    loaders: RefCell<HashMap<String, Arc<Loader>>>,
    /// Only once the cache is dropped, because a cache with a listener is never idle.
    events: RefCell<Option<Listener>>,
    failures: RefCell<Failures>,
    dropped: Cell<u64>,
    errors: Cell<u64>,
}

impl Subject {
    async fn open(call: &Value) -> Result<Subject, Error> {
        let given = &call["options"];
        let policy = policy_of(given, &Policy { jitter: 0.0, refresh_at: 1.0, ..Policy::default() });
        let defaults = Options::new([format!("127.0.0.1:{}", call["port"])]);
        let prefixes = given["prefixes"].as_array().into_iter().flatten();
        let options = Options {
            max_staleness: seconds(&given["max_staleness"]).unwrap_or(defaults.max_staleness),
            timeout: seconds(&given["timeout"]).unwrap_or(defaults.timeout),
            max_entries: given["max_entries"].as_u64().map_or(defaults.max_entries, |most| most as usize),
            prefixes: prefixes.map(|prefix| text(prefix).to_owned().into()).collect(),
            policy: policy.clone(),
            ..defaults
        };
        let database = given["database"].as_u64().unwrap_or(0).try_into().expect("a database's number");
        let cache = NearCache::builder(options).database(database).connect().await?;
        Ok(Subject {
            events: RefCell::default(),
            failures: RefCell::new(cache.failures()),
            cache: RefCell::new(Some(cache)),
            policy,
            loaders: RefCell::default(),
            dropped: Cell::new(0),
            errors: Cell::new(0),
        })
    }

    async fn run(&self, call: &Value) -> Result<Value, Error> {
        let key = || text(&call["key"]);
        let loader = || self.loaders.borrow_mut().entry(text(&call["loader"]).into()).or_default().clone();
        let cache = || {
            let policy = policy_of(&call["policy"], &self.policy);
            self.cache.borrow().as_ref().expect("a cache that is not dropped").with(policy)
        };
        let value = match text(&call["op"]) {
            "get" => {
                let (bytes, source) = cache().read(key()).await?;
                return Ok(read(decode(bytes.as_deref())?, source));
            }
            "get_many" => {
                let keys = call["keys"].as_array().expect("a list of keys");
                let values = cache().mget(keys.iter().map(text)).await?;
                values.iter().map(|bytes| decode(bytes.as_deref())).collect::<Result<_, _>>()?
            }
            "load" => {
                let (value, source) = cache().read_or_load(key(), |_| loader().load(call.clone())).await?;
                return Ok(read(value.map_or(Value::Null, |value| value.0.clone()), source));
            }
            "set" => sent(cache().put(key(), Json(call["value"].clone())).await?),
            "delete" => sent(cache().remove(key()).await?),
            "scoped" => json!(String::from_utf8_lossy(&cache().scope(key()).key("member").await?)),
            "clear" => sent(cache().scope(key()).clear().await?),
            "close" => json!(cache().close().await),
            "drop" => json!(self.drop_cache()),
            "release" => json!(loader().released.send_replace(true)),
            "loads" => json!(loader().loads.load(Ordering::Relaxed)),
            "held" => json!(loader().held.load(Ordering::Relaxed)),
            "waiting" => json!(cache().stats().waiting),
            "dropped" => json!(self.count_dropped()),
            "errors" => json!(self.count_errors()),
            other => panic!("unknown call {other}"),
        };
        Ok(json!({ "value": value }))
    }

    fn drop_cache(&self) -> bool {
        self.count_dropped();
        let Some(cache) = self.cache.take() else { return false };
        self.events.replace(Some(cache.events()));
        true
    }

    fn count_dropped(&self) -> u64 {
        if let Some(cache) = &*self.cache.borrow() {
            self.dropped.set(cache.stats().recovery.dropped);
        }
        let mut events = self.events.borrow_mut();
        while let Some(event) = events.as_mut().and_then(|events| if_ready(events.next())) {
            if matches!(event, Event::Ended { end: End::Dropped, .. }) {
                self.dropped.update(|count| count + 1);
            }
        }
        self.dropped.get()
    }

    fn count_errors(&self) -> u64 {
        let mut failures = self.failures.borrow_mut();
        while if_ready(failures.next()).is_some() {
            self.errors.update(|count| count + 1);
        }
        self.errors.get()
    }
}

/// Without `unconstrained`, a channel looks empty once the task has used up its budget.
fn if_ready<T>(next: impl Future<Output = Option<T>>) -> Option<T> {
    tokio::task::unconstrained(next).now_or_never().flatten()
}

fn policy_of(given: &Value, defaults: &Policy) -> Policy {
    let time = |name: &str| seconds(&given[name]);
    Policy {
        ttl: time("ttl").unwrap_or(defaults.ttl),
        absent_ttl: time("absent_ttl").unwrap_or(defaults.absent_ttl),
        jitter: defaults.jitter,
        refresh_at: given["refresh_at"].as_f64().unwrap_or(defaults.refresh_at),
        stale_for: time("stale_for").unwrap_or(defaults.stale_for),
        soft_timeout: time("load_soft_timeout").or(time("soft_timeout")).unwrap_or(defaults.soft_timeout),
        lease: time("lease").unwrap_or(defaults.lease),
        hard_timeout: time("load_hard_timeout").unwrap_or(defaults.hard_timeout),
    }
}

fn seconds(value: &Value) -> Option<Duration> {
    value.as_f64().map(Duration::from_secs_f64)
}

fn text(value: &Value) -> &str {
    value.as_str().expect("a string")
}

/// A cached absence is the empty value.
fn decode(bytes: Option<&[u8]>) -> Result<Value, Error> {
    match bytes {
        None | Some([]) => Ok(Value::Null),
        Some(bytes) => serde_json::from_slice(bytes).map_err(|error| Error::Malformed(error.to_string())),
    }
}

fn read(value: Value, source: Source) -> Value {
    let source = match source {
        Source::Near => "near",
        Source::Cluster | Source::Bypass => "cluster",
        Source::Loader => "loader",
        Source::Stale => "stale",
    };
    json!({ "value": value, "source": source })
}

fn sent(sent: Sent) -> Value {
    json!(if sent == Sent::Now { "now" } else { "later" })
}

async fn run(subjects: &Subjects, name: &str, call: &Value) -> Result<Value, Error> {
    match text(&call["op"]) {
        "open" => {
            let subject = Subject::open(call).await?;
            subjects.borrow_mut().insert(name.to_owned(), Rc::new(subject));
        }
        "end" => drop(subjects.borrow_mut().remove(name)),
        _ => {
            let subject = subjects.borrow()[name].clone();
            return subject.run(call).await;
        }
    }
    Ok(json!({}))
}

async fn answer(subjects: &Subjects, line: String) {
    let request: Value = serde_json::from_str(&line).expect("a line of JSON");
    let calls = request["calls"].as_array().expect("a list of calls");
    let results = join_all(calls.iter().map(async |call| {
        let result = run(subjects, text(&request["cache"]), call).await;
        result.unwrap_or_else(|error| json!({ "error": error.to_string() }))
    }))
    .await;
    println!("{}", json!({ "id": request["id"], "results": results }));
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let (sender, mut lines) = mpsc::channel(MAX_REQUESTS);
    std::thread::spawn(move || {
        std::io::stdin().lines().map_while(Result::ok).try_for_each(|line| sender.blocking_send(line))
    });
    let subjects = Subjects::default();
    let mut answers = FuturesUnordered::new();
    loop {
        tokio::select! {
            line = lines.recv() => match line {
                Some(line) => answers.push(answer(&subjects, line)),
                None => return,
            },
            Some(()) = answers.next() => {}
        }
    }
}
