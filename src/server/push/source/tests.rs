//! The orders in which a relayed reply, a mirror's changes and a replica's can arrive.

use std::cell::RefCell;
use std::collections::BTreeSet;

use slotcast_shard::asker::PieceReply;
use slotcast_shard::log::mailbox::ReturnAddress;
use slotcast_tracking::mirror::Delta;
use slotcast_tracking::origin::Origin;
use tokio::sync::oneshot;

use super::*;

const LINEAGE: u64 = 7;
const ROOM: usize = 1 << 20;

/// One client that tracks what it reads, and all that has happened to it.
#[derive(Default)]
struct Client {
    remembered: RefCell<BTreeSet<Vec<u8>>>,
    awaited: RefCell<Option<oneshot::Receiver<PieceReply>>>,
    heard: RefCell<Vec<String>>,
}

impl Client {
    fn note_reply(&self) {
        if self.awaited.borrow_mut().take_if(|answer| answer.try_recv().is_ok()).is_some() {
            self.heard.borrow_mut().push("reply".into());
        }
    }

    fn hear(&self, what: &[u8]) {
        self.note_reply();
        self.heard.borrow_mut().push(String::from_utf8_lossy(what).into());
    }
}

impl Trackers for Client {
    fn has_standalone(&self) -> bool {
        true
    }

    fn note_mirrored(&self, key: &[u8], author: Option<u64>) {
        if self.remembered.borrow_mut().remove(key) && author.is_none() {
            self.hear(key);
        }
    }

    fn note_moved(&self, _: &Slots) {
        self.hear(b"moved");
    }

    fn remember(&self, _: GroupId, _: u64, key: &[u8]) {
        self.remembered.borrow_mut().insert(key.into());
    }

    fn revoke(&self, _: u64, key: Option<&[u8]>) {
        self.hear(key.unwrap_or(b"all"));
    }

    fn forget_shard(&self, _: GroupId, ports: Ports) {
        if ports != Ports::Cluster {
            self.hear(b"all");
        }
    }
}

/// A leader's log, and a node that mirrors it.
struct Scene {
    log: Ring,
    mirror: Arc<Mirror>,
    source: Source,
    client: Client,
    now: Instant,
}

impl Scene {
    /// The node has had a replica up to now.
    fn new() -> Scene {
        let log = Ring::new(ROOM);
        log.restart(LINEAGE, 0);
        let mirror = Arc::new(Mirror::before(&Delta::after(&log, (0, 0), true), ROOM));
        Scene { log, mirror, source: Source::new(GroupId(1)), client: Client::default(), now: Instant::now() }
    }

    fn mirrored() -> Scene {
        let scene = Scene::new();
        scene.catch_up_from(Some(&scene.log));
        scene
    }

    fn change(&self, touched: Touched<'_>, cause: Option<Cause>) {
        let index = self.log.extent().head + 1;
        self.log.note(index, [touched].into_iter());
        if let Some(cause) = cause {
            self.log.note_origin(Origin { index, changes: 0..1, cause });
        }
        self.log.publish(index);
    }

    fn write(&self, key: &str) {
        self.change(Touched::Key(0, key.as_bytes()), None);
    }

    fn catch_up(&self) {
        self.catch_up_from(None);
    }

    fn catch_up_from(&self, replica: Option<&Ring>) {
        self.mirror.append(&Delta::after(&self.log, self.mirror.end(), true), Some(self.now));
        self.source.follow(&self.client, &self.mirror, replica, |_, number| Some(number), self.now);
    }

    /// The leader's answer to a read of now.
    fn read(&self, keys: &[&str]) -> Answered {
        let (address, answer) = ReturnAddress::here();
        *self.client.awaited.borrow_mut() = Some(answer);
        let keys = Some(keys.iter().map(|key| key.as_bytes().into()).collect());
        let reads = Reads { reader: 1, position: Some((LINEAGE, self.log.extent().head)), keys };
        Answered { address, reply: PieceReply::Nothing, written: 0, reads: Some(reads), signature: None }
    }

    fn arrive(&self, answer: Answered) {
        self.source.deliver(&self.client, vec![answer], true, self.now);
    }

    fn heard(&self) -> String {
        self.client.note_reply();
        self.client.heard.take().join(" ")
    }
}

