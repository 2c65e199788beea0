//! `slotcast follow --verify`: compares the keys and functions of two running servers or clusters, and writes to neither.
//!
//! The target lags, so a key that differs at first sight is only a suspect. It is read at the source, and at the target once the
//! import has passed that moment. It is different if neither side has changed over several such looks. The source's feed tells
//! of a key that has changed and changed back, as a lock does.

mod catch_up;
mod report;

use std::collections::BTreeSet;

use crate::client::failure::Failure;
use crate::client::nodes::Nodes;
use crate::follow::compare::catch_up::Import;
use crate::follow::compare::report::Report;
use crate::follow::keys::feed::Feed;
use crate::follow::keys::retries::repeating;
use crate::follow::keys::side::{Libraries, Name, Side, key_label, quoted};
use crate::follow::keys::summary::Summary;
use crate::follow::keys::writes::Writes;
use crate::import::progress;

/// The scan pauses for a closer look when there are so many suspects, or bytes in their names.
const MAX_SUSPECTS: usize = 50_000;
const MAX_SUSPECT_BYTES: usize = 8 << 20;
/// Looks at a suspect, after which it counts as not compared.
const LOOKS: usize = 6;
/// Looks in a row that must find a suspect as the one before did. Without a feed it takes all.
const STEADY_LOOKS: usize = 1;
/// Keys that change only by expiry are compared in what lasts so much longer.
const HORIZON_MS: u64 = 60_000;

/// Prints what differs, and returns whether nothing does.
pub fn verify(source: Nodes, target: Nodes, say: &dyn Fn(&str)) -> Result<bool, String> {
    let (mut source, mut target) = Side::pair(source, target)?;
    source.warn_of_touching(say)?;
    target.warn_of_touching(say)?;
    let mut import = Import::of(&target)?;
    let report = repeating(say, || {
        let (source, target, import) = (&mut source, &mut target, &mut import);
        Comparison {
            source,
            target,
            import,
            report: Report::default(),
            suspects: BTreeSet::new(),
            suspect_bytes: 0,
        }
        .run()
    })?;
    report.print(say);
    Ok(report.different.count == 0)
}

/// What is known of a suspect.
#[derive(Default)]
struct Record {
    /// What the source and the target had at the last look.
    last: Option<[Summary; 2]>,
    /// Looks in a row that have found the same.
    steady: usize,
}

impl Record {
    /// Takes a look in, and returns for how many the key has been unchanged.
    fn add(&mut self, found: [Summary; 2]) -> usize {
        let is_same = |(old, new): (&Summary, &Summary)| old == new || old.difference(new, false).is_none();
        let is_steady = self.last.as_ref().is_some_and(|last| last.iter().zip(&found).all(is_same));
        (self.last, self.steady) = (Some(found), if is_steady { self.steady + 1 } else { 0 });
        self.steady
    }
}

/// One attempt; a failover during a scan ends it.
struct Comparison<'a> {
    source: &'a mut Side,
    target: &'a mut Side,
    import: &'a mut Import,
    report: Report,
    /// Of the database that is being scanned.
    suspects: BTreeSet<Name>,
    suspect_bytes: usize,
}

