//! Streams as job queues. A consumer group's worker waits in XREADGROUP without a timeout, and acknowledges and deletes what it
//! gets. Every entry that was acknowledged is delivered once; one whose delivery was lost is still pending at the end.

use std::cell::{Cell, RefCell};
use std::time::Instant;

use futures::future::join_all;
use slotcast_wire::frame::Frame;

use crate::matrix::ledger::Jobs;
use crate::matrix::link::{Link, Outcome, elements, integer};
use crate::matrix::scene::{Case, number};

/// Lanes that have a stream.
const STREAMS: [usize; 2] = [0, 3];
/// A stream that is so long gets no more entries.
const BACKLOG: i64 = 24;

pub async fn run(case: Case) {
    join_all(STREAMS.map(|lane| serve(&case, lane))).await;
}

/// How many entries each stream has been given, and how many groups it has.
pub async fn audit(case: Case) -> Vec<i64> {
    let (mut link, mut figures) = (Link::new(&case), Vec::new());
    for key in STREAMS.map(|lane| case.scene.key(lane, "stream")) {
        let info = match link.insist(&key, &["EXISTS", &key]).await {
            Some(Frame::Integer(1)) => link.insist(&key, &["XINFO", "STREAM", &key]).await,
            _ => None,
        };
        let field = |name: &str| {
            let mut pairs = elements(info.as_ref()?).as_chunks::<2>().0.iter();
            integer(&pairs.find(|pair| pair[0].as_bytes() == Some(name.as_bytes()))?[1])
        };
        figures.extend(["entries-added", "groups"].map(|name| field(name).unwrap_or(0)));
    }
    figures
}

struct Stream<'a> {
    case: &'a Case,
    lane: usize,
    key: String,
    jobs: RefCell<Jobs>,
    /// Reads of unknown outcome, each of which may have left one entry pending.
    open: Cell<usize>,
    is_read: Cell<bool>,
}

async fn serve(case: &Case, lane: usize) {
    let (key, pulse) = (case.scene.key(lane, "stream"), case.pulse(format!("the worker of lane {lane}")));
    let mut link = Link::new(case).standing();
    link.insist(&key, &["XGROUP", "CREATE", &key, "group", "0", "MKSTREAM"]).await;
    let stream =
        Stream { case, lane, key, jobs: RefCell::default(), open: Cell::new(0), is_read: Cell::new(true) };
    let work = async {
        while case.goes_on() {
            let began = Instant::now();
            match stream.take(&mut link, &["BLOCK", "0"], ">").await {
                Some(true) => pulse.beat(began),
                Some(false) => case.fail("XREADGROUP without a timeout gives nothing"),
                None => case.scene.think(lane).await,
            }
        }
        stream.is_read.set(false);
    };
    tokio::join!(stream.produce(), work);
    while stream.take(&mut link, &[], ">").await != Some(false) && !case.has_hung() {}
    let (explained, mut pending) = (stream.open.get(), 0);
    while !case.has_hung() {
        match stream.take(&mut link, &[], "0").await {
            Some(true) => pending += 1,
            Some(false) => break,
            None => {}
        }
    }
    if pending > explained {
        case.fail(format!(
            "{pending} entries were pending and never delivered; failed reads explain {explained}"
        ));
    }
    case.check(&stream.key, stream.jobs.borrow().balance());
}

impl Stream<'_> {
    /// Goes on until the worker has ended, because only an entry wakes it.
    async fn produce(&self) {
        let (mut link, key) = (Link::new(self.case), &self.key);
        while self.is_read.get() {
            self.case.scene.think(self.lane).await;
            let length = link.call(key, &["XLEN", key]).await;
            if matches!(length, Outcome::Done(length) if integer(&length) < Some(BACKLOG)) {
                let job = self.jobs.borrow_mut().draw();
                let added =
                    link.call(key, &["XADD", key, "*", "job", &self.case.scene.value(self.lane, job)]).await;
                self.jobs.borrow_mut().pushed(job, &added);
            }
        }
    }

    /// Reads one entry behind `from`, and is done with it; whether there was one. `None`: the read has failed.
    async fn take(&self, link: &mut Link, options: &[&str], from: &str) -> Option<bool> {
        let key = &self.key;
        let read =
            [&["XREADGROUP", "GROUP", "group", "worker", "COUNT", "1"], options, &["STREAMS", key, from]];
        let reply = match link.call(key, &read.concat()).await {
            Outcome::Done(reply) => reply,
            failed => {
                self.open.set(self.open.get() + usize::from(failed == Outcome::Unknown));
                return None;
            }
        };
        let Some((id, job)) = first_entry(&reply) else { return Some(false) };
        self.case.check(key, self.jobs.borrow_mut().received(job));
        link.insist(key, &["XACK", key, "group", &id]).await;
        link.insist(key, &["XDEL", key, &id]).await;
        Some(true)
    }
}

/// The id and the job's number in `[[key, [[id, [field, value]]]]]`.
fn first_entry(reply: &Frame) -> Option<(String, Option<u64>)> {
    let entries = elements(elements(reply).first()?).get(1)?;
    let [id, fields] = elements(elements(entries).first()?) else { return None };
    let job = elements(fields).get(1).and_then(Frame::as_bytes).and_then(number);
    Some((String::from_utf8_lossy(id.as_bytes()?).into_owned(), job))
}
