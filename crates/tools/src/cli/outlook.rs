//! Whether the application will run after the cutover: what `follow` says of that, and when `--strict` fails for it.

use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;

use crate::cli::output::say;
use crate::client::failure::Failure;
use crate::client::nodes::Nodes;
use crate::follow::judge::report::{Report, watch};
use crate::follow::libraries;
use crate::follow::preflight::commands::lacking;
use crate::follow::preflight::findings::Findings;
use crate::follow::progress::Progress;
use crate::follow::room::shortage::Shortage;
use crate::follow::source::Source;
use crate::follow::target::Importer;

const UNJUDGED: &str = "writes are not judged as a client's would be";
const RESTART: &str = "Then start `slotcast follow` again, and let it see what the application usually does";
/// The error of a run that `--strict` has ended.
pub const STRICT: &str = "--strict: the application may fail at the target, as the warnings say. The import stays open. Run this \
                      again when the target is ready; leave out --strict if you have changed the application, or will change \
                      the target after --finish";

/// The options that matter here.
#[derive(Clone, Copy)]
pub struct Outlook {
    pub is_strict: bool,
    pub is_by_scan: bool,
}

impl Outlook {
    /// Before an import begins or resumes. The counts of an earlier import mean nothing for a new one.
    pub fn check(
        self,
        source: &Source,
        target: &mut Importer,
        is_resumed: bool,
        findings: &mut Findings,
    ) -> Result<(), String> {
        let concerns = self.concerns(Some(source), target, is_resumed)?;
        if self.is_strict {
            findings.refusals.extend(concerns);
        } else {
            warn(&concerns);
        }
        Ok(())
    }

    /// Reports refusals while `follow` runs, which must return soon after its flag is set. Returns whether `--strict` has set it.
    pub fn during(
        self,
        source: &Source,
        target: &Importer,
        progress: &Arc<Progress>,
        follow: impl FnOnce(&AtomicBool) -> Result<(), String>,
    ) -> Result<bool, String> {
        let stop = Arc::new(AtomicBool::new(false));
        let (_running, ended) = mpsc::channel();
        let show = {
            let stop = stop.clone();
            let progress = progress.clone();
            move |finding: &str| {
                progress.note(format_args!("warning: {finding}"));
                stop.store(self.is_strict, Ordering::Relaxed);
                if self.is_strict { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            }
        };
        let source = source.clone();
        let target = target.clone();
        // The thread is not joined: it may be waiting for a frozen node, and it writes nothing.
        let watcher = thread::Builder::new().spawn(move || watch(&source, target, &ended, show));
        watcher.map_err(|error| format!("no thread can be started: {error}"))?;
        follow(&stop)?;
        Ok(stop.load(Ordering::Relaxed))
    }

    /// The last step before the target is opened. `source` is `None` if that is lost.
    pub fn approve(self, source: Option<&Source>, target: &mut Importer) -> Result<(), String> {
        let mut concerns = self.concerns(source, target, true)?;
        let id = target.status(0)?.id;
        if let Some(shortage) = Shortage::find(target, &id)?.filter(|found| !found.ends_with_the_import()) {
            concerns.push(format!("writes may be refused after the cutover: {}", shortage.advice));
        }
        warn(&concerns);
        if self.is_strict && !concerns.is_empty() {
            return Err(STRICT.into());
        }
        match source {
            Some(source) if source.masters().len() > 1 && !self.is_by_scan => check_libraries(source, target),
            _ => Ok(()),
        }
    }

    fn concerns(
        self,
        source: Option<&Source>,
        target: &mut Importer,
        has_counts: bool,
    ) -> Result<Vec<String>, String> {
        let mut concerns = Vec::from_iter(source.and_then(|source| lacking(source, target)));
        if self.is_by_scan {
            say(format_args!("{UNJUDGED}: --by-scan sees values, and only the names of commands"));
            return Ok(concerns);
        }
        match Report::read(source, target)? {
            Report::Unjudged(why) => concerns.push(format!("{UNJUDGED}: {why}. {RESTART}")),
            Report::Judged(findings) if has_counts => {
                concerns.extend(findings.into_iter().map(|finding| finding.text))
            }
            Report::Judged(_) => {}
        }
        Ok(concerns)
    }
}

fn warn(concerns: &[String]) {
    for concern in concerns {
        say(format_args!("warning: {concern}"));
    }
}

fn check_libraries(source: &Source, target: &Importer) -> Result<(), String> {
    match libraries::differing(source.nodes()?, Nodes::ask(target.target().clone())?) {
        Ok(None) => Ok(()),
        Ok(Some(name)) => Err(format!(
            "the source's masters differ in the function library {name}, and the target has one set of libraries for all \
             keys. The import stays open. Let the source take writes again, run FUNCTION LOAD REPLACE or FUNCTION DELETE \
             for it on all masters alike, and repeat the cutover"
        )),
        Err(Failure::Lasting(why)) => {
            say(format_args!(
                "the masters' function libraries were not compared, which needs +function|dump: {why}"
            ));
            Ok(())
        }
        Err(Failure::Passing(why)) => Err(format!("{why}. The import stays open; run --finish again")),
    }
}