impl Comparison<'_> {
    fn run(mut self) -> Result<Report, Failure> {
        // This waits for a first copy too.
        self.compare_libraries()?;
        let bar =
            progress::keys("comparing", self.source.count_keys()?.saturating_add(self.target.count_keys()?));
        for database in self.source.databases() | self.target.databases() {
            let mut scan = self.source.scan(database, None)?;
            while let Some(names) = scan.page()? {
                bar.inc(names.len() as u64);
                let expected = Summary::read(self.source, database, &names)?;
                let found = Summary::read(self.target, database, &names)?;
                for (name, (expected, found)) in names.into_iter().zip(expected.iter().zip(&found)) {
                    if self.compare(database, &name, expected, found).is_some() {
                        self.suspect(database, name)?;
                    }
                }
            }
            let mut scan = self.target.scan(database, None)?;
            while let Some(names) = scan.page()? {
                bar.inc(names.len() as u64);
                self.source
                    .absent(database, &names)?
                    .into_iter()
                    .try_for_each(|name| self.suspect(database, name))?;
            }
            self.settle(database)?;
        }
        Ok(self.report)
    }

    /// Returns how a key differs, or counts it as equal.
    fn compare(&mut self, database: u64, name: &[u8], expected: &Summary, found: &Summary) -> Option<String> {
        if let Some(how) = expected.difference(found, false) {
            if let Some(how) = expected.difference(found, matches!(self.import, Import::Psync(_))) {
                return Some(how);
            }
            self.report
                .unreplicated
                .add(format!("{}: {how}, as they may on any replica of Redis", key_label(database, name)));
        }
        self.report.equal += u64::from(*expected != Summary::Absent);
        None
    }

    fn suspect(&mut self, database: u64, name: Name) -> Result<(), Failure> {
        self.suspect_bytes += name.len();
        self.suspects.insert(name);
        if self.suspects.len() >= MAX_SUSPECTS || self.suspect_bytes >= MAX_SUSPECT_BYTES {
            self.settle(database)
        } else {
            Ok(())
        }
    }

    fn catch_up(&mut self, feed: &mut Feed) -> Result<(), Failure> {
        self.report.is_stalled |= !self.import.catch_up(self.source, feed)?;
        Ok(())
    }

    /// Reports each suspect as equal, different or not compared.
    fn settle(&mut self, database: u64) -> Result<(), Failure> {
        let mut names = Vec::from_iter(std::mem::take(&mut self.suspects));
        self.suspect_bytes = 0;
        if names.is_empty() {
            return Ok(());
        }
        let mut records = Vec::from_iter(names.iter().map(|_| Record::default()));
        let mut feed = Feed::listen(self.source)?;
        let mut writes = Writes::watch(self.source)?;
        let needed = if feed.refusal().is_some() { LOOKS - 1 } else { STEADY_LOOKS };
        for _ in 0..LOOKS {
            self.source.count_keys()?;
            let expected = Summary::read(self.source, database, &names)?;
            self.catch_up(&mut feed)?;
            self.target.count_keys()?;
            let found = Summary::read(self.target, database, &names)?;
            feed.poll(self.source)?;
            let changes = std::mem::take(&mut feed.changes);
            let suspects = std::mem::take(&mut names).into_iter().zip(std::mem::take(&mut records));
            for ((name, mut record), (expected, found)) in suspects.zip(expected.into_iter().zip(found)) {
                if changes.everything.is_some() || changes.names.contains(&name) {
                    record = Record::default();
                } else {
                    let Some(how) = self.compare(database, &name, &expected, &found) else { continue };
                    if record.add([expected, found]) >= needed {
                        self.report.different.add(format!("{}: {how}", key_label(database, &name)));
                        continue;
                    }
                }
                names.push(name);
                records.push(record);
            }
            if names.is_empty() {
                return Ok(());
            }
        }
        // Without writes, it is expiry that keeps them changing, and a later run would fare no better.
        let until = self.source.now().max(self.target.now()) + HORIZON_MS;
        let expected = Summary::read_lasting(self.source, database, &names, until)?;
        let found = Summary::read_lasting(self.target, database, &names, until)?;
        let is_final = self.source.now().max(self.target.now()) < until
            && feed.refusal().is_none()
            && !writes.have_come(self.source)?;
        for (name, (expected, found)) in names.iter().zip(expected.iter().zip(&found)) {
            let key = key_label(database, name);
            match expected.difference(found, matches!(self.import, Import::Psync(_))) {
                _ if !is_final => self.report.changing.add(format!("{key}: it keeps changing")),
                Some(how) => self.report.different.add(format!("{key}: {how}")),
                None => self
                    .report
                    .changing
                    .add(format!("{key}: what expires within a minute; the rest is equal")),
            }
        }
        Ok(())
    }

    /// Each master of the target must have the libraries of all masters of the source.
    fn compare_libraries(&mut self) -> Result<(), Failure> {
        let mut feed = Feed::listen(self.source)?;
        for _ in 0..LOOKS {
            let expected = self.source.libraries()?;
            self.catch_up(&mut feed)?;
            let found = self.target.libraries()?;
            if self.source.libraries()? != expected {
                continue;
            }
            let expected = Libraries::from_iter(expected.into_iter().flatten());
            for name in BTreeSet::from_iter(found.iter().chain([&expected]).flat_map(Libraries::keys)) {
                let how = match found
                    .iter()
                    .map(|master| master.get(name))
                    .find(|text| *text != expected.get(name))
                {
                    None => continue,
                    Some(None) => "missing at the target",
                    Some(_) if expected.contains_key(name) => "the code differs",
                    Some(_) => "only at the target",
                };
                self.report.different.add(format!("function library {}: {how}", quoted(name)));
            }
            return Ok(());
        }
        self.report.changing.add("the function libraries: they keep changing".into());
        Ok(())
    }
}
