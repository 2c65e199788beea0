//! Opens a log: reads what an earlier process left, decides whether to believe it, and begins the next segment.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use crate::wal::Key;
use crate::wal::disk::Disk;
use crate::wal::flusher::Flusher;
use crate::wal::log::Wal;
use crate::wal::scan::{Found, Scan};
use crate::wal::segment::{FAILED, Header, failure_name, name, number};
use crate::wal::trust::{Boot, Sync, trust};
use crate::wal::writer::{Sizes, UNFINISHED, Writer};
use crate::wal::{outline, reserve};

/// While this file is there, the log counts as gone: it is being set aside.
const GONE: &str = "gone";

/// A start that finds no room takes from the reserve so many times: enough for all of it.
const START_ATTEMPTS: usize = 80;

/// How to open a log.
#[derive(Clone)]
pub struct WalOptions {
    /// Where it is.
    pub disk: Arc<dyn Disk>,
    /// When a record counts as kept.
    pub sync: Sync,
    /// The machine's present boot.
    pub boot: Option<Boot>,
    /// Names a log that is begun: random.
    pub draw: u64,
    /// How long its files are.
    pub sizes: Sizes,
}

/// What an earlier process left.
#[derive(Debug, Default)]
pub struct Past {
    /// The node's last note; `None`: it left none, or nothing to be believed.
    pub note: Option<Vec<u8>>,
    /// Members' logs and votes.
    pub members: BTreeMap<Key, Found>,
    /// Why a log that was there is of no use, and set aside.
    pub distrusted: Option<String>,
    /// Why the end of the log may be missing since the last time; all members are in doubt then ([`Found::doubted`]), until
    /// the log says otherwise of each.
    pub doubted: Option<&'static str>,
}

/// Opens the log, or begins one.
pub fn open(options: WalOptions) -> io::Result<(Wal, Flusher, Past)> {
    let disk = options.disk.clone();
    if disk.list()?.iter().any(|name| name == GONE) {
        set_aside(&*disk)?;
    }
    let mut numbers = numbers(&*disk)?;
    let (mut scan, distrusted) = match read(&*disk, &numbers, options.boot)? {
        Ok(scan) => (scan, None),
        Err(why) => {
            set_aside(&*disk)?;
            numbers.clear();
            (Scan::new(options.boot), Some(why))
        }
    };
    let has_failed = has_failed(&*disk, scan.ledger.numbers().pop().unwrap_or(0))?;
    let doubted = scan.end.and_then(|end| trust(end, options.boot, has_failed).err());
    scan.members.values_mut().for_each(|member| member.doubted |= doubted.is_some());
    cut(&*disk, &mut scan, &mut numbers)?;
    let header = Header {
        number: numbers.last().map_or(1, |last| last + 1),
        wal: scan.wal.unwrap_or(options.draw),
        boot: options.boot,
        sync: options.sync,
    };
    let writer = begin(&disk, header, options.sizes, &scan)?;
    let (wal, flusher) = Wal::new(disk, writer);
    Ok((wal, flusher, Past { note: scan.note, members: scan.members, distrusted, doubted }))
}

/// Begins the next segment, also on a volume that is full.
fn begin(disk: &Arc<dyn Disk>, header: Header, mut sizes: Sizes, scan: &Scan) -> io::Result<Writer> {
    let fitting = disk.volume().map(|volume| reserve::sizes_within(volume.free));
    if let Some(smaller) = fitting.filter(|fitting| fitting.longest < sizes.longest) {
        reserve::trim_segments(&**disk)?;
        sizes = smaller;
    }
    let attempt = || {
        Writer::begin(disk.clone(), (header, sizes), scan.ledger.clone(), &scan.members, scan.note.clone())
    };
    let is_full =
        |error: &io::Error| matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
    for _ in 0..START_ATTEMPTS {
        match attempt() {
            Err(error) if is_full(&error) && reserve::release_for_start(&**disk)? => {}
            begun => return begun,
        }
    }
    attempt()
}

