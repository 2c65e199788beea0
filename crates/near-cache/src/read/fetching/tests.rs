//! Reads beside deferred writes, and at the bound of staleness.

use std::sync::atomic::AtomicBool;

use slotcast_wire::invalidation::{Push, Reason};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

use super::*;
use crate::events::Events;
use crate::memory::told::{Start, Subscribed};
use crate::options::Options;
use crate::read::loading::Loading;
use crate::write::fence::FencedWrite;
use crate::write::immediate::write_now;
use crate::write::recovering::Recovering;
use crate::write::recovery::Attempt;
use crate::write::turns::Class;

const AT: Position = Position { shard: 1, lineage: 7, index: 100 };
const LATER: Position = Position { index: 101, ..AT };
const HOUR: Duration = Duration::from_secs(3600);
static KEY: Bytes = Bytes::from_static(b"k");

/// This process wants to write "own", and the stream hasn't been heard of for long.
fn fetching(stale_for: Duration) -> Fetching {
    let options = Options { max_staleness: Duration::from_millis(1), ..Options::new(["a:1"]) };
    let l1 = Arc::new(L1::new(options.limits()));
    l1.subscribed(&Subscribed { start: Start::Fresh, position: AT, epoch: 1, slots: vec![(0, 16383)] });
    let (mut recovery, key) = (Recovery::new(options.recovery), Bytes::from_static(b"k"));
    let (own, until) = (Content::from(Bytes::from_static(b"own")), Duration::from_secs(3600));
    let number = recovery.intend(&l1, &key, Some(own), (until, None), Duration::ZERO).unwrap();
    recovery.tried(&l1, &key, number, Attempt::Failed, false);
    Fetching {
        l1,
        cluster: Arc::new(Cluster::new(options.clone(), 0)),
        breaker: Breaker::default(),
        recovery: Arc::new(Mutex::new(recovery)),
        awaited: Arc::default(),
        flights: Flights::new(options.max_staleness),
        policy: Policy { stale_for, ..options.policy },
        max_staleness: options.max_staleness,
        origin: Instant::now() - Duration::from_secs(1),
        coarse: CoarseClock::start(),
        timeout: options.timeout,
        unheard: mpsc::channel(1).0,
        counts: Counts::default(),
        demand: Arc::new(Demand::new(true)),
    }
}

fn vouched_for() -> Fetching {
    let fetching = fetching(Duration::ZERO);
    fetching.l1.take(&Push::Heartbeat(vec![(AT, 0)]), Some(HOUR)).unwrap();
    fetching
}

/// In front of a single node that answers GET with what `get` says.
async fn with_node(get: fn(&mut Recovery) -> &'static str) -> Arc<Fetching> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let cluster = Arc::new(Cluster::new(Options::new([listener.local_addr().unwrap().to_string()]), 0));
    let fetching = Fetching { cluster, flights: Flights::new(HOUR), ..fetching(Duration::ZERO) };
    let recovery = fetching.recovery.clone();
    tokio::spawn(async move {
        let (requests, mut replies) = listener.accept().await.unwrap().0.into_split();
        let mut lines = BufReader::new(requests).lines();
        while let Ok(Some(line)) = lines.next_line().await {
            let reply = match line.as_str() {
                "HELLO" | "CLIENT" => "+OK\r\n".to_owned(),
                "CLUSTER" => "-ERR This instance has cluster support disabled\r\n".to_owned(),
                "GET" => {
                    let value = get(&mut recovery.lock());
                    format!("${}\r\n{value}\r\n", value.len())
                }
                _ => continue,
            };
            replies.write_all(reply.as_bytes()).await.unwrap();
        }
    });
    Arc::new(fetching)
}

fn content(value: &'static str) -> Option<Content> {
    Some(Bytes::from(value).into())
}

fn slot_has_left() -> Push {
    Push::Slots { to: LATER, epoch: 2, slots: vec![], reason: Reason::Moved }
}

fn begin(fetching: &Fetching, value: &'static str) -> u64 {
    fetching.recovery.lock().intend(&fetching.l1, &KEY, content(value), (HOUR, None), Duration::ZERO).unwrap()
}

fn read(fetching: &Fetching) -> Read {
    read_as(fetching, fetching.is_deferred(b"k"), "older")
}

