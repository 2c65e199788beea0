//! The standalone ports together are one Redis: for messages, for CLIENT, and for the clients of Sentinels.

use slotcast_testkit::client::connect;
use slotcast_testkit::ports::ports;

use super::{OFFSET, Plain, start};
use crate::nodes::{Cluster, NODES};

fn at_each(cluster: &Cluster) -> [Plain; NODES] {
    std::array::from_fn(|node| Plain::at(cluster, node))
}

pub(super) fn subscribed(mut client: Plain, channel: &str) -> Plain {
    client.says(&format!("SUBSCRIBE {channel}"), &format!("[subscribe {channel} 1]"));
    client
}

fn messages_keep_their_order(cluster: &Cluster) {
    let (mut subscribers, mut pool) = (at_each(cluster).map(|one| subscribed(one, "chat")), at_each(cluster));
    let script = "EVAL redis.call('publish','chat',ARGV[1])~return~'sent' 0 @";
    let ways = [
        ("PUBLISH chat @", "3"),
        ("MULTI; INCRBY n 0; PUBLISH chat @; PUBLISH nobody @; EXEC", "OK; QUEUED; QUEUED; QUEUED; [0 3 0]"),
        (script, "sent"),
        ("CLIENT REPLY SKIP; PUBLISH chat @; PING", ""),
    ];
    for (n, (requests, replies)) in ways.iter().cycle().take(240).enumerate() {
        let (client, requests) = (&mut pool[n % NODES], requests.replace('@', &n.to_string()));
        if replies.is_empty() {
            client.send(&requests);
            assert_eq!(client.next(), "PONG");
        } else {
            client.says(&requests, replies);
        }
    }
    let pipeline = (240..2_000).map(|n| format!("PUBLISH chat {n}; PUBLISH nobody {n}"));
    pool[0].says(&Vec::from_iter(pipeline).join(";"), &vec!["3; 0"; 2_000 - 240].join("; "));
    pool[1].says(
        "PUBLISH chat 2000; PUBLISH chat; GET n; SPUBLISH chat 0; PUBLISH chat 2001",
        "3; -ERR; 0; 0; 3",
    );
    for subscriber in &mut subscribers {
        (0..=2_001).for_each(|n| assert_eq!(subscriber.next(), format!("[message chat {n}]")));
    }
    pool[2].says("MULTI; PUBSUB NUMSUB chat; EXEC", "OK; QUEUED; [[chat 3]]");
}

fn clients_are_found_on_every_node(cluster: &Cluster) {
    let [mut operator, mut worker, mut idle] = at_each(cluster);
    for client in [&mut operator, &mut worker, &mut idle] {
        client.says("CLIENT SETNAME worker", "OK");
    }
    for request in ["CLIENT LIST", "MULTI; CLIENT LIST TYPE normal; EXEC"] {
        assert_eq!(operator.ask(request).matches(" name=worker ").count(), NODES, "{request}");
    }
    let id = worker.ask("CLIENT ID");
    operator.says(&format!("CLIENT UNBLOCK {id}"), "0");
    worker.send("BLPOP jobs 0");
    let is_blocked = || Plain::at(cluster, 0).ask(&format!("CLIENT LIST ID {id}")).contains(" flags=b ");
    cluster.eventually("the worker waits", is_blocked);
    operator.says(&format!("CLIENT UNBLOCK {id} ERROR"), "1");
    assert_eq!(worker.next(), "-UNBLOCKED");

    operator.says("CLIENT PAUSE 600000 WRITE", "OK");
    worker.send("SET paused 1");
    cluster.eventually("the write is held back", is_blocked);
    idle.says("GET paused; CLIENT UNPAUSE", "(nil); OK");
    assert_eq!(worker.next(), "OK");

    let address = idle.0.stream.local_addr().unwrap();
    operator
        .says(&format!("CLIENT KILL ID {id}; CLIENT KILL {address}; CLIENT KILL {address}"), "1; OK; -ERR");
    assert!(worker.0.next().is_none() && idle.0.next().is_none());
}