/// Sets a log aside, if there is one; a crash on the way leaves none that is believed.
pub fn set_aside(disk: &dyn Disk) -> io::Result<()> {
    let names = disk.list()?;
    for name in names.iter().filter(|name| reserve::is_piece(name)) {
        disk.remove(name)?;
    }
    let segments: Vec<&String> = names.iter().filter(|name| number(name).is_some()).collect();
    if segments.is_empty() && !names.iter().any(|name| name == GONE) {
        return Ok(());
    }
    disk.create(GONE)?.sync()?;
    disk.sync_names()?;
    for name in segments {
        match disk.set_aside(name) {
            // A log that is open goes on removing the segments that it no longer needs.
            Err(error) if error.kind() == io::ErrorKind::NotFound && !disk.list()?.contains(name) => {}
            moved => moved?,
        }
    }
    disk.sync_names()?;
    disk.remove(GONE)
}

/// Whether the disk has failed while the `last` segment was written, or a later one. What says so of earlier ones is removed:
/// the segment behind them has taken the doubt over.
fn has_failed(disk: &dyn Disk, last: u64) -> io::Result<bool> {
    let mut has_failed = false;
    for name in disk.list()?.into_iter().filter(|name| name.ends_with(FAILED)) {
        match last > 0 && name >= failure_name(last) {
            true => has_failed = true,
            false => disk.remove(&name)?,
        }
    }
    Ok(has_failed)
}

fn numbers(disk: &dyn Disk) -> io::Result<Vec<u64>> {
    let mut numbers = Vec::new();
    for name in disk.list()? {
        match number(&name) {
            Some(number) => numbers.push(number),
            None if name.ends_with(UNFINISHED) => disk.remove(&name)?,
            None => {}
        }
    }
    numbers.sort_unstable();
    Ok(numbers)
}

/// `Err(why)`: it must not be believed.
fn read(disk: &dyn Disk, numbers: &[u64], boot: Option<Boot>) -> io::Result<Result<Scan, String>> {
    let mut scan = Scan::new(boot);
    for (number, outline) in numbers.iter().zip(outline::read_all(disk, numbers)) {
        if let Err(corrupt) = scan.segment(*number, &outline?) {
            return Ok(Err(corrupt.to_string()));
        }
    }
    match scan.end {
        None if !numbers.is_empty() => Ok(Err("its first segment is damaged".to_owned())),
        _ => Ok(Ok(scan)),
    }
}