fn read_as(fetching: &Fetching, was_deferred: bool, there: &str) -> Read {
    let answer = Answer { frame: Frame::Bulk(there.into()), stamp: Some((AT, -1)) };
    let fetched = fetching.take_in(&Bytes::from_static(b"k"), was_deferred, Ok((answer, Instant::now())));
    fetching.told(fetched.unwrap().unwrap(), Missed::Unverified, &fetching.policy)
}

#[test]
fn the_coarse_clock_makes_no_hit_of_what_is_past_the_bound() {
    let (coarse, origin) = (CoarseClock::start(), Instant::now());
    let fetching = Fetching { coarse, origin, ..fetching(Duration::ZERO) };
    let vouch = |at| fetching.l1.take(&Push::Heartbeat(vec![(AT, 0)]), Some(at)).unwrap();
    let answer = Answer { frame: Frame::Bulk(b"v".to_vec()), stamp: Some((AT, -1)) };
    fetching.take_in(&Bytes::from_static(b"read"), false, Ok((answer, Instant::now()))).unwrap();
    // The bound is shorter than a tick of that clock, so most rounds lie within one.
    for _ in 0..20 {
        let at = fetching.now();
        vouch(at);
        while fetching.now() <= at + fetching.max_staleness {
            std::hint::spin_loop();
        }
        assert_eq!(fetching.hit(b"read"), None);
    }
    vouch(fetching.now() + Duration::from_secs(3600));
    assert_eq!(fetching.hit(b"read"), Some(Some("v".into())), "it was kept");
}

#[test]
fn the_value_before_a_deferred_write_stays_hidden_until_a_later_write_is_acknowledged() {
    let (fetching, key) = (fetching(Duration::ZERO), Bytes::from_static(b"k"));
    let Fetching { recovery, l1, .. } = &fetching;
    let begin = || recovery.lock().intend(l1, &key, None, (Duration::MAX, None), Duration::ZERO).unwrap();
    let is_hidden_after = |number, attempt| {
        recovery.lock().tried(l1, &key, number, attempt, false);
        read(&fetching).0.is_none()
    };
    let writes = [(); 5].map(|()| begin());
    assert_eq!(read(&fetching).0, None);
    assert!(!is_hidden_after(writes[0], Attempt::Written));
    assert!(is_hidden_after(writes[2], Attempt::Failed));
    assert!(is_hidden_after(writes[1], Attempt::Written));
    assert!(!is_hidden_after(writes[3], Attempt::Written));
}

#[tokio::test]
async fn a_reply_that_a_deferred_write_has_overtaken_is_asked_for_again() {
    let settles_behind_the_first_get = |recovery: &mut Recovery| {
        let there = if recovery.holds(&KEY) { "older" } else { "own" };
        recovery.supersede(&KEY, Duration::MAX);
        there
    };
    let one = with_node(settles_behind_the_first_get).await.read(&KEY).await.unwrap();
    assert_eq!(one.0, Some("own".into()));
    let many = with_node(settles_behind_the_first_get).await.read_many(&[&KEY, &KEY]).await.unwrap();
    assert_eq!(many, [one.clone(), one]);
}

#[tokio::test]
async fn a_hidden_token_is_not_taken_for_none() {
    let fetching = with_node(|_| "next").await;
    let next = begin(&fetching, "next");
    assert!(matches!(fetching.fetch(&KEY).await, Err(Error::Unserved(_))));
    fetching.recovery.lock().tried(&fetching.l1, &KEY, next, Attempt::Written, false);
    assert_eq!(bytes(fetching.fetch(&KEY).await.unwrap()), Some("next".into()));
}

#[test]
fn a_late_acknowledgement_does_not_replace_a_deferred_write() {
    let fetching = vouched_for();
    let here_after = |value, index| {
        let answer = Answer { frame: Frame::Null, stamp: Some((Position { index, ..AT }, -1)) };
        fetching.wrote(&KEY, content(value), (&answer, Instant::now()));
        fetching.l1.find(&KEY, fetching.now()).and_then(bytes)
    };
    assert_eq!(here_after("older", 101), None);
    let next = begin(&fetching, "next");
    assert_eq!(here_after("older", 102), None);
    assert_eq!(here_after("next", 103), Some("next".into()));
    fetching.recovery.lock().intent(&KEY, next).unwrap().note_sent(b"through");
    assert_eq!(here_after("through", 104), Some("through".into()));
}

