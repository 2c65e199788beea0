//! House rules that neither the compiler nor Cargo checks, read from the sources: which files may import which, how long a
//! function may be, what nothing may be called. A finding names file, line and rule. rustfmt's layout is relied upon: a
//! function ends at the brace that stands where it began.

mod scanner;

use std::fs;
use std::path::{Path, PathBuf};

use crate::scanner::{
    Source, circles, declared, imports, named_by_a_trait, names_after, paths, product, root, server, sources,
    words,
};

/// Layers that are too small for a crate of their own: they import nothing from the rest of theirs.
const LOWER_FOLDERS: &[&str] = &[
    "crates/cluster/src/meta/",
    "crates/net/src/tls/",
    "crates/raft/src/wal/",
    "crates/session/src/pubsub/",
    "crates/tools/src/client/",
    "crates/tools/src/import/",
    "src/server/",
];

/// The lowest of them, which the others may use.
const CLIENT: &str = "crates/tools/src/client/";

/// The only circles of imports. A table lists every command, and these commands look others up in it.
const CIRCLES: &[&[&str]] = &[
    // A script in the log calls commands by name, and its user's rights name them.
    &[
        "crates/command/src/access/permit.rs",
        "crates/command/src/script/function.rs",
        "crates/command/src/script/logged.rs",
        "crates/command/src/script/mod.rs",
        "crates/command/src/table.rs",
    ],
    // LATENCY HISTOGRAM takes the names of commands, and DEBUG UNBATCHED lists some.
    &[
        "crates/session/src/commands/debug.rs",
        "crates/session/src/commands/latency.rs",
        "crates/session/src/table.rs",
    ],
];

/// Where the server may name `tokio::net`. All other code is told what arrived and says what to send.
const SOCKET_FOLDERS: &[&str] =
    &["crates/cluster/src/options.rs", "crates/net/src/bus/", "src/node/", "src/server/"];

/// Re-exports keep this library's released paths.
const RE_EXPORTS: &str = "crates/near-cache/src/lib.rs";

/// The list of the features that each format version has added.
const VERSION_GATES: &str = "crates/base/src/version.rs";

/// Lines that compare a version with a number and are no gates, by their file and a part of their text.
const NOT_GATES: &[(&str, &str)] = &[
    // The version of Redis's file format.
    ("crates/keyspace/src/rdb/file.rs", "self.version"),
    // A slot's count of changes.
    ("crates/keyspace/src/memory/slot.rs", "self.version"),
    // The table that decodes an entry's version.
    ("crates/shard/src/log/proposal.rs", "[FORM_"),
];

/// The files that put a request's phases in order. Only they give `Dispatch` methods, since those can reach every phase.
const DISPATCHER: &[&str] = &["src/server/dispatch/mod.rs", "src/server/dispatch/transaction.rs"];

/// The phases' folder. Rust lets its files see the private fields of `Dispatch`, so they may not name that type.
const PHASES: &str = "src/server/dispatch/";

/// The one other file in that folder that names `Dispatch`: it creates one for forwarded requests.
const REMOTE_DISPATCH: &str = "src/server/dispatch/remote.rs";

/// The only lines that may rename a file without `durable::rename` or `Disk::rename`, by their file and a part of their text.
const BARE_RENAMES: &[(&str, &str)] = &[
    // These implement the two functions.
    ("crates/base/src/durable.rs", "fs::rename(from, to)"),
    ("crates/raft/src/wal/disk.rs", "self.rename_unsynced(from, to)"),
    ("crates/raft/src/wal/disk.rs", "fs::rename(self.path.join(from)"),
    // A new segment's name is synced by the next flush, off the event loop.
    ("crates/raft/src/wal/writer.rs", "UNFINISHED), &called)"),
    // Older positions only repeat some changes.
    ("crates/near-cache/src/start/positions.rs", "fs::rename(draft"),
    // A test's false clock.
    ("crates/verify/src/node.rs", "self.clock()"),
];

