//! Follows one master, in one session after another. Each begins by reading the shards' positions, so that recovery from any fault
//! takes the same path as a start of the tool.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::client::memory::Memory;
use crate::client::target::Address;
use crate::follow::dialect::SourceDialect;
use crate::follow::history::History;
use crate::follow::judge::rules::Rules;
use crate::follow::output_limit::OutputLimit;
use crate::follow::psync::lag::Lag;
use crate::follow::psync::outbox::{Chunk, Outbox};
use crate::follow::psync::position::{Point, Position, former_settings};
use crate::follow::psync::resume::{Cause, Plan, Standby, decide, would_lose_keys};
use crate::follow::psync::spool::{Spool, unusable};
use crate::follow::psync::state::{End, Import, Session, Upstream, pause};
use crate::follow::psync::watch::{PATIENCE, Report, report};
use crate::follow::psync::{sender, session};
use crate::follow::rewrite::Rewriter;
use crate::follow::settings::{Setting, Settings};
use crate::follow::source::Master;
use crate::follow::target::{ImportError, Importer, State};

/// Bytes in the outboxes of all masters together, and in that of one.
const QUEUED_BYTES: usize = 24 << 20;
const MAX_OUTBOX_BYTES: usize = 8 << 20;
/// Copies in a row after which the target has not caught up. Each costs the source a fork.
const MAX_COPIES: u32 = 5;

/// Both sides before a session.
struct Survey {
    /// Each shard's position.
    stored: Vec<Vec<u8>>,
    /// Since any shard has had a batch of this master.
    silence: Duration,
    /// The lag and the master's keys that this batch has reported.
    lag: Duration,
    keys_before: u64,
    address: Address,
    history: History,
    backlog: u64,
    keys: u64,
    former_settings: Settings,
}

struct Follower<'a> {
    import: &'a Import<'a>,
    master: &'a Master,
    target: Importer,
    standby: Standby,
    /// When both sides last answered.
    reached: Instant,
    has_written: bool,
    /// Whether the master has just refused to resume.
    is_refused: bool,
    /// See [`MAX_COPIES`].
    copies: u32,
}

/// Returns when the import is over, or cannot go on.
pub fn follow(import: &Import<'_>, master: &Master, target: Importer) -> Result<(), String> {
    let reached = Instant::now();
    let standby = Standby::new(import.tool, reached);
    let mut follower = Follower {
        import,
        master,
        target,
        standby,
        reached,
        has_written: false,
        is_refused: false,
        copies: 0,
    };
    while !import.is_stopped() {
        let mut ended = follower.attempt();
        if let Err(End::Again(why)) = &ended {
            import.progress.waiting(&master.name, why);
            ended = pause(follower.reached, why);
        }
        match ended {
            Err(End::Over) => break,
            Err(End::Failed(why)) => return Err(why),
            ended => follower.is_refused = matches!(ended, Err(End::Refused)),
        }
    }
    Ok(())
}

