//! What the standalone, Sentinel and metrics ports say of the cluster behind them.

use slotcast_testkit::client;
use slotcast_testkit::ports::ports;

use crate::nodes::{Cluster, Connection, LIMIT, ask};

/// Nodes, and the further ports of each.
struct Nodes {
    cluster: Cluster,
    standalone: Vec<u16>,
    sentinel: Vec<u16>,
    metrics: Vec<u16>,
}

impl Nodes {
    fn start(name: &str, flags: &[&str]) -> Nodes {
        let [standalone, sentinel, metrics] = [(); 3].map(|()| ports(3));
        let own = |n: usize| {
            let (data, sentinel, metrics) = (standalone[n], sentinel[n], metrics[n]);
            let flags =
                format!("--standalone-port {data} --sentinel-port {sentinel} --metrics-port {metrics}");
            flags.split(' ').map(str::to_owned).collect()
        };
        let cluster = Cluster::start_differing(name, flags, &[own(0), own(1), own(2)]);
        cluster.is_led_at_home();
        for port in &sentinel {
            cluster.eventually("all nodes have named their ports", || {
                let requests = "AUTH default secret\r\nSENTINEL SENTINELS mymaster\r\nQUIT\r\n";
                exchange(*port, requests).matches("runid").count() == 2
            });
        }
        Nodes { cluster, standalone, sentinel, metrics }
    }
}

fn exchange(port: u16, bytes: &str) -> String {
    client::exchange(port, bytes, LIMIT).unwrap()
}

/// The replies to inline requests in one line, without the lengths of strings.
fn said(port: u16, requests: &str) -> String {
    let answer = exchange(port, &format!("{requests}\r\nQUIT\r\n"));
    let lines = answer.strip_suffix("+OK\r\n").expect("QUIT is answered").lines();
    lines.filter(|line| !line.starts_with('$')).collect::<Vec<_>>().join(" ")
}

/// The next array of strings and numbers.
fn message(connection: &mut Connection) -> String {
    connection.array().join(" ")
}

fn status(port: u16, path: &str) -> String {
    exchange(port, &format!("GET {path} HTTP/1.1\r\nHost: node\r\n\r\n"))["HTTP/1.1 ".len()..][..3].to_owned()
}

#[test]
fn every_node_looks_like_the_same_standalone_redis() {
    let Nodes { cluster, standalone, .. } = Nodes::start("looks", &["--cluster-shards", "1"]);
    assert_eq!(said(standalone[0], "SELECT 3\r\nSET a 1"), "+OK +OK");
    cluster.has_equal_copies();
    let mut ids = Vec::new();
    for port in standalone.iter().copied() {
        assert!(said(port, "HELLO").contains("mode standalone role master"));
        assert_eq!(said(port, "SELECT 3\r\nGET a"), "+OK 1");
        let info = said(port, "INFO");
        for line in
            ["redis_mode:standalone", "cluster_enabled:0", "role:master", "connected_slaves:0", "db3:keys=1,"]
        {
            assert!(info.contains(line), "{line} in {info}");
        }
        assert!(said(port, "ROLE").ends_with(" *0"));
        for request in [
            "CLUSTER SLOTS",
            "READONLY",
            "ASKING",
            "MULTI\r\nCLUSTER INFO\r\nEXEC",
            "EVAL \"return redis.call('cluster', 'myid')\" 0",
        ] {
            assert!(said(port, request).contains("cluster support disabled"), "{request}");
        }
        assert_eq!(said(port, "CONFIG GET cluster-enabled databases"), "*4 databases 16 cluster-enabled no");
        assert_eq!(said(port, "CLIENT TRACKING ON"), "+OK");
        ids.push(said(port, "CLIENT ID")[1..].parse::<u64>().unwrap());
    }
    ids.sort_unstable();
    assert!(ids[1] - ids[0] > 1 << 20 && ids[2] - ids[1] > 1 << 20 && ids[2] < 1 << 53, "{ids:?}");
    assert!(said(cluster.ports[0], "HELLO").contains("mode cluster"));

    let to_all = |request: &str| cluster.ports.iter().map(|port| said(*port, request)).collect::<Vec<_>>();
    for request in ["CLUSTER ARRANGE SHARDS 2", "CLUSTER ARRANGE SHARDS 0 FORCE"] {
        assert!(to_all(request).iter().all(|reply| reply.contains("add FORCE")), "{request}");
    }
    let keys = said(standalone[0], "SELECT 3\r\nDBSIZE");
    assert_ne!(keys, "+OK :0");
    assert_eq!(cluster.ask(&["CLUSTER", "ARRANGE", "SHARDS", "2", "FORCE"]), "+OK");
    cluster.eventually("it is divided", || said(standalone[1], "SWAPDB 0 0").starts_with("-ERR"));
    assert_eq!(said(standalone[1], "CONFIG GET databases"), "*2 databases 16");
    assert_eq!(said(standalone[1], "SELECT 3\r\nDBSIZE"), keys);
}

