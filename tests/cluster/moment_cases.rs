//! Whatever reads a whole shard sees one moment of it, and snapshots end under load. For a single node, and a cluster of one shard.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Read};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use slotcast_keyspace::rdb::file::{Item, Reader};
use slotcast_keyspace::types::value::Value;
use slotcast_testkit::client::{Client, LIMIT, connect};
use slotcast_wire::frame::Frame;

/// Pages of 100 kB in database 1: more than twice what snapshots may hold.
pub const PAGES: usize = 720;
const FILLERS: usize = 3000;
const JOBS: usize = 30;

/// Sends inline requests together; none may fail.
pub fn all(client: &mut Client, requests: impl IntoIterator<Item = impl AsRef<str>>) {
    let lines = Vec::from_iter(requests.into_iter().map(|line| format!("{}\r\n", line.as_ref())));
    client.send(lines.concat().as_bytes());
    for line in lines {
        let reply = client.next();
        assert!(!matches!(reply, None | Some(Frame::Error(_))), "{line}: {reply:?}");
    }
}

/// Sets its flag when it is dropped, so that threads end also when an assertion fails.
pub struct Stop<'a>(pub &'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

/// Repeats `write` on another thread for as long as `look` takes.
pub fn beside(mut write: impl FnMut() + Send, look: impl FnOnce()) {
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _stop = Stop(&is_over);
        scope.spawn(|| {
            while !is_over.load(Relaxed) {
                write();
            }
        });
        look();
    });
}

/// A backup that has begun, and is not read yet.
pub struct Download(BufReader<TcpStream>, String);

impl Download {
    pub fn begin(port: u16) -> Download {
        let since = Instant::now();
        loop {
            let (mut client, mut line) = (connect(port), String::new());
            client.send(b"SYNC\r\n");
            let mut stream = BufReader::new(client.stream);
            stream.read_line(&mut line).unwrap();
            if let Some(mark) = line.strip_prefix("$EOF:") {
                return Download(stream, mark.trim_end().into());
            }
            assert!(line.contains("try again") && since.elapsed() < LIMIT, "{line}");
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// `None`: it was broken off.
    pub fn finish(mut self) -> Option<Contents> {
        let mut file = Vec::new();
        self.0.read_to_end(&mut file).unwrap();
        file.strip_suffix(self.1.as_bytes()).map(Contents::of)
    }
}

/// What an RDB file holds.
#[derive(Default)]
pub struct Contents {
    pub keys: BTreeMap<(u64, String), Value>,
    pub libraries: usize,
}

impl Contents {
    pub fn of(file: &[u8]) -> Contents {
        let (mut reader, mut contents) = (Reader::new(file).unwrap(), Contents::default());
        while let Some(item) = reader.item().unwrap() {
            let Item::Key(key) = item else {
                contents.libraries += 1;
                continue;
            };
            let name = (key.database, String::from_utf8(key.name).unwrap());
            assert!(contents.keys.insert(name.clone(), key.value).is_none(), "{name:?} comes twice");
        }
        contents
    }

    /// How many pages end with this letter.
    pub fn pages(&self, letter: u8) -> usize {
        let is_it = |value: &Value| matches!(value, Value::Bytes(page) if page.get(100_000) == Some(&letter));
        self.keys.iter().filter(|((database, _), value)| *database == 1 && is_it(value)).count()
    }
}

pub fn load_library(client: &mut Client) {
    all(
        client,
        [r##"FUNCTION LOAD "#!lua name=one\nredis.register_function('one', function() return 1 end)""##],
    );
}

/// Makes all pages end with a letter, by short requests.
pub fn write_pages(port: u16, letter: char) {
    let client = &mut connect(port);
    all(client, ["SELECT 1"]);
    for first in (0..PAGES).step_by(40) {
        all(client, (first..first + 40).map(|n| format!("SETRANGE page:{n} 100000 {letter}")));
    }
}

/// Jobs go round between lists, keys between names, and one key between databases. `readers` must find each exactly once.
pub fn nothing_that_moves_is_missed_or_seen_twice(writer: u16, readers: &[u16]) {
    let writer = &mut connect(writer);
    all(writer, ["FLUSHALL"]);
    load_library(writer);
    all(writer, (0..FILLERS).map(|n| format!("SET filler:{n} {n:0200}")));
    all(writer, (0..JOBS).flat_map(|n| [format!("RPUSH jobs:{} {n}", n % 3), format!("SET token:{n}:0 x")]));
    all(writer, ["SELECT 1", "SET wanderer x", "SELECT 0"]);
    let (mut round, in_first) = (0, FILLERS + 3 + JOBS);
    let write = || {
        let lists = (0..3).map(|n| format!("LMOVE jobs:{n} jobs:{} LEFT RIGHT", (n + 1) % 3));
        let renames = (0..JOBS).map(|n| format!("RENAME token:{n}:{round} token:{n}:{}", round + 1));
        let others = "MULTI,DEL filler:0 filler:1,MSET filler:0 x filler:1 x,EXEC,\
                      SELECT 1,MOVE wanderer 2,SELECT 2,MOVE wanderer 1,SELECT 0";
        all(writer, lists.chain(renames).chain(others.split(',').map(String::from)));
        round += 1;
    };
    beside(write, || {
        for port in readers {
            let Contents { keys, libraries } = Download::begin(*port).finish().expect("a whole file");
            let lists = keys
                .values()
                .filter_map(|value| if let Value::List(list) = value { Some(list) } else { None });
            let jobs = Vec::from_iter(lists.flat_map(|list| list.iter()));
            assert_eq!((jobs.len(), BTreeSet::from_iter(&jobs).len()), (JOBS, JOBS), "at {port}");
            assert_eq!((keys.len(), libraries), (in_first + 1, 1), "at {port}");
            counts_and_lists(&mut connect(*port), in_first);
        }
    });
}

fn counts_and_lists(client: &mut Client, in_first: usize) {
    for _ in 0..10 {
        client.send(b"KEYS token:*\r\nDBSIZE\r\nINFO keyspace\r\n");
        let Some(Frame::Array(tokens)) = client.next() else { panic!("KEYS gives no array") };
        let numbers = tokens.iter().map(|name| name.to_string().split(':').nth(1).map(String::from));
        assert_eq!((tokens.len(), BTreeSet::from_iter(numbers).len()), (JOBS, JOBS));
        assert_eq!(client.next(), Some(Frame::Integer(in_first as i64)));
        let report = client.next().unwrap().to_string();
        let counts = report
            .split(":keys=")
            .skip(1)
            .map(|rest| rest.split(',').next().unwrap().parse::<usize>().unwrap());
        // A node without a replica counts none.
        assert!([0, in_first + 1].contains(&counts.sum()), "{report}");
    }
}

/// All pages change while a backup's reader takes nothing. Returns what it gets afterwards.
pub fn pages_change_before_a_backup_is_read(
    leader: u16,
    reader: u16,
    meanwhile: impl FnOnce(),
) -> Option<Contents> {
    write_pages(leader, 'a');
    let download = Download::begin(reader);
    write_pages(leader, 'b');
    let held = connect(leader).figure("memory", "mem_snapshot_buffers");
    assert!(held < 40 << 20, "{held} bytes are held");
    meanwhile();
    download.finish()
}