/// Cuts a torn end off, and lets the disk have the rest: the next segment is written only after that.
fn cut(disk: &dyn Disk, scan: &mut Scan, numbers: &mut Vec<u64>) -> io::Result<()> {
    if let Some((segment, offset)) = scan.cut {
        tracing::info!(segment, offset, "the log ends in a torn record, which is cut off");
        let keep = if offset == 0 { segment } else { segment + 1 };
        for number in numbers.iter().rev().filter(|number| **number >= keep) {
            disk.remove(&name(*number))?;
        }
        numbers.retain(|number| *number < keep);
        if offset > 0 {
            disk.open(&name(segment))?.truncate(offset)?;
        }
    }
    let (segment, offset) = scan.synced;
    for number in numbers.iter().filter(|number| **number >= segment) {
        // Written again, not only synced: after a failed fsync the kernel takes for clean what is on no disk.
        let (file, from) = (disk.open(&name(*number))?, if *number == segment { offset } else { 0 });
        if let Some(length) = file.length()?.checked_sub(from) {
            file.write_at(from, &file.read_at(from, length as usize)?)?;
        }
        file.sync()?;
    }
    disk.sync_names()
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use rand::SeedableRng;
    use rand::rngs::StdRng;
    use slotcast_base::id::GroupId;

    use super::*;
    use crate::wal::flush::Condition;
    use crate::wal::record::{Kind, Record};
    use crate::wal::simulated::{Failure, SimulatedDisk};

    const A: Key = (GroupId(1), 11);
    const B: Key = (GroupId(2), 21);

    fn start(disk: &SimulatedDisk, sync: Sync, boot: u128) -> io::Result<(Wal, Flusher, Past)> {
        start_sized(disk, sync, boot, Sizes { room: 1 << 10, ..Sizes::default() })
    }

    fn start_sized(
        disk: &SimulatedDisk,
        sync: Sync,
        boot: u128,
        sizes: Sizes,
    ) -> io::Result<(Wal, Flusher, Past)> {
        let boot = Some(Boot(boot));
        open(WalOptions { disk: Arc::new(disk.clone()), sync, boot, draw: 7, sizes })
    }

    fn append(index: u64, body: &[u8]) -> Record<'_> {
        Record { body: [&[], body], ..Record::new(Kind::Append, A, 1, index) }
    }

    fn vote(term: u64) -> Record<'static> {
        Record { body: [&[], &[0]], ..Record::new(Kind::Vote, A, term, 11) }
    }

    fn indexes(past: &Past, key: Key) -> Vec<u64> {
        past.members.get(&key).map_or(Vec::new(), |found| found.entries.indexes().collect())
    }

    #[derive(Clone, Default)]
    struct Heard(Arc<Mutex<Vec<(u64, bool)>>>);

    impl Heard {
        fn done(&self, what: u64) -> crate::wal::flush::Done {
            let heard = self.0.clone();
            Box::new(move |result| heard.lock().unwrap().push((what, result.is_ok())))
        }

        fn good(&self) -> Vec<u64> {
            self.0.lock().unwrap().iter().filter(|(_, good)| *good).map(|(what, _)| *what).collect()
        }
    }

    #[test]
    fn a_process_that_dies_finds_all_it_wrote_and_goes_on() {
        let disk = SimulatedDisk::default();
        for life in 0..3 {
            let (wal, _, past) = start(&disk, Sync::Background, 1).unwrap();
            assert_eq!(past.distrusted, None);
            assert_eq!(indexes(&past, A), (0..life * 2).collect::<Vec<_>>());
            assert_eq!(
                past.members.get(&A).and_then(|found| found.vote),
                (life > 0).then_some((life, 11, false))
            );
            if let Some(found) = past.members.get(&A) {
                let mut reader = wal.reader();
                for run in found.entries.runs() {
                    assert_eq!(reader.read(run).unwrap(), [&b"even"[..], b"odd"]);
                }
            }
            let heard = Heard::default();
            wal.append([append(life * 2, b"even"), append(life * 2 + 1, b"odd")], heard.done(1));
            assert_eq!(heard.good(), [1], "the kernel has it");
            wal.append_durably([vote(life + 1)], heard.done(2));
            assert_eq!(heard.good(), [1], "the disk doesn't");
            disk.kill();
        }
    }

    #[test]
    fn a_machine_that_dies_takes_trust_away_unless_the_disk_was_waited_for_or_the_node_had_stopped() {
        for (sync, stop, trusted) in
            [(Sync::Background, false, false), (Sync::Background, true, true), (Sync::Always, false, true)]
        {
            let disk = SimulatedDisk::default();
            let (wal, flusher, _) = start(&disk, sync, 1).unwrap();
            let heard = Heard::default();
            wal.append([append(0, b"a")], heard.done(0));
            flusher.turn();
            assert_eq!(heard.good(), [0]);
            wal.append([append(1, b"b")], heard.done(1));
            if stop {
                wal.stop().unwrap();
            }
            disk.lose_power(&mut StdRng::seed_from_u64(3));
            let restart = || {
                let (wal, flusher, past) = start(&disk, sync, 2).unwrap();
                (wal, flusher, past.doubted.is_some(), past.members[&A].doubted, indexes(&past, A))
            };
            let (_, _, lost_power, doubted, found) = restart();
            assert_eq!((lost_power, doubted), (!trusted, !trusted), "{sync:?}, stopped {stop}");
            assert!(found.starts_with(&[0]), "it was synced");
            let (wal, _, lost_power, doubted, _) = restart();
            assert_eq!((lost_power, doubted), (false, !trusted), "it outlasts the process, until it is over");
            wal.stop().unwrap();
            let (wal, _, _, doubted, _) = restart();
            assert_eq!(doubted, !trusted, "and an orderly stop");
            wal.append([Record::new(Kind::Doubt, A, 0, 0)], Box::new(drop));
            assert!(!restart().3);
        }
    }

    /// The segment that vouches for all before it says in the same breath who is in doubt.
    #[test]
    fn a_process_that_dies_while_it_opens_a_log_leaves_its_members_in_doubt() {
        for (at, half) in (1..20).flat_map(|at| [(at, false), (at, true)]) {
            let disk = SimulatedDisk::default();
            let (wal, flusher, _) = start(&disk, Sync::Background, 1).unwrap();
            wal.append([append(0, b"a")], Box::new(drop));
            flusher.turn();
            disk.lose_power(&mut StdRng::seed_from_u64(3));
            let at = disk.operations() + at;
            disk.fail(Some(Failure { at, times: u64::MAX, kind: io::ErrorKind::Other, half }));
            drop(start(&disk, Sync::Background, 2));
            disk.kill();
            let past = start(&disk, Sync::Background, 2).unwrap().2;
            assert!(past.members[&A].doubted, "operation {at}, half {half}");
        }
    }

    #[test]
    fn segments_follow_each_other_and_go_when_they_are_covered() {
        for sync in [Sync::Background, Sync::Always] {
            let disk = SimulatedDisk::default();
            let (wal, flusher, _) = start(&disk, sync, 1).unwrap();
            let body = vec![1; 100_000];
            let heard = Heard::default();
            wal.append([vote(4)], heard.done(0));
            wal.append([Record { key: B, ..append(0, b"cold") }], heard.done(0));
            for index in 0..200 {
                wal.append([append(index, &body)], heard.done(1));
                flusher.turn();
            }
            let segments =
                |disk: &SimulatedDisk| disk.list().unwrap().iter().filter(|n| number(n).is_some()).count();
            assert_eq!(segments(&disk), 3, "1, 4 and 16 MB");
            assert!(wal.behind(B) > 20_000_000);
            wal.release(A, 150);
            flusher.turn();
            assert_eq!(segments(&disk), 3);
            wal.release(B, 0);
            flusher.turn();
            assert_eq!(segments(&disk), 1);
            disk.kill();
            let (wal, _, past) = start(&disk, sync, 1).unwrap();
            let found = &past.members[&A];
            assert_eq!((found.vote, found.entries.indexes().end), (Some((4, 11, false)), 200));
            assert!(found.follows(Some(150)) && !found.follows(None));
            assert_eq!(wal.reader().read(found.entries.runs().last().unwrap()).unwrap(), [&body[..]]);
        }
    }

    #[test]
    fn records_of_any_length_come_back_whichever_pieces_they_are_read_in() {
        let disk = SimulatedDisk::default();
        let lengths = [1, 200_000, 100_000, 0, 3 * outline::PIECE as usize, 7, 50_000, 2_000_000, 9];
        let bodies: Vec<Vec<u8>> = (1..).zip(lengths).map(|(byte, length)| vec![byte; length]).collect();
        let (wal, ..) = start(&disk, Sync::Background, 1).unwrap();
        (0..).zip(&bodies).for_each(|(index, body)| wal.append([append(index, body)], Box::new(drop)));
        disk.kill();
        let (wal, _, past) = start(&disk, Sync::Background, 1).unwrap();
        let (mut reader, mut found) = (wal.reader(), Vec::new());
        for run in past.members[&A].entries.runs() {
            found.extend(reader.read(run).unwrap().into_iter().map(<[u8]>::to_vec));
        }
        assert!(found == bodies);
    }

    #[test]
    fn a_segment_that_reached_the_disk_before_the_end_of_the_last_one_takes_nothing_away() {
        let disk = SimulatedDisk::default();
        let sizes = Sizes { first: 4 << 10, longest: 4 << 10, room: 1 << 10 };
        let (wal, flusher, _) = start_sized(&disk, Sync::Always, 1, sizes).unwrap();
        wal.append([append(0, b"acknowledged")], Box::new(drop));
        flusher.turn();
        let synced = disk.open(&name(1)).unwrap().length().unwrap();
        wal.append([append(1, &[7; 5000])], Box::new(drop));
        wal.append([append(2, b"in the next segment")], Box::new(drop));
        disk.kill();
        disk.open(&name(1)).unwrap().truncate(synced).unwrap();
        assert!(disk.open(&name(2)).is_ok());
        let past = start_sized(&disk, Sync::Always, 2, sizes).unwrap().2;
        assert_eq!((indexes(&past, A), past.distrusted), (vec![0], None));
    }

    #[test]
    fn a_full_disk_lets_everybody_wait_until_there_is_room() {
        let disk = SimulatedDisk::default();
        let (wal, flusher, _) = start(&disk, Sync::Background, 1).unwrap();
        let heard = Heard::default();
        wal.append([append(0, b"a")], heard.done(0));
        flusher.turn();
        disk.limit(Some(disk.used() + 10));
        wal.append([append(1, &[b'b'; 2000])], heard.done(1));
        wal.append_durably([vote(2)], heard.done(2));
        wal.append_durably([], heard.done(3));
        wal.append_durably([append(2, b"c")], heard.done(4));
        flusher.turn();
        assert_eq!((heard.good(), wal.condition().borrow().clone()), (vec![0, 2], Condition::Full));
        disk.limit(None);
        flusher.turn();
        assert_eq!((heard.good(), wal.condition().borrow().clone()), (vec![0, 2, 1, 3, 4], Condition::Good));
        disk.kill();
        let past = start(&disk, Sync::Background, 1).unwrap().2;
        assert_eq!((indexes(&past, A), past.members[&A].vote), (vec![0, 1, 2], Some((2, 11, false))));
    }

    #[test]
    fn after_a_failed_fsync_nothing_is_acknowledged_any_more() {
        let disk = SimulatedDisk::default();
        let (wal, flusher, _) = start(&disk, Sync::Always, 1).unwrap();
        flusher.turn();
        let heard = Heard::default();
        wal.append([append(0, b"a")], heard.done(0));
        let kind = io::ErrorKind::Other;
        disk.fail(Some(Failure { at: disk.operations() + 1, times: 1, kind, half: false }));
        flusher.turn();
        wal.append([append(1, b"b")], heard.done(1));
        flusher.turn();
        assert_eq!(*heard.0.lock().unwrap(), [(0, false), (1, false)]);
        assert!(matches!(&*wal.condition().borrow(), Condition::Failed(why) if why.contains("fdatasync")));
    }

    #[test]
    fn a_segment_that_cannot_be_removed_leaves_no_gap_and_a_failed_log_is_not_cleared() {
        let disk = SimulatedDisk::default();
        for index in 0..3 {
            start(&disk, Sync::Background, 1).unwrap().0.append([append(index, b"a")], Box::new(drop));
        }
        let (wal, flusher, _) = start(&disk, Sync::Background, 1).unwrap();
        flusher.turn();
        wal.release(A, 1);
        disk.fail(Some(Failure {
            at: disk.operations() + 1,
            times: 1,
            kind: io::ErrorKind::Other,
            half: false,
        }));
        flusher.turn();
        assert!(futures::FutureExt::now_or_never(wal.clear()).is_some_and(|cleared| cleared.is_err()));
        flusher.turn();
        let (_, _, past) = start(&disk, Sync::Background, 1).unwrap();
        assert_eq!((indexes(&past, A), past.distrusted), (vec![0, 1, 2], None));
    }

    #[test]
    fn clearing_leaves_nothing_of_a_former_life() {
        let disk = SimulatedDisk::default();
        let (wal, flusher, _) = start(&disk, Sync::Background, 1).unwrap();
        wal.append([append(0, b"a"), vote(2)], Box::new(drop));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        let flushed = async {
            tokio::task::yield_now().await;
            flusher.turn();
        };
        runtime.block_on(async { tokio::join!(wal.clear(), flushed).0 }).unwrap();
        wal.append([Record { key: B, ..append(0, b"new") }], Box::new(drop));
        disk.kill();
        let past = start(&disk, Sync::Background, 1).unwrap().2;
        assert_eq!((past.members.len(), indexes(&past, B)), (1, vec![0]));
    }

    #[test]
    fn a_bit_that_fell_in_the_middle_is_told_of() {
        let disk = SimulatedDisk::default();
        let (wal, ..) = start(&disk, Sync::Background, 1).unwrap();
        (0..5).for_each(|index| wal.append([append(index, b"some bytes")], Box::new(drop)));
        disk.kill();
        disk.damage(&name(1), 150);
        let past = start(&disk, Sync::Background, 1).unwrap().2;
        assert!(past.distrusted.is_some_and(|why| why.contains("good records follow")));
    }

    /// Writes until the disk fails it, small entries and a long one at a time; what was acknowledged as (entries, votes).
    fn script(disk: &SimulatedDisk, sync: Sync) -> (u64, u64) {
        let heard = Heard::default();
        let votes = Heard::default();
        let sizes = Sizes { first: 8 << 10, longest: 32 << 10, room: 1 << 10 };
        if let Ok((wal, flusher, past)) = start_sized(disk, sync, 1, sizes) {
            let begin = indexes(&past, A).len() as u64;
            for (turn, index) in (begin..begin + 60).step_by(3).enumerate() {
                let long = vec![index as u8; 3000];
                let batch = [append(index, b"a"), append(index + 1, b"bc"), append(index + 2, &long)];
                wal.append(batch, heard.done(index + 3));
                if turn % 7 == 0 {
                    wal.append_durably([vote(index + 1)], votes.done(index + 1));
                }
                if turn % 3 == 0 {
                    flusher.turn();
                }
            }
            flusher.turn();
        }
        let most = |heard: Heard| heard.good().into_iter().max().unwrap_or(0);
        (most(heard), most(votes))
    }

    #[test]
    fn whatever_operation_fails_or_is_the_last_nothing_acknowledged_is_missing() {
        for sync in [Sync::Background, Sync::Always] {
            let whole = SimulatedDisk::default();
            script(&whole, sync);
            for at in 1..=whole.operations() {
                // Of two in a row the second is what would undo the first.
                for (kind, half, times) in [
                    (io::ErrorKind::Other, true, u64::MAX),
                    (io::ErrorKind::Other, false, 1),
                    (io::ErrorKind::StorageFull, true, 1),
                    (io::ErrorKind::StorageFull, true, 2),
                    (io::ErrorKind::StorageFull, true, u64::MAX),
                ] {
                    let disk = SimulatedDisk::default();
                    disk.fail(Some(Failure { at, times, kind, half }));
                    let (entries, votes) = script(&disk, sync);
                    // A process that dies, or (if the disk was waited for) a machine.
                    match sync {
                        Sync::Background => disk.kill(),
                        Sync::Always => disk.lose_power(&mut StdRng::seed_from_u64(at)),
                    }
                    let (_, _, past) = start(&disk, sync, 1 + (sync == Sync::Always) as u128).unwrap();
                    let what = format!(
                        "{sync:?}, {times} times {kind:?} (half {half}) from operation {at}: {past:?}"
                    );
                    // After an error the page cache may show what never came to the disk.
                    let is_fair = |why: &str| sync == Sync::Background && why.contains("disk had failed");
                    let is_believed = past.distrusted.is_none() && past.doubted.is_none_or(is_fair);
                    assert!(is_believed || entries == 0, "{what}");
                    let found = indexes(&past, A);
                    assert!(found.len() as u64 >= entries, "{entries} acknowledged; {what}");
                    assert_eq!(found, (0..found.len() as u64).collect::<Vec<_>>(), "{what}");
                    let vote = past.members.get(&A).and_then(|found| found.vote).map_or(0, |vote| vote.0);
                    assert!(vote >= votes, "vote {votes} acknowledged; {what}");
                }
            }
        }
    }

    #[tokio::test]
    async fn the_appends_of_a_turn_are_one_write_and_keep_their_order() {
        let (disk, heard) = (SimulatedDisk::default(), Heard::default());
        let (wal, _flusher, _) = start(&disk, Sync::Background, 1).unwrap();
        wal.append([append(0, b"a")], heard.done(0));
        let before = disk.operations();
        (1..4).for_each(|index| wal.append_with_others([append(index, b"b")], heard.done(index)));
        assert_eq!(heard.good(), [0], "nobody hears of what is not written");
        tokio::task::yield_now().await;
        assert_eq!((heard.good(), disk.operations() - before), (vec![0, 1, 2, 3], 1));
        wal.append_with_others([append(4, b"c")], heard.done(4));
        wal.append([append(5, b"d")], heard.done(5));
        assert_eq!(heard.good(), [0, 1, 2, 3, 4, 5]);
        disk.kill();
        assert_eq!(indexes(&start(&disk, Sync::Background, 1).unwrap().2, A), [0, 1, 2, 3, 4, 5]);
    }

    #[tokio::test]
    async fn the_appends_of_a_turn_wait_together_for_room_on_the_disk() {
        let (disk, heard) = (SimulatedDisk::default(), Heard::default());
        let (wal, flusher, _) = start(&disk, Sync::Background, 1).unwrap();
        disk.limit(Some(disk.used()));
        for turn in [0..2, 2..4] {
            turn.for_each(|index| wal.append_with_others([append(index, &[7; 4096])], heard.done(index)));
            tokio::task::yield_now().await;
            flusher.turn();
            assert!(heard.0.lock().unwrap().is_empty());
        }
        disk.limit(None);
        flusher.turn();
        assert_eq!(heard.good(), [0, 1, 2, 3]);
        disk.kill();
        assert_eq!(indexes(&start(&disk, Sync::Background, 1).unwrap().2, A), [0, 1, 2, 3]);
    }
}
