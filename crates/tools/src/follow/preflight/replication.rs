//! Whether a master can be followed by PSYNC: its version, the user's rights, its slots, and room for the spool.

use std::path::Path;

use indicatif::HumanBytes;
use nix::sys::statvfs::statvfs;
use nix::unistd::{AccessFlags, access};
use redis_protocol::resp2::types::OwnedFrame;
use slotcast_base::platform;

use crate::client::connection::{Connection, PATIENCE};
use crate::client::reply::{bytes, elements, number};
use crate::client::server_error::ErrorKind;
use crate::client::target::Target;
use crate::follow::preflight::findings::Findings;
use crate::follow::preflight::server::Server;
use crate::follow::psync::spool::DISK_RESERVE;
use crate::follow::settings::FENCE;

/// Earlier versions replicate scripts as they are, and some deadlines as durations.
const OLDEST: (u32, u32) = (7, 0);
const NEWEST_TESTED: [(&str, (u32, u32)); 2] = [("Redis", (8, 8)), ("Valkey", (9, 1))];
/// With less, even a small source's spool may not fit.
const MIN_SPOOL: u64 = 16 << 20;

/// Checks the version and the rights; whether further checks make sense.
pub fn check_access(master: &mut Server, login: &Target, findings: &mut Findings) -> bool {
    let address = master.address.clone();
    match master.release() {
        Some(("slotcast", _)) => {
            findings.refuse(
                &format!("the source {address} is a slotcast, which serves no PSYNC"),
                "add --by-scan",
            );
            return false;
        }
        Some((product, version @ (major, minor))) if version < OLDEST => {
            let cause =
                format!("{address} is {product} {major}.{minor}, and only 7.0 or later can be followed");
            findings.refuse(&cause, "upgrade it, or stop its writers, run BGSAVE, and send that file with `slotcast --load FILE --to URL`");
            return false;
        }
        Some((product, version))
            if NEWEST_TESTED.iter().any(|(name, newest)| *name == product && version > *newest) =>
        {
            let cause = format!("{address} is newer than any {product} that this release was tested with");
            findings.warn(&cause, "a command or type that is not known stops the import");
        }
        Some(_) => {}
        None => {
            let why = if let OwnedFrame::Error(why) = &master.report { why } else { "it names no version" };
            let cause = format!("{address} refuses INFO, which tells its version and offset ({why})");
            findings.refuse(&cause, "give its user +info +psync +replconf");
            return false;
        }
    }
    // From 7.0 on, an offset that is no number is refused after the rights are checked and before a copy begins.
    for words in [["PSYNC", "?", "check"], ["REPLCONF", "capa", "eof"]] {
        let reply = Connection::open(&address, login, PATIENCE).and_then(|mut node| node.command(&words));
        // The import waits for the end of a failover or a long script.
        let Some(why) =
            reply.err().filter(|why| why.kind != ErrorKind::NotAnInteger && !why.kind.is_passing())
        else {
            continue;
        };
        let remedy = match why.kind == ErrorKind::NoPermission {
            true => format!("give its user +{}, or add --by-scan", words[0].to_lowercase()),
            false => "add --by-scan, which does without it".into(),
        };
        findings.refuse(&format!("{address} refuses {} ({})", words[0], why.to_string().trim_end()), &remedy);
    }
    match master.setting("min-replicas-to-write") {
        None => findings.warn(
            &format!("{address} refuses CONFIG GET, so --finish cannot see whether it refuses writes"),
            "stop its writers before the cutover, or give its user +config|get",
        ),
        Some(0 | FENCE..) => {}
        Some(_) => findings.warn(
            &format!("{address} counts the import as a replica for min-replicas-to-write"),
            "it may take writes with one real replica fewer. To avoid that, begin with --by-scan",
        ),
    }
    true
}

/// A key that moves is a DEL in one stream and a write in another, in no order.
pub fn check_slots(master: &mut Server, findings: &mut Findings) {
    let mut ask = |verb| master.node.attempt(&["CLUSTER", verb]).ok();
    let is_by_key = ask("NODES").map(|nodes| {
        let text = String::from_utf8_lossy(bytes(&nodes));
        text.contains("->-") || text.contains("-<-")
    });
    // Redis 8.4 and Valkey 9 also move whole slots, each in its own way.
    let tasks = ask("INFO").and_then(|report| number(&report, "cluster_slot_migration_active_tasks"));
    let is_running = |job: &OwnedFrame| {
        let state = elements(job).as_chunks::<2>().0.iter().find(|pair| bytes(&pair[0]) == b"state");
        state.is_some_and(|pair| !matches!(bytes(&pair[1]), b"success" | b"failed" | b"cancelled"))
    };
    let has_jobs = ask("GETSLOTMIGRATIONS").is_some_and(|jobs| elements(&jobs).iter().any(is_running));
    let address = &master.address;
    if is_by_key == Some(true) || tasks > Some(0) || has_jobs {
        let cause = format!("a reshard is under way at {address}");
        findings.refuse(
            &cause,
            &format!("wait for its end, or if it was interrupted, run `redis-cli --cluster fix {address}`"),
        );
    } else if is_by_key.is_none() {
        findings.warn(
            &format!("{address} does not tell whether slots are moving"),
            "give its user +cluster|nodes",
        );
    }
}

/// The spool holds what the source has sent and the target has not taken yet: at worst the whole first copy.
pub fn check_spool(folder: &Path, dataset: u64, findings: &mut Findings) {
    // The dot makes a plain file fail too.
    match access(&folder.join("."), AccessFlags::W_OK).and_then(|()| statvfs(folder)) {
        Ok(disk) => judge_spool(folder, platform::free_bytes(&disk), dataset, findings),
        Err(error) => {
            let cause = format!("the spool cannot be written to {} ({})", folder.display(), error.desc());
            findings.refuse(&cause, "name another folder with --spool-dir");
        }
    }
}

fn judge_spool(folder: &Path, free: u64, dataset: u64, findings: &mut Findings) {
    let most = dataset.saturating_add(DISK_RESERVE);
    let cause = format!(
        "{} has {} free, and the spool may need {}",
        folder.display(),
        HumanBytes(free),
        HumanBytes(most)
    );
    let remedy = "make room, or name another folder with --spool-dir";
    // A file is compressed, but seldom to less than a tenth.
    if free < MIN_SPOOL.max(dataset / 10) {
        findings.refuse(&cause, remedy);
    } else if free < most {
        findings.warn(&cause, remedy);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tight_disk_is_a_warning_and_a_hopeless_one_a_refusal() {
        let counts = [1, 10, 30].map(|gigabytes: u64| {
            let mut findings = Findings::default();
            judge_spool(Path::new("spool"), gigabytes << 30, 20 << 30, &mut findings);
            (findings.refusals.len(), findings.remarks.len())
        });
        assert_eq!(counts, [(1, 0), (0, 1), (0, 0)]);
    }
}