/// The only folder of the server that may name what only Linux has, or ask which system it is built for.
const PLATFORM: &str = "crates/base/src/platform/";

/// Signs of that. `scripts/other-builds macos` finds the calls that are missing here, but cannot find paths.
const LINUX_ONLY: &[&str] = &[
    "\"/proc",
    "\"/sys",
    "/dev/shm",
    "target_os",
    "\"portable\"",
    "os::linux",
    "libc::",
    "CLOCK_BOOTTIME",
    "gettid",
    "prctl",
    "fallocate",
    "fadvise",
    "epoll",
    "blocks_available",
];

const LONGEST_FILE: usize = 700;
const LONGEST_FUNCTION: usize = 70;

/// Words that say nothing, in names of types, functions and modules.
const BANNED_WORDS: &[&str] = &[
    "common", "data", "handler", "helper", "helpers", "info", "manager", "process", "slave", "util", "utils",
];

/// Where a banned word is the protocol's own.
const PROTOCOL_WORDS: &[(&str, &str)] = &[("crates/session/", "info"), ("crates/command/", "info")];

#[track_caller]
fn assert_clean(findings: impl IntoIterator<Item = String>) {
    let findings: Vec<String> = findings.into_iter().collect();
    assert!(findings.is_empty(), "\n{}\n{} finding(s)\n", findings.join("\n"), findings.len());
}

fn upward_imports(sources: &[Source]) -> Vec<String> {
    let mut findings = Vec::new();
    for (file, imported) in imports(sources) {
        let Some(folder) = LOWER_FOLDERS.iter().find(|folder| file.starts_with(**folder)) else { continue };
        let outside =
            imported.iter().filter(|other| !other.starts_with(folder) && !other.starts_with(CLIENT));
        findings.extend(outside.map(|other| format!("{file} imports {other}: imports point downward only")));
    }
    findings
}

#[test]
fn imports_point_downward() {
    let sources = server();
    for folder in LOWER_FOLDERS {
        assert!(sources.iter().any(|source| source.path.starts_with(folder)), "there is no {folder}");
    }
    assert_clean(upward_imports(&sources));
}

#[test]
fn files_form_no_circles_but_the_named_ones() {
    assert_eq!(circles(&server()), CIRCLES);
}

fn foreign_names(source: &Source) -> Vec<String> {
    let is_portable = source.is_of_the_server() && !source.path.starts_with(PLATFORM);
    let knows_sockets = SOCKET_FOLDERS.iter().any(|folder| source.path.starts_with(folder));
    let mut findings = Vec::new();
    for (number, line) in source.statements() {
        if line.contains("tokio::net") && source.is_of_the_server() && !knows_sockets {
            findings.push(source.finding(number, format!("tokio::net is for {SOCKET_FOLDERS:?}")));
        }
        if is_portable && let Some(name) = LINUX_ONLY.iter().find(|name| line.contains(**name)) {
            findings.push(source.finding(number, format!("`{name}` is for {PLATFORM}")));
        }
        if line.trim_start().starts_with("pub use ") && source.path != RE_EXPORTS {
            findings.push(source.finding(number, "no `pub use`: a path names the module it comes from"));
        }
    }
    findings
}

#[test]
fn each_file_names_only_what_it_may() {
    assert_clean(product().iter().flat_map(foreign_names));
}

fn bare_renames(source: &Source) -> Vec<String> {
    let mut findings = Vec::new();
    for (number, line) in source.code() {
        let mut of_fs = line.split("fs::").skip(1).flat_map(paths);
        let renames = of_fs.any(|name| name == "rename")
            || ["fs::*", "libc::rename", "renameat", ".rename_unsynced", "::rename_unsynced"]
                .iter()
                .any(|call| line.contains(call));
        let is_exempt = BARE_RENAMES.iter().any(|(path, text)| source.path == *path && line.contains(text));
        if renames && !is_exempt {
            findings.push(
                source.finding(number, "use `durable::rename` or `Disk::rename`, which sync the directory"),
            );
        }
    }
    findings
}

