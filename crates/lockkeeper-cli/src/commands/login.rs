//! Decides whether `run` or `elect` keeps waiting after the server has replied with a permission error.
//!
//! Such an error has two possible causes. If the password is being changed, the error is transient, and the wait should
//! go on. If the user lacks a permission, retries would never succeed.
//!
//! To distinguish the two, the CLI opens a new connection. The server refuses that login only in the first case.

use std::time::Duration;

use lockkeeper::{Error, Refusal};
use tokio::time::{Instant, sleep};

use super::server::{close, connect};
use super::timeouts::{RETRY_PAUSE, Retries};
use crate::arguments::Server;

/// A permission error is final if a new login works, and the previous test login also worked within this time.
const RECENT_LOGIN: Duration = Duration::from_secs(30);

/// Tracks the permission errors during one wait for a lock.
#[derive(Debug, Default)]
pub(super) struct Refusals {
    retries: Retries,
    /// When the last test login succeeded. `None` if it failed, or if none was tried.
    last_login: Option<Instant>,
}

impl Refusals {
    /// Decides whether to retry after `error`. If the cause may be a changing password, pauses and returns `true`.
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
