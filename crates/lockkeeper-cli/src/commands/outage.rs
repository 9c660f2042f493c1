//! Lets `elect` report the end of an outage. Otherwise the last line of a healthy standby would be an error.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// When the server last failed, if the user has been told of a failure but not of its end. Clones share that time.
#[derive(Clone, Debug, Default)]
pub(super) struct Outage(Arc<Mutex<Option<Instant>>>);

impl Outage {
    pub(super) fn note_failure(&self) {
        *self.last_failure() = Some(Instant::now());
    }

    /// Notes a request that succeeded `age` ago. Returns whether that has ended an outage.
    pub(super) fn note_success(&self, age: Duration) -> bool {
        self.last_failure()
            .take_if(|failure| age <= failure.elapsed())
            .is_some()
    }

    fn last_failure(&self) -> MutexGuard<'_, Option<Instant>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