#[test]
fn renames_sync_their_directory() {
    assert_clean(product().iter().flat_map(bare_renames));
}

/// Whether a line declares a constant that is named like a version gate.
fn declares_gate(line: &str) -> bool {
    let is_gate = |name: &&str| name.ends_with("SINCE") && line.contains(&format!("{name}: u16"));
    names_after(line, "const ").iter().any(is_gate)
}

/// Whether a line orders a format version against a number, or against a constant that is not from [`VERSION_GATES`].
fn compares_with_stray_gate(line: &str) -> bool {
    let tokens: Vec<&str> = line.split_whitespace().collect();
    tokens.windows(3).any(|window| {
        let left = window[0].trim_end_matches("()");
        let is_version = ["rules", ".version", "understood"].iter().any(|name| left.ends_with(name));
        let is_ordered = ["<", "<=", ">", ">="].contains(&window[1]);
        let right = window[2];
        let is_listed = right.contains("version::") || right.starts_with("NEWEST");
        let name = right.rsplit("::").next().unwrap_or(right);
        let is_fixed = name.starts_with(|c: char| matches!(c, '1'..='9' | 'A'..='Z'));
        is_version && is_ordered && is_fixed && !is_listed
    })
}

fn stray_gates(source: &Source) -> Vec<String> {
    let mut findings = Vec::new();
    for (number, line) in source.code() {
        let is_exempt = NOT_GATES.iter().any(|(path, text)| source.path == *path && line.contains(text));
        if !is_exempt && (declares_gate(line) || compares_with_stray_gate(line)) {
            let rule = format!("list a version gate in {VERSION_GATES}, and name it as `version::FEATURE`");
            findings.push(source.finding(number, rule));
        }
    }
    findings
}

#[test]
fn version_gates_are_listed_in_one_place() {
    assert_clean(server().iter().flat_map(stray_gates));
}

fn dispatcher_leaks(source: &Source) -> Vec<String> {
    let mut findings = Vec::new();
    if !source.path.starts_with("src/") || DISPATCHER.contains(&source.path.as_str()) {
        return findings;
    }
    let is_phase = source.path.starts_with(PHASES) && source.path != REMOTE_DISPATCH;
    for (number, line) in source.code() {
        if !line.split(|c: char| !c.is_alphanumeric()).any(|word| word == "Dispatch") {
            continue;
        }
        if line.trim_start().starts_with("impl") {
            findings.push(source.finding(number, format!("`impl Dispatch` is for {DISPATCHER:?}")));
        } else if is_phase {
            findings.push(source.finding(number, "a phase takes what it needs as arguments, not `Dispatch`"));
        }
    }
    findings
}

#[test]
fn phases_do_not_know_the_dispatcher() {
    let sources = server();
    for file in DISPATCHER {
        assert!(sources.iter().any(|source| source.path == *file), "there is no {file}");
    }
    assert_clean(sources.iter().flat_map(dispatcher_leaks));
}

fn long_functions(source: &Source) -> Vec<String> {
    let mut findings = Vec::new();
    for (number, line) in
        source.code().filter(|(_, line)| declared(line).is_some_and(|(kind, _)| kind == "fn"))
    {
        let indent = &line[..line.len() - line.trim_start().len()];
        let end = format!("{indent}}}");
        let length =
            source.lines[number - 1..].iter().position(|line| *line == end).map_or(1, |lines| lines + 1);
        let one_line = line.ends_with('}') || line.ends_with(';');
        if length > LONGEST_FUNCTION && !one_line {
            findings.push(
                source.finding(number, format!("{length} lines: a function has at most {LONGEST_FUNCTION}")),
            );
        }
    }
    findings
}

