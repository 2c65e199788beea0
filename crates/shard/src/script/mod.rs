//! Scripts run once, where their keys are served, and the log holds their writes.
//!
//! | where | how | if it takes long, or needs more |
//! | --- | --- | --- |
//! | a single node; what only reads | [`in_place`], under the slots' locks | goes on in place on a thread of its own; runs [`aside`] |
//! | a leader | in a `rehearsal` of its entry, on an overlay | runs [`aside`] |

pub mod aside;
pub mod claim;
pub(crate) mod draft;
pub mod going_on;
pub mod in_place;
pub mod job;
mod rehearsal;
pub mod renewal;
pub mod running;

use std::time::{Duration, Instant};

use slotcast_base::time::Clock;
use slotcast_lua::script::Patience;

/// For so long a script may hold up a shard's writes; then it begins again on a thread of its own.
pub const ALLOWANCE: Duration = Duration::from_millis(10);

/// That ends after so long. In a simulation nothing takes time.
pub fn patience(clock: &Clock, time: Duration) -> Patience {
    Patience { until: matches!(clock, Clock::System).then(|| Instant::now() + time), is_killed: None }
}
