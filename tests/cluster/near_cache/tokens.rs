//! Writes under a name whose token is outdated or invented.

use bytes::Bytes;
use slotcast_near_cache::cache::NearCache;
use slotcast_near_cache::error::Error;
use slotcast_near_cache::scope::Scope;

use crate::near_cache::absences::{Lines, give_up, until};
use crate::near_cache::reads::{cache, in_step, options};
use crate::near_cache::{Line, play};
use crate::nodes::Cluster;

async fn aisle(cache: &NearCache) -> Scope {
    cache.scope(cache.scope("shop").key("aisle").await.unwrap())
}

async fn name_in(cache: &NearCache) -> Bytes {
    aisle(cache).await.tagged("chair", ["sale"]).await.unwrap()
}

fn exists(cluster: &Cluster, key: &[u8]) -> bool {
    cluster.ask(&["TYPE", str::from_utf8(key).unwrap()]) != "+none"
}

#[test]
fn a_write_under_an_outdated_or_invented_token_removes_the_key_under_its_present_name() {
    play(async {
        let cluster = Cluster::start("near-tokens", &[]);
        let (lines, through) = Lines::to(&cluster);
        let (one, other) = (cache(options(&cluster)).await, cache(through).await);
        in_step(&one).await;
        in_step(&other).await;
        for (at, kind) in
            ["remove", "put", "set", "del", "write_through", "dropped batch"].into_iter().enumerate()
        {
            let outdated = name_in(&other).await;
            match at % 3 {
                0 => one.scope("shop").clear().await.unwrap(),
                1 => aisle(&one).await.clear().await.unwrap(),
                _ => aisle(&one).await.remove_by_tag("sale").await.unwrap(),
            };
            let mut present = Bytes::new();
            until("both have the cluster's tokens", async || {
                present = name_in(&one).await;
                present != outdated && present == name_in(&other).await
            })
            .await;
            one.set(&present, "old", None).await.unwrap();
            assert!(exists(&cluster, &present));
            let (new, store) = ("new".to_owned(), async { Ok::<_, Error>(()) });
            match kind {
                "remove" => _ = other.remove(outdated).await.unwrap(),
                "put" => _ = other.put(outdated, new).await.unwrap(),
                "set" => other.set(outdated, new, None).await.unwrap(),
                "del" => _ = other.del(outdated).await.unwrap(),
                "write_through" => _ = other.write_through(outdated, new, store).await.unwrap(),
                _ => other.batch().put(outdated, new).unwrap(),
            }
            until(kind, async || !exists(&cluster, &present)).await;
        }

        assert_eq!(cluster.ask(&["SET", "unseen", "0123456789abcdef"]), "+OK");
        assert_eq!(cluster.ask(&["SET", "a@0123456789abcdef", "old"]), "+OK");
        lines.set(Line::Cut).await;
        let invented = other.scope("unseen").key("a").await.unwrap();
        give_up(async { (other.remove(invented).await, std::future::pending::<()>().await) }).await;
        lines.set(Line::Open).await;
        until("the removal arrives", async || !exists(&cluster, b"a@0123456789abcdef")).await;
    });
}