fn size(source: &Source) -> Vec<String> {
    let mut findings = long_functions(source);
    if source.code_lines > LONGEST_FILE {
        let lines = source.code_lines;
        findings.push(
            source.finding(1, format!("{lines} lines without tests: a file has at most {LONGEST_FILE}")),
        );
    }
    if !source.lines.first().is_some_and(|line| line.starts_with("//!")) {
        findings
            .push(source.finding(1, "a module opens with `//!`: what it is, why so, what it does not know"));
    }
    findings
}

#[test]
fn files_and_functions_are_short_and_modules_introduced() {
    assert_clean(product().iter().flat_map(size));
}

fn bad_name(source: &Source, kind: &str, name: &str) -> Option<String> {
    let protocols = |word: &str| {
        PROTOCOL_WORDS.iter().any(|(folder, own)| source.path.starts_with(folder) && *own == word)
    };
    let banned = |word: &String| BANNED_WORDS.contains(&word.as_str()) && !protocols(word);
    if let Some(word) = words(name).into_iter().find(banned) {
        return Some(format!("{kind} `{name}`: `{word}` says nothing; name what it does"));
    }
    // `get_or_load` says what happens if there is nothing to get, as `get_or_insert_with` does.
    (kind == "fn" && name.starts_with("get_") && !name.starts_with("get_or_"))
        .then(|| format!("fn `{name}`: no `get_` prefix"))
}

fn bad_names(source: &Source) -> Vec<String> {
    let chosen_here = |number: &usize| !named_by_a_trait(source, *number);
    let declared = source.code().filter_map(|(number, line)| Some((number, declared(line)?)));
    let declared = declared.filter(|(number, _)| chosen_here(number));
    let bad = |(number, (kind, name))| Some(source.finding(number, bad_name(source, kind, name)?));
    let mut findings: Vec<String> = declared.filter_map(bad).collect();
    let stem = Path::new(&source.path).file_stem().map(|stem| stem.to_string_lossy().into_owned());
    findings.extend(stem.and_then(|stem| bad_name(source, "mod", &stem)).map(|rule| source.finding(1, rule)));
    findings
}

#[test]
fn names_say_something() {
    assert_clean(product().iter().flat_map(bad_names));
}

#[test]
fn nothing_is_left_for_later() {
    let later = [concat!("TO", "DO"), concat!("FIX", "ME"), concat!("XX", "X:")];
    let found = |source: Source| {
        let lines = source.lines.iter().enumerate();
        let left = lines.filter(|(_, line)| later.iter().any(|word| line.contains(word)));
        left.map(|(index, _)| source.finding(index + 1, "do it, or write an issue")).collect::<Vec<_>>()
    };
    assert_clean(sources(&["src", "crates", "tests", "benches", "examples"]).into_iter().flat_map(found));
}

/// Dependencies of a Cargo.toml that do not say why they are there.
fn unexplained(path: &str, text: &str) -> Vec<String> {
    let source = Source::new(path, text);
    let mut inside = false;
    let mut findings = Vec::new();
    for (index, line) in source.lines.iter().enumerate() {
        if line.starts_with('[') {
            inside = line.contains("dependencies");
        } else if line.contains("workspace = true") {
            // The workspace's line says why.
        } else if inside && line.contains(" = ") && !line.contains("# ") && !line.starts_with('#') {
            findings.push(source.finding(index + 1, "a dependency says in a comment why it is there"));
        }
    }
    findings
}

#[test]
fn dependencies_say_why() {
    let mut crates: Vec<PathBuf> = vec![root()];
    let members = fs::read_dir(root().join("crates")).expect("crates/");
    crates.extend(members.map(|member| member.expect("a folder").path()));
    assert_clean(crates.iter().flat_map(|folder| {
        let path = folder.join("Cargo.toml");
        let text = fs::read_to_string(&path).unwrap_or_default();
        unexplained(&path.to_string_lossy(), &text)
    }));
}