#[test]
fn a_deferred_write_outlasts_its_entry_until_the_stream_reports_a_change() {
    let acknowledge: fn(&Fetching) = |fetching| {
        let answer = Answer { frame: Frame::Null, stamp: Some((LATER, -1)) };
        fetching.wrote(&KEY, content("older"), (&answer, Instant::now()));
    };
    let named = Push::Keys { from: AT.index, to: LATER, keys: vec![(KEY.to_vec(), LATER.index)] };
    for lose in [acknowledge, |fetching| fetching.l1.forget(&KEY)] {
        for push in [&named, &slot_has_left()] {
            let fetching = vouched_for();
            lose(&fetching);
            assert!(
                matches!(fetching.look(&KEY, &fetching.policy), Coming::Here((Some(own), None)) if own == "own")
            );
            fetching.l1.take(push, None).unwrap();
            fetching.recovery.lock().heard(push);
            assert!(matches!(fetching.look(&KEY, &fetching.policy), Coming::Away(_, Missed::Absent, None)));
        }
    }
}

#[test]
fn a_write_of_unknown_outcome_takes_a_deferred_one_out_of_the_cache() {
    let fetching = vouched_for();
    fetching.doubt(&KEY);
    assert!(matches!(fetching.look(&KEY, &fetching.policy), Coming::Away(_, Missed::Absent, None)));
}

#[test]
fn another_shards_stream_does_not_confirm_a_deferred_write() {
    let (fetching, position) = (vouched_for(), Position { shard: 2, ..AT });
    fetching.l1.subscribed(&Subscribed { start: Start::Fresh, position, epoch: 2, slots: vec![(0, 16383)] });
    fetching.l1.take(&Push::Heartbeat(vec![(position, 0)]), Some(HOUR)).unwrap();
    assert_eq!(read_as(&fetching, true, "another's").0, None);
}

#[tokio::test]
async fn a_deferred_value_that_the_cluster_has_needs_no_load() {
    let (age, found, _) = with_node(|_| "own").await.fetch_aged(&KEY, &Policy::default()).await.unwrap();
    assert_eq!((age, bytes(found)), (Age::Fresh, Some("own".into())));
}

#[test]
fn a_write_replaces_a_deferred_one_while_its_slot_moves() {
    let fetching = vouched_for();
    fetching.l1.take(&slot_has_left(), None).unwrap();
    assert_eq!(fetching.l1.position_of(&KEY), None);
    let next = begin(&fetching, "next");
    fetching.recovery.lock().tried(&fetching.l1, &KEY, next, Attempt::Written, false);
    assert_eq!(read_as(&fetching, false, "next").0, Some("next".into()));
}

#[tokio::test]
async fn a_doubtful_deferred_write_is_not_fresh_in_a_young_cache() {
    let mut fetching = with_node(|_| "another's").await;
    Arc::get_mut(&mut fetching).unwrap().max_staleness = HOUR;
    for (stale_for, age) in [(Duration::ZERO, Age::Gone), (HOUR, Age::Unheard)] {
        let policy = Policy { stale_for, ..Policy::default() };
        assert_eq!(fetching.fetch_aged(&KEY, &policy).await.unwrap().0, age);
    }
}

#[tokio::test]
async fn the_set_that_ends_a_deferred_write_is_cached() {
    let fetching = Arc::new(vouched_for());
    let loading = Loading::new(Arc::new(Recovering::new(fetching.clone())), Events::default());
    let answer = Answer { frame: Frame::Null, stamp: Some((LATER, -1)) };
    let (fenced, send) = (FencedWrite::new(&fetching, &KEY), async { Ok((answer, Instant::now())) });
    write_now(&loading, fenced, Class::Set, content("next").as_ref(), send).await.unwrap();
    read_as(&fetching, false, "older");
    assert_eq!(fetching.l1.hit(&KEY, fetching.now()), Some(Some("next".into())));
}

