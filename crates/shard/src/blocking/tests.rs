//! Which waiters an event asks, and which it does not even examine.

use std::sync::Arc;

use slotcast_base::id::GroupId;
use slotcast_base::time::Clock;
use slotcast_command::blocking::awaited::Awaited;
use slotcast_command::execute::execute;
use slotcast_command::needs::needs;
use slotcast_command::table::row_of;
use slotcast_keyspace::effect::Nobody;
use slotcast_keyspace::locked::Locked;
use slotcast_wire::args::OwnedArgs;
use slotcast_wire::reply::{Proto, Reply};

use crate::Shard;
use crate::blocking::turns::Turns;
use crate::blocking::waiters::Waiter;

/// A shard whose waiters are tickets, so that their turns can be seen before any request is executed.
struct Leader {
    shard: Arc<Shard>,
    turns: Arc<Turns>,
}

impl Leader {
    fn after(requests: &[&str]) -> Self {
        let shard = Arc::new(Shard::new(GroupId(1), Arc::new(Nobody), Clock::System, 1));
        let leader = Leader { shard, turns: Arc::default() };
        for request in requests {
            leader.write(request);
        }
        leader
    }

    fn execute(&self, line: &str, is_observed: bool) {
        let request: OwnedArgs = line.split(' ').collect();
        let args = request.as_args();
        let command = row_of(args).unwrap();
        let needs = needs(command, args).unwrap();
        let shard = &*self.shard;
        let mut locked = Locked::new(&shard.keyspace, &needs, shard.stamp.now(), 0, shard);
        let mut reply = Vec::new();
        execute(command, &mut locked, args, &mut Reply::new(&mut reply, Proto::Resp2));
        assert_ne!(reply[0], b'-', "{line}");
        if is_observed {
            shard.waiters.observe(&locked, locked.effects());
        }
    }

    fn write(&self, line: &str) {
        self.execute(line, true);
    }

    fn wait(&self, ticket: u64, line: &str) -> Arc<Waiter> {
        let request: OwnedArgs = line.split(' ').collect();
        let args = request.as_args();
        let command = row_of(args).unwrap();
        let awaited = Awaited::by(command, args).unwrap().unwrap();
        let waiter = Waiter::remote((command, args), awaited, self.turns.clone(), ticket);
        self.shard.join(&waiter).unwrap();
        waiter
    }

    fn turns(&self) -> Vec<u64> {
        self.turns.after(0).1
    }
}

#[tokio::test]
async fn the_events_of_one_group_examine_no_other() {
    let leader = Leader::after(&["XGROUP CREATE s busy $ MKSTREAM", "XGROUP CREATE s other $"]);
    leader.wait(0, "XREADGROUP GROUP other c BLOCK 0 STREAMS s >");
    leader.wait(1, "XREAD BLOCK 0 STREAMS s 0");
    // From here on, any look at these two would give them their turns.
    for id in 1..=6 {
        leader.execute(&format!("XADD s {id} f v"), false);
    }
    leader.wait(2, "XREADGROUP GROUP busy c BLOCK 0 STREAMS s >");
    for request in [
        "XREADGROUP GROUP busy c STREAMS s >",
        "XCLAIM s busy d 0 1",
        "XAUTOCLAIM s busy c 0 0",
        "XNACK s busy FAIL IDS 1 1",
        "XACK s busy 1",
        "XACKDEL s busy IDS 1 2",
        "XDEL s 3",
        "XTRIM s MAXLEN 2",
        "XGROUP SETID s busy 0",
        "XGROUP DESTROY s busy",
        "XGROUP CREATE s busy 0",
    ] {
        leader.write(request);
        assert_eq!(leader.turns(), [2], "{request}");
    }
    leader.write("XADD s 7 f v");
    assert_eq!(leader.turns(), [2, 0, 1]);
}

#[tokio::test]
async fn a_group_gets_a_turn_for_each_entry_and_all_turns_at_its_end() {
    // A group that begins at `$` does not know how many entries it has read.
    let leader = Leader::after(&["XGROUP CREATE s g $ MKSTREAM"]);
    for ticket in 0..50 {
        leader.wait(ticket, "XREADGROUP GROUP g c COUNT 1 BLOCK 0 STREAMS s >");
    }
    for _ in 0..30 {
        leader.write(&format!("XADD s * f {}", "v".repeat(300)));
    }
    assert_eq!(leader.turns(), Vec::from_iter(0..30));
    leader.write("XGROUP DESTROY s g");
    assert_eq!(leader.turns(), Vec::from_iter(0..50));
}

#[tokio::test]
async fn a_reader_is_not_held_up_by_one_with_a_later_id() {
    let leader = Leader::after(&[]);
    leader.wait(0, "XREAD BLOCK 0 STREAMS s t 9 0");
    leader.wait(1, "XREAD BLOCK 0 STREAMS s 4");
    leader.write("XADD s 5 f v");
    leader.wait(2, "XREAD BLOCK 0 STREAMS s 1");
    assert_eq!(leader.turns(), [1, 2]);
}

#[tokio::test]
async fn a_key_that_is_named_twice_gives_one_place() {
    let leader = Leader::after(&[]);
    let waiters = [leader.wait(0, "BLPOP k k 0"), leader.wait(1, "BLPOP k 0")];
    leader.write("RPUSH k a b");
    assert_eq!(leader.turns(), [0, 1]);
    for waiter in &waiters {
        leader.shard.waiters.forget(waiter);
    }
    assert!(leader.shard.waiters.is_empty());
}

#[tokio::test]
async fn one_claimer_keeps_the_alarm_and_hands_it_on() {
    let leader =
        Leader::after(&["XGROUP CREATE s g $ MKSTREAM", "XADD s 1 f v", "XREADGROUP GROUP g c STREAMS s >"]);
    let claimers =
        [0, 1, 2].map(|ticket| leader.wait(ticket, "XREADGROUP GROUP g c BLOCK 0 CLAIM 3600000 STREAMS s >"));
    let has_alarm = |nth: usize| claimers[nth].alarm.as_ref().unwrap().borrow().is_some();
    assert_eq!([0, 1, 2].map(has_alarm), [true, false, false]);
    assert!(leader.shard.waiters.leave(&claimers[0]));
    assert_eq!([1, 2].map(has_alarm), [true, false]);
    leader.wait(3, "XREADGROUP GROUP g c BLOCK 0 CLAIM 1800000 STREAMS s >");
    leader.write("XCLAIM s g c 0 1 IDLE 7200000");
    assert_eq!(leader.turns(), [1]);
}

#[tokio::test]
async fn claimers_get_their_turns_together() {
    let leader =
        Leader::after(&["XGROUP CREATE s g $ MKSTREAM", "XADD s 1 f v", "XADD s 2 f v", "XADD s 3 f v"]);
    leader.write("XREADGROUP GROUP g c STREAMS s >");
    for ticket in 0..4 {
        leader.wait(ticket, "XREADGROUP GROUP g c COUNT 2 BLOCK 0 CLAIM 3600000 STREAMS s >");
    }
    leader.write("XNACK s g FAIL IDS 3 1 2 3");
    assert_eq!(leader.turns(), [0, 1]);
}
