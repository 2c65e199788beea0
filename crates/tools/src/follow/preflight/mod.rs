//! The checks before an import writes anything. They only read, on both sides.

pub mod commands;
mod cost;
pub mod findings;
mod fit;
mod libraries;
mod memory;
mod modules;
mod older_target;
mod replication;
mod room;
mod server;
mod streams;
mod types;

use std::path::Path;
use std::time::{Duration, Instant};

use indicatif::HumanCount;

use crate::client::connection::PATIENCE;
use crate::client::target::Target;
use crate::follow::preflight::findings::Findings;
use crate::follow::preflight::server::{Server, sum};
use crate::follow::shards::Shards;
use crate::follow::source::Source;
use crate::follow::target::ImportError;

/// How long the search for keys of other types may delay an import.
const SEARCH_TIME: Duration = Duration::from_secs(5);
/// How long the sample for the estimate of memory may delay it.
const SAMPLE_TIME: Duration = Duration::from_secs(4);
/// The positions that a shard keeps.
const MAX_MASTERS: usize = 256;

/// What the target has answered to IMPORT.
#[derive(Clone, Copy)]
pub enum Start<'a> {
    /// It has these shards, and no import.
    New(&'a Shards),
    /// It has an import, so only the way to the source is checked again.
    Resumed,
    /// It cannot import.
    Refused(&'a ImportError),
}

/// What is checked.
pub struct Preflight<'a> {
    /// Where the keys are.
    pub source: &'a Source,
    /// Where they go.
    pub target: &'a Target,
    /// The target's state.
    pub start: Start<'a>,
    /// `None`: the import is by scan, and needs nothing that PSYNC needs.
    pub spool_dir: Option<&'a Path>,
    /// Whether every key's type is checked, however long that takes.
    pub is_thorough: bool,
}

impl Preflight<'_> {
    /// Runs all checks.
    pub fn run(&self, findings: &mut Findings) {
        let mut masters = self.masters(findings);
        if let Some(folder) = self.spool_dir {
            self.check_replication(&mut masters, folder, findings);
        }
        if matches!(self.start, Start::Resumed) {
            return;
        }
        match (fit::leaders(self.target), self.start) {
            (Ok(leaders), _) if fit::overlap(&masters, &leaders) => {
                findings.refuse("the source and the target are the same server", "name the new one as URL");
            }
            (leaders, Start::Refused(error)) => fit::explain(error, &leaders.unwrap_or_default(), findings),
            (Err(why), _) => findings.refuse(&format!("the target: {why}"), "see `slotcast status URL`"),
            (Ok(mut leaders), Start::New(shards)) => {
                let needed = room::estimate(&masters, self.source.login(), Instant::now() + SAMPLE_TIME);
                libraries::check(&mut masters, &mut leaders, self.spool_dir.is_none(), findings);
                fit::check(&mut masters, &mut leaders, shards, findings);
                memory::check(&masters, self.target, shards.count(), &needed, findings);
                if shards.count() > 1 && !self.source.is_cluster() && self.spool_dir.is_some() {
                    fit::check_keys_together(&masters, findings);
                }
                if let Some(leader) = leaders.first_mut().filter(|_| self.spool_dir.is_some()) {
                    older_target::check(&masters, leader, findings);
                }
            }
            (Ok(_), Start::Resumed) => {}
        }
        // Last, as a scan that fails leaves replies unread.
        let deadline = (!self.is_thorough).then(|| Instant::now() + SEARCH_TIME);
        masters.iter_mut().for_each(|master| types::check(master, deadline, findings));
    }

    fn masters(&self, findings: &mut Findings) -> Vec<Server> {
        if self.source.is_named_by_replica() {
            findings
                .remarks
                .push(format!("{} is a replica, so its master is the source", self.source.login().address));
        }
        let mut masters = Vec::new();
        for master in self.source.masters() {
            let found = self.source.connect(master, PATIENCE).map_err(String::from);
            match found.and_then(|(address, node)| Server::ask(address, node)) {
                Ok(server) => masters.push(server),
                // An import waits for a failover.
                Err(_) if matches!(self.start, Start::Resumed) && !self.is_thorough => {}
                Err(why) => findings.refuse(
                    &format!("the source's master of slots {} cannot be asked ({why})", master.name),
                    "each master must be reachable from here, with the same login",
                ),
            }
        }
        findings.remarks.extend(masters.iter().filter_map(|master| {
            let ((product, version), keys) = (master.product()?, HumanCount(master.keys()));
            Some(format!("source: {product} {version} at {}, {keys} keys", master.address))
        }));
        masters
    }

    fn check_replication(&self, masters: &mut [Server], spool_dir: &Path, findings: &mut Findings) {
        if self.source.masters().len() > MAX_MASTERS {
            findings.refuse(&format!("the source has more than {MAX_MASTERS} masters"), "add --by-scan");
        }
        for master in masters.iter_mut() {
            if replication::check_access(master, self.source.login(), findings) {
                let rate = cost::measure_writes(master);
                cost::check_backlog(master, rate, findings);
                // A tool that resumes races the backlog, so it does not wait for replicas.
                if self.is_thorough || !matches!(self.start, Start::Resumed) {
                    cost::check_replicas(master, self.source.login(), rate, findings);
                    cost::check_copy(master, rate, findings);
                }
                modules::check(master, findings);
                streams::check(master, findings);
            }
            if self.source.is_cluster() {
                replication::check_slots(master, findings);
            }
        }
        replication::check_spool(spool_dir, sum(masters.iter().map(Server::dataset)), findings);
    }
}
