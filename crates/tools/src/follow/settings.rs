//! The settings of a source that an operator may change for a move.
//!
//! The tool changes none of them. It stores their first values with its positions, so that `--finish` can name them on any machine.

use crate::client::connection::Connection;
use crate::client::reply::{bytes, elements, printable};

/// One of these settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Setting {
    /// How much of the stream a master keeps.
    Backlog,
    /// Raised to make room for the backlog.
    MaxMemory,
    /// Only its class for replicas: the hard limit, the soft limit and its seconds.
    OutputLimit,
    /// Whether a copy bypasses the master's disk.
    Diskless,
    /// Raised to refuse writes at the cutover.
    MinReplicas,
    /// While this is 0, `min-replicas-to-write` has no effect.
    MaxLag,
}

impl Setting {
    /// In the order in which they are stored, and can be put back.
    pub const ALL: [Self; 6] =
        [Self::Backlog, Self::MaxMemory, Self::OutputLimit, Self::Diskless, Self::MinReplicas, Self::MaxLag];

    /// As CONFIG spells it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Backlog => "repl-backlog-size",
            Self::MaxMemory => "maxmemory",
            Self::OutputLimit => "client-output-buffer-limit",
            Self::Diskless => "repl-diskless-sync",
            Self::MinReplicas => "min-replicas-to-write",
            Self::MaxLag => "min-replicas-max-lag",
        }
    }
}

/// The value of `min-replicas-to-write` that is advised to refuse all writes.
pub const FENCE: u64 = 99;

/// The values that are known, as CONFIG GET gives them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings([String; Setting::ALL.len()]);

impl Settings {
    /// None is known if CONFIG is forbidden.
    pub fn ask(node: &mut Connection) -> Self {
        let words = Vec::from_iter(["CONFIG", "GET"].into_iter().chain(Setting::ALL.map(Setting::name)));
        let mut settings = Self::default();
        let Ok(reply) = node.attempt(&words) else { return settings };
        for pair in elements(&reply).as_chunks::<2>().0 {
            let value = printable(bytes(&pair[1]));
            match Setting::ALL.into_iter().find(|setting| setting.name().as_bytes() == bytes(&pair[0])) {
                Some(Setting::OutputLimit) => settings.set(Setting::OutputLimit, &class_of_replicas(&value)),
                Some(setting) => settings.set(setting, &value),
                None => {}
            }
        }
        settings
    }

    /// Takes only words and numbers, which are safe to store and to print as part of a command.
    pub fn set(&mut self, setting: Setting, value: &str) {
        if value.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b' ') {
            self.0[setting as usize] = value.into();
        }
    }

    /// `None`: it is not known.
    pub fn get(&self, setting: Setting) -> Option<&str> {
        Some(self.0[setting as usize].as_str()).filter(|value| !value.is_empty())
    }

    /// The value of a setting that is one number.
    pub fn number(&self, setting: Setting) -> Option<u64> {
        self.get(setting)?.parse().ok()
    }

    /// The values, with commas between them.
    pub fn encode(&self) -> String {
        self.0.join(",")
    }

    /// Reads what [`Self::encode`] has written.
    pub fn decode(text: &str) -> Self {
        let mut settings = Self::default();
        for (setting, value) in Setting::ALL.into_iter().zip(text.split(',')) {
            settings.set(setting, value);
        }
        settings
    }
}

fn class_of_replicas(limits: &str) -> String {
    let words = Vec::from_iter(limits.split(' '));
    let class = words.as_chunks::<4>().0.iter().find(|class| matches!(class[0], "slave" | "replica"));
    class.map(|class| class[1..].join(" ")).unwrap_or_default()
}
