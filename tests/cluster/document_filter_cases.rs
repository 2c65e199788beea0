//! JSON documents and Bloom filters as types like the others: the same at a single node and at every port of a cluster.

use slotcast_testkit::client::figure;

use crate::full_cache_client::{MB, at_last};
use crate::import_cases::Importer as Client;

/// The limit under which the cases about memory run.
pub const LIMITED: [&str; 2] = ["--maxmemory", "4mb"];
/// Filters of about 14 MB and 2.5 MB.
const TOO_LARGE: &str = "0.01 10000000";
const OVER_HALF: &str = "0.01 1800000";
/// One whose second layer takes about 10 MB.
const STEEP: &str = "0.000001 80 EXPANSION 32768";

fn numbers(count: usize, between: &str) -> String {
    Vec::from_iter((0..count).map(|n| n.to_string())).join(between)
}

fn figure_at(port: u16, name: &str) -> usize {
    figure(&Client::at(port).ask("INFO"), name)
}

/// Writes small and large values of both types, under keys that begin with `tag`.
pub fn write(client: &mut Client, tag: &str) {
    let (array, items) = (numbers(5000, ","), numbers(300, " "));
    let requests = format!(
        r#"JSON.SET @empty $ {{}}; JSON.SET @small $ {{"a":1,"b":[1.5],"c":"x"}}; JSON.DEL @small $.a; EXPIRE @small 3600; JSON.SET @large $ {{"all":[{array}]}}; BF.RESERVE @reserved 0.001 500000; BF.MADD @layers {items}; MULTI; JSON.NUMINCRBY @large $.all[4000] 1; BF.ADD @reserved one; EXEC; EVAL redis.call('json.arrappend',KEYS[1],'$.b','null')~redis.call('bf.add',KEYS[2],'two') 2 @small @reserved; COPY @large @copy; JSON.CLEAR @copy $.all"#
    );
    let replies = client.ask(&requests.replace('@', tag));
    assert!(!replies.contains('-'), "{replies}");
}

