//! Scripts on a single node: they run in place, for as long as they take.

use std::fs;
use std::io::ErrorKind;
use std::path::PathBuf;

use slotcast_testkit::client::Client;
use slotcast_testkit::usage::processor_time;
use slotcast_wire::args::OwnedArgs;

use crate::node::{Node, until};

fn send(client: &mut Client, script: &str) {
    client.send(["EVAL", script, "0"].iter().collect::<OwnedArgs>().encoded());
}

fn eval(client: &mut Client, script: &str) -> String {
    client.call(["EVAL", script, "0"])
}

/// With one thread for all connections, which a script must not keep.
fn impatient() -> Node {
    Node::start(&["--busy-reply-threshold", "20", "--io-threads", "1"])
}

#[test]
fn a_script_that_has_not_written_can_be_killed_and_one_that_has_cannot() {
    let node = impatient();
    let (mut client, mut other) = (node.connect(), node.connect());
    send(&mut client, "while true do pcall(redis.call, 'get', 'a') end");
    until("the node is busy", || other.ask("PING").contains("BUSY"));
    assert!(other.ask("GET a").contains("BUSY") && other.ask("SHUTDOWN").contains("BUSY"));
    assert_eq!(other.ask("SCRIPT KILL"), "OK");
    assert!(client.reply().contains("killed by user"));
    assert_eq!(other.ask("PING"), "PONG");
    send(&mut client, "redis.call('set', 'a', 1) while true do end");
    until("the node is busy", || other.ask("GET a").contains("BUSY"));
    assert!(other.ask("SCRIPT KILL").contains("UNKILLABLE"));
    assert_eq!(other.ask("SHUTDOWN NOSAVE"), "closed");
}

#[test]
fn requests_for_a_database_that_a_script_holds_wait_and_are_then_told_so() {
    let node = Node::start(&["--busy-reply-threshold", "300"]);
    let [mut script, mut queued, mut other] = [(); 3].map(|()| node.connect());
    for request in ["SELECT 3", "SET a 1", "MULTI", "INCR a"] {
        queued.ask(request);
    }
    assert_eq!(script.ask("SELECT 3"), "OK");
    send(&mut script, "while true do end");
    until("the node is busy", || other.ask("PING").contains("BUSY"));
    assert!(queued.ask("EXEC").contains("EXECABORT Transaction discarded because of: BUSY"));
    assert!(other.ask("FLUSHALL").contains("BUSY") && other.ask("SWAPDB 0 3").contains("BUSY"));
    assert_eq!(other.ask("SCRIPT KILL"), "OK");
    assert!(script.reply().contains("killed by user"));
    assert_eq!(queued.ask("GET a"), "\"1\"");
}

#[test]
fn flushall_uses_no_processor_while_it_waits_for_a_script() {
    // So long that nobody is answered BUSY instead of waiting.
    let node = Node::start(&["--busy-reply-threshold", "3600000"]);
    let [mut script, mut flusher, mut other] = [(); 3].map(|()| node.connect());
    assert_eq!([script.ask("SELECT 3"), script.ask("SET a 1")], ["OK", "OK"]);
    let process = PathBuf::from(format!("/proc/{}", node.child.id()));
    let busiest = || {
        let threads = fs::read_dir(process.join("task")).unwrap().flatten().map(|thread| thread.path());
        threads.max_by_key(|thread| processor_time(thread)).unwrap()
    };
    let at_start = processor_time(&process);
    send(&mut script, "while true do end");
    // For its first second a script keeps a thread of the connections, which might be the one that has to read FLUSHALL.
    until("the script has a thread of its own", || processor_time(&busiest()) > at_start + 130);

    // The script's own processor time is the measure, so a busy machine changes nothing: a request that spins gets as much.
    let thread = busiest();
    let (all_before, script_before) = (processor_time(&process), processor_time(&thread));
    flusher.send(b"FLUSHALL\r\n");
    until("the script runs on", || processor_time(&thread) > script_before + 60);
    let all = processor_time(&process) - all_before;
    let by_script = processor_time(&thread) - script_before;
    assert!(all - by_script < by_script / 3, "the node has used {all}, and the script {by_script} of that");

    flusher.stream.set_nonblocking(true).unwrap();
    let early = flusher.stream.peek(&mut [0]).map_err(|error| error.kind());
    assert_eq!(early, Err(ErrorKind::WouldBlock), "FLUSHALL has not waited");
    flusher.stream.set_nonblocking(false).unwrap();
    assert_eq!(other.ask("SCRIPT KILL"), "OK");
    assert!(script.reply().contains("killed by user"));
    assert_eq!([flusher.reply(), script.ask("DBSIZE")], ["OK", "(integer) 0"]);
}

