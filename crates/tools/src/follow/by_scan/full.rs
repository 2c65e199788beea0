//! Waits for room at a full slotcast.
//!
//! The tool does not listen to the source meanwhile, which would have to buffer its reports. The next scan keeps what has come. It first
//! removes what the source has dropped, so it may succeed although nobody has made room.

use std::time::{Duration, Instant};

use crate::client::server_error::ServerError;
use crate::follow::by_scan::copier::Ends;
use crate::follow::by_scan::into_slotcast::SOURCE;
use crate::follow::progress::Progress;
use crate::follow::room::limits::{Limits, reports};
use crate::follow::room::shortage::{FULL_PAUSE, Notice, Shortage, WAITING};
use crate::follow::target::Importer;

/// The wait before another scan at unchanged limits. It doubles, because each scan costs the source.
const SHORTEST_WAIT: Duration = Duration::from_secs(2);
const LONGEST_WAIT: Duration = Duration::from_secs(300);

/// The waits since the last complete round.
#[derive(Default)]
pub struct RoomWait {
    notice: Notice,
    last_wait: Duration,
}

impl RoomWait {
    /// Returns when another scan is due, or when the target's limits or its mark have changed.
    pub fn wait(&mut self, ends: &mut Ends, refusal: &ServerError, display: &Progress) -> Result<(), String> {
        let limits = Limits::of(&reports(&ends.target.nodes));
        let standing = ends.sink.standing()?;
        self.notice.tell(shortage(ends, refusal)?, display);
        self.last_wait = (self.last_wait * 2).clamp(SHORTEST_WAIT, LONGEST_WAIT);
        let deadline = Instant::now() + self.last_wait;
        while Instant::now() < deadline
            && Limits::of(&reports(&ends.target.nodes)) == limits
            && ends.sink.standing()? == standing
        {
            display.waiting(SOURCE, WAITING);
            std::thread::sleep(FULL_PAUSE);
        }
        Ok(())
    }
}

/// Examines the target after this refusal.
pub fn shortage(ends: &mut Ends, refusal: &ServerError) -> Result<Shortage, String> {
    // The node that was named may be down by now.
    ends.target.nodes.refresh()?;
    let mut target = ends.target.nodes.target.clone();
    target.address = ends.target.nodes.entry().clone();
    Ok(Shortage::behind(refusal, &mut Importer::connect(target)?))
}
