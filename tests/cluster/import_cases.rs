//! IMPORT on one shard with all slots: the same at a single node and at every port of a cluster.

use slotcast_testkit::client::{Client, connect};
use slotcast_wire::args::OwnedArgs;
use slotcast_wire::frame::Frame;

/// Loads a library with the function `name`.
pub fn library(name: &str) -> String {
    format!("FUNCTION LOAD #!lua~name={name}\nredis.register_function('{name}',function()~return~1~end)")
}

/// Requests are separated by `; ` and their words by blanks; within a word `~` is a blank.
fn encoded(requests: &str) -> Vec<u8> {
    let each = |request: &str| OwnedArgs::from_iter(request.split(' ').map(|word| word.replace('~', " ")));
    requests.split_terminator("; ").flat_map(|request| each(request).encoded().to_vec()).collect()
}

pub fn shown(frame: &Frame) -> String {
    match frame {
        Frame::Integer(number) => number.to_string(),
        Frame::Bulk(bytes) => String::from_utf8_lossy(bytes).into(),
        Frame::Error(text) => format!("-{}", text.split(' ').next().unwrap()),
        Frame::Array(all) | Frame::Push(all) => {
            format!("[{}]", Vec::from_iter(all.iter().map(shown)).join(" "))
        }
        other => other.to_string(),
    }
}

/// A connection that imports the source `s` under the id `one`.
pub struct Importer(Client);

impl Importer {
    pub fn at(port: u16) -> Self {
        Self(connect(port))
    }

    fn reply(&mut self) -> String {
        shown(&self.0.next().expect("a reply"))
    }

    pub fn ask(&mut self, requests: &str) -> String {
        self.0.send(&encoded(requests));
        Vec::from_iter(requests.split("; ").map(|_| self.reply())).join("; ")
    }

    #[track_caller]
    pub fn says(&mut self, requests: &str, expected: &str) {
        assert_eq!(self.ask(requests), expected, "{requests}");
    }

    /// Sends the batch that leads to this position, cut in two.
    pub fn apply(&mut self, position: u32, requests: &str) -> String {
        let expected = if position == 1 { String::new() } else { (position - 1).to_string() };
        let (head, batch) =
            (format!("IMPORT APPLY 0 one s {expected} {position} copying 3 4 5"), encoded(requests));
        let halves = <[_; 2]>::from(batch.split_at(batch.len() / 2));
        self.0.send(OwnedArgs::from_iter(head.split(' ').map(str::as_bytes).chain(halves)).encoded());
        self.reply()
    }

    #[track_caller]
    pub fn applies(&mut self, position: u32, requests: &str) {
        assert_eq!(self.apply(position, requests), position.to_string(), "{}", self.ask("IMPORT STATUS 0"));
    }

    #[track_caller]
    pub fn has_status(&mut self, words: &str) {
        let status = self.ask("IMPORT STATUS 0");
        assert!(status.contains(words), "{status}");
    }
}

/// Imports at one port, while clients use others that need no slots. The shard is empty before and after.
pub fn check_all(port: u16, plain: &[u16]) {
    let (importer, client) = (&mut Importer::at(port), &mut Importer::at(plain[0]));
    batches_count_once_in_any_database(importer, client);
    nothing_has_expired_for_a_batch(importer, client);
    a_failing_request_breaks_the_import(importer);
    bad_requests_change_nothing(importer);
    plain.iter().for_each(|port| other_writes_are_refused(importer, &mut Importer::at(*port)));
    other_writes_are_refused(importer, &mut Importer::at(port));
}

fn batches_count_once_in_any_database(importer: &mut Importer, client: &mut Importer) {
    client.says("SELECT 5; SET old 1; IMPORT BEGIN 0 one; DEL old; SELECT 0", "OK; OK; -ERR; 1; OK");
    client.says(&library("own"), "own");
    importer.says(
        "IMPORT SHARDS; IMPORT BEGIN 0 one; IMPORT BEGIN 9 one; IMPORT BEGIN 0 two",
        "[[0 16383]]; OK; OK; -ERR",
    );
    for _ in 0..2 {
        importer.applies(
            1,
            "INCR n; MSET foo 1 bar 2; SELECT 2; SET foo 3; COPY foo bar DB 1; MOVE foo 1; SWAPDB 1 3",
        );
    }
    assert_eq!(importer.apply(7, "INCR n"), "1");
    client.says("MGET n foo bar; SELECT 3; MGET foo bar", "[1 1 2]; OK; [3 3]");
    importer.applies(2, "");
    importer.has_status("[state open id one error  sources [[s 2 copying 3 4 5 ");
    importer
        .applies(3, &format!("FLUSHSLOTS 0 1 12182 12182; FLUSHDBSLOTS 5061 5061; {}", library("imported")));
    client.says(
        "MGET foo bar; SELECT 0; MGET foo bar; FCALL imported 0; GET n",
        "[(nil) 3]; OK; [(nil) (nil)]; 1; 1",
    );
    let many = Vec::from_iter((0..3000).map(|n| format!("SET key:{n} {n:0400}"))).join("; ");
    importer.applies(4, &format!("SELECT 7; SET a 1; SELECT 0; FLUSHALL; {many}; SELECT 3; SET a 1"));
    client.says("DBSIZE; SELECT 7; DBSIZE; SELECT 3; DBSIZE", "3000; OK; 0; OK; 1");
    importer.says(
        "IMPORT ABORT 0 two; IMPORT END 0 two; IMPORT ABORT 0 one; IMPORT ABORT 0 one",
        "-NOIMPORT; -NOIMPORT; OK; OK",
    );
    assert_eq!(importer.apply(1, "SET late 1"), "-NOIMPORT");
    client.says("DBSIZE; SELECT 0; DBSIZE; FCALL imported 0; FUNCTION DELETE own", "0; OK; 0; -ERR; OK");
}