/// They are as [`write`] has left them.
#[track_caller]
pub fn check(client: &mut Client, tag: &str) {
    for (requests, expected) in [
        ("JSON.GET @empty; JSON.GET @small; JSON.GET @copy", r#"{}; {"c":"x","b":[1.5,null]}; {"all":[]}"#),
        ("JSON.GET @large $.all[3999:4002]; JSON.ARRLEN @large .all", "[3999,4001,4001]; 5000"),
        ("BF.MEXISTS @reserved one two three; BF.MEXISTS @layers 0 299", "[1 1 0]; [1 1]"),
        ("BF.INFO @layers FILTERS; TYPE @layers; TYPE @large", "[2]; MBbloom--; ReJSON-RL"),
        ("EXPIRE @small 3600 NX", "0"),
    ] {
        client.says(&requests.replace('@', tag), expected);
    }
}

/// However a request comes, it is refused, and no key goes for it.
pub fn what_never_fits_is_refused(port: u16) {
    let (client, evicted) = (&mut Client::at(port), figure_at(port, "evicted_keys"));
    let (reserve, fill) = (format!("BF.RESERVE k {TOO_LARGE}"), format!("BF.MADD k {}", numbers(90, " ")));
    let multiply = format!("JSON.SET k $ [{}]; JSON.SET k $[*] \"{}\"", numbers(2000, ","), "x".repeat(5000));
    client.says("FLUSHALL; SET {k}kept v EX 3600", "OK; OK");
    client.says(&format!("{reserve}; SET k v"), "-OOM; OK");
    client.says(&format!("DEL k; {reserve}; EXISTS k"), "1; -OOM; 0");
    client.says(&format!("BF.RESERVE k {STEEP}; {fill}; BF.CARD k"), "OK; -OOM; 0");
    let adds = client.ask(&format!("BF.ADD k {}; BF.ADD k 0", numbers(83, "; BF.ADD k ")));
    assert_eq!(adds, format!("{}-OOM; -OOM; -OOM; 0", "1; ".repeat(80)));
    client.says("EVAL return~redis.pcall('bf.add',KEYS[1],'more') 1 k", "-OOM");
    for requests in [reserve, format!("BF.RESERVE k {STEEP}; {fill}"), multiply.clone()] {
        let replies = client.ask(&format!("MULTI; DEL k; {requests}; EXEC; BF.CARD k"));
        assert!(replies.ends_with("-EXECABORT; 80"), "{replies}");
    }
    // What is ahead of it has put another filter at the key.
    let script = format!("EVAL redis.call('bf.reserve',KEYS[1],'{}') 1 k", STEEP.replace(' ', "','"));
    for ahead in
        [format!("DEL k; BF.RESERVE k {STEEP}"), "RENAME {k}steep k".into(), format!("DEL k; {script}")]
    {
        for (begin, end) in [("", ""), ("MULTI; ", "; EXEC")] {
            client.ask(&format!("DEL k; BF.RESERVE k 0.01 1000; BF.RESERVE {{k}}steep {STEEP}"));
            let replies = client.ask(&format!("{begin}{ahead}; {fill}{end}; DEL {{k}}steep; BF.CARD k"));
            assert!(replies.contains('-') && replies.ends_with("; 0"), "{begin}{ahead}: {replies}");
        }
    }
    client.says(&format!("DEL k; {multiply}; JSON.GET k $[7]"), "1; OK; -OOM; [7]");
    let triples = multiply.replace("; JSON.SET", "").replace("JSON.SET", "JSON.MSET");
    client.says(&format!("{triples}; JSON.GET k $[7]"), "-OOM; [7]");
    client.says("MULTI; JSON.SET k $ [1,2]; JSON.SET k $[*] 3; EXEC", "OK; QUEUED; QUEUED; [OK OK]");
    client.says("JSON.GET k; DEL k {k}kept", "[3,3]; 2");
    assert_eq!(figure_at(port, "evicted_keys"), evicted);
}

/// Where nothing is evicted: of filters that each fit alone, one is made. The last port has databases.
pub fn room_is_given_once(ports: &[u16]) {
    let reserve = |port: u16, n| Client::at(port).ask(&format!("BF.RESERVE {{k}}{n} {OVER_HALF}"));
    let mut replies = std::thread::scope(|scope| {
        let all = (0..4).map(|n| scope.spawn(move || reserve(ports[n % ports.len()], n)));
        Vec::from_iter(Vec::from_iter(all).into_iter().map(|thread| thread.join().unwrap()))
    });
    replies.sort();
    assert_eq!(replies, ["-OOM", "-OOM", "-OOM", "OK"]);
    let client = &mut Client::at(ports[ports.len() - 1]);
    client.says(&format!("FLUSHALL; BF.RESERVE k {OVER_HALF}"), "OK; OK");
    client.says(&format!("MULTI; DEL k; BF.RESERVE k {OVER_HALF}; EXEC"), "OK; QUEUED; QUEUED; [1 OK]");
    client.ask(&format!("MULTI; SELECT 1; BF.RESERVE k {OVER_HALF}; EXEC"));
    client.says("SELECT 1; EXISTS k; SELECT 0; FLUSHALL; IMPORT BEGIN 0 one", "OK; 0; OK; OK; OK");
    assert_eq!(client.apply(1, &format!("SET a 1; BF.RESERVE k {TOO_LARGE}")), "-OOM");
    client.applies(1, &format!("BF.RESERVE k {OVER_HALF}; BF.ADD k one"));
    client.says("BF.EXISTS k one; IMPORT ABORT 0 one", "1; OK");
}

/// Under `volatile-lru`, at a port that takes all keys. `catch_up` waits until every replica has the writes so far.
pub fn room_is_made_first(port: u16, catch_up: impl FnOnce()) {
    let (client, text) = (&mut Client::at(port), "x".repeat(10_000));
    let pair = |n| {
        format!("JSON.SET d{n} $ \"{text}\"; EXPIRE d{n} 3600; BF.RESERVE f{n} 0.01 7000; EXPIRE f{n} 3600")
    };
    let replies = client.ask(&Vec::from_iter((0..160).map(pair)).join("; "));
    assert!(!replies.contains('-') && figure_at(port, "used_memory") > 2 * MB, "{replies}");
    // The leader of `k` sizes the other shards by its own replicas, which may lag.
    catch_up();
    let replies = client.ask(&format!("BF.RESERVE k {OVER_HALF}; DBSIZE"));
    let left: usize = replies.strip_prefix("OK; ").expect(&replies).parse().unwrap();
    assert!((60..200).contains(&left), "{left} keys are left");
    // The first has no deadline, so no eviction makes room for a second.
    at_last(|| (figure_at(port, "used_memory") < 4 * MB).then_some(()).ok_or("it stays full".into()));
    client.says(&format!("BF.RESERVE {{k}}2 {OVER_HALF}; BF.ADD k one"), "-OOM; 1");
    assert!(client.ask("DBSIZE").parse::<usize>().unwrap() > 50);
}

/// A listener at one port hears of writes at another. Keyspace notifications of class `d` are on.
pub fn changes_are_announced(writes: u16, listens: u16) {
    let (client, mut ears) = (&mut Client::at(writes), slotcast_testkit::client::connect(listens));
    ears.ask("HELLO 3");
    client.says("JSON.SET doc $ [1]; BF.ADD filter one", "OK; 1");
    for (read, write, heard) in [
        ("JSON.GET doc", "JSON.ARRAPPEND doc $ 2", ["invalidate", "doc"]),
        ("BF.EXISTS filter two", "BF.ADD filter two", ["invalidate", "filter"]),
        ("BF.CARD filter", "PEXPIRE filter 1", ["invalidate", "filter"]),
        ("PSUBSCRIBE __keyspace@0__:new*", "BF.ADD new1 x; JSON.SET new2 $ 1", ["new2", "json.set"]),
    ] {
        assert_eq!(ears.ask("CLIENT TRACKING ON"), "OK");
        ears.ask(read);
        client.ask(write);
        let push = ears.next().expect("a push").to_string();
        assert!(heard.iter().all(|word| push.contains(word)), "{write}: {push}");
    }
}
