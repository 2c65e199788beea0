//! What following by PSYNC costs a master: its backlog, a fork, and the writes that it holds during the copy.
//!
//! Every size that is advised here fits the server that it is advised for.

use std::time::Duration;

use indicatif::HumanBytes;
use redis_protocol::resp2::types::OwnedFrame;

use crate::client::connection::Connection;
use crate::client::memory::{MIB, Memory, as_setting};
use crate::client::reply::number;
use crate::client::target::Target;
use crate::follow::output_limit::OutputLimit;
use crate::follow::preflight::findings::Findings;
use crate::follow::preflight::server::Server;
use crate::follow::settings::{Setting, Settings};
use crate::follow::source::replicas;

/// The shortest time over which the rate of writes is measured.
const SAMPLE: Duration = Duration::from_millis(100);
/// A backlog should outlast a restart of the tool.
const BACKLOG_SECONDS: u64 = 60;
const ADVISED_BACKLOG: u64 = 64 * MIB;
/// An import needs no replica, so it does not wait long for one.
const REPLICA_PATIENCE: Duration = Duration::from_secs(2);
/// The memory that a fork is assumed to map in a millisecond, unless the last one was slower.
const FORKED_PER_MS: u64 = 64 * MIB;
/// The keys that a master is assumed to send in a second.
const SENT_PER_SECOND: u64 = 50 * MIB;

/// The bytes that a master's stream grows by in a second.
pub fn measure_writes(master: &mut Server) -> u64 {
    std::thread::sleep(SAMPLE.saturating_sub(master.reported_at.elapsed()));
    let Ok(later) = master.node.attempt(&["INFO"]) else { return 0 };
    write_rate(&master.report, &later, master.reported_at.elapsed())
}

/// Bytes a second, between two replies to INFO.
fn write_rate(earlier: &OwnedFrame, later: &OwnedFrame, time: Duration) -> u64 {
    let growth = |name| number(later, name).unwrap_or(0).saturating_sub(number(earlier, name).unwrap_or(0));
    let written = match number(earlier, "repl_backlog_active") {
        _ if growth("rdb_changes_since_last_save") == 0 => 0,
        Some(1) => growth("master_repl_offset"),
        // A master counts no offset before its first replica, so all requests stand in for the writes.
        _ => growth("total_net_input_bytes"),
    };
    (written as f64 / time.as_secs_f64()) as u64
}

/// Says whether the backlog fits, and how long the tool can be away before it must copy this master again.
pub fn check_backlog(master: &Server, rate: u64, findings: &mut Findings) {
    judge_backlog(&master.address.to_string(), &Memory::of(&master.report), rate, findings);
}

/// A replica's backlog and `maxmemory` matter once it is promoted, and may differ from its master's.
pub fn check_replicas(master: &Server, login: &Target, rate: u64, findings: &mut Findings) {
    for address in replicas(&master.report) {
        let name = format!("the replica {address}");
        match Connection::open(&address, login, REPLICA_PATIENCE).and_then(|mut node| node.command(&["INFO"]))
        {
            // A replica that is still loading has no backlog, and its memory says nothing yet.
            Ok(report) if number(&report, "repl_backlog_active") != Some(1) => {}
            Ok(report) => judge_backlog(&name, &Memory::of(&report), rate, findings),
            Err(why) => findings.remarks.push(format!("the backlog of {name} was not checked ({why})")),
        }
    }
}

fn judge_backlog(server: &str, memory: &Memory, rate: u64, findings: &mut Findings) {
    match memory.overflow(server) {
        Some(overflow) if overflow.is_prohibitive => {
            findings.refuse(
                &overflow.cause,
                &format!("{}, or begin with --by-scan, which needs no backlog", overflow.remedy),
            );
        }
        Some(overflow) => findings.warn(&overflow.cause, &overflow.remedy),
        None if memory.backlog_size > 0 => judge_duration(server, memory, rate, findings),
        None => {}
    }
}