fn nothing_has_expired_for_a_batch(importer: &mut Importer, client: &mut Importer) {
    importer.says("IMPORT BEGIN 0 one", "OK");
    importer
        .applies(1, "SET lock 1 PXAT 1000; SET gone 1 PXAT 1000; HSET h f 1; HPEXPIREAT h 1000 FIELDS 1 f");
    client.says("GET lock; HGET h f", "(nil); (nil)");
    importer.applies(2, "INCR lock; PERSIST lock; INCR gone; HINCRBY h f 1; HPERSIST h FIELDS 1 f");
    importer.applies(3, "FLUSHSLOTS 0 0; XADD x 1-1 f v; XGROUP CREATE x g 0; XCLAIM x g c 0 1-1 FORCE");
    client.says("MGET lock gone; HGET h f; XPENDING x g IDLE 3600000 - + 9", "[2 (nil)]; 2; []");
    importer.applies(4, "SET {t}w1 9 PXAT 1000; SET {t}w2 5; RPUSH {t} 1 2; SORT {t} BY {t}w* STORE {t}");
    client.says("LRANGE {t} 0 -1", "[2 1]");
    importer.says("IMPORT END 0 one; IMPORT END 0 one; IMPORT ABORT 0 one", "OK; OK; -NOIMPORT");
    importer.has_status("state ended id one");
    assert_eq!(importer.apply(5, "SET late 1"), "-NOIMPORT");
    client.says("INCR lock; FLUSHALL; IMPORT BEGIN 0 two; IMPORT ABORT 0 two", "3; OK; OK; OK");
}

fn a_failing_request_breaks_the_import(importer: &mut Importer) {
    for (requests, error) in [
        ("SET k v; LPUSH k x", "LPUSH k: WRONGTYPE"),
        ("nosuch k\n", "NOSUCH k\\n: ERR slotcast has no such command"),
        ("SET k", "SET k: ERR wrong number"),
        ("SELECT 16", "SELECT 16: ERR DB index"),
        ("FLUSHSLOTS 0 16384", "FLUSHSLOTS 0: ERR Invalid"),
        ("EVAL return 1 k", "EVAL k: ERR only plain writes"),
        ("IMPORT END 0 one", "IMPORT END: ERR only plain writes"),
    ] {
        importer.says("IMPORT BEGIN 0 one", "OK");
        assert_eq!([importer.apply(1, requests), importer.apply(1, "")], ["-IMPORTBROKEN"; 2]);
        importer.has_status(&format!("state broken id one error {error}"));
        importer.says("SET k v; IMPORT END 0 one; IMPORT ABORT 0 one", "-READONLY; -IMPORTBROKEN; OK");
    }
    importer.says(
        "IMPORT BEGIN 0 one; IMPORT APPLY 0 one s  1 copying 0 0 0 *2\r\n; IMPORT ABORT 0 one",
        "OK; -IMPORTBROKEN; OK",
    );
}

fn bad_requests_change_nothing(importer: &mut Importer) {
    for request in [
        "IMPORT STATUS 16384",
        "IMPORT BEGIN x one",
        "IMPORT BEGIN 0 ",
        "IMPORT BEGIN 0 a\r\nb",
        "IMPORT BEGIN 0 LONG",
        "IMPORT APPLY 0 one s",
        "IMPORT APPLY 0 one s 1 2 resting 0 0 0",
        "IMPORT APPLY 0 one s 1 2 copying 0 -1 0",
        "IMPORT APPLY 0 one s 1 LONG copying 0 0 0",
        "EVAL return~redis.call('import','begin','0','one') 0",
    ] {
        importer.says(&request.replace("LONG", &"x".repeat(257)), "-ERR");
    }
    importer.says("MULTI; IMPORT BEGIN 0 one; EXEC", "OK; -ERR; -EXECABORT");
    importer.has_status("state none");
}

fn other_writes_are_refused(importer: &mut Importer, client: &mut Importer) {
    // It is refused whether it has begun to wait before the import or not.
    client.0.send(&encoded("BLPOP list 0"));
    importer.says("IMPORT STATUS 0; IMPORT BEGIN 0 one", "[state none id  error  sources []]; OK");
    importer.applies(1, "RPUSH list 1; PFADD sketch a; PFCOUNT sketch");
    assert_eq!(client.reply(), "-READONLY");
    for request in [
        "SET new 1",
        "DEL list",
        "BLPOP empty 0",
        "SORT list STORE {list}2",
        "FLUSHALL",
        "FLUSHDB",
        &library("refused"),
        "EVAL return~redis.call('del',KEYS[1]) 1 list",
        "EVAL return~redis.call('flushall') 0",
        "EVAL for~i=1,2e6~do~end~return~redis.call('del',KEYS[1]) 1 list",
    ] {
        client.says(request, "-READONLY");
    }
    client.says("MULTI; DEL list; LLEN list; EXEC", "OK; QUEUED; QUEUED; [-READONLY 1]");
    client.says(
        "PFCOUNT sketch; SORT list; EVAL return~redis.call('llen',KEYS[1]) 1 list; DBSIZE",
        "1; [1]; 1; 2",
    );
    client.0.send(&encoded("XREAD BLOCK 0 STREAMS x 0"));
    importer.applies(2, "XADD x 1-1 f v");
    assert_eq!(client.reply(), "[[x [[1-1 [f v]]]]]");
    importer.says("IMPORT ABORT 0 one", "OK");
    client.says("SET new 1; DEL new", "OK; 1");
}