#[test]
fn a_change_that_overtakes_the_reply_is_told_behind_it() {
    let scene = Scene::mirrored();
    let answer = scene.read(&["a", "b"]);
    for key in ["a", "other"] {
        scene.write(key);
        scene.catch_up();
    }
    scene.arrive(answer);
    assert_eq!(scene.heard(), "reply a");
    scene.write("a");
    scene.write("b");
    scene.catch_up();
    assert_eq!(scene.heard(), "b");
}

#[test]
fn a_reply_waits_for_the_changes_that_it_includes_and_is_not_invalidated_by_them() {
    let scene = Scene::mirrored();
    scene.write("a");
    scene.arrive(scene.read(&["a"]));
    assert_eq!(scene.heard(), "");
    scene.catch_up();
    assert_eq!(scene.heard(), "reply");
    scene.write("a");
    scene.arrive(Answered { written: 2, reads: None, ..scene.read(&[]) });
    scene.catch_up();
    assert_eq!(scene.heard(), "a reply", "a write's invalidations are queued before it is answered");
}

#[test]
fn a_reply_that_no_mirror_can_vouch_for_is_invalidated() {
    let scene = Scene::mirrored();
    scene.write("other");
    scene.arrive(scene.read(&["late"]));
    assert!(!scene.source.release_overdue(&scene.client, scene.now + PATIENCE / 2));
    assert!(scene.source.release_overdue(&scene.client, scene.now + PATIENCE));
    assert_eq!(scene.heard(), "reply late");

    let forgotten = scene.read(&["forgotten"]);
    scene.write("other");
    scene.catch_up();
    scene.mirror.ring.retire(1_000, 0, 0);
    scene.arrive(forgotten);
    assert_eq!(scene.heard(), "reply forgotten");

    scene.log.restart(LINEAGE + 1, 0);
    let successor = Arc::new(Mirror::before(&Delta::after(&scene.log, (0, 0), true), ROOM));
    scene.source.follow(&scene.client, &successor, None, |_, _| None, scene.now);
    scene.arrive(scene.read(&["lost"]));
    scene.source.release_overdue(&scene.client, scene.now + PATIENCE);
    assert_eq!(scene.heard(), "all reply lost");
}

#[test]
fn only_known_causes_spare_a_client() {
    let scene = Scene::mirrored();
    scene.arrive(scene.read(&["own", "foreign"]));
    scene.change(Touched::Key(0, b"own"), Some(Cause::Batch(1, 1)));
    scene.write("foreign");
    scene.change(Touched::Slot(3), Some(Cause::Move));
    scene.catch_up();
    assert_eq!(scene.heard(), "reply foreign moved");
    scene.write(&"long".repeat(10_000));
    scene.catch_up();
    assert_eq!(scene.heard(), "all");
}

#[test]
fn a_mirror_goes_on_where_the_replica_has_stopped() {
    let scene = Scene::new();
    scene.write("told");
    let replica = Ring::new(ROOM);
    replica.restart(LINEAGE, 1);
    for key in [&b"told"[..], b"missed"] {
        scene.client.remember(GroupId(1), 1, key);
    }
    scene.write("missed");
    scene.catch_up_from(Some(&replica));
    scene.source.forget_replica(&scene.client, || {});
    assert_eq!(scene.heard(), "missed");
    scene.source.note_replica_read();
    scene.source.forget_replica(&scene.client, || {});
    assert_eq!(scene.heard(), "all", "the mirror may be ahead of that read");

    let unprepared = Scene::new();
    unprepared.catch_up();
    assert_eq!(unprepared.heard(), "all");
}

#[test]
fn a_replica_goes_on_where_the_mirror_has_stopped() {
    let scene = Scene::mirrored();
    let answer = scene.read(&["a"]);
    scene.write("a");
    scene.arrive(answer);
    scene.source.end_mirror(&scene.client, Some(&scene.log));
    assert_eq!(scene.heard(), "reply a");

    let scene = Scene::mirrored();
    scene.source.forget_replica(&scene.client, || scene.log.restart(LINEAGE, 5));
    assert_eq!(scene.heard(), "");
    scene.source.end_mirror(&scene.client, Some(&scene.log));
    assert_eq!(scene.heard(), "all", "the replica's snapshot is ahead of the mirror");
}