#[test]
fn it_does_not_matter_which_node_a_connection_reaches() {
    let Nodes { cluster, standalone, .. } = Nodes::start("balanced", &["--cluster-copies", "2"]);
    assert_eq!(said(standalone[0], "CLIENT TRACKING ON"), "+OK");
    assert_eq!(said(standalone[0], "CONFIG SET notify-keyspace-events E$"), "+OK");
    assert_eq!(said(standalone[0], "CONFIG SET cluster-announce-hostname localhost hz 12"), "+OK");
    let got = [0, 1].map(|n| said(standalone[n], "CONFIG GET cluster-announce-hostname\r\nCONFIG GET hz"));
    assert!(
        got[0].contains("localhost") && !got[1].contains("localhost"),
        "an address is one node's: {got:?}"
    );
    assert!(got[1].ends_with("hz 12"), "{got:?}");
    assert_eq!(said(standalone[0], "CONFIG SET Availability-Zone a hz 13"), "+OK");
    assert!(said(standalone[0], "CONFIG SET availability-zone b hz never").starts_with("-ERR CONFIG SET"));
    let got = [0, 1].map(|n| said(standalone[n], "CONFIG GET availability-zone\r\nCONFIG GET hz"));
    assert_eq!(got, ["*2 availability-zone a *2 hz 13", "*2 availability-zone  *2 hz 13"]);
    let own_port = format!("CONFIG SET port {} availability-zone \"\"", cluster.ports[0]);
    assert_eq!(said(standalone[0], &own_port), "+OK", "the other nodes would refuse that port");
    assert!(said(standalone[0], "CONFIG SET hz never").starts_with("-ERR CONFIG SET failed"));
    assert_eq!(said(standalone[1], "MULTI\r\nCONFIG SET hz 11\r\nEXEC"), "+OK +QUEUED *1 +OK");
    cluster
        .eventually("a transaction's setting arrives", || said(standalone[2], "CONFIG GET hz") == "*2 hz 11");

    let has_probe = |port: &&u16| said(**port, "READONLY\r\nEXISTS probe") == "+OK :1";
    cluster.eventually("no event is on its way", || cluster.ports.iter().filter(has_probe).count() == 2);
    let each = |ports: &[u16], request| {
        ports.iter().map(|port| Connection::subscribed(*port, request)).collect::<Vec<_>>()
    };
    let (mut sharded, mut plain) =
        (each(&standalone, "SSUBSCRIBE news"), each(&standalone, "PSUBSCRIBE __key*"));
    let _channels = [(0, "a"), (1, "a"), (2, "b")]
        .map(|(n, name)| Connection::subscribed(standalone[n], &format!("SUBSCRIBE {name}")));
    let asked = "PUBSUB CHANNELS\r\nPUBSUB CHANNELS b*\r\nPUBSUB NUMSUB a c a\r\nPUBSUB NUMPAT\r\nPUBSUB SHARDNUMSUB news";
    assert_eq!(said(standalone[0], asked), "*2 a b *1 b *6 a :2 c :0 a :2 :1 *2 news :3");
    assert_eq!(said(cluster.ports[0], "PUBSUB NUMSUB a"), "*2 a :1");
    for port in &standalone {
        assert_eq!(said(*port, "SPUBLISH news hello"), ":3");
        sharded.iter_mut().for_each(|one| assert_eq!(message(one), "smessage news hello"));
    }

    // One key of each shard. Cluster clients subscribe at every node, and still hear of each once.
    let mut clustered = each(&cluster.ports, "PSUBSCRIBE __key*");
    for key in ["a", "b", "c"] {
        assert_eq!(ask(standalone[0], &["SET", key, "1"]).unwrap(), "+OK");
        plain
            .iter_mut()
            .for_each(|one| assert_eq!(message(one), format!("pmessage __key* __keyevent@0__:set {key}")));
    }
    said(standalone[0], "PUBLISH __key end");
    let heard = |one: &mut Connection| {
        std::iter::repeat_with(|| message(one)).take_while(|text| !text.ends_with("end")).count()
    };
    assert_eq!(clustered.iter_mut().map(heard).sum::<usize>(), 3);
    assert_eq!(plain.iter_mut().map(heard).sum::<usize>(), 0);
}