#[test]
fn a_script_that_changes_its_thread_does_everything_once_and_is_never_seen_half_done() {
    let node = Node::start(&["--io-threads", "2", "--io-threads-always-active", "yes"]);
    let (mut client, mut other) = (node.connect(), node.connect());
    // INFO cannot be asked under locks.
    let script =
        "local n = redis.call('incr', 'n') redis.call('info', 'server') return n + redis.call('incr', 'n')";
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for round in 0..100 {
                assert_eq!(eval(&mut client, script), format!("(integer) {}", 4 * round + 3));
            }
        });
        while !writer.is_finished() {
            for request in ["INCRBY n 0", "GET n"] {
                let seen: String = other.ask(request).chars().filter(char::is_ascii_digit).collect();
                assert_eq!(seen.parse().unwrap_or(0) % 2, 0, "{request}");
            }
        }
    });
    assert_eq!(
        [client.ask("MULTI"), client.ask("SET n 0"), eval(&mut client, script), client.ask("INCR n")],
        ["OK", "QUEUED", "QUEUED", "QUEUED"]
    );
    assert_eq!(client.ask("EXEC"), "1) OK\n2) (integer) 3\n3) (integer) 3");
}

#[test]
fn a_short_script_over_a_long_list_is_not_cut_off() {
    let node = impatient();
    let mut client = node.connect();
    eval(
        &mut client,
        "local jobs = {} for n = 1, 2e5 do jobs[#jobs + 1] = n
        if #jobs == 1000 then redis.call('rpush', 'wait', unpack(jobs)) jobs = {} end end",
    );
    eval(
        &mut client,
        "for n = 1, 100 do redis.call('lrem', 'wait', 1, n) redis.call('rpush', 'active', n) end",
    );
    assert_eq!([client.ask("LLEN wait"), client.ask("LLEN active")], ["(integer) 199900", "(integer) 100"]);
}

#[test]
fn a_full_node_refuses_only_the_first_write_that_takes_memory() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    assert_eq!([client.ask("SET lock me"), client.ask("CONFIG SET maxmemory 1")], ["OK", "OK"]);
    assert_eq!(eval(&mut client, "return redis.call('get', 'lock')"), "\"me\"");
    assert!(eval(&mut client, "return redis.call('set', 'a', 1)").contains("OOM command not allowed"));
    assert_eq!(eval(&mut client, "redis.call('del', 'lock') return redis.call('set', 'a', 1)"), "OK");
    let endless = "redis.call('del', 'a') for n = 1, 1e9 do redis.call('set', n, string.rep('x', 1e6)) end";
    assert!(eval(&mut client, endless).contains("OOM Script was ended"));
}

#[test]
fn what_a_script_does_is_tracked_shown_and_counted() {
    let node = Node::start(&[]);
    let (mut client, mut other, mut monitor) = (node.connect(), node.connect(), node.connect());
    client.ask("HELLO 3");
    assert_eq!([client.ask("CLIENT TRACKING ON"), monitor.ask("MONITOR")], ["OK", "OK"]);
    eval(&mut client, "redis.pcall('incrby', 'b', 'x') return redis.call('get', 'a')");
    let lines = [(); 3].map(|()| monitor.reply());
    assert!(lines[0].contains("\"EVAL\"") && lines[2].ends_with("[0 lua] \"get\" \"a\""), "{lines:?}");
    assert_eq!(other.ask("SET a 2"), "OK");
    assert!(client.reply().contains("invalidate"));
    let stats = other.ask("INFO commandstats");
    let incrby = stats.split("cmdstat_").find(|line| line.starts_with("incrby:")).unwrap();
    assert!(incrby.contains(":calls=1,") && incrby.contains("failed_calls=1"), "{incrby}");
}

#[test]
fn a_script_s_reads_count_once_and_its_strings_keep_to_their_limit() {
    let node = Node::start(&["--proto-max-bulk-len", "1mb"]);
    let mut client = node.connect();
    let reads = "redis.call('get', 'a') redis.call('mget', 'none', 'a')";
    let append = "redis.call('setrange', 's', 1048575, 'x') return redis.pcall('append', 's', 'x')";
    // INFO and another database make it begin again on a thread of its own.
    for between in
        ["", "redis.call('info')", "redis.call('set', 'b', 1) redis.call('info')", "redis.call('select', 1)"]
    {
        for request in ["SELECT 1", "SET a 1", "SELECT 0", "SET a 1", "CONFIG RESETSTAT"] {
            assert_eq!(client.ask(request), "OK");
        }
        let refusal = eval(&mut client, &format!("{reads} {between} {reads} {append}"));
        assert!(refusal.contains("proto-max-bulk-len"), "{between}: {refusal}");
        let stats = client.ask("INFO everything");
        for figure in ["keyspace_hits:4", "keyspace_misses:2", "cmdstat_get:calls=2,"] {
            assert!(stats.contains(figure), "{between}: no {figure} in {stats}");
        }
    }
}