fn judge_duration(server: &str, memory: &Memory, rate: u64, findings: &mut Findings) {
    let size = memory.backlog_size;
    let lasts = match size.checked_div(rate) {
        Some(0) => format!("lasts less than 1 s at {}/s", HumanBytes(rate)),
        Some(seconds) => format!("lasts about {seconds} s at {}/s", HumanBytes(rate)),
        None => "takes no writes just now".into(),
    };
    let fact = format!("the backlog of {server} has {}, and {lasts}", HumanBytes(size));
    let needed = if rate == 0 { ADVISED_BACKLOG } else { rate.saturating_mul(BACKLOG_SECONDS) };
    if size >= needed {
        return findings.remarks.push(fact);
    }
    let risk = "after a break that it does not cover, the copy begins again";
    let advised =
        needed.max(ADVISED_BACKLOG).div_ceil(MIB).saturating_mul(MIB).min(memory.affordable_backlog());
    if advised <= size {
        return findings.remarks.push(format!("{fact}; {risk}. A larger one is not known to fit its memory"));
    }
    let mut remedy = format!(
        "{risk}. Run `CONFIG SET repl-backlog-size {}` there (now {})",
        as_setting(advised),
        as_setting(size)
    );
    if let Some(free) = memory.free() {
        remedy += &format!(". That counts against its maxmemory, of which {} is free", HumanBytes(free));
    }
    findings.warn(&fact, &remedy);
}

/// Prices the first copy: the fork, its file, and the writes that wait for its end.
pub fn check_copy(master: &mut Server, rate: u64, findings: &mut Findings) {
    let memory = Memory::of(&master.report);
    let settings = Settings::ask(&mut master.node);
    let address = &master.address;
    let last_fork_ms = number(&master.report, "latest_fork_usec").unwrap_or(0) / 1000;
    let fork = format!(
        "a copy makes {address} fork, which holds its clients up for about {} ms, and takes up to {} beside maxmemory as keys change",
        last_fork_ms.max(memory.resident.div_ceil(FORKED_PER_MS)),
        HumanBytes(memory.resident)
    );
    match memory.machine_rest.filter(|rest| *rest < memory.resident) {
        Some(rest) => findings.warn(
            &format!("{fork}. Its machine has at most {} left", HumanBytes(rest)),
            "move when it takes few writes, or begin with --by-scan, which needs no fork",
        ),
        None => findings.remarks.push(fork),
    }
    if settings.get(Setting::Diskless) == Some("no") {
        let cause = format!(
            "{address} saves each copy as its RDB file, of up to {}, and may refuse writes if its disk is too small",
            HumanBytes(master.dataset())
        );
        findings.warn(&cause, "run `CONFIG SET repl-diskless-sync yes` there");
    }
    let Some(limit) = OutputLimit::of(&settings) else { return };
    let seconds = master.dataset().div_ceil(SENT_PER_SECOND).max(1);
    let held = rate.saturating_mul(seconds);
    let fact = format!(
        "during a copy of about {seconds} s, {address} holds {} of writes for the tool",
        HumanBytes(held)
    );
    let Some(most) = limit.bytes(rate, &memory) else {
        return findings.remarks.push(format!("{fact}, and has no client-output-buffer-limit for them"));
    };
    let fact =
        format!("{fact}, and its client-output-buffer-limit breaks the copy off at {}", HumanBytes(most));
    if held < most {
        findings.remarks.push(fact);
    } else {
        findings.warn(&fact, &limit.remedy(held, &memory));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_counts_only_while_keys_change() {
        let report = |active: u64, changes: u64, offset: u64| {
            let text = format!(
                "repl_backlog_active:{active}\nrdb_changes_since_last_save:{changes}\nmaster_repl_offset:{offset}\n\
                 total_net_input_bytes:{}\n",
                3 * offset
            );
            OwnedFrame::BulkString(text.into())
        };
        let rate = |active, changes| {
            write_rate(&report(active, 0, 0), &report(active, changes, 100), Duration::from_secs(2))
        };
        assert_eq!([rate(1, 5), rate(0, 5), rate(0, 0)], [50, 150, 0]);
    }
}
