//! What `--finish` and `--abort` say about the source's settings: which have changed since the import began, and how to put them back.

use std::time::Duration;

use redis_protocol::resp2::types::OwnedFrame;

use crate::client::memory::{MIB, Memory, VALKEY_BACKLOG, as_setting};
use crate::client::reply::field;
use crate::follow::output_limit::OutputLimit;
use crate::follow::psync::position::former_settings;
use crate::follow::settings::{FENCE, Setting, Settings};
use crate::follow::source::{Master, Source};
use crate::follow::standing::Id;
use crate::follow::target::Status;

/// The import is over, so a silent master is not worth a longer wait.
const PATIENCE: Duration = Duration::from_secs(3);

/// The lines to print. `statuses` are from before the import's end, and `source` is `None` if it does not answer.
pub fn advice(source: Option<&Source>, statuses: &[Status]) -> Vec<String> {
    let Some(status) = statuses.iter().find(|status| !status.id.is_empty()) else { return Vec::new() };
    let id = Id(status.id.clone());
    let Some(source) = source.filter(|source| id.is_from(source, statuses)) else {
        let former = status.sources.iter().map(|stream| former(&id, status, &stream.name));
        let mut lines = Vec::from_iter(former.map(|former| unasked(id.source(), &former)));
        lines.dedup();
        return lines;
    };
    let of_master = |master: &Master| {
        let former = former(&id, status, master.name.as_bytes());
        ask(source, master, &former, id.is_by_scan())
            .unwrap_or_else(|| vec![unasked(&master.address.to_string(), &former)])
    };
    source.masters().iter().flat_map(of_master).collect()
}

fn former(id: &Id, status: &Status, master: &[u8]) -> Settings {
    let mut settings =
        status.source(master).map(|stream| former_settings(&stream.position)).unwrap_or_default();
    if let Some(replicas) = id.min_replicas() {
        settings.set(Setting::MinReplicas, replicas);
    }
    settings
}

fn unasked(server: &str, former: &Settings) -> String {
    let named = Setting::ALL.map(|setting| match shown(former, setting) {
        Some(value) => format!("{} (was {value})", setting.name()),
        None => setting.name().into(),
    });
    format!(
        "{server} does not tell its settings. Put back those that you have changed for the move: {}",
        named.join(", ")
    )
}

fn ask(source: &Source, master: &Master, former: &Settings, is_by_scan: bool) -> Option<Vec<String>> {
    let (address, mut node) = source.connect(master, PATIENCE).ok()?;
    let report = node.attempt(&["INFO"]).ok()?;
    let now = Some(Settings::ask(&mut node)).filter(|now| *now != Settings::default())?;
    let memory = Memory::of(&report);
    let mut lines =
        Vec::from_iter(Setting::ALL.into_iter().filter_map(|setting| change(setting, former, &now, &memory)));
    if !is_by_scan {
        lines.extend(earlier_changes(former, &now, &report));
    }
    if !lines.is_empty() {
        lines.insert(
            0,
            format!("settings to put back at {address}, and at replicas where you have changed them:"),
        );
    }
    Some(lines)
}

/// The line for a setting that has changed since the import began.
fn change(setting: Setting, former: &Settings, now: &Settings, memory: &Memory) -> Option<String> {
    let name = setting.name();
    let current = shown(now, setting)?;
    if setting == Setting::MinReplicas && now.number(setting) >= Some(FENCE) {
        let known = former.number(setting).filter(|replicas| *replicas < FENCE);
        let doubt =
            if known.is_some() { "" } else { "; 0 is the default, and the former value is not known" };
        return Some(format!(
            "- `CONFIG SET {name} {}` (now {current}{doubt}), when it is to take writes again",
            known.unwrap_or(0)
        ));
    }
    let value = shown(former, setting).filter(|value| *value != current)?;
    let takes_room = setting == Setting::MaxMemory
        || (setting == Setting::Backlog && former.number(setting) > now.number(setting));
    let needed = memory.needed_with(former.number(Setting::Backlog).unwrap_or(memory.backlog_size));
    if takes_room && former.number(Setting::MaxMemory).is_some_and(|limit| (1..needed).contains(&limit)) {
        return Some(format!(
            "- {name} was {value} (now {current}). Leave it for now: the keys and the backlog would not fit"
        ));
    }
    Some(format!("- `CONFIG SET {name} {value}` (now {current})"))
}

/// `--check` stores nothing, so a setting that was changed on its advice looks like one that has always been so.
fn earlier_changes(former: &Settings, now: &Settings, report: &OwnedFrame) -> Option<String> {
    let backlog = as_setting(if field(report, "valkey_version").is_some() { VALKEY_BACKLOG } else { MIB });
    let defaults = [
        (Setting::Backlog, backlog.as_str()),
        (Setting::MaxMemory, "0"),
        (Setting::OutputLimit, "\"replica 256mb 64mb 60\""),
    ];
    let mut unusual = Vec::new();
    for (setting, default) in defaults {
        let is_unchanged = former.get(setting).is_none_or(|value| Some(value) == now.get(setting));
        if let Some(current) = shown(now, setting).filter(|current| is_unchanged && current != default) {
            // Without its limit, a cache would fill the machine.
            let hint =
                if setting == Setting::MaxMemory { String::new() } else { format!(", by default {default}") };
            unusual.push(format!("{} (now {current}{hint})", setting.name()));
        }
    }
    let caution = "A larger backlog or a lower maxmemory must wait until INFO shows repl_backlog_active:0";
    (!unusual.is_empty())
        .then(|| format!("- if you changed them before the import began: {}. {caution}", unusual.join(", ")))
}

/// A value as CONFIG SET takes it.
fn shown(settings: &Settings, setting: Setting) -> Option<String> {
    match setting {
        Setting::Backlog | Setting::MaxMemory => settings.number(setting).map(as_setting),
        Setting::OutputLimit => OutputLimit::of(settings).map(|limit| limit.to_string()),
        _ => settings.get(setting).map(String::from),
    }
}