/// The rules themselves: each must be able to fail.
mod rules {
    use super::*;

    #[test]
    fn trees() {
        assert_eq!(paths("a::B::new(x, y)"), ["a::B::new"]);
        assert_eq!(paths("a::B { c, d }"), ["a::B"]);
        assert_eq!(paths("{a, b};\nc"), ["a", "b"]);
        assert_eq!(paths("a::{b as x, c::{self, d}, e};"), ["a::b", "a::c::self", "a::c::d", "a::e"]);
        assert_eq!(paths("a::{\n    b, c,\n    d,\n};\nuse e;"), ["a::b", "a::c", "a::d"]);
    }

    #[test]
    fn lower_folders() {
        let findings = |text: &str| {
            let others =
                ["src/lib.rs", "src/node/mod.rs", "src/server/b.rs"].map(|path| Source::new(path, ""));
            let sources: Vec<_> = others.into_iter().chain([Source::new("src/server/a.rs", text)]).collect();
            upward_imports(&sources).len()
        };
        assert_eq!(findings("use crate::server::b::B;"), 0);
        assert_eq!(findings("// crate::node is not known here"), 0);
        assert_eq!(findings("    let x = crate::node::run();"), 1);
        assert_eq!(findings("use crate::{node, server::b};"), 1);
        assert_eq!(findings("use crate::AtTheRoot;"), 1);
    }

    #[test]
    fn circle() {
        let files = |last: &str| {
            let one = Source::new("crates/x/src/a.rs", "use crate::f::{\n    b, d,\n};");
            let two = Source::new("crates/x/src/f/b.rs", "use crate::c::C;");
            [
                one,
                two,
                Source::new("crates/x/src/c/mod.rs", last),
                Source::new("src/a.rs", "use crate::c::C;"),
            ]
        };
        let expected = ["crates/x/src/a.rs", "crates/x/src/c/mod.rs", "crates/x/src/f/b.rs"];
        assert_eq!(circles(&files("use crate::{a, z};")), [expected]);
        assert!(circles(&files("use crate::z::Z;")).is_empty());
        let family = |parent: &str| {
            [Source::new("src/p/c.rs", "use crate::p::P;"), Source::new("src/p/mod.rs", parent)]
        };
        assert_eq!(circles(&family("mod c;\nconst ROWS: Rows = c::ROWS;")).len(), 1);
        assert!(circles(&family("mod c;")).is_empty());
    }

    #[test]
    fn foreign() {
        let findings = |path: &str, text: &str| foreign_names(&Source::new(path, text)).len();
        assert_eq!(findings("crates/session/src/table.rs", "use tokio::net::TcpStream;"), 1);
        assert_eq!(findings("src/server/mod.rs", "use tokio::net::TcpStream;"), 0);
        assert_eq!(findings("src/lib.rs", "pub use crate::node::Node;"), 1);
        assert_eq!(findings(RE_EXPORTS, "pub use memory::l1;"), 0);
    }

    #[test]
    fn renames() {
        let findings = |text: &str| bare_renames(&Source::new("crates/raft/src/wal/disk.rs", text)).len();
        for bad in
            ["std::fs::rename(a, b)", "use tokio::fs::{File, rename as mv};", "disk.rename_unsynced(a, b)"]
        {
            assert_eq!(findings(bad), 1, "{bad}");
        }
        for good in ["durable::rename(a, b)", "disk.rename(a, b)", "use std::fs::{self, File};"] {
            assert_eq!(findings(good), 0, "{good}");
        }
    }

