//! Client-side caching. A reader caches a counter, and a writer at another node increments it. The reader must be told,
//! by an invalidation or by the end of its connection, and must then read the new value.

use std::net::SocketAddr;
use std::time::Instant;

use futures::future::join_all;
use slotcast_wire::frame::Frame;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::matrix::link::{Link, Outcome, elements, integer, words};
use crate::matrix::scene::{Case, HANG, LANES};
use crate::node::metrics_address;

pub async fn run(case: Case) {
    join_all((0..LANES).map(|lane| cache(&case, lane))).await;
}

async fn cache(case: &Case, lane: usize) {
    let (key, pulse) = (case.scene.key(lane, "cached"), case.pulse(format!("the cache of lane {lane}")));
    // The last lane's reader is told of all changes of its key, whether it has read it or not.
    let mode = if lane == LANES - 1 { &["BCAST", "PREFIX", &key][..] } else { &[] };
    let tracking = [&["CLIENT", "TRACKING", "ON"], mode].concat();
    let mut reader = Link::new(case).standing().greeting(&["HELLO", "3"]).greeting(&tracking);
    let mut writer = Link::new(case).elsewhere(1);
    writer.insist(&key, &["HSET", &key, "page", &case.scene.value(lane, 0)]).await;
    let mut acknowledged = Some(0);
    while case.goes_on() {
        case.scene.think(lane).await;
        let began = Instant::now();
        let Outcome::Done(reply) = reader.call(&key, &["HMGET", &key, "version", "page"]).await else {
            // A replica that its disk has left far behind cannot feed a cache. Its node has to tell the load balancer.
            if case.scene.setup.event.disk_fault().is_some()
                && says_unready(case.scene.nodes[reader.node()]).await
            {
                reader.move_on();
            }
            continue;
        };
        // What came before the reply is about earlier values.
        reader.take_pushes();
        let cached = elements(&reply).first().and_then(integer);
        if cached < acknowledged {
            case.fail(format!("{key} is read as {cached:?} after {acknowledged:?} was acknowledged"));
        }
        let Some(written) = writer.insist(&key, &["HINCRBY", &key, "version", "1"]).await else { return };
        acknowledged = integer(&written);
        let told = async { while reader.listen().await.is_some_and(|push| !invalidates(&push, &key)) {} };
        match timeout(HANG, told).await {
            Ok(()) => pulse.beat(began),
            Err(_) => return case.hangs(format!("node {} never invalidates {key}", reader.node() + 1)),
        }
    }
}

/// Whether a node answers `/ready` with a refusal.
async fn says_unready(node: SocketAddr) -> bool {
    let status = async {
        let mut stream = TcpStream::connect(metrics_address(node)).await.ok()?;
        stream.write_all(b"GET /ready HTTP/1.0\r\n\r\n").await.ok()?;
        BufReader::new(stream).lines().next_line().await.ok()?
    };
    timeout(HANG, status).await.ok().flatten().is_some_and(|line| line.contains(" 503 "))
}

fn invalidates(push: &Frame, key: &str) -> bool {
    match elements(push) {
        [kind, keys] if kind.as_bytes() == Some(b"invalidate") => {
            *keys == Frame::Null || words(keys).iter().any(|named| named == key)
        }
        _ => false,
    }
}
