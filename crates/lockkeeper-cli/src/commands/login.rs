//! Tells a password that is being changed from a permission that is missing.
//!
//! The server refuses a request in both cases. But only in the first does it also refuse a new connection.

use std::time::Duration;

use lockkeeper::{Error, Refusal};
use tokio::time::{Instant, sleep};

use super::server::{close, connect};
use super::timeouts::{RETRY_PAUSE, Retries};
use crate::arguments::Server;

/// A refusal is final if the login works now, and has also worked within this time before.
const RECENT_LOGIN: Duration = Duration::from_secs(30);

/// The refusals during one wait.
#[derive(Debug, Default)]
pub(super) struct Refusals {
    retries: Retries,
    /// When the login was last tried, if it worked.
    last_login: Option<Instant>,
}

impl Refusals {
    /// Returns `true` after a pause if the error may come from a refused login, and otherwise `false`.
    pub(super) async fn pause_for_retry(&mut self, server: &Server, error: &Error) -> bool {
        let is_denied = match error {
            Error::Refused { refusal, .. } => *refusal == Refusal::Permission,
            Error::NoQuorum { .. } => !error.is_retryable(),
            _ => false,
        };
        if !is_denied {
            return false;
        }
        if let Ok(keeper) = connect(server).await {
            close(&keeper).await;
            // The password file may have changed just after the refusal, so one working login proves nothing.
            let previous = self.last_login.replace(Instant::now());
            if previous.is_some_and(|previous| previous.elapsed() < RECENT_LOGIN) {
                return false;
            }
        } else {
            self.last_login = None;
            self.retries.report(error);
        }
        sleep(RETRY_PAUSE).await;
        true
    }
}
