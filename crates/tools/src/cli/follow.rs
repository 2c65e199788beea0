//! `slotcast follow SOURCE URL`: checks, begins or resumes an import, or verifies, finishes or aborts it.

use std::path::PathBuf;
use std::sync::Arc;

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use slotcast_base::platform;

use crate::cli::outlook::{Outlook, STRICT};
use crate::cli::output::say;
use crate::cli::users::{self, Users, Wanted};
use crate::client::nodes::Nodes;
use crate::client::target::Target;
use crate::follow::cutover::{self, Cutover};
use crate::follow::preflight::findings::Findings;
use crate::follow::preflight::{Preflight, Start};
use crate::follow::progress::Progress;
use crate::follow::source::{SentinelOptions, Source};
use crate::follow::standing::{Id, Standing};
use crate::follow::target::{ImportError, Importer, Status};
use crate::follow::{by_scan, compare, psync, put_back};

const PASSED: &str = "the checks have passed, and nothing was written";
const NO_IMPORTS: &str =
    "the target has no imports: the order is `follow SOURCE URL`, and a Redis as URL needs --by-scan";
const ENDED: &str = "the import has ended: the target takes writes";

/// What one run does.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Follow,
    Check,
    Verify,
    Finish,
    FinishWithoutSource,
    Abort,
}

/// The command line.
pub struct Follow {
    pub action: Action,
    pub source: Target,
    pub sentinel: SentinelOptions,
    pub target: Target,
    /// `None`: by PSYNC.
    pub by_scan: Option<by_scan::Options>,
    pub spool_dir: PathBuf,
    pub users: Wanted,
    pub is_strict: bool,
}

impl Follow {
    /// Returns the exit code.
    pub fn run(&self) -> Result<u8, String> {
        // Each master takes several connections, and by PSYNC one more for each shard.
        let _ = getrlimit(Resource::RLIMIT_NOFILE).and_then(|(soft, hard)| {
            setrlimit(Resource::RLIMIT_NOFILE, hard.min(platform::MAX_OPEN_FILES).max(soft), hard)
        });
        if self.action == Action::Verify {
            let is_same = compare::verify(self.source()?.nodes()?, self.target_nodes()?, &|line| say(line))?;
            return Ok(u8::from(!is_same));
        }
        let target = Importer::connect(self.target.clone())
            .and_then(|mut importer| Ok((importer.statuses()?, importer)));
        match (target, &self.by_scan, self.action) {
            (Err(ImportError::Unsupported(_)), Some(options), _) => self.without_import(options),
            (Err(error), _, Action::Follow | Action::Check) => Err(self.refusal(&error)),
            (Err(ImportError::Unsupported(_)), ..) => Err(NO_IMPORTS.into()),
            (Err(error), ..) => Err(error.into()),
            (Ok((statuses, importer)), _, Action::Follow | Action::Check) => self.follow(importer, &statuses),
            (Ok((statuses, importer)), _, Action::Abort) => self.abort(importer, &statuses),
            (Ok((statuses, importer)), ..) => self.finish(importer, &statuses),
        }
        .map(|()| 0)
    }

    fn source(&self) -> Result<Source, String> {
        Source::discover(self.source.clone(), &self.sentinel)
    }

    fn outlook(&self) -> Outlook {
        Outlook { is_strict: self.is_strict, is_by_scan: self.by_scan.is_some() }
    }

    fn target_nodes(&self) -> Result<Nodes, String> {
        Nodes::ask(self.target.clone()).map_err(|why| format!("the target {why}"))
    }

    fn check(&self, source: &Source, start: Start<'_>, findings: &mut Findings) {
        let spool_dir = self.by_scan.is_none().then_some(self.spool_dir.as_path());
        Preflight {
            source,
            target: &self.target,
            start,
            spool_dir,
            is_thorough: self.action == Action::Check,
        }
        .run(findings);
        findings.remarks.iter().for_each(say);
    }

    /// The target's error, with whatever is wrong at the source.
    fn refusal(&self, error: &ImportError) -> String {
        let mut findings = Findings::default();
        match self.source() {
            Ok(source) => self.check(&source, Start::Refused(error), &mut findings),
            Err(why) => findings.refusals.extend([why, error.to_string()]),
        }
        findings.verdict().err().unwrap_or_else(|| error.to_string())
    }

