//! Tells a disk that stays slow from one that has had a single slow call.

use std::time::Duration;

use slotcast_session::info::exposition::DiskSpeed;
use tokio::time::Instant;

/// A call that takes so long is slow. Healthy disks take some hundred milliseconds now and then.
const SLOW_CALL: Duration = Duration::from_millis(750);
/// A disk is slow once its calls have been so for this time, without a quick sync in between.
const SLOW_FOR: Duration = Duration::from_secs(3);
/// An idle disk cannot show that it has recovered, so it counts as slow only for so long after its last slow call.
const REMEMBERED: Duration = Duration::from_secs(5);

/// The present run of slow calls.
#[derive(Default)]
pub struct Slowness {
    /// When its first and its last call were seen.
    run: Option<(Instant, Instant)>,
    last_sync: Option<Duration>,
}

impl Slowness {
    /// Takes a sample. Returns how long a call takes, if the disk is slow.
    pub fn judge(&mut self, disk: DiskSpeed, now: Instant) -> Option<Duration> {
        let time = disk.lag.max(disk.sync.unwrap_or_default());
        let has_synced = std::mem::replace(&mut self.last_sync, disk.sync) != disk.sync;
        if time < SLOW_CALL {
            self.run = None;
        } else if has_synced || disk.lag >= SLOW_CALL {
            self.run = Some((self.run.map_or(now, |(first, _)| first), now));
        }
        let (first, last) = self.run?;
        (last - first >= SLOW_FOR && now - last < REMEMBERED).then_some(time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds at which the disk counts as slow, given the milliseconds of its last sync at each.
    fn slow_at(syncs: &[u64]) -> Vec<usize> {
        let start = Instant::now();
        let mut slowness = Slowness::default();
        let is_slow = |second: &usize| {
            let disk =
                DiskSpeed { sync: Some(Duration::from_millis(syncs[*second])), ..DiskSpeed::default() };
            slowness.judge(disk, start + Duration::from_secs(*second as u64)).is_some()
        };
        (0..syncs.len()).filter(is_slow).collect()
    }

    #[test]
    fn only_a_run_of_slow_syncs_counts_and_it_ends_on_an_idle_disk() {
        assert!(slow_at(&[2000; 10]).is_empty(), "one sync, and none after it");
        assert!(slow_at(&[900, 901, 400, 902, 903, 5]).is_empty());
        assert_eq!(slow_at(&[900, 901, 902, 903, 904, 5]), [3, 4]);
        assert_eq!(slow_at(&[900, 901, 902, 903, 903, 903, 903, 903, 903]), [3, 4, 5, 6, 7]);
    }
}
