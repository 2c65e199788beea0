//! Near caches for Node in a real Node process (`host.mjs`), which does what the lines on its standard input say.
//!
//! | line | meaning |
//! | --- | --- |
//! | `ID open PORT SEEDS ROUTES USER BOUND QUEUES WORKER` | Makes a cache, whose number is `ID`. |
//! | `ID CALL CACHE KEY VALUE` | A [`Call`]. Several may be under way. |
//! | `SERVED ID VALUE`, `failed ID WHY` | The process answers either. |
//! | `stored KEY VALUE`, `failure - WHY` | The process gives a [`Notice`]. |
//!
//! An empty field stands for none.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::path::Path;
use std::process::Stdio;
use std::rc::Rc;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::sync::{Mutex, oneshot};
use tokio::task::JoinSet;

use crate::application::calls::{Call, Failed, LOADING, Notice, Observer, Reply, Served, Settings};

const ENDED: &str = "the Node process has ended";

/// The callers that wait, by the ids of their lines.
type Callers = Rc<RefCell<HashMap<u64, oneshot::Sender<Result<Reply, Failed>>>>>;

/// The process, which is killed when this is dropped.
pub struct NodeHost {
    input: Mutex<ChildStdin>,
    callers: Callers,
    next_id: Cell<u64>,
    _listener: JoinSet<()>,
}

/// Why this machine cannot run the package in `library`.
pub async fn obstacle(library: &Path) -> Option<String> {
    if Command::new("node").arg("--version").output().await.is_err() {
        return Some("node is missing".into());
    }
    (!library.join("node_modules").is_dir()).then(|| format!("{} has no node_modules", library.display()))
}

impl NodeHost {
    pub fn start(library: &Path, observer: Observer) -> Result<NodeHost, String> {
        let mut command = Command::new("node");
        command.args(["--input-type=module", "--eval", include_str!("host.mjs"), "--"]);
        command.arg(library).arg(LOADING.as_millis().to_string());
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn().map_err(|error| format!("node cannot be run: {error}"))?;
        let (input, output) = child.stdin.take().zip(child.stdout.take()).ok_or("node has no pipes")?;
        let (callers, mut listener) = (Callers::default(), JoinSet::new());
        listener.spawn_local(listen(child, output, callers.clone(), observer));
        Ok(NodeHost { input: Mutex::new(input), callers, next_id: Cell::new(0), _listener: listener })
    }

    /// Makes a cache, and returns its number.
    pub async fn open(&self, settings: &Settings) -> Result<u64, String> {
        let Settings { port, seeds, routes, user, database, max_staleness, queues, has_worker } = settings;
        let seeds = Vec::from_iter(seeds.iter().map(ToString::to_string)).join(",");
        let routes = Vec::from_iter(routes.iter().map(|(node, at)| format!("{node}={at}"))).join(",");
        let (user, bound, number) = (user.unwrap_or_default(), max_staleness.as_millis(), self.next_id.get());
        let line = format!("open {port:?} {seeds} {routes} {user} {database} {bound} {queues} {has_worker}");
        self.ask(&line).await.map(|_| number).map_err(|failed| failed.why)
    }

    pub async fn call(&self, cache: u64, key: &str, call: Call<'_>) -> Result<Reply, Failed> {
        let (name, value) = match call {
            Call::Read => ("read", ""),
            Call::Load(value) => ("load", value),
            Call::Put(value) => ("put", value),
            Call::Remove => ("remove", ""),
            Call::WriteBehind(value) => ("behind", value),
        };
        self.ask(&format!("{name} {cache} {key} {value}")).await
    }

    async fn ask(&self, line: &str) -> Result<Reply, Failed> {
        let (id, (caller, answer)) = (self.next_id.replace(self.next_id.get() + 1), oneshot::channel());
        self.callers.borrow_mut().insert(id, caller);
        if self.input.lock().await.write_all(format!("{id} {line}\n").as_bytes()).await.is_err() {
            self.callers.borrow_mut().remove(&id);
        }
        answer.await.unwrap_or_else(|_| Err(Failed { why: ENDED.into(), is_certain: false }))
    }
}

async fn listen(mut child: Child, output: ChildStdout, callers: Callers, observer: Observer) {
    let mut lines = BufReader::new(output).lines();
    let why = loop {
        let Ok(Some(line)) = lines.next_line().await else { break ENDED.to_owned() };
        match parse(&line) {
            Some(Line::Answer(id, result)) => {
                if let Some(caller) = callers.borrow_mut().remove(&id) {
                    let _ = caller.send(result); // it may have stopped waiting
                }
            }
            Some(Line::Notice(notice)) => observer(notice),
            None => break format!("the Node process printed {line:?}"),
        }
    };
    observer(Notice::Ended(why));
    // Later callers then find the pipe closed.
    let _ = child.kill().await;
    callers.borrow_mut().clear();
}

enum Line {
    Answer(u64, Result<Reply, Failed>),
    Notice(Notice),
}

fn parse(line: &str) -> Option<Line> {
    let (kind, rest) = line.split_once(' ')?;
    let (subject, text) = rest.split_once(' ')?;
    let value = (!text.is_empty()).then(|| text.to_owned());
    let served = match kind {
        "stored" => return Some(Line::Notice(Notice::Stored(subject.into(), value))),
        "failure" => return Some(Line::Notice(Notice::Failure(text.into()))),
        "failed" => Err(Failed { why: text.into(), is_certain: false }),
        "near" => Ok(Served::Near),
        "cluster" | "loader" | "now" => Ok(Served::Cluster),
        "loaded" => Ok(Served::Loader),
        "stale" | "later" => Ok(Served::Degraded),
        _ => return None,
    };
    Some(Line::Answer(subject.parse().ok()?, served.map(|served| Reply { served, value })))
}
