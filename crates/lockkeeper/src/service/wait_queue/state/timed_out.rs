//! The facts from which a waiter that times out chooses its error: was the object busy, or the server unreachable?
//!
//! Nothing here changes the queue's state.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::QueueState;
use crate::base::clock::Moment;
use crate::engine::StepError;
use crate::error::TimeoutCause;
use crate::service::Settings;
use crate::service::hold::HoldState;
use crate::service::retry::FailureStreak;

impl QueueState {
    /// The failed or unanswered requests that keep the waiters waiting. `None` if there are none.
    ///
    /// A request that is still in flight is reported as a silence since its start. `Core::deadline_error` then decides
    /// whether that silence is long enough to count as an outage.
    ///
    /// The lead's silence counts from `lead_counts_from` at the earliest, and not at all without it. Its reply may have
    /// arrived long ago, unread because its future is not being polled.
    pub(crate) fn failed_requests(
        &self,
        lead_counts_from: Option<Moment>,
        settings: &Settings,
        now: Moment,
    ) -> Option<FailureStreak> {
        // A waiter behind a local holder sends no requests, so only the holder's renewals can show an outage. The hold
        // is `Doubtful` if they are overdue. But renewals start only once the holder's future has picked up its guard.
        // Before that, a doubtful hold says nothing about the server.
        if let Some(hold) = self.shared_hold() {
            match hold.state(now) {
                HoldState::Doubtful if hold.is_picked_up.load(Ordering::Acquire) => {
                    return Some(silence_since(hold.grant.since, settings));
                }
                HoldState::Held | HoldState::Doubtful => return None,
                HoldState::Lost(_) => {}
            }
        }

        if let Some(failures) = &self.failures {
            return Some(failures.clone());
        }

        let of_lead = self.lead_silent_since().zip(lead_counts_from);
        let of_lead = of_lead.map(|(since, earliest)| since.max(earliest));
        let since = of_lead.into_iter().chain(self.unanswered_since()).min()?;
        Some(silence_since(since, settings))
    }

    /// Since when a release, or else the dispatcher's attempt, has been in flight.
    const fn unanswered_since(&self) -> Option<Moment> {
        if self.is_releasing() {
            Some(self.releasing_since)
        } else {
            self.dispatcher.asks_since
        }
    }

    /// Why a waiter that began its call at `started` got no grant, if the server was reachable.
    pub(crate) fn timeout_cause(&self, started: Moment) -> TimeoutCause {
        if let Some(busy) = self.dispatcher.last_busy_reply {
            TimeoutCause::Busy(busy.cause)
        } else if self.was_busy(started) {
            TimeoutCause::IN_USE
        } else {
            TimeoutCause::SlowServer
        }
    }

    /// Whether the object is known to have had a holder at some time after `started`, when a waiter began its call.
    pub(crate) fn was_busy(&self, started: Moment) -> bool {
        self.last_busy > started || self.shared_hold().is_some() || self.dispatcher.last_busy_reply.is_some()
    }
}

pub(super) fn silence_since(since: Moment, settings: &Settings) -> FailureStreak {
    // `FailureStreak::error_at` fills in the length of the silence.
    let error = StepError::no_answer(&settings.servers, Duration::ZERO);
    FailureStreak::of(error, since)
}