#[test]
fn sentinels_and_probes_follow_the_loss_of_nodes() {
    let Nodes { mut cluster, standalone, sentinel, metrics } =
        Nodes::start("sentinel", &["--cluster-shards", "1", "--sentinel-password", "secret"]);
    let asked = |n: usize, request: &str| {
        said(sentinel[n], &format!("AUTH secret\r\n{request}"))["+OK ".len()..].to_owned()
    };
    let master = |n| asked(n, "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster");
    let address = |n: usize| format!("*2 127.0.0.1 {}", standalone[n]);
    cluster.is_named_at_home(sentinel[0], standalone[0]);
    cluster.eventually("all name the preferred leader", || (0..3).all(|n| master(n) == address(0)));
    cluster.eventually("all are ready", || metrics.iter().all(|port| status(*port, "/ready") == "200"));

    assert!(said(sentinel[0], "SENTINEL MASTERS").starts_with("-NOAUTH"));
    assert!(said(sentinel[0], "AUTH wrong").starts_with("-WRONGPASS"));
    let described = said(sentinel[1], "HELLO 3 AUTH default secret\r\nSENTINEL MASTERS");
    let expected =
        format!("mode sentinel modules *0 *1 %11 name mymaster ip 127.0.0.1 port {} runid", standalone[0]);
    assert!(described.contains(&expected) && described.contains("flags master"), "{described}");
    assert!(asked(0, "SENTINEL SENTINELS mymaster").contains(&format!("port {}", sentinel[2])));
    assert_eq!(asked(0, "SENTINEL REPLICAS mymaster\r\nSENTINEL GET-MASTER-ADDR-BY-NAME other"), "*0 *-1");
    assert_eq!(asked(0, "SENTINEL MASTER other"), "-ERR No such master with that name");
    assert!(asked(0, "GET probe").starts_with("-ERR unknown command"));
    assert!(asked(0, &format!("SUBSCRIBE{}", " a".repeat(65))).starts_with("-ERR Too many"));
    assert!(exchange(sentinel[0], "*1\r\n?\r\n").starts_with("-ERR Protocol error"));

    let mut listening = Connection::open(sentinel[1]);
    assert_eq!(listening.ask("AUTH secret"), "+OK");
    listening.send("SUBSCRIBE +switch-master\r\nPSUBSCRIBE +sw*\r\nPING\r\n");
    let confirmed = [(); 3].map(|()| message(&mut listening));
    assert_eq!(confirmed, ["subscribe +switch-master :1", "psubscribe +sw* :2", "pong "]);
    let mut losses = Connection::open(sentinel[1]);
    assert_eq!(losses.ask("AUTH secret"), "+OK");
    losses.send("SUBSCRIBE +sdown\r\n");
    assert_eq!(message(&mut losses), "subscribe +sdown :1");
    cluster.kill(0);
    let demoted = format!("message +sdown slave 127.0.0.1:{} ", standalone[0]);
    assert!((0..3).any(|_| message(&mut losses).starts_with(&demoted)), "also without replica ports");
    let switched = message(&mut listening);
    let to = |n: usize| {
        format!("message +switch-master mymaster 127.0.0.1 {} 127.0.0.1 {}", standalone[0], standalone[n])
    };
    assert!([to(1), to(2)].contains(&switched), "{switched}");
    assert_eq!(message(&mut listening), switched.replace("message", "pmessage +sw*"));
    cluster.ask(&["SET", "after", "1"]);
    cluster.eventually("both name the new leader", || master(1) == master(2) && master(1) != address(0));
    cluster.eventually("the others are ready", || status(metrics[1], "/ready") == "200");
    assert_eq!(said(standalone[1], "CONFIG SET hz 11"), "+OK", "a node that is down is left out");

    cluster.kill(2);
    cluster.eventually("the last one sends clients away", || {
        master(1) != address(1)
            && asked(1, "SENTINEL MASTERS").contains("flags s_down,master")
            && status(metrics[1], "/ready") == "503"
    });
    assert_eq!(status(metrics[1], "/live"), "200");
    assert!(asked(1, "SENTINEL FAILOVER mymaster").starts_with("-NOGOODSLAVE"));
}

