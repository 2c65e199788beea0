//! A cluster whose nodes speak TLS with each other and with clients.

use std::io::Write;
use std::net::TcpStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustls::{ClientConfig, ClientConnection, StreamOwned};
use slotcast_near_cache::cache::NearCache;
use slotcast_near_cache::options::Options;
use slotcast_testkit::authority::{Authority, Identity, directory};
use slotcast_testkit::client::read_some;
use slotcast_testkit::poll;

use crate::nodes::{Cluster, LIMIT, NODES, ask};

fn flags<'a>(me: &'a Identity, ca: &'a Authority) -> Vec<&'a str> {
    let files =
        ["--tls-cert-file", &me.certificate, "--tls-key-file", &me.key, "--tls-ca-cert-file", &ca.file];
    [&files[..], &["--tls-cluster", "yes"]].concat()
}

/// One request to a port with TLS; the reply's first bytes, or why there are none.
fn ask_secure(port: u16, config: &Arc<ClientConfig>, request: &str) -> Result<String, String> {
    let stream = TcpStream::connect(("127.0.0.1", port)).map_err(|error| error.to_string())?;
    stream.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
    let client = ClientConnection::new(config.clone(), "localhost".try_into().unwrap()).unwrap();
    let mut stream = StreamOwned::new(client, stream);
    stream.write_all(format!("{request}\r\n").as_bytes()).map_err(|error| error.to_string())?;
    let mut reply = vec![0; 8 << 10];
    let length = read_some(&mut stream, &mut reply).map_err(|error| error.to_string())?;
    Ok(String::from_utf8_lossy(&reply[..length]).into_owned())
}

#[track_caller]
fn until_all_are_listed(asked: u16, config: &Arc<ClientConfig>, ports: &[u16]) {
    let lists_all = |slots: &str| ports.iter().all(|port| slots.contains(&format!(":{port}\r\n")));
    let slots = || ask_secure(asked, config, "CLUSTER SLOTS");
    poll::value(LIMIT, slots, |slots| slots.as_deref().is_ok_and(lists_all)).unwrap();
}

#[test]
fn clients_with_tls_are_sent_to_ports_with_tls_also_through_a_failover() {
    let ca = Authority::new(&directory("cluster"), "ca");
    let me = ca.sign("node");
    let mut cluster = Cluster::start_each("tls", &flags(&me, &ca), |port| {
        vec!["--tls-port".into(), (port + 5000).to_string()]
    });
    let client = ca.client(Some(&me));
    let secure: Vec<u16> = cluster.ports.iter().map(|port| port + 5000).collect();
    // As a client in front of a cluster does it: follows MOVED, and tries another node if one is gone.
    let ask_any = |request: &str| {
        let (since, mut port) = (Instant::now(), secure[0]);
        loop {
            let answer = ask_secure(port, &client, request);
            match &answer {
                Ok(moved) if moved.starts_with("-MOVED") => {
                    port = moved.trim_end().rsplit(':').next().unwrap().parse().unwrap();
                    assert!(secure.contains(&port), "{moved}");
                }
                Ok(answer) if !answer.starts_with('-') => return answer.clone(),
                _ => port = secure[since.elapsed().as_millis() as usize % NODES],
            }
            assert!(since.elapsed() < LIMIT, "{request}: {answer:?}");
        }
    };
    let set = |range: std::ops::Range<usize>| {
        range.for_each(|n| assert_eq!(ask_any(&format!("SET key:{n} {n}")), "+OK\r\n"));
    };
    set(0..20);
    // On a busy machine a node may seem gone for a moment, and another is listed in its place.
    until_all_are_listed(secure[1], &client, &secure);
    let nodes = ask_secure(secure[1], &client, "CLUSTER NODES").unwrap();
    assert!(secure.iter().all(|port| nodes.contains(&format!(":{port}@"))), "{nodes}");
    let plain = ask(cluster.ports[1], &["CLUSTER", "NODES"]).unwrap();
    assert!(cluster.ports.iter().all(|port| plain.contains(&format!(":{port}@"))), "{plain}");
    cluster.kill(2);
    set(20..40);
    cluster.run(2);
    cluster.serves();
    cluster.kill(0);
    for n in 0..40 {
        assert_eq!(ask_any(&format!("GET key:{n}")), format!("${}\r\n{n}\r\n", n.to_string().len()));
    }
}

#[test]
fn a_node_whose_certificate_another_ca_has_signed_stays_out_and_both_sides_say_so() {
    let dir = directory("other-ca");
    let (ca, other) = (Authority::new(&dir, "ca"), Authority::new(&dir, "other"));
    let (me, stranger) = (ca.sign("node"), other.sign("stranger"));
    let mut cluster = Cluster::start("tls-stranger", &flags(&me, &ca));
    cluster.write(0..10);
    cluster.kill(2);
    let theirs = flags(&stranger, &other).iter().map(|flag| (*flag).to_owned()).collect();
    let ours = std::mem::replace(&mut cluster.flags, theirs);
    cluster.run(2);
    let refuses = |n| cluster.log(n).contains("no CA that this node believes");
    cluster.eventually("both refuse the other", || refuses(0) && refuses(2));
    cluster.write(10..20);
    cluster.kill(2);
    cluster.flags = ours;
    cluster.run(2);
    cluster.serves();
    cluster.has(0..20);
}

#[tokio::test]
async fn a_cluster_gets_tls_node_by_node_and_a_near_cache_then_speaks_it() {
    let ca = Authority::new(&directory("added"), "ca");
    let me = ca.sign("node");
    let mut cluster = Cluster::start("tls-added", &[]);
    let secure: Vec<u16> = cluster.ports.iter().map(|port| port + 5000).collect();
    let files = flags(&me, &ca)[..6].to_vec();
    for (n, port) in secure.iter().enumerate() {
        cluster.stop(n);
        cluster.run_with(n, &[&files[..], &["--tls-port", &port.to_string()]].concat());
        cluster.serves();
        cluster.write(n * 10..n * 10 + 10);
    }
    let client = ca.client(Some(&me));
    let (since, first) = (Instant::now(), secure[0]);
    until_all_are_listed(first, &client, &secure);
    let options = Options { tls: Some(client), ..Options::new([format!("127.0.0.1:{first}")]) };
    let cache = NearCache::connect(options).await.unwrap();
    for n in 0..30 {
        let value = cache.get(format!("key:{n}")).await.unwrap().unwrap();
        assert_eq!(value, format!("value {n}"));
    }
    // More than a socket takes at once, both ways.
    let long = vec![b'x'; 3 << 20];
    cache.set("long", long.clone(), None).await.unwrap();
    cluster.ask(&["SET", "key:1", "changed"]);
    while cache.get("key:1").await.unwrap().as_deref() != Some(b"changed") {
        assert!(since.elapsed() < LIMIT, "the change is not heard of");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    cluster.ask(&["APPEND", "long", "y"]);
    while cache.get("long").await.unwrap().is_some_and(|value| value.len() == long.len()) {
        assert!(since.elapsed() < LIMIT, "the long value's change is not heard of");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    while cache.stats().hits == 0 {
        assert!(since.elapsed() < LIMIT, "{:?}", cache.stats());
        cache.get("key:2").await.unwrap();
    }
    assert!(NearCache::connect(Options::new([format!("127.0.0.1:{first}")])).await.is_err(), "without TLS");
}