    #[test]
    fn gates() {
        let findings = |text: &str| stray_gates(&Source::new("src/x.rs", text)).len();
        for bad in [
            "const SINCE: u16 = 8;",
            "    pub const ZONE_SINCE: u16 = 6;",
            "if keys.rules >= 5 {",
            "if view.topology.version < ZONES {",
            "proposer.version() >= parts::LONG",
            "PART if understood() > 1 => {",
        ] {
            assert_eq!(findings(bad), 1, "{bad}");
        }
        for good in [
            "if keys.rules >= version::INCREMENTAL_ZSCAN {",
            "topology.version < NEWEST",
            "row.version <= keys.rules",
            "const SINCE: (u32, u32) = (8, 6);",
            "#[cfg(test)]\nassert!(rules >= 6);",
        ] {
            assert_eq!(findings(good), 0, "{good}");
        }
    }

    #[test]
    fn dispatcher() {
        let findings = |path: &str, text: &str| dispatcher_leaks(&Source::new(path, text)).len();
        let methods = "impl<'a> Dispatch<'a> {";
        let argument = "fn check(dispatch: &mut Dispatch<'_>) {";
        assert_eq!(findings(DISPATCHER[0], methods), 0);
        assert_eq!(findings(REMOTE_DISPATCH, methods), 1);
        assert_eq!(findings("src/server/wait/blocking.rs", methods), 1);
        assert_eq!(findings("src/server/dispatch/routing/mod.rs", argument), 1);
        assert_eq!(findings("src/server/connection/mod.rs", argument), 0);
    }

    #[test]
    fn calls_that_only_linux_has() {
        for line in ["read(\"/proc/self/stat\")", "use nix::unistd::gettid;", "#[cfg(target_os = \"linux\")]"]
        {
            assert_eq!(foreign_names(&Source::new("src/main.rs", line)).len(), 1, "{line}");
            assert_clean(foreign_names(&Source::new(&format!("{PLATFORM}linux.rs"), line)));
        }
    }

    #[test]
    fn lengths() {
        let long = format!(
            "//! x\nimpl X {{\n    pub(crate) async fn f(\n    ) {{\n{}    }}\n}}\n",
            "        g();\n".repeat(70)
        );
        assert_eq!(
            size(&Source::new("src/x.rs", &long)),
            ["src/x.rs:3: 73 lines: a function has at most 70"]
        );
        let tests = format!("//! x\n#[cfg(test)]\n{}", "// y\n".repeat(LONGEST_FILE));
        assert_eq!(size(&Source::new("src/x.rs", &tests)), Vec::<String>::new());
        assert_eq!(size(&Source::new("src/x.rs", &"// y\n".repeat(LONGEST_FILE + 1))).len(), 2);
    }

    #[test]
    fn names() {
        let findings = |text: &str| bad_names(&Source::new("src/keyspace/slot.rs", text)).len();
        for bad in [
            "pub struct SlotManager;",
            "fn get_slot() {}",
            "mod utils;",
            "    pub const fn data() {}",
            "enum InfoKind {",
        ] {
            assert_eq!(findings(bad), 1, "{bad}");
        }
        for good in [
            "fn database() {}",
            "struct Slot;",
            "let data = 1;",
            "fn getex() {}",
            "// a handler",
            "fn get() {}",
            "fn get_or_load() {}",
        ] {
            assert_eq!(findings(good), 0, "{good}");
        }
        assert_eq!(
            findings("impl Store for Log {\n    fn get_reader() {}\n}"),
            0,
            "the trait chose that name"
        );
        assert_eq!(findings("impl Log {\n    fn get_reader() {}\n}"), 1);
        assert_eq!(findings("impl Store for Log {\n}\nfn get_reader() {}"), 1);
        assert_eq!(bad_names(&Source::new("src/keyspace/helpers.rs", "")).len(), 1);
        assert_eq!(bad_names(&Source::new("crates/session/src/info.rs", "fn info() {}")).len(), 0);
    }

    #[test]
    fn dependencies() {
        let text = "[package]\nname = \"x\"\n[dependencies]\na = \"1\" # for a\nb = \"1\"\n[profile.dev]\ndebug = true\n";
        assert_eq!(
            unexplained("Cargo.toml", text),
            ["Cargo.toml:5: a dependency says in a comment why it is there"]
        );
    }
}
