//! The matrix's rows. A workload keeps clients busy until its [`Case`] is over, and fails it if a reply, or what is left at
//! the end, cannot be explained. Errors, closed connections and hangs are judged for it by its links and pulses.

mod counters;
mod documents;
mod fills;
mod filters;
mod near;
mod pipelines;
mod pubsub;
mod queues;
mod streams;
mod sums;
mod tracking;
mod transfers;
mod walks;

use futures::FutureExt;
use futures::future::LocalBoxFuture;

use crate::application::Language;
use crate::matrix::scene::Case;
use crate::matrix::setup::{Event, Setup, State, Way};
use crate::matrix::workloads::transfers::Database;

type Start = fn(Case) -> LocalBoxFuture<'static, ()>;

/// One row.
#[derive(Clone, Copy)]
pub struct Workload {
    pub name: &'static str,
    pub run: Start,
    /// A part that would starve the other workloads, and so runs alone, before them.
    pub burst: Option<Start>,
    /// Checks that its keys are those of one moment, and gives figures of them that begin at 0 and never fall.
    pub audit: fn(Case) -> LocalBoxFuture<'static, Vec<i64>>,
    /// Whether the product offers the feature there.
    pub suits: fn(&Setup) -> bool,
    /// Whether it runs a Node process.
    pub needs_node: bool,
}

const fn row(name: &'static str, run: Start) -> Workload {
    Workload {
        name,
        run,
        burst: None,
        audit: |_| async { Vec::new() }.boxed_local(),
        suits: |_| true,
        needs_node: false,
    }
}

/// All rows.
pub static WORKLOADS: [Workload; 15] = [
    Workload {
        audit: |case| counters::audit(case).boxed_local(),
        ..row("counters", |case| counters::run(case).boxed_local())
    },
    row("fills", |case| fills::run(case).boxed_local()),
    Workload {
        audit: |case| sums::audit(case).boxed_local(),
        ..row("sums", |case| sums::run(case).boxed_local())
    },
    Workload {
        audit: |case| transfers::audit(case, Database::Shared).boxed_local(),
        suits: |setup| setup.way != Way::Cluster,
        ..row("transfers", |case| transfers::run(case, Database::Shared).boxed_local())
    },
    Workload {
        audit: |case| transfers::audit(case, Database::Numbered).boxed_local(),
        // With `db` all workloads use a numbered database, and before an upgrade several shards have none.
        suits: |setup| {
            let is_divided = setup.has(State::Shards) && !setup.has(State::Db);
            is_divided && setup.way != Way::Cluster && setup.event != Event::Upgrade
        },
        ..row("numbered", |case| transfers::run(case, Database::Numbered).boxed_local())
    },
    Workload {
        burst: Some(|case| queues::burst(case).boxed_local()),
        ..row("queues", |case| queues::run(case).boxed_local())
    },
    Workload {
        audit: |case| streams::audit(case).boxed_local(),
        ..row("streams", |case| streams::run(case).boxed_local())
    },
    Workload {
        audit: |case| documents::audit(case).boxed_local(),
        ..row("documents", |case| documents::run(case).boxed_local())
    },
    Workload {
        audit: |case| filters::audit(case).boxed_local(),
        ..row("filters", |case| filters::run(case).boxed_local())
    },
    row("pubsub", |case| pubsub::run(case).boxed_local()),
    row("tracking", |case| tracking::run(case).boxed_local()),
    Workload {
        audit: |case| walks::audit(case).boxed_local(),
        // Its script writes with all slots reserved, so while no disk takes that entry, every read depends on it.
        suits: |setup| setup.event.disk_fault().is_none() || setup.way == Way::Cluster,
        ..row("walks", |case| walks::run(case).boxed_local())
    },
    Workload {
        burst: Some(|case| pipelines::burst(case).boxed_local()),
        ..row("pipelines", |case| pipelines::run(case).boxed_local())
    },
    row("rustcache", |case| near::run(case, Language::Rust).boxed_local()),
    Workload { needs_node: true, ..row("nodecache", |case| near::run(case, Language::Node).boxed_local()) },
];
