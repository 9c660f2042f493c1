//! When a shared connection may make its next attempt to connect.
//!
//! The first attempt starts at once. Hundreds of keepers meet a fault together, so each later one waits:
//!
//! | after | for |
//! |---|---|
//! | an attempt that hangs | the [connect interval](CONNECT_INTERVAL) |
//! | an attempt that has failed | a backoff |
//! | a reply that was only late | a silence as long as the connect interval |
//! | a slow TLS handshake | the end of that overload, unless there is neither a connection nor an attempt |

use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::time::Instant;

use super::connection::Connection;
use crate::base::timeouts::{Backoff, CONNECT_INTERVAL, connect_interval};
use crate::engine::StepError;

/// A renewal waits for an overload to end for at most this many connect intervals, which is half of its lease.
const INTERVALS_PER_OVERLOAD: u32 = 3;

/// How soon a caller needs a connection.
#[derive(Clone, Copy)]
pub(super) enum ConnectUrgency {
    /// The caller keeps this lease alive, so it shortens each kind of pause.
    Renewal {
        lease: Duration,
        max_backoff: Duration,
    },
    Ordinary,
    /// The caller polls several nodes, and can do without one that rejects it.
    Poll,
}

impl ConnectUrgency {
    pub(super) fn interval(self) -> Duration {
        match self {
            Self::Renewal { lease, .. } => connect_interval(lease),
            Self::Ordinary | Self::Poll => CONNECT_INTERVAL,
        }
    }

    fn end_of(self, overload: Range<Instant>) -> Instant {
        match self {
            Self::Renewal { .. } => overload
                .end
                .min(overload.start + INTERVALS_PER_OVERLOAD * self.interval()),
            Self::Ordinary | Self::Poll => overload.end,
        }
    }
}

/// When an attempt began. Its task owns this value, so the attempt also ends if its runtime shuts down.
pub(super) type RunningAttempt = Arc<Instant>;

struct ConnectFailure {
    at: Instant,
    backoff: Duration,
    /// Whether the server replied, which has cost it a handshake.
    was_answered: bool,
}

impl ConnectFailure {
    fn pause_end(&self, urgency: ConnectUrgency) -> Instant {
        let pause = match urgency {
            ConnectUrgency::Renewal { max_backoff, .. } => self.backoff.min(max_backoff),
            ConnectUrgency::Poll if self.was_answered => CONNECT_INTERVAL,
            ConnectUrgency::Ordinary | ConnectUrgency::Poll => self.backoff,
        };
        self.at + pause
    }
}

/// The latest sign that a connection is slow rather than dead.
struct LateReply {
    seen: Instant,
    replies: u64,
}

impl LateReply {
    fn on(connection: &Connection) -> Self {
        Self {
            seen: Instant::now(),
            replies: connection.replies(),
        }
    }
}

/// What has become of the attempts so far.
pub(super) struct ReconnectPace {
    /// The latest attempt, while it runs.
    running: Weak<Instant>,
    /// The failure of the latest attempt.
    failure: Option<ConnectFailure>,
    backoff: Backoff,
    late_reply: Option<LateReply>,
}

impl ReconnectPace {
    pub(super) const fn new() -> Self {
        Self {
            running: Weak::new(),
            failure: None,
            backoff: Backoff::new(),
            late_reply: None,
        }
    }

    /// The state after an attempt in which the old connection has replied first.
    pub(super) fn after_late_reply(connection: &Connection) -> Self {
        Self {
            late_reply: Some(LateReply::on(connection)),
            ..Self::new()
        }
    }

    pub(super) fn is_connecting(&self) -> bool {
        self.running.strong_count() > 0
    }

    pub(super) const fn has_failed(&self) -> bool {
        self.failure.is_some()
    }

    /// Counts a new attempt as running. The error says when one may begin.
    ///
    /// `silent` is the open connection that the caller wants to replace, and `overload` is that of its server.
    pub(super) fn try_begin(
        &mut self,
        urgency: ConnectUrgency,
        silent: Option<&Connection>,
        overload: Option<Range<Instant>>,
    ) -> Result<RunningAttempt, Instant> {
        let now = Instant::now();
        let late_reply = silent.and_then(|silent| self.follow_late_replies(silent));
        let overload = overload.filter(|_| silent.is_some() || self.is_connecting());

        let pause_ends = [
            self.running.upgrade().map(|began| *began + urgency.interval()),
            self.failure.as_ref().map(|failure| failure.pause_end(urgency)),
            late_reply.map(|seen| seen + urgency.interval()),
            overload.map(|overload| urgency.end_of(overload)),
        ];
        if let Some(due) = pause_ends.into_iter().flatten().max().filter(|due| now < *due) {
            return Err(due);
        }

        let attempt = Arc::new(now);
        self.running = Arc::downgrade(&attempt);
        self.failure = None;
        Ok(attempt)
    }

    /// When the connection was last seen to be only slow. That goes on while its silences alternate with replies.
    fn follow_late_replies(&mut self, silent: &Connection) -> Option<Instant> {
        let last = self.late_reply.as_mut()?;
        if last.seen.elapsed() < CONNECT_INTERVAL && last.replies != silent.replies() {
            *last = LateReply::on(silent);
        }
        Some(last.seen)
    }

    /// Starts the backoff, unless a later attempt is running.
    pub(super) fn note_failure(&mut self, attempt: RunningAttempt, error: &StepError) {
        drop(attempt);
        if !self.is_connecting() {
            self.failure = Some(ConnectFailure {
                at: Instant::now(),
                backoff: self.backoff.next(),
                was_answered: !error.is_unanswered(),
            });
        }
    }

    pub(super) fn forget_failures(&mut self) {
        self.failure = None;
        self.backoff.reset();
    }
}
