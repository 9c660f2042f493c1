//! Limits how many optimistic updates of a keeper run at once.
//!
//! Each needs a connection of its own, and of those on one key, only one succeeds at a time. Without a limit, a crowd
//! would flood the server with connections, and use up its attempts on conflicts with itself.

use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};

use crate::base::lock;

pub(super) const MAX_RUNNING: usize = 16;

#[derive(Debug)]
pub(super) struct UpdateQueue {
    permits: Arc<Semaphore>,
    /// When the server last answered a whole attempt. Reads alone do not count, as it may have paused only writes.
    answered_at: Mutex<Instant>,
    max_silence: Duration,
}

impl UpdateQueue {
    pub(super) fn new(max_silence: Duration) -> Self {
        Self {
            permits: Arc::new(Semaphore::new(MAX_RUNNING)),
            answered_at: Mutex::new(Instant::now()),
            max_silence,
        }
    }

    /// Waits for a permit, for as long as the updates ahead are answered. The error is how long they were not.
    pub(super) async fn enter(&self) -> Result<OwnedSemaphorePermit, Duration> {
        let mut permit = pin!(Arc::clone(&self.permits).acquire_owned());
        let mut time_left = self.max_silence;
        while !time_left.is_zero() {
            if let Ok(permit) = timeout(time_left, &mut permit).await {
                return Ok(permit.expect("the semaphore is never closed"));
            }
            time_left = self.max_silence.saturating_sub(lock(&self.answered_at).elapsed());
        }
        Err(self.max_silence)
    }

    pub(super) fn note_answer(&self) {
        *lock(&self.answered_at) = Instant::now();
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;
    use crate::base::task::join_all;

    #[test(paused)]
    async fn an_update_waits_until_those_ahead_get_no_answers() {
        let max_silence = Duration::from_secs(4);
        let queue = UpdateQueue::new(max_silence);
        let _running = join_all((0..MAX_RUNNING).map(|_| queue.enter())).await;
        let answers = async {
            for _ in 0..7 {
                sleep(Duration::from_secs(3)).await;
                queue.note_answer();
            }
            Instant::now()
        };

        let (entered, last_answer) = tokio::join!(queue.enter(), answers);

        assert_eq!(entered.unwrap_err(), max_silence);
        assert_eq!(last_answer.elapsed(), max_silence);
    }
}