#[test]
fn a_reply_on_another_thread_does_not_replace_a_deferred_write() {
    let (fetching, is_deferred) = (vouched_for(), AtomicBool::new(false));
    let read_on = || {
        while !is_deferred.load(Ordering::Relaxed) {
            read_as(&fetching, false, "older");
        }
    };
    for _ in 0..100 {
        fetching.recovery.lock().supersede(&KEY, Duration::MAX);
        is_deferred.store(false, Ordering::Relaxed);
        let number = begin(&fetching, "own");
        std::thread::scope(|threads| {
            (0..4).for_each(|_| drop(threads.spawn(read_on)));
            // Waking up interrupts the readers wherever they are.
            std::thread::sleep(Duration::from_millis(1));
            fetching.recovery.lock().tried(&fetching.l1, &KEY, number, Attempt::Failed, false);
            is_deferred.store(true, Ordering::Relaxed);
        });
        assert_eq!(fetching.hit(&KEY), Some(Some("own".into())));
    }
}

#[test]
fn ones_own_waiting_value_is_marked_unless_it_is_known_to_be_the_newest() {
    let (strict, lenient) = (fetching(Duration::ZERO), fetching(Duration::from_secs(60)));
    assert_eq!(read(&strict), (None, Some(Missed::Unverified)));
    assert_eq!(read_as(&strict, true, "own"), (Some("own".into()), Some(Missed::Unverified)));
    assert_eq!(read(&lenient), (Some("own".into()), Some(Missed::Away)));
    let soon = strict.now() + Duration::from_secs(3600);
    strict.l1.take(&Push::Heartbeat(vec![(AT, 0)]), Some(soon)).unwrap();
    assert_eq!(read(&strict), (Some("own".into()), Some(Missed::Unverified)));
}

/// It has suspended the stream after a quarter of an hour.
fn suspended(stale_for: Duration) -> Fetching {
    let fetching = fetching(stale_for);
    fetching.l1.take(&Push::Heartbeat(vec![(AT, 0)]), Some(HOUR / 4)).unwrap();
    fetching.l1.suspend(HOUR / 4);
    fetching
}

fn age_at(fetching: &Fetching, key: &[u8], now: Duration) -> Age {
    fetching.age(key, &fetching.find(key, now).unwrap(), &fetching.policy, now)
}

#[test]
fn what_is_from_before_a_suspension_is_not_even_served_stale() {
    let fetching = suspended(HOUR);
    let token = Value { content: content("old"), stamp: AT, expires_at: None, taken_at: Duration::ZERO };
    assert!(fetching.l1.fill(b"scope", token));
    assert_eq!(age_at(&fetching, b"scope", HOUR * 3 / 4), Age::Gone);
}

#[test]
fn a_write_that_is_deferred_after_a_suspension_is_served_for_stale_for() {
    let stale_for = Duration::from_secs(60);
    let made = HOUR * 3 / 4;
    let fetching = suspended(stale_for);
    let mut recovery = fetching.recovery.lock();
    let number = recovery.intend(&fetching.l1, &KEY, content("new"), (2 * HOUR, None), made).unwrap();
    recovery.tried(&fetching.l1, &KEY, number, Attempt::Failed, false);
    drop(recovery);
    let ages = [made, made + stale_for, made + 2 * stale_for].map(|now| age_at(&fetching, &KEY, now));
    assert_eq!(ages, [Age::Unheard, Age::Unheard, Age::Gone]);
}

#[tokio::test]
async fn a_cache_without_room_needs_the_stream_for_its_reads_only_if_they_may_take_a_lease() {
    for lease in [Duration::ZERO, HOUR] {
        let demand = Arc::new(Demand::new(false));
        let fetching = Arc::into_inner(with_node(|_| "there").await).unwrap();
        let fetching = Arc::new(Fetching { demand: demand.clone(), ..fetching });
        let loading = Arc::new(Loading::new(Arc::new(Recovering::new(fetching)), Events::default()));
        let policy = Policy { lease, soft_timeout: HOUR, hard_timeout: HOUR, ..Policy::default() };
        let loaded = loading.obtain(b"other", &policy, |_| true, |_| Box::pin(std::future::pending())).await;
        assert_eq!(loaded.unwrap().0, content("there"));
        assert_eq!(demand.take_need(false), !lease.is_zero());
    }
}
