//! How many writes a master holds for a replica before it drops the link. During a copy it holds all, until it has sent its file.

use crate::client::memory::{MIB, Memory, SPARE_PARTS, as_setting};
use crate::follow::settings::{Setting, Settings};

/// Redis's default hard limit. No lower one is advised, if the machine has room.
const DEFAULT_BYTES: u64 = 256 * MIB;
/// An advised limit is so many times what seems to be needed, since each failed copy costs a fork.
const MARGIN: u64 = 4;

/// `client-output-buffer-limit` for replicas. A limit of 0 is none.
#[derive(Clone, Copy)]
pub struct OutputLimit {
    hard: u64,
    soft: u64,
    soft_seconds: u64,
}

impl OutputLimit {
    /// `None`: the master does not tell.
    pub fn of(settings: &Settings) -> Option<Self> {
        let mut numbers = settings.get(Setting::OutputLimit)?.split(' ').map_while(|word| word.parse().ok());
        Some(Self { hard: numbers.next()?, soft: numbers.next()?, soft_seconds: numbers.next()? })
    }

    /// The bytes at which the link is dropped if they pile up at this rate a second; `None`: never.
    pub fn bytes(self, rate: u64, memory: &Memory) -> Option<u64> {
        // Redis takes a hard limit below the backlog's size for that size.
        let hard = (self.hard > 0).then_some(self.hard.max(memory.backlog_size));
        let soft =
            (self.soft > 0).then_some(self.soft.saturating_add(rate.saturating_mul(self.soft_seconds)));
        hard.into_iter().chain(soft).min()
    }

    /// What to do if the master must hold more than `needed` bytes. They count against its machine, not against `maxmemory`.
    pub fn remedy(self, needed: u64, memory: &Memory) -> String {
        let affordable = memory.machine_rest.unwrap_or(u64::MAX) / SPARE_PARTS;
        let wanted = needed.max(self.hard).saturating_mul(MARGIN).max(DEFAULT_BYTES);
        let advised = wanted.min(affordable) / MIB * MIB;
        if advised <= needed || advised < self.hard {
            return "its machine has no room for more, so move when it takes fewer writes, or add --by-scan \
                    (after --abort, if the import has begun)"
                .into();
        }
        format!(
            "run `CONFIG SET client-output-buffer-limit \"replica {} 0 0\"` there (now {self}), if its machine or container can spare that much",
            as_setting(advised)
        )
    }
}

impl std::fmt::Display for OutputLimit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "\"replica {} {} {}\"", as_setting(self.hard), as_setting(self.soft), self.soft_seconds)
    }
}