    fn follow(&self, mut importer: Importer, statuses: &[Status]) -> Result<(), String> {
        let resumed = match Standing::of(statuses) {
            Standing::Idle | Standing::Ended(_) => None,
            Standing::Beginning(id) | Standing::Open(id) => Some(id),
            stuck => return Err(stuck.advice()),
        };
        let (source, mut findings, is_by_scan) =
            (self.source()?, Findings::default(), self.by_scan.is_some());
        findings
            .refusals
            .extend(resumed.as_ref().and_then(|id| id.check_source(&source, is_by_scan, statuses).err()));
        let start = if resumed.is_some() { Start::Resumed } else { Start::New(importer.shards()) };
        self.check(&source, start, &mut findings);
        self.outlook().check(&source, &mut importer, resumed.is_some(), &mut findings)?;
        if let Some(options) = &self.by_scan {
            findings.refusals.extend(
                by_scan::check(source.nodes()?, self.target_nodes()?, options, &|line| say(line)).err(),
            );
        }
        let users = self.source_users().map_err(|why| findings.refusals.push(why));
        findings.verdict()?;
        if self.action == Action::Check {
            say(PASSED);
            return Ok(());
        }
        self.copy_users(users.unwrap_or_default())?;
        let verb = if resumed.is_some() { "resuming" } else { "beginning" };
        let id = resumed.unwrap_or_else(|| Id::new(&source, is_by_scan, rand::random()));
        // An open import may have been aborted during the checks, and must stay so.
        if !matches!(Standing::of(statuses), Standing::Open(_)) {
            importer.begin(&id.0)?;
        }
        say(format_args!(
            "{verb} the import from {}; the target refuses writes until --finish or --abort",
            id.source()
        ));
        let was_stopped = if is_by_scan {
            by_scan::follow(source.nodes()?, self.target_nodes()?)?;
            false
        } else {
            let progress = Arc::new(Progress::new(source.masters().len()));
            self.outlook().during(&source, &importer, &progress, |stop| {
                psync::follow(&source, importer.target(), &id.0, &self.spool_dir, &progress, stop)
            })?
        };
        match Standing::of(&importer.statuses()?) {
            Standing::Open(open) if was_stopped && open == id => return Err(STRICT.into()),
            Standing::Ended(ended) if ended == id => {}
            // Exit code 0 promises that all shards take writes, also if --finish was killed.
            Standing::Ending(ended) if ended == id => cutover::end(&mut importer, &id)?,
            broken @ Standing::Broken(_) => return Err(broken.advice()),
            _ => return Err("the import was aborted, or the target has restarted without it".into()),
        }
        say(ENDED);
        Ok(())
    }

    fn finish(&self, mut importer: Importer, statuses: &[Status]) -> Result<(), String> {
        let users = self.source_users()?;
        match Standing::of(statuses) {
            Standing::Ended(id) if statuses.iter().any(|status| status.id != id.0) => {
                return Err(format!(
                    "no import is open. The one from {} has ended in some shards; the others have aborted it, or are newer",
                    id.source()
                ));
            }
            Standing::Ended(id) => say(format_args!("the import from {} was finished earlier", id.source())),
            Standing::Ending(id) => cutover::end(&mut importer, &id)?,
            Standing::Open(id) if self.action == Action::FinishWithoutSource => {
                self.outlook().approve(None, &mut importer)?;
                let warning =
                    cutover::finish_without_source(&mut importer, &id, self.source().ok().as_ref())?;
                say(format_args!("warning: {warning}"));
            }
            Standing::Open(id) => {
                let source = self.source().map_err(|why| cutover::unreachable(&why))?;
                id.check_source(&source, self.by_scan.is_some(), statuses)?;
                cutover::check_not_paused(&source)?;
                let approve = |importer: &mut Importer| self.outlook().approve(Some(&source), importer);
                if id.is_by_scan() {
                    approve(&mut importer)?;
                    by_scan::finish(source.nodes()?, self.target_nodes()?, &|line| say(line))?;
                } else {
                    let progress = &Progress::new(source.masters().len());
                    Cutover { source: &source, id: &id, spool_dir: &self.spool_dir, progress }
                        .finish(&mut importer, approve)?;
                }
            }
            other => return Err(other.advice()),
        }
        say(ENDED);
        self.name_settings(statuses);
        // Last, as they may take this client's rights away.
        self.copy_users(users)
    }

    fn abort(&self, mut importer: Importer, statuses: &[Status]) -> Result<(), String> {
        say(cutover::abort(&mut importer)?);
        self.name_settings(statuses);
        Ok(())
    }

    fn name_settings(&self, statuses: &[Status]) {
        for line in put_back::advice(self.source().ok().as_ref(), statuses) {
            say(line);
        }
    }

    /// The way back, to a server that has no IMPORT.
    fn without_import(&self, options: &by_scan::Options) -> Result<(), String> {
        if self.is_strict {
            return Err(
                "--strict judges only what a slotcast would refuse; leave it out for this target".into()
            );
        }
        let (target, print) = (self.target_nodes()?, |line: &str| say(line));
        let (source, users) = (|| self.source()?.nodes(), self.source_users()?);
        if matches!(self.action, Action::Follow | Action::Check | Action::Finish) {
            by_scan::admit_at_redis(&self.source()?, target.duplicate(), &print)?;
        }
        match self.action {
            Action::Abort => by_scan::abort_at_redis(target, &print),
            Action::FinishWithoutSource => {
                Err("this target takes writes already, so it needs no --source-lost".into())
            }
            Action::Finish => {
                cutover::check_not_paused(&self.source()?)?;
                by_scan::finish(source()?, target, &print)?;
                say(ENDED);
                self.copy_users(users)
            }
            Action::Check => by_scan::check(source()?, target, options, &print).map(|()| say(PASSED)),
            _ => {
                by_scan::begin_at_redis(&self.source()?, target.duplicate(), options, &print)?;
                self.copy_users(users)?;
                by_scan::follow(source()?, target).map(|()| say(ENDED))
            }
        }
    }

    fn source_users(&self) -> Result<Option<Users>, String> {
        if self.users == Wanted::None {
            return Ok(None);
        }
        users::of_source(&self.source()?.nodes()?).map(Some)
    }

    fn copy_users(&self, users: Option<Users>) -> Result<(), String> {
        let Some(users) = users else { return Ok(()) };
        let (copied, kept) = users::copy(&self.target_nodes()?, &users, self.users)?;
        say(format_args!("{copied} users copied"));
        for name in kept {
            say(format_args!(
                "the user {name} differs from the source's, and was kept (--finish --all-users overwrites it)"
            ));
        }
        Ok(())
    }
}