#[test]
fn an_open_sentinel_port_gives_no_way_around_the_nodes_rights() {
    let Nodes { cluster, standalone, sentinel, .. } =
        Nodes::start("open-sentinel", &["--cluster-shards", "1"]);
    let mut application = Connection::open(standalone[0]);
    assert_eq!(application.ask("CLIENT SETNAME application"), "+OK");
    let id = application.ask("CLIENT ID");
    assert!(!said(sentinel[0], "CLIENT LIST").contains("application"));
    assert_eq!(said(sentinel[0], &format!("CLIENT KILL ID {}", &id[1..])), ":0");
    let _listening = Connection::subscribed(sentinel[0], "SUBSCRIBE news");
    assert_eq!(application.ask("PUBLISH news hello"), ":0");
    assert_eq!(said(sentinel[0], "CLIENT KILL TYPE pubsub"), ":1");
    assert!(said(sentinel[0], &format!("COMMAND DOCS{}", " client".repeat(31))).starts_with("-ERR Too many"));

    let mut operator = Connection::open(cluster.ports[0]);
    for rules in ["-@admin", "+@all >secret"] {
        assert_eq!(operator.ask(&format!("ACL SETUSER default {rules} +acl")), "+OK");
        for request in ["CLIENT LIST", "CLIENT KILL TYPE normal", "SENTINEL FAILOVER mymaster"] {
            assert!(said(sentinel[0], request).starts_with("-NOPERM"), "{request} under {rules}");
        }
        assert_eq!(said(sentinel[0], "CLIENT TRACKING ON BCAST\r\nCLIENT NO-EVICT ON"), "+OK +OK");
    }
}

#[test]
fn any_of_five_nodes_becomes_the_sentinels_master_by_a_failover() {
    let (standalone, sentinel) = (ports(5), ports(5));
    let own = |n: usize| {
        let flags = format!("--standalone-port {} --sentinel-port {}", standalone[n], sentinel[n]);
        flags.split(' ').map(str::to_owned).collect()
    };
    let cluster = Cluster::start_differing("failover-of-five", &[], &Vec::from_iter((0..5).map(own)));
    cluster
        .eventually("a master is recorded", || (0..5).any(|n| cluster.log(n).contains("the Sentinels name")));
    // The last two have no replica of the first shard.
    for n in [4, 3, 1] {
        let is_named = |port: &u16| {
            said(*port, "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster").ends_with(&format!(" {}", standalone[n]))
        };
        let is_good = || said(cluster.ports[n], "CLUSTER HEALTH").contains(" good");
        cluster.eventually("the node finds the cluster well", is_good);
        assert_eq!(ask(cluster.ports[n], &["CLUSTER", "FAILOVER"]).unwrap(), "+OK");
        cluster.eventually("all Sentinels name it", || sentinel.iter().all(is_named));
    }
}