fn invalidations_are_redirected_to_another_node(cluster: &Cluster) {
    let [mut reader, mut target, mut writer] = at_each(cluster);
    let id = target.ask("CLIENT ID");
    let mut target = subscribed(target, "__redis__:invalidate");
    reader.says("CLIENT TRACKING ON REDIRECT 1; CLIENT GETREDIR", "-ERR; -1");
    reader.says(
        &format!("CLIENT TRACKING ON REDIRECT {id}; CLIENT GETREDIR; GET hot"),
        &format!("OK; {id}; (nil)"),
    );
    writer.says("SET hot 1", "OK");
    // A replica that has lagged for a moment says that everything has changed, which is as true.
    let told = target.next();
    assert!(
        ["[hot]", "(nil)"].map(|keys| format!("[message __redis__:invalidate {keys}]")).contains(&told),
        "{told}"
    );
    drop(target);
    let reader = std::cell::RefCell::new(reader);
    cluster.eventually("the reader learns that the target is gone", || {
        reader.borrow_mut().ask("CLIENT TRACKINGINFO").contains("broken_redirect")
    });
}

#[test]
fn messages_and_clients_are_those_of_all_nodes() {
    let mut cluster = start("together", &["--cluster-shards", "1"]);
    cluster.is_arranged_everywhere();
    messages_keep_their_order(&cluster);
    clients_are_found_on_every_node(&cluster);
    invalidations_are_redirected_to_another_node(&cluster);

    let [mut publisher, subscriber, _] = at_each(&cluster);
    let mut subscriber = subscribed(subscriber, "news");
    let mut target = Plain::at(&cluster, 0);
    let (id, mut reader) = (target.ask("CLIENT ID"), Plain::at(&cluster, 2));
    let mut target = subscribed(target, "__redis__:invalidate");
    reader.says(&format!("CLIENT TRACKING ON REDIRECT {id}; GET hot"), "OK; 1");
    cluster.kill(2);
    publisher.says("PUBLISH news first; SET after 1; PUBLISH news second", "1; OK; 1");
    assert_eq!([subscriber.next(), subscriber.next()], ["[message news first]", "[message news second]"]);
    assert_eq!(target.next(), "[message __redis__:invalidate (nil)]", "what was tracked for it is gone");
}

#[test]
fn sentinels_name_replicas_that_serve_clients_without_a_slot_map() {
    let (sentinel, replica) = (ports(NODES), ports(NODES));
    let own = |n: usize| {
        let (data, replica, sentinel) = (sentinel[n] + OFFSET, replica[n], sentinel[n]);
        let flags = format!("--standalone-port {data} --replica-port {replica} --sentinel-port {sentinel}");
        flags.split(' ').map(str::to_owned).collect()
    };
    let mut cluster =
        Cluster::start_differing("replicas", &["--cluster-shards", "1"], &[own(0), own(1), own(2)]);
    let asked = |request: &str| Plain(connect(sentinel[0])).ask(request);
    let named = || asked("SENTINEL REPLICAS mymaster");
    cluster
        .eventually("it has started", || connect(sentinel[0]).ask("SENTINEL MASTERS").contains("mymaster"));
    cluster.eventually("two replicas are named", || named().matches("flags slave").count() == 2);
    assert!(asked("SENTINEL MASTER mymaster").contains("num-slaves 2"));
    cluster
        .eventually("the quorum is whole", || asked("SENTINEL CKQUORUM mymaster").starts_with("OK 3 usable"));
    assert_eq!(asked("SENTINEL CKQUORUM other"), "-ERR");

    Plain(connect(sentinel[0] + OFFSET)).says("MSET a 1 b 2; SELECT 3; SET a 3", "OK; OK; OK");
    let listed = named();
    assert_eq!(
        replica.iter().filter(|port| listed.contains(&format!(" port {port} "))).count(),
        2,
        "{listed}"
    );
    for port in &replica {
        let mut reader = Plain(connect(*port));
        assert!(reader.ask("ROLE").starts_with("[slave "));
        reader.says("MGET a b; SET a 0; GET a; DBSIZE", "[1 2]; -READONLY; 1; 3");
        reader.says("MULTI; GET a; DEL a; EXEC", "OK; QUEUED; -READONLY; -EXECABORT");
        Plain(connect(*port)).says("MULTI; GET a; GET b; EXEC", "OK; QUEUED; QUEUED; [1 2]");
        Plain(connect(*port))
            .says("SELECT 3; GET a; EVAL return~redis.call('del','a') 0", "OK; 3; -READONLY");
        let smuggled = "MULTI; EVAL return~redis.call('del','a') 0; GET a; EXEC; GET a";
        Plain(connect(*port)).says(smuggled, "OK; QUEUED; QUEUED; -EXECABORT; 1");
        reader.says("READONLY; SET a 0; CLUSTER KEYSLOT a", "OK; -MOVED; 15495");
    }
    (1..NODES).for_each(|n| cluster.kill(n));
    cluster.eventually("the quorum is lost", || asked("SENTINEL CKQUORUM mymaster") == "-NOQUORUM");
}
