//! A log on its own threads, while removing or preparing a segment takes long.

use std::sync::Arc;
use std::time::Duration;

use slotcast_raft::wal::Key;
use slotcast_raft::wal::disk::Disk;
use slotcast_raft::wal::log::Wal;
use slotcast_raft::wal::record::{Kind, Record};
use slotcast_raft::wal::recovery::{WalOptions, open, set_aside};
use slotcast_raft::wal::segment::name;
use slotcast_raft::wal::trust::{Boot, Sync};
use slotcast_raft::wal::writer::Sizes;
use tokio::time::{Instant, timeout};

use crate::blocking_disk::{BlockingDisk, Call};
use crate::cluster::{GROUP, PATIENCE, eventually};

const MEMBER: Key = (GROUP, 11);
const SEGMENT: usize = 4 << 10;

fn start(disk: &Arc<BlockingDisk>, sync: Sync) -> Wal {
    let sizes = Sizes { first: SEGMENT as u64, longest: SEGMENT as u64, room: 512 };
    let options = WalOptions { disk: disk.clone(), sync, boot: Some(Boot(1)), draw: 1, sizes };
    let (wal, flusher, _) = open(options).unwrap();
    flusher.spawn_threads().unwrap();
    wal
}

/// Fills the segment of this number with the entry of this index, and waits for its sync.
async fn fill_segment(wal: &Wal, index: u64) {
    let entry = Record { body: [&[], &[7; SEGMENT]], ..Record::new(Kind::Append, MEMBER, 1, index) };
    timeout(PATIENCE, wal.save(entry)).await.expect("the sync waits for the call that is held").unwrap();
}

#[tokio::test]
async fn a_slow_removal_delays_no_sync_and_does_not_stall_the_disk() {
    let disk = Arc::new(BlockingDisk::default());
    let wal = start(&disk, Sync::Background);
    for index in 1..=4 {
        fill_segment(&wal, index).await;
    }
    disk.hold(Some(Call::Remove));
    wal.release(MEMBER, 3);
    eventually("the first removal", || disk.is_holding().then_some(())).await;
    fill_segment(&wal, 5).await;
    let mut later = Instant::now();
    eventually("the disk to count as good", || {
        for _ in 0..2 {
            later += Duration::from_secs(60);
            wal.review(later);
        }
        (!wal.is_bad()).then_some(())
    })
    .await;
    assert_eq!(disk.list().unwrap(), [1, 2, 3, 4, 5].map(name), "no later segment goes first");
    disk.hold(None);
    eventually("three segments to go", || (disk.list().unwrap() == [4, 5].map(name)).then_some(())).await;
}

#[tokio::test]
async fn zeroing_the_next_segment_delays_no_sync() {
    let disk = Arc::new(BlockingDisk::default());
    disk.hold(Some(Call::Prepare));
    let wal = start(&disk, Sync::Always);
    fill_segment(&wal, 1).await;
    eventually("the preparation", || disk.is_holding().then_some(())).await;
    fill_segment(&wal, 2).await;
    disk.hold(None);
    let expected = [name(1), name(2), name(3) + ".new"];
    eventually("the overtaken file to go", || (disk.list().unwrap() == expected).then_some(())).await;
    assert_eq!(wal.read(MEMBER, 2..3, SEGMENT).unwrap()[0].1, [7; SEGMENT][..]);
}

#[tokio::test]
async fn a_stop_waits_for_removals_but_not_for_ever() {
    let disk = Arc::new(BlockingDisk::default());
    let wal = start(&disk, Sync::Background);
    fill_segment(&wal, 1).await;
    disk.hold(Some(Call::Remove));
    // The stop's own record begins the second segment, and so frees the first.
    wal.release(MEMBER, 1);
    let began = Instant::now();
    wal.stop().unwrap();
    assert!(began.elapsed() >= Duration::from_secs(1));
    assert_eq!(disk.list().unwrap(), [1, 2].map(name));
    disk.hold(None);
}

#[tokio::test]
async fn a_log_is_set_aside_though_a_segment_is_removed_meanwhile() {
    let disk = Arc::new(BlockingDisk::default());
    let wal = start(&disk, Sync::Background);
    for index in 1..=2 {
        fill_segment(&wal, index).await;
    }
    disk.hold(Some(Call::SetAside));
    let same = disk.clone();
    let moving = std::thread::spawn(move || set_aside(&*same));
    eventually("the first move", || disk.is_holding().then_some(())).await;
    wal.release(MEMBER, 1);
    eventually("the removal", || disk.open(&name(1)).err()).await;
    disk.hold(None);
    moving.join().unwrap().unwrap();
    assert!(disk.list().unwrap().is_empty() && disk.aside().is_some());
}
