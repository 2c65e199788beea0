//! Lists as job queues. Workers wait in BRPOP without a timeout, as Sidekiq's and Celery's do. Every job that was
//! acknowledged reaches exactly one of them.

use std::cell::{Cell, RefCell};
use std::time::Instant;

use futures::future::join_all;
use slotcast_wire::frame::Frame;

use crate::connection::request;
use crate::matrix::ledger::Jobs;
use crate::matrix::link::{Link, Outcome, elements, integer};
use crate::matrix::scene::{Case, LANES, number, value};
use crate::matrix::setup::State;

/// Workers of a lane. Each has a list of its own, so that none depends on fairness, and all share a further one.
const WORKERS: usize = 2;
/// A list that is so long gets no more jobs.
const BACKLOG: i64 = 8;
/// In the burst, so many workers each pop one job of so many bytes.
const CROWD: (usize, usize) = (64, 1 << 20);

pub async fn run(case: Case) {
    join_all((0..LANES).map(|lane| serve(&case, lane))).await;
}

struct Lane<'a> {
    case: &'a Case,
    lane: usize,
    /// The workers' own lists, and the shared one.
    lists: Vec<String>,
    jobs: RefCell<Jobs>,
    working: Cell<usize>,
}

impl Lane<'_> {
    fn new<'a>(case: &'a Case, lane: usize, name: &str) -> Lane<'a> {
        let lists = (0..=WORKERS).map(|list| case.scene.key(lane, &format!("{name}:{list}"))).collect();
        Lane { case, lane, lists, jobs: RefCell::default(), working: Cell::new(WORKERS) }
    }

    /// Goes on until the workers have ended, because only a job wakes them.
    async fn produce(&self) {
        let (mut link, mut lengths) = (Link::new(self.case).elsewhere(self.lane % 2), [0; WORKERS + 1]);
        while self.working.get() > 0 {
            for (list, length) in self.lists.iter().zip(&mut lengths) {
                let outcome = match *length < BACKLOG {
                    true => self.push(&mut link, list, |job| self.case.scene.value(self.lane, job)).await,
                    false => link.call(list, &["LLEN", list]).await,
                };
                if let Outcome::Done(reply) = outcome {
                    *length = integer(&reply).unwrap_or(0);
                }
                self.case.scene.think(self.lane).await;
            }
        }
    }

    async fn push(&self, link: &mut Link, list: &str, value: impl Fn(u64) -> String) -> Outcome {
        let job = self.jobs.borrow_mut().draw();
        let outcome = link.call(list, &["LPUSH", list, &value(job)]).await;
        self.jobs.borrow_mut().pushed(job, &outcome);
        outcome
    }

    async fn work(&self, worker: usize) {
        let pulse = self.case.pulse(format!("worker {worker} of lane {}", self.lane));
        let (mut link, own) = (Link::new(self.case).standing(), &self.lists[worker]);
        while self.case.goes_on() {
            let began = Instant::now();
            match link.call(own, &["BRPOP", own, &self.lists[WORKERS], "0"]).await {
                Outcome::Done(reply) => {
                    self.took(&Outcome::Done(elements(&reply).get(1).cloned().unwrap_or(Frame::Null)));
                    pulse.beat(began);
                }
                failed => {
                    self.took(&failed);
                    self.case.scene.think(self.lane).await;
                }
            }
        }
        self.working.set(self.working.get() - 1);
    }

    fn took(&self, outcome: &Outcome) {
        let mut jobs = self.jobs.borrow_mut();
        match outcome {
            Outcome::Done(job) => {
                self.case.check(&self.lists[0], jobs.received(job.as_bytes().and_then(number)))
            }
            Outcome::Unknown => jobs.may_have_lost_one(),
            Outcome::Refused => {}
        }
    }

    /// Empties the lists, and gives the verdict.
    async fn close(&self) {
        let mut link = Link::new(self.case);
        for list in &self.lists {
            loop {
                match link.call(list, &["RPOP", list]).await {
                    Outcome::Done(Frame::Null) => break,
                    _ if self.case.has_hung() => return,
                    outcome => self.took(&outcome),
                }
            }
        }
        self.case.check(&self.lists[0], self.jobs.borrow().balance());
    }
}

async fn serve(case: &Case, lane: usize) {
    let lane = Lane::new(case, lane, "queue");
    tokio::join!(lane.produce(), join_all((0..WORKERS).map(|worker| lane.work(worker))));
    lane.close().await;
}

/// Many workers pop a large job each at the same moment.
pub async fn burst(case: Case) {
    if !case.scene.setup.has(State::Huge) || case.scene.setup.has(State::Full) {
        return;
    }
    let (lane, (workers, bytes)) = (Lane::new(&case, 0, "batch"), CROWD);
    let list = &lane.lists[0];
    let mut links: Vec<Link> = (0..workers).map(|_| Link::new(&case)).collect();
    for link in &mut links {
        link.insist(list, &["LLEN", list]).await;
        lane.push(link, list, |job| value(job, bytes)).await;
    }
    // Each replica may keep the replies until they are delivered, and the clients' node buffers them.
    case.scene.buffered.borrow_mut().iter_mut().for_each(|buffered| *buffered += 2 * workers * bytes);
    let pop = [request(&["RPOP", list])];
    for outcome in join_all(links.iter_mut().map(|link| link.send(&pop))).await.iter().flatten() {
        if *outcome != Outcome::Done(Frame::Null) {
            lane.took(outcome);
        }
    }
    lane.close().await;
}