impl Follower<'_> {
    fn attempt(&mut self) -> Result<(), End> {
        let mut survey = self.survey()?;
        self.reached = Instant::now();
        let positions = Vec::from_iter(survey.stored.iter().map(|stored| Position::decode(stored)));
        if positions.iter().zip(&survey.stored).any(|(read, stored)| read.is_none() && !stored.is_empty()) {
            return Err(End::Failed(
                "another kind or version of the tool has begun this import. Give it up with --abort".into(),
            ));
        }
        let plan = match decide(&positions, &survey.history, survey.backlog) {
            Plan::Resume(_) if self.is_refused => Plan::Copy(Cause::Backlog),
            Plan::Copy(Cause::First) if self.has_written => Plan::Copy(Cause::TargetLost),
            plan => plan,
        };
        if let Plan::Copy(cause) = plan
            && would_lose_keys(cause, survey.keys_before, survey.keys)
        {
            return Err(End::Failed(format!(
                "THE SOURCE HAS LOST ITS KEYS: {} seems to have restarted or to be another server, with {} keys where there were {}. \
                 The target's keys were left alone. Keep them with --finish --source-lost, or drop them with --abort and begin again",
                survey.address, survey.keys, survey.keys_before
            )));
        }
        if !self.standby.may_work(&positions, survey.silence, &plan, self.reached) {
            return Err(End::Again("standing by until another run of the tool has stopped".into()));
        }
        let rewriter = self.rewriter()?;
        let session = Arc::new(self.session(&survey, &plan)?);
        // Of two tools that begin at once, one gets the first shard, and the other stands by.
        if let Some(first) = survey.stored.first_mut() {
            let claim = Chunk { point: Point::of(first), ..Chunk::default() };
            sender::apply(self.import, &session, &mut self.target, (0, first), &claim)?;
        }
        self.has_written = true;
        self.announce(&survey, &plan);
        let is_copy = matches!(plan, Plan::Copy(_));
        let has_caught_up =
            session::run(self.import, &session, &self.target, &rewriter, &survey.stored, plan);
        self.copies = if has_caught_up { 0 } else { self.copies + u32::from(is_copy) };
        self.reached = Instant::now();
        match session.check() {
            Err(End::Again(why)) if self.copies >= MAX_COPIES => Err(End::Failed(format!(
                "{MAX_COPIES} copies in a row have failed; the last: {why}. The source's log has the cause.{} Then run this again",
                self.remedies().unwrap_or_default()
            ))),
            ended => ended,
        }
    }

    /// A sentence for each of the master's settings that can make its copies fail.
    fn remedies(&self) -> Option<String> {
        let (_, mut node) = self.import.source.connect(self.master, PATIENCE).ok()?;
        let memory = Memory::of(&node.attempt(&["INFO"]).ok()?);
        let settings = Settings::ask(&mut node);
        let mut remedies = String::new();
        if let Some(limit) = OutputLimit::of(&settings)
            && let Some(bytes) = limit.bytes(0, &memory)
        {
            remedies += &format!(" If it is the output buffer limit, {}.", limit.remedy(bytes, &memory));
        }
        if settings.get(Setting::Diskless) == Some("no") {
            remedies += " If it is the disk, run `CONFIG SET repl-diskless-sync yes` there.";
        }
        Some(remedies)
    }

    /// Asks the target first: a position that was read later could lie beyond the master's offset, and look like a lost write.
    fn survey(&mut self) -> Result<Survey, End> {
        let (mut stored, mut latest) = (Vec::new(), Vec::new());
        for status in self.target.statuses()? {
            match status.state {
                _ if status.id != self.import.id => return Err(End::Over),
                State::None | State::Ended => return Err(End::Over),
                State::Broken => return Err(ImportError::Broken(status.error.into()).into()),
                State::Open => {}
            }
            let source = status.source(self.master.name.as_bytes());
            stored.push(source.map(|source| source.position.clone()).unwrap_or_default());
            latest.extend(
                source.map(|source| [source.silent_ms, source.progress.lag_ms, source.progress.total]),
            );
        }
        let [silence, lag, keys_before] = latest.into_iter().min().unwrap_or_default();
        let [silence, lag] = [silence, lag].map(Duration::from_millis);
        let (address, mut node) = self.import.source.connect(self.master, PATIENCE)?;
        let Report { history, backlog, keys } = report(&mut node)?;
        let former_settings = match stored.iter().find(|position| !position.is_empty()) {
            Some(position) => former_settings(position),
            None => Settings::ask(&mut node),
        };
        Ok(Survey { stored, silence, lag, keys_before, address, history, backlog, keys, former_settings })
    }

    fn rewriter(&mut self) -> Result<Rewriter, End> {
        let (_, mut node) = self.import.source.connect(self.master, PATIENCE)?;
        let rewriter = Rewriter::new(self.target.shards().clone(), &self.master.slots, self.target.dialect());
        Ok(rewriter.with_source(SourceDialect::ask(&mut node)?).with_rules(Rules::ask(&mut self.target)?))
    }

    fn session(&self, survey: &Survey, plan: &Plan) -> Result<Session, End> {
        let Import { source, spool_dir, .. } = *self.import;
        let spool = || Spool::create(spool_dir).map_err(|error| End::Failed(unusable(spool_dir, &error)));
        let points = match plan {
            // A stored offset may lie beyond a failover, and acknowledging it would cover writes that have yet to come.
            Plan::Resume(starts) => starts.iter().cloned().map(Some).collect(),
            Plan::Copy(_) => survey.stored.iter().map(|stored| Point::of(stored)).collect(),
        };
        let budget = (QUEUED_BYTES / source.masters().len()).min(MAX_OUTBOX_BYTES);
        // What is missing may have been written right behind the last batch.
        let (mut lag, behind) = (Lag::new(self.reached), survey.silence + survey.lag);
        lag.saw(survey.history.offset, self.reached.checked_sub(behind).unwrap_or(self.reached));
        let upstream = Upstream {
            address: survey.address.clone(),
            id: survey.history.id.clone(),
            trouble: None,
            lag,
            keys: survey.keys,
        };
        Ok(Session {
            source: source.clone(),
            master: self.master.clone(),
            former_settings: survey.former_settings.clone(),
            upstream: Mutex::new(upstream),
            file: spool()?,
            origin: Default::default(),
            copied: Default::default(),
            keys: survey.keys,
            stream: spool()?,
            outbox: Outbox::new(points, matches!(plan, Plan::Resume(_)), budget),
            is_replayed: false.into(),
            ended: Default::default(),
        })
    }

    fn announce(&self, Survey { address, history, keys, .. }: &Survey, plan: &Plan) {
        self.import.progress.note(match plan {
            Plan::Copy(Cause::First) => return,
            Plan::Copy(cause) => format!(
                "WARNING: full resync from {address}, because {cause}. Beginning again: the target drops all keys of \
                 this master, and gets the {keys} that it has now"
            ),
            Plan::Resume(points) => {
                let behind = points.iter().map(|point| history.offset.saturating_sub(point.offset)).max();
                format!("resuming from {address}, {} bytes behind", behind.unwrap_or(0))
            }
        });
    }
}
