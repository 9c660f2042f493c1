//! Tells a slow replica from a short stall.

use std::sync::Mutex;
use std::time::Duration;

use crate::base::clock::Moment;
use crate::base::lock;

/// A replica counts as slow after this number of late confirmations within [`SLOW_WINDOW`].
const LATE_UNTIL_SLOW: u32 = 5;

const SLOW_WINDOW: Duration = Duration::from_mins(1);

/// When the current window began, and how many confirmations in it have missed their brief `WAIT`.
#[derive(Default)]
pub(super) struct LateConfirmations(Mutex<Option<(Moment, u32)>>);

impl LateConfirmations {
    /// Counts one. Returns whether a replica is slow.
    pub(super) fn note(&self, now: Moment) -> bool {
        let mut window = lock(&self.0);
        window.take_if(|(began, _)| now.since(*began) >= SLOW_WINDOW);

        let (_, late) = window.get_or_insert((now, 0));
        *late += 1;
        *late >= LATE_UNTIL_SLOW
    }
}
