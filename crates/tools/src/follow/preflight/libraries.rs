//! Tries the source's function libraries, since one that the target refuses would break the import.
//!
//! The checks write nothing, so the libraries are loaded in this process, by the rules of the target's format version.

use std::collections::BTreeSet;
use std::{slice, thread};

use slotcast_base::version::{self, NEWEST};
use slotcast_keyspace::rdb::payload::restore_libraries;
use slotcast_lua::STACK;
use slotcast_lua::libraries::Libraries;

use crate::client::reply::{bytes, number, printable};
use crate::follow::keys::side::library_name;
use crate::follow::preflight::findings::Findings;
use crate::follow::preflight::server::Server;

const UPGRADE: &str = "upgrade all nodes of the target first";

type Texts = BTreeSet<Vec<u8>>;

/// Before a new import. `is_by_scan`: the source's libraries will replace the target's own, instead of joining them.
pub fn check(masters: &mut [Server], leaders: &mut [Server], is_by_scan: bool, findings: &mut Findings) {
    let version = leaders.first_mut().and_then(Server::format_version).unwrap_or(NEWEST);
    if version < version::VALKEY_LIBRARIES
        && masters.iter().any(|master| matches!(master.product(), Some(("Valkey", _))))
    {
        findings.warn(
            &format!("scripts that use Valkey's `server` fail at a target of version {version}"),
            UPGRADE,
        );
    }
    let incoming = texts_of(masters, findings);
    if incoming.is_empty() {
        return;
    }
    let present = if is_by_scan { Texts::new() } else { texts_of(leaders, findings) };
    let started = thread::scope(|scope| {
        let work = || load_all(&incoming, &present, version, findings);
        thread::Builder::new().stack_size(STACK).spawn_scoped(scope, work).map(drop)
    });
    if let Err(error) = started {
        findings.warn(&format!("the function libraries are not checked ({error})"), "run the checks again");
    }
}

fn texts_of(servers: &mut [Server], findings: &mut Findings) -> Texts {
    let mut texts = Texts::new();
    for server in servers {
        // A server without libraries needs no right to dump them. Before Redis 7, it lacks this field too.
        if number(&server.report, "number_of_libraries").unwrap_or(0) == 0 {
            continue;
        }
        match dump(server) {
            Ok(dumped) => texts.extend(dumped),
            Err(why) => findings.warn(
                &format!("the function libraries of {} are not checked ({why})", server.address),
                "the user there needs +function|dump",
            ),
        }
    }
    texts
}

fn dump(server: &mut Server) -> Result<Vec<Vec<u8>>, String> {
    let payload = server.node.attempt(&["FUNCTION", "DUMP"])?;
    restore_libraries(bytes(&payload), NEWEST).map_err(|_| "their dump has an unknown format".to_owned())
}

fn load_all(incoming: &Texts, present: &Texts, version: u16, findings: &mut Findings) {
    let target = Libraries::default();
    for text in present {
        // Only a library of a newer release can fail here, and the target has it already.
        let _ = target.load(text, true);
    }
    for text in incoming {
        let restore =
            |libraries: &Libraries, version| libraries.restore(slice::from_ref(text), false, true, version);
        let Err(error) = restore(&target, version) else { continue };
        let loads_alone = |version| restore(&Libraries::default(), version).is_ok();
        let remedy = if loads_alone(version) {
            "it conflicts with another library, of the target or the source: remove one with FUNCTION DELETE"
        } else if version < NEWEST && loads_alone(NEWEST) {
            UPGRADE
        } else {
            "at the source, change it with FUNCTION LOAD REPLACE, or remove it with FUNCTION DELETE"
        };
        let name = printable(&library_name(text));
        let error = printable(error.as_bytes());
        findings.refuse(&format!("the target cannot load the function library {name} ({error})"), remedy);
    }
}
