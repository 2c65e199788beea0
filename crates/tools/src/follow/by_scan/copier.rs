//! Makes the target like the source, round by round.
//!
//! **Invariant: after a round, the target has every key as the source has it, unless the key has changed since the round began.**
//! The feed listens before anything is read, and a name leaves the set of changes before its key is read.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use slotcast_keyspace::rdb::payload::dump_libraries;
use slotcast_keyspace::types::value::Value;

use crate::client::failure::Failure;
use crate::client::server_error::ServerError;
use crate::follow::by_scan::into_slotcast::SOURCE;
use crate::follow::by_scan::sink::{Mark, Sink};
use crate::follow::keys::changes::Names;
use crate::follow::keys::feed::Feed;
use crate::follow::keys::side::{Libraries, Losses, Name, Side, key_label};
use crate::follow::keys::summary::{Summary, decode};
use crate::follow::progress::{Progress, Unit};
use crate::follow::target::{self, Phase};

/// How often a long round polls the feed, whose reports the source keeps only up to a limit, and renews the mark.
const TICK: Duration = Duration::from_millis(200);

/// Both ends of an import.
pub struct Ends {
    pub source: Side,
    /// Reads the target.
    pub target: Side,
    /// Writes it.
    pub sink: Box<dyn Sink>,
}

impl Ends {
    /// Whether this is the refusal of a slotcast that lacks room. The source only gets reads, which a full server takes.
    pub fn is_target_full(&self, error: &ServerError) -> bool {
        error.kind.is_full() && self.target.is_slotcast()
    }

    /// Fails if the source uses a database that the target lacks.
    pub fn check_databases(&mut self) -> Result<(), Failure> {
        self.source.databases().iter().try_for_each(|database| match self.target.select(*database) {
            Err(Failure::Lasting(why)) => Err(Failure::lasting(format!(
                "the source has keys in database {database}, which the target lacks ({why}). It takes a single server with enough \
                 `databases`, or a slotcast cluster with a standalone-port"
            ))),
            selected => selected,
        })
    }
}

/// After a restart or a failover, refuses to remove what may be the last copy of a master's keys.
fn check_kept_keys(source: &Side, before: u64, now: u64) -> Result<(), Failure> {
    // One master of a Redis Cluster can restart empty by itself, and soon has some new keys.
    let masters = if source.is_slotcast() { 1 } else { source.nodes.masters().len().max(1) as u64 };
    if before.saturating_sub(now) <= before / (2 * masters) {
        return Ok(());
    }
    Err(Failure::lasting(format!(
        "THE SOURCE HAS LOST ITS KEYS: it has restarted empty or is another server, with {now} keys where there were {before}. \
         The target's keys were left alone; slotcast keeps them with --finish --source-lost. To begin again, --abort first"
    )))
}

/// The work under one claim and one feed. It ends with its first failure.
pub struct Copier<'a> {
    ends: &'a mut Ends,
    pub feed: Feed,
    display: &'a Progress,
    /// The databases in which only reported changes are missing.
    scanned: BTreeSet<u64>,
    /// The streams of each database; no entry if they are unknown or too many, and have to be scanned for.
    streams: BTreeMap<u64, Names>,
    /// Those that the target was last given.
    libraries: Option<Libraries>,
    rounds: u64,
    progress: target::Progress,
    /// When the last complete round began.
    complete_at: Instant,
    ticked: Instant,
    /// Until then a scan is not interrupted for changed keys.
    scans_until: Instant,
}

impl<'a> Copier<'a> {
    /// Replaces the mark `from` by one with this claim.
    pub fn claim(
        ends: &'a mut Ends,
        feed: Feed,
        from: Mark,
        claim: u64,
        display: &'a Progress,
    ) -> Result<Self, Failure> {
        let keys = ends.source.count_keys()?;
        if !from.may_follow(feed.origin) {
            check_kept_keys(&ends.source, from.keys, keys)?;
        }
        ends.sink.claim(from.claim, Mark { claim, keys, origin: feed.origin, ..Mark::default() })?;
        Ok(Self {
            ends,
            feed,
            display,
            scanned: BTreeSet::new(),
            streams: BTreeMap::new(),
            libraries: None,
            rounds: 0,
            progress: target::Progress { total: keys, ..target::Progress::default() },
            scans_until: Instant::now(),
            complete_at: Instant::now(),
            ticked: Instant::now(),
        })
    }