#[test]
fn a_script_reaches_other_databases_and_leaves_its_connection_where_it_was() {
    let node = Node::start(&[]);
    let (mut client, mut third) = (node.connect(), node.connect());
    assert_eq!(third.ask("SELECT 3"), "OK");
    third.send(b"BLPOP queue 0\r\n");
    until("it waits", || client.ask("INFO clients").contains("blocked_clients:1"));
    let script = "redis.call('incr', 'n') redis.call('select', 3) redis.call('rpush', 'queue', 'job', 'next')
        redis.call('set', 'moved', redis.call('llen', 'queue')) redis.call('move', 'moved', 0)
        redis.call('select', 0) return redis.call('incr', 'moved')";
    assert_eq!(eval(&mut client, script), "(integer) 3");
    assert!(third.reply().contains("job"));
    assert_eq!(
        [client.ask("GET n"), client.ask("DBSIZE"), third.ask("DBSIZE")],
        ["\"1\"", "(integer) 2", "(integer) 1"]
    );
    assert!(eval(&mut client, "return redis.call('select', 16)").contains("DB index is out of range"));
    assert_eq!(eval(&mut client, "return redis.call('flushall')"), "OK");
    assert_eq!([client.ask("DBSIZE"), third.ask("DBSIZE")], ["(integer) 0"; 2]);
}

#[test]
fn scripts_that_want_each_others_databases_run_one_after_the_other() {
    let node = Node::start(&["--io-threads", "2", "--io-threads-always-active", "yes"]);
    let counted = |own: u32| {
        let (mut client, other) = (node.connect(), 1 - own);
        assert_eq!(client.ask(&format!("SELECT {own}")), "OK");
        let script = format!(
            "local n = redis.call('incr', 'n') redis.call('select', {other}) return redis.call('incr', 'n') - n"
        );
        (0..200).for_each(|_| assert_eq!(eval(&mut client, &script), "(integer) 0"));
    };
    std::thread::scope(|scope| {
        [0, 1].map(|own| scope.spawn(move || counted(own))).map(|done| done.join().unwrap())
    });
    assert_eq!(node.connect().ask("GET n"), "\"400\"");
}

#[test]
fn a_script_that_has_changed_its_thread_draws_anew_at_each_call() {
    let script = "redis.call('info', 'server') for n = 1, 100 do redis.call('sadd', 'set', n) end
        for _ = 1, 50 do redis.call('sadd', 'drawn', redis.call('srandmember', 'set')) end
        return redis.call('scard', 'drawn') > 10";
    let node = Node::start(&[]);
    assert_eq!(eval(&mut node.connect(), script), "(integer) 1");
}

#[test]
fn neither_evals_nor_thousands_of_loads_evict_a_loaded_script() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    let sha = client.ask("SCRIPT LOAD return(7)").replace('"', "");
    for n in 0..2001 {
        eval(&mut client, &format!("return {n}"));
        client.ask(&format!("SCRIPT LOAD return(-{n})"));
    }
    assert_eq!(client.ask(&format!("EVALSHA {sha} 0")), "(integer) 7");
    assert!(client.ask("INFO memory").contains("number_of_cached_scripts:4002"));
}

#[test]
fn a_script_that_begins_again_gets_its_clock_readings_again() {
    let node = Node::start(&[]);
    // INFO moves the script to its own thread. With other readings its SET would differ, which ends it.
    let script = "local function spin()
            local start = os.clock()
            for turns = 1, 1e6 do
                if os.clock() - start > 0.002 then return string.format('%.6f %d', start, turns) end
            end
            error('the clock stands still')
        end
        local first = spin()
        redis.call('set', 'a', first)
        redis.call('info', 'server')
        return spin() > first and redis.call('get', 'a') == first";
    assert_eq!(eval(&mut node.connect(), script), "(integer) 1");
}

#[test]
fn time_stands_still_until_a_script_is_busy() {
    let node = impatient();
    let script = "local function now() local t = redis.call('time') return t[1] * 1000 + t[2] / 1000 end
        redis.call('incr', 'runs')
        local start = now()
        for _ = 1, 1e6 do
            local passed = now() - start
            if passed > 0 then return passed >= 20 and redis.call('get', 'runs') end
        end";
    assert_eq!(eval(&mut node.connect(), script), "\"1\"");
}
