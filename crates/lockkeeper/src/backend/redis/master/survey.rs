//! Makes calls wait for the *survey* of a new master, in which the lookout asks the other servers that the name lists.
//!
//! One of them may be a second master, whose locks this one lacks.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::time::{Instant, timeout_at};

use crate::base::timeouts::NO_REPLY_AFTER;
use crate::base::watch;
use crate::engine::StepError;
use crate::error::Refusal;

#[derive(Default)]
struct State {
    /// The addresses of the latest lookup.
    listed: Vec<SocketAddr>,
    is_requested: bool,
    /// Whether the survey has met a master whose data it must compare.
    has_suspect: bool,
}

#[derive(Default)]
pub(in crate::backend::redis) struct Survey {
    state: watch::Sender<State>,
    /// Whether a survey is requested or running. It changes only with `state`, which an ordinary step need not lock.
    is_due: AtomicBool,
}

impl Survey {
    pub(in crate::backend::redis) fn is_due(&self) -> bool {
        self.is_due.load(Ordering::Acquire)
    }

    async fn wait_until(&self, condition: impl Fn() -> bool) {
        let mut changes = self.state.subscribe();
        while !condition() {
            changes.changed().await.expect("`self` has the sender");
        }
    }

    pub(super) fn has_suspect(&self) -> bool {
        self.state.borrow().has_suspect
    }

    /// Waits for the end of the survey, for a step that ends at `until`.
    ///
    /// A step that `is_last` of its call stops waiting for a silent address while it can still get a reply.
    pub(in crate::backend::redis) async fn wait(&self, until: Instant, is_last: bool) -> Result<(), StepError> {
        let for_reply = NO_REPLY_AFTER.min(until.saturating_duration_since(Instant::now()) / 2);
        let ends_by = async |end| !self.is_due() || timeout_at(end, self.wait_until(|| !self.is_due())).await.is_ok();
        if ends_by(until - for_reply).await || (is_last && !self.has_suspect()) || ends_by(until).await {
            return Ok(());
        }
        let detail = "the host name has several addresses, and the check for a second master has not ended yet";
        Err(StepError::refused(Refusal::NotReady, detail.to_owned()))
    }

    /// Requests a survey of the `listed` addresses, or else of those of the latest lookup.
    pub(super) fn request(&self, listed: Option<&[SocketAddr]>) {
        self.state.send_modify(|state| {
            if let Some(listed) = listed {
                listed.clone_into(&mut state.listed);
            }
            state.is_requested = true;
            self.is_due.store(true, Ordering::Release);
        });
    }

    pub(super) fn note_suspect(&self) {
        self.state.send_modify(|state| state.has_suspect = true);
    }

    /// Waits for a request, and returns the addresses to ask. The caller must [`finish`](Self::finish) the survey.
    pub(super) async fn begin(&self) -> Vec<SocketAddr> {
        self.wait_until(|| self.state.borrow().is_requested).await;
        self.state.send_modify(|state| state.is_requested = false);
        self.state.borrow().listed.clone()
    }

    /// Notes the end of any round of the lookout. A newer request stays.
    pub(super) fn finish(&self, listed: Vec<SocketAddr>) {
        self.state.send_modify(|state| {
            if !state.is_requested {
                (state.listed, state.has_suspect) = (listed, false);
                self.is_due.store(false, Ordering::Release);
            }
        });
    }
}