    /// Spares the scan, as the last claim has completed a round since this feed began to listen. That holds only if the target
    /// has lost no keys since.
    pub fn inherit(&mut self, losses: &Losses) -> Result<(), Failure> {
        self.ends.target.nodes.refresh().map_err(Failure::Passing)?;
        if self.ends.target.losses()? == *losses {
            self.progress.phase = Phase::Following;
            self.scanned.clone_from(self.ends.source.databases());
        }
        Ok(())
    }

    /// Copies all that the source has acknowledged so far.
    pub fn round(&mut self) -> Result<(), Failure> {
        let began = Instant::now();
        self.ticked = began;
        self.feed.poll(&mut self.ends.source)?;
        let everything = self
            .feed
            .changes
            .everything
            .take()
            .inspect(|why| self.display.note(format!("scanning again: {why}")));
        if everything.is_some() || self.feed.refusal().is_some() {
            self.scanned.clear();
        }
        if self.scanned.is_empty() {
            // The scan covers these keys, and a full target needs its removals first.
            self.feed.changes.names = Names::default();
        }
        if std::mem::take(&mut self.feed.changes.groups) {
            self.scanned.clone().into_iter().try_for_each(|database| self.copy_streams(database))?;
        }
        self.copy_libraries()?;
        self.copy_changed()?;
        if !self.ends.source.databases().is_subset(&self.scanned) {
            self.scan_all()?;
        }
        (self.rounds, self.complete_at, self.progress.phase) = (self.rounds + 1, began, Phase::Following);
        self.publish()
    }

    fn publish(&mut self) -> Result<(), Failure> {
        // First, as this fails if what is queued was read from a source that has restarted.
        self.feed.poll(&mut self.ends.source)?;
        let lag = self.complete_at.elapsed();
        self.progress.lag_ms = lag.as_millis() as u64;
        self.ends.sink.publish(self.rounds, self.progress)?;
        match self.progress.phase {
            Phase::Copying => {
                self.display.copying(SOURCE, self.progress.done, self.progress.total, Unit::Keys)
            }
            Phase::Following => self.display.following(SOURCE, lag),
        }
        self.ticked = Instant::now();
        Ok(())
    }

    fn tick(&mut self) -> Result<(), Failure> {
        if self.ticked.elapsed() < TICK {
            return Ok(());
        }
        self.publish()
    }

    fn copy_libraries(&mut self) -> Result<(), Failure> {
        let wanted = Libraries::from_iter(self.ends.source.libraries()?.into_iter().flatten());
        let is_there = match &self.libraries {
            Some(given) => *given == wanted,
            None => self.ends.target.libraries()?.iter().all(|found| *found == wanted),
        };
        if !is_there {
            self.feed.poll(&mut self.ends.source)?;
            self.ends.sink.put_libraries(&dump_libraries(wanted.values().map(Vec::as_slice)))?;
        }
        self.libraries = Some(wanted);
        Ok(())
    }

    /// A report names no database, so the key is copied in each.
    fn copy_changed(&mut self) -> Result<(), Failure> {
        let (names, known) = (self.feed.changes.names.take(), self.ends.source.databases().len());
        self.progress.total = self.ends.source.count_keys()?;
        if self.rounds == 0 || self.ends.source.databases().len() > known {
            self.ends.check_databases()?;
        }
        for database in self.ends.source.databases().clone() {
            self.in_steps(&names, |this, names| this.copy(database, names, &[]))?;
        }
        Ok(())
    }

