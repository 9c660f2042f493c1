//! Exponential backoff for retries while the server is unreachable.

use crate::error::SaleError;
use std::time::{Duration, Instant};

/// How long to keep retrying: long enough for a server to restart with its data.
const RETRY_TIMEOUT: Duration = Duration::from_mins(1);
const FIRST_PAUSE: Duration = Duration::from_millis(5);
const MAX_PAUSE: Duration = Duration::from_millis(250);

/// The state of one retry loop. Its timeout starts at the first error.
#[derive(Debug)]
pub(crate) struct Backoff {
    ends: Option<Instant>,
    never_after: Option<Instant>,
    pause: Duration,
}

impl Backoff {
    pub(crate) fn new() -> Self {
        Self {
            ends: None,
            never_after: None,
            pause: FIRST_PAUSE,
        }
    }

    /// Like [`new`](Self::new), but also stops retrying at `moment`.
    pub(crate) fn until(moment: Option<Instant>) -> Self {
        Self {
            never_after: moment,
            ..Self::new()
        }
    }

    /// Pauses before the same step is tried again.
    ///
    /// # Errors
    ///
    /// The given error, if it is permanent or the timeout is reached.
    pub(crate) async fn wait_after(&mut self, error: SaleError) -> Result<(), SaleError> {
        if !error.is_transient() {
            return Err(error);
        }

        let now = Instant::now();
        let ends = *self.ends.get_or_insert(now + RETRY_TIMEOUT);
        let ends = self.never_after.map_or(ends, |moment| moment.min(ends));

        // Jitter keeps the buyers from retrying at the same time.
        let pause = self.pause.mul_f64(0.5 + fastrand::f64() / 2.0);
        if now + pause >= ends {
            return Err(error);
        }

        self.pause = (self.pause * 2).min(MAX_PAUSE);
        tokio::time::sleep(pause).await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unreachable() -> SaleError {
        SaleError::Unreachable("connection refused".to_owned())
    }

    #[tokio::test]
    async fn only_transient_errors_are_retried_until_the_deadline() {
        assert_eq!(Backoff::new().wait_after(SaleError::Gone).await, Err(SaleError::Gone));

        let end = Instant::now() + Duration::from_millis(40);
        let mut backoff = Backoff::until(Some(end));
        let mut retries = 0;
        while backoff.wait_after(unreachable()).await.is_ok() {
            retries += 1;
            assert!(retries < 100, "the retries never end");
        }
        assert!(retries >= 1);
    }
}
