//! A near cache for Node in a real Node process (`cache.mjs`), whose reads go to the same judge as the Rust caches'.
//!
//! | from the process | to the process | meaning |
//! | --- | --- | --- |
//! | `ready` | `time NANOS` | Sets its clock, which then lags by the line's transit time, so no age is overstated. |
//! | `read KEY,BEGAN,SOURCE,VALUE ...` | | Reads that were answered; an absent key has no value. |
//! | `store HEX,NUMBER ...` | `stored true`, `stored false` | Its worker gives the source a batch. |
//! | `put acknowledged`, `put unknown` | `put HEX NUMBER` | It writes behind on request, one write at a time. |

use std::cell::{Cell, RefCell};
use std::path::Path;
use std::process::Stdio;
use std::rc::Rc;

use slotcast_verify::staleness::{From, Read};
use slotcast_verify::writes::Fate;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStdin, Command};
use tokio::sync::{Mutex, oneshot};

use crate::cached::{KEYS, name, number};
use crate::caches::{Route, Watch};
use crate::clock;
use crate::near::behind::QUEUES;
use crate::source::Source;

/// The campaign's end of the process's pipes.
pub struct NodeCache {
    /// Its number at the judge.
    number: usize,
    watch: Watch,
    source: Rc<RefCell<Source>>,
    input: Mutex<ChildStdin>,
    /// Who waits for the outcome of a write.
    writer: Cell<Option<oneshot::Sender<Fate>>>,
}

impl NodeCache {
    /// Starts the process with the package in `library`. It is killed when the child is dropped.
    pub fn start(
        number: usize,
        library: &Path,
        routes: &[Route],
        watch: Watch,
        source: Rc<RefCell<Source>>,
    ) -> Result<(NodeCache, Child), String> {
        let routes = Vec::from_iter(routes.iter().map(|(node, relay)| format!("{node}={relay}")));
        let names = Vec::from_iter((0..KEYS).map(|key| hex(&name(key))));
        let bound = watch.judge().bound(number).as_millis().to_string();
        let mut command = Command::new("node");
        command.args(["--input-type=module", "--eval", include_str!("cache.mjs"), "--"]).arg(library);
        command.args([&bound, QUEUES, &routes.join(","), &names.join(",")]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn().map_err(|error| format!("node cannot be run: {error}"))?;
        let input = Mutex::new(child.stdin.take().ok_or("node has no standard input")?);
        Ok((NodeCache { number, watch, source, input, writer: Cell::new(None) }, child))
    }

    /// Handles what the process says; returns why that ended.
    pub async fn listen(self: Rc<Self>, mut child: Child) -> String {
        let Some(output) = child.stdout.take() else { return "node has no standard output".into() };
        let mut lines = BufReader::new(output).lines();
        while let Ok(Some(line)) = lines.next_line().await {
            if self.handle(&line).await.is_none() {
                return format!("the Node process of cache {} printed {line:?}", self.number);
            }
        }
        format!("the Node process of cache {} has ended", self.number)
    }

    /// Has the process write behind.
    pub async fn put(&self, key: &[u8], number: u32) -> Fate {
        let (writer, outcome) = oneshot::channel();
        self.writer.set(Some(writer));
        self.say(format!("put {} {number}\n", hex(key))).await;
        outcome.await.unwrap_or(Fate::Unknown)
    }

    /// `None`: the line is not of the protocol.
    async fn handle(&self, line: &str) -> Option<()> {
        let (what, rest) = line.split_once(' ').unwrap_or((line, ""));
        match what {
            "ready" => self.say(format!("time {}\n", clock::now())).await,
            "read" => {
                for read in rest.split(' ') {
                    self.watch.judge().read(&parse_read(self.number, read)?);
                }
            }
            "store" => {
                let batch: Vec<_> = rest.split(' ').map(parse_row).collect::<Option<_>>()?;
                let is_stored = self.source.borrow_mut().store(batch);
                self.say(format!("stored {is_stored}\n")).await;
            }
            "put" => {
                let fate =
                    if rest == "acknowledged" { Fate::Acknowledged(clock::now()) } else { Fate::Unknown };
                let _ = self.writer.take()?.send(fate);
            }
            _ => return None,
        }
        Some(())
    }

    async fn say(&self, line: String) {
        // `listen` reports a process that has ended.
        let _ = self.input.lock().await.write_all(line.as_bytes()).await;
    }
}

fn parse_read(cache: usize, text: &str) -> Option<Read> {
    let mut fields = text.splitn(4, ',');
    let key = fields.next()?.parse().ok().filter(|key| *key < KEYS)?;
    let began = fields.next()?.parse().ok()?;
    let from = match fields.next()? {
        "near" => From::Near,
        "cluster" => From::Cluster,
        // This cache has no loader, and is not allowed to serve stale values.
        _ => return None,
    };
    let value = Some(fields.next()?.as_bytes()).filter(|value| !value.is_empty());
    Some(Read { cache, key, found: number(key, value).unwrap_or(u32::MAX), from, began, calm_since: None })
}

fn parse_row(text: &str) -> Option<(Vec<u8>, Option<u32>)> {
    let (key, value) = text.split_once(',')?;
    let byte = |at: usize| u8::from_str_radix(key.get(at..at + 2)?, 16).ok();
    Some(((0..key.len()).step_by(2).map(byte).collect::<Option<_>>()?, value.parse().ok()))
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
