//! Tells a slow server from an unavailable one, while a call needs several round trips to connect and to commit.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use crate::base::clock::{AtomicMoment, Clock, Moment};

/// A quicker reply does not explain why a call takes long.
const SLOW_REPLY: Duration = Duration::from_secs(1);

/// After this many in a row, no reply counts. Otherwise callers would wait for ever on a server that cannot commit.
const MAX_FAILED_FLUSHES: u64 = 3;

#[derive(Debug)]
pub(super) struct SlowProgress {
    clock: Arc<dyn Clock>,
    /// When the last slow reply came.
    pub(super) latest: AtomicMoment,
    failed_flushes: AtomicU64,
}

impl SlowProgress {
    pub(super) fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            clock,
            latest: AtomicMoment::default(),
            failed_flushes: AtomicU64::new(0),
        }
    }

    pub(super) fn note_reply(&self, sent: Instant) {
        if sent.elapsed() >= SLOW_REPLY && self.failed_flushes.load(Ordering::Relaxed) < MAX_FAILED_FLUSHES {
            self.latest.raise(Moment::of(&*self.clock));
        }
    }

    pub(super) fn flush_succeeded(&self) {
        self.failed_flushes.store(0, Ordering::Relaxed);
    }

    pub(super) fn flush_failed(&self) {
        self.failed_flushes.fetch_add(1, Ordering::Relaxed);
    }
}

#[cfg(all(test, repository))]
mod tests {
    use super::*;
    use crate::base::clock::SystemClock;

    #[test(paused)]
    async fn only_a_slow_reply_of_a_server_that_can_commit_counts() {
        let (progress, sent) = (SlowProgress::new(Arc::new(SystemClock)), Instant::now());
        let counts = || {
            progress.note_reply(sent);
            progress.latest.get() > Moment::ZERO
        };
        assert!(!counts());
        tokio::time::sleep(SLOW_REPLY).await;
        (0..MAX_FAILED_FLUSHES).for_each(|_| progress.flush_failed());
        assert!(!counts());
        progress.flush_succeeded();
        assert!(counts());
    }
}
