//! Decides when a process that keeps losing the race for an object asks the server for the priority.

use std::time::Duration;

use crate::base::lease::whole_milliseconds;
use crate::engine::{Channel, Starving};

/// A process is *starving* if it finds the object busy for this long, although there are releases meanwhile.
///
/// It then asks the server for priority.
const STARVING_AFTER: Duration = Duration::from_secs(1);

/// After starving for this long, a process reports a random waiting time instead of the true one.
///
/// The server gives the priority to the longest wait. But the process that has waited longest may never be able to use
/// its turn, because its requests arrive too late or it wants too many permits. With true times, it would keep the
/// priority forever. Random times act like drawing lots, and let the priority move among the processes.
const LOTS_AFTER: Duration = Duration::from_secs(10);

/// The claim of one dispatcher.
#[derive(Default)]
pub(super) struct PriorityClaim {
    id: Option<u32>,
}

impl PriorityClaim {
    /// The request for the priority, if the process is starving after it has `waited` this long.
    pub(super) fn after(&mut self, waited: Duration, releases: &Channel) -> Option<Starving> {
        // A process that has seen no release is only waiting for one long hold.
        (releases.messages() > 0 && waited >= STARVING_AFTER).then(|| Starving {
            id: *self.id.get_or_insert_with(|| fastrand::u32(..)),
            waited: whole_milliseconds(if waited < LOTS_AFTER {
                waited
            } else {
                LOTS_AFTER.mul_f64(1.0 + fastrand::f64())
            }),
        })
    }
}
