//! What a near cache notices though nobody tells it by name: strangers that write, slots that move, connections that say
//! nothing, a node that has lost its quorum.

use std::time::{Duration, Instant};

use slotcast_near_cache::cache::Source;
use slotcast_wire::slot::slot_of;
use tokio::time::sleep;

use crate::migrations::{has_slots, migrate};
use crate::near_cache::reads::{cache, options};
use crate::near_cache::{Line, STALENESS, Scene, key, play};
use crate::nodes::{Cluster, LIMIT, ask};
use crate::writer::MOVED;

#[test]
fn whoever_changes_a_key_and_however_it_is_noticed() {
    play(async {
        let cluster = Cluster::start("near-strangers", &[]);
        let near = cache(options(&cluster)).await;
        let becomes = async |key: &str, expected: Option<&str>| {
            let begun = Instant::now();
            loop {
                let (value, source) = near.read(key).await.unwrap();
                if (value.as_deref(), source) == (expected.map(str::as_bytes), Source::Near) {
                    return begun.elapsed();
                }
                assert!(begun.elapsed() < LIMIT, "{key} is still {value:?}");
                tokio::task::yield_now().await;
            }
        };
        for (key, value) in
            [("{a}count", "1"), ("{a}text", "a"), ("{a}from", "b"), ("{a}to", "c"), ("{a}short", "d")]
        {
            cluster.ask(&["SET", key, value]);
            becomes(key, Some(value)).await;
        }
        becomes("{a}new", None).await;
        let append = "return redis.call('append', KEYS[1], ARGV[1])";
        let changes: [(&[&str], &str, Option<&str>); 6] = [
            (&["INCR", "{a}count"], "{a}count", Some("2")),
            (&["EVAL", append, "1", "{a}text", "b"], "{a}text", Some("ab")),
            (&["RENAME", "{a}from", "{a}to"], "{a}to", Some("b")),
            (&["EXISTS", "{a}from"], "{a}from", None),
            (&["PEXPIRE", "{a}short", "20"], "{a}short", None),
            (&["SET", "{a}new", "e"], "{a}new", Some("e")),
        ];
        for (words, key, expected) in changes {
            cluster.ask(words);
            println!("{}: seen {:?} later", words[0], becomes(key, expected).await);
        }
        cluster.ports.iter().for_each(|port| assert_eq!(ask(*port, &["FLUSHALL"]).unwrap(), "+OK"));
        for key in ["{a}count", "{a}text", "{a}to", "{a}new"] {
            becomes(key, None).await;
        }
    });
}

#[test]
fn of_slots_that_move_there_and_back_only_their_keys_are_read_again() {
    play(async {
        let scene = Scene::start("near-moved", &[]).await;
        let moved = (0..scene.size.keys).filter(|n| slot_of(key(*n).as_bytes()) < MOVED).count();
        for (from, to) in [(0, 1), (1, 0)] {
            migrate(&scene.cluster, from, to);
            has_slots(&scene.cluster, to);
            scene.in_step().await;
            assert_eq!(scene.read_all().await, moved, "{:?}", scene.cache.stats());
        }
    });
}

/// As with a process that stands still, or packets that are lost without a word.
#[test]
fn connections_that_say_nothing_are_left_and_only_what_has_changed_is_read_again() {
    play(async {
        let mut scene = Scene::start("near-silent", &[]).await;
        let before = scene.cache.stats();
        scene.without(Line::Silent, async |scene| scene.write(scene.some(), "second").await).await;
        scene.assert_only_changed("silent", scene.read_all().await, before);
    });
}

#[test]
fn a_node_without_a_quorum_vouches_for_nothing() {
    play(async {
        let scene = Scene::start("near-minority", &[]).await;
        [1, 2].iter().for_each(|n| scene.cluster.signal(*n, "STOP"));
        sleep(STALENESS + Duration::from_millis(500)).await;
        scene.serves_nothing().await;
        [1, 2].iter().for_each(|n| scene.cluster.signal(*n, "CONT"));
        scene.in_step().await;
        assert_eq!(scene.read_all().await, 0, "nothing has changed: {:?}", scene.cache.stats());
    });
}