    fn copy_streams(&mut self, database: u64) -> Result<(), Failure> {
        self.ends.target.count_keys()?;
        // Those that are still streams are noted again when they are read.
        if let Some(mut known) = self.streams.insert(database, Names::default()) {
            return self.repair(database, &known.take());
        }
        let mut scan = self.ends.source.scan(database, Some("stream"))?;
        while let Some(names) = scan.page()? {
            self.repair(database, &names)?;
            self.tick()?;
        }
        Ok(())
    }

    fn scan_all(&mut self) -> Result<(), Failure> {
        // Without a feed, following consists of scans.
        if self.rounds == 0 || self.feed.refusal().is_none() {
            self.progress.phase = Phase::Copying;
        }
        self.progress.done = 0;
        self.publish()?;
        self.ends.target.count_keys()?;
        let databases = &(self.ends.source.databases() | self.ends.target.databases()) - &self.scanned;
        // Removals come first, to make room.
        for &database in &databases {
            let mut scan = self.ends.target.scan(database, None)?;
            while let Some(names) = scan.page()? {
                let absent = self.ends.source.absent(database, &names)?;
                self.tick()?;
                absent.iter().try_for_each(|name| self.ends.sink.remove(database, name))?;
                self.keep_up()?;
            }
        }
        for database in databases {
            self.streams.insert(database, Names::default());
            let mut scan = self.ends.source.scan(database, None)?;
            while let Some(names) = scan.page()? {
                self.repair(database, &names)?;
                self.progress.done = self.progress.total.min(self.progress.done + names.len() as u64);
                self.keep_up()?;
            }
            self.scanned.insert(database);
        }
        Ok(())
    }

    /// Keeps the set of changes from overflowing during a scan, which would call for the next one.
    fn keep_up(&mut self) -> Result<(), Failure> {
        self.tick()?;
        let began = Instant::now();
        if self.feed.changes.names.is_filling() && began >= self.scans_until {
            self.copy_changed()?;
            // The scan keeps a third of the time, however fast the keys change.
            self.scans_until = Instant::now() + began.elapsed() / 2;
        }
        Ok(())
    }

    /// Copies those of these keys that differ.
    fn repair(&mut self, database: u64, names: &[Name]) -> Result<(), Failure> {
        self.in_steps(names, |this, names| {
            this.ends.sink.flush()?;
            let found = Summary::read(&mut this.ends.target, database, names)?;
            this.copy(database, names, &found)
        })
    }

    /// Takes few keys at a time where values are large, so that the ticks stay regular.
    fn in_steps(
        &mut self,
        mut names: &[Name],
        step: impl Fn(&mut Self, &[Name]) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        while !names.is_empty() {
            let (next, rest) = names.split_at(names.len().min(self.ends.source.window()));
            step(self, next)?;
            names = rest;
            self.tick()?;
        }
        Ok(())
    }

    /// `found`: what the target has under these names, if that is known.
    fn copy(&mut self, database: u64, names: &[Name], found: &[Summary]) -> Result<(), Failure> {
        let Ends { source, sink, .. } = &mut *self.ends;
        let mut absent = Vec::new();
        source.read(database, names, |at, dumped| {
            let name = &names[at];
            let Some(dumped) = dumped else {
                absent.push(name);
                return Ok(());
            };
            let unfit = |why| {
                let key = key_label(database, name);
                Failure::lasting(format!(
                    "{key} cannot be copied: {why}. Move it to another server, or delete it if no program needs it, and run this again"
                ))
            };
            let Some(value) = decode(&dumped).map_err(unfit)? else { return sink.remove(database, name) };
            if matches!(value.last, Value::Stream(_))
                && self.streams.get_mut(&database).is_some_and(|known| !known.insert(name))
            {
                self.streams.remove(&database);
            }
            match found.get(at) {
                Some(found @ Summary::Present(_)) if *found == Summary::of(&value.content(), &dumped)? => {
                    Ok(())
                }
                _ => sink.put(database, name, &value.content(), dumped.deadline),
            }
        })?;
        // A read goes on at a source that has restarted empty, after a pause that makes this tick due, and fail.
        self.tick()?;
        absent.into_iter().try_for_each(|name| self.ends.sink.remove(database, name))
    }
}
