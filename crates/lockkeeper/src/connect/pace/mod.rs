//! Decides when a connection, or a pool of them, may make its next attempt to connect.
//!
//! The first attempt begins at once. Hundreds of keepers meet a fault together, so each later one waits:
//!
//! | after | for |
//! |---|---|
//! | an attempt that hangs | the [connect interval](CONNECT_INTERVAL) |
//! | an attempt that has failed, or a pool's connection that has broken | a backoff |
//! | a reply that was only late | a silence as long as the connect interval |
//! | a slow TLS handshake | the end of the *overload*, unless there is neither a connection nor an attempt |
//!
//! When a fleet reconnects, its handshakes queue up on the server. A slow one shows that the server is alive but
//! overloaded, and further attempts would only lengthen its queue.
//!
//! Each pace heeds only its own handshakes. A host name may have moved, so that one connection has reached the new
//! address while another's attempt still hangs at the old one. That second connection must not wait. Pools report no
//! handshakes to their pace, so the last row does not apply to them.

#[cfg(test)]
mod tests;

use std::mem::take;
use std::ops::Range;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::sync::futures::OwnedNotified;
use tokio::time::Instant;

use crate::base::lock;
use crate::base::timeouts::{Backoff, CONNECT_INTERVAL, NO_REPLY_AFTER};
use crate::base::watch;
use crate::engine::StepError;

/// A server counts as overloaded for this many times as long as its slow handshake took.
///
/// The login and the first requests each wait in the same queue, which may still be growing.
const OVERLOAD_FACTOR: u32 = 16;

const MAX_OVERLOAD: Duration = Duration::from_mins(1);

/// A renewal waits for an overload to end for at most this many connect intervals, which is half of its lease.
const INTERVALS_PER_OVERLOAD: u32 = 3;

/// How soon a caller needs a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ConnectUrgency {
    /// The caller keeps a lease alive, so it shortens each kind of pause.
    Renewal {
        interval: Duration,
        max_backoff: Duration,
    },
    Ordinary,
    /// The caller polls several nodes, and can do without one that rejects it.
    Poll,
    /// The caller can do without any connection, so it waits for the end of every overload.
    Signals,
}

impl ConnectUrgency {
    pub(crate) const fn interval(self) -> Duration {
        match self {
            Self::Renewal { interval, .. } => interval,
            _ => CONNECT_INTERVAL,
        }
    }
}

/// An open connection on which a reply is or was overdue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SilentConnection {
    /// How many replies it has received so far. A caller that reports each late reply need not count them.
    pub(crate) replies: u64,
}

/// How an attempt has succeeded.
pub(crate) enum AttemptSuccess {
    Connected,
    /// The connection is open, but its first request may break it. So the backoff is not reset.
    #[cfg(feature = "postgres")]
    Unproven,
    /// The connection that was to be replaced has replied first.
    LateReply(SilentConnection),
}

/// The pace of one connection or pool. It does no I/O.
#[derive(Debug, Default)]
pub(crate) struct ConnectPace {
    history: Mutex<AttemptHistory>,
    last_error: watch::Sender<Option<StepError>>,
    /// Cancels the other attempts when one succeeds. After a cut, each would cost the server a handshake.
    succeeded: Arc<Notify>,
}

impl ConnectPace {
    /// Begins an attempt, which may be to replace a `silent` connection. The error says when one may begin.
    pub(crate) fn try_begin(
        self: &Arc<Self>,
        urgency: ConnectUrgency,
        silent: Option<SilentConnection>,
    ) -> Result<ConnectAttempt, Instant> {
        let mut history = lock(&self.history);
        let now = Instant::now();
        let pause_ends = [
            history.running.upgrade().map(|began| *began + urgency.interval()),
            history.backoff_end(urgency),
            silent.and_then(|silent| history.follow_late_replies(urgency, silent)),
            history.overload_end(urgency, silent),
        ];
        if let Some(due) = pause_ends.into_iter().flatten().max().filter(|due| now < *due) {
            return Err(due);
        }

        let began = Arc::new(now);
        history.running = Arc::downgrade(&began);
        history.failure = None;
        Ok(ConnectAttempt {
            pace: Arc::clone(self),
            began,
            superseded: Arc::clone(&self.succeeded).notified_owned(),
        })
    }

    /// The error of the last attempt, if that failed. The receiver is also woken by each success and reset.
    pub(crate) fn last_error(&self) -> watch::Receiver<Option<StepError>> {
        self.last_error.subscribe()
    }

    pub(crate) fn is_connecting(&self) -> bool {
        lock(&self.history).is_connecting()
    }

    pub(crate) fn has_failed(&self) -> bool {
        lock(&self.history).failure.is_some()
    }

    /// Notes a TLS handshake that has just completed. A slow one begins an overload, and a quick one ends it.
    pub(crate) fn note_handshake(&self, took: Duration) {
        let now = Instant::now();
        let overload = now..now + (OVERLOAD_FACTOR * took).min(MAX_OVERLOAD);
        lock(&self.history).overload = (took > NO_REPLY_AFTER).then_some(overload);
    }

    /// The end of the current overload, if there is one.
    pub(crate) fn overloaded_until(&self) -> Option<Instant> {
        let end = lock(&self.history).overload.as_ref()?.end;
        (Instant::now() < end).then_some(end)
    }

    pub(crate) fn reset_backoff(&self) {
        lock(&self.history).backoff.reset();
    }

    /// Resets the backoff, unless an attempt is running, or the last failure is more recent than `time`.
    #[cfg(feature = "postgres")]
    pub(crate) fn reset_backoff_if_calm_for(&self, time: Duration) {
        let mut history = lock(&self.history);
        let has_failed = history.failure.as_ref().is_some_and(|last| last.at.elapsed() < time);
        if !has_failed && !history.is_connecting() {
            history.backoff.reset();
        }
    }

    /// Lets the next attempt begin at once, because another server has taken over. One that is running goes on.
    ///
    /// An overload is remembered, because the same fleet now connects to that server.
    pub(crate) fn reset(&self) {
        let mut history = lock(&self.history);
        history.overload = take(&mut *history).overload;
        drop(history);
        self.last_error.send_replace(None);
    }

    /// Notes a working connection, cancels the running attempts and wakes the waiting callers.
    pub(crate) fn note_success(&self, success: &AttemptSuccess) {
        let mut history = lock(&self.history);
        let before = take(&mut *history);
        history.overload = before.overload;
        match *success {
            AttemptSuccess::Connected => {}
            #[cfg(feature = "postgres")]
            AttemptSuccess::Unproven => history.backoff = before.backoff,
            AttemptSuccess::LateReply(connection) => history.late_reply = Some((Instant::now(), connection)),
        }

        self.succeeded.notify_waiters();
        self.last_error.send_replace(None);
    }

    /// Notes that an open connection has broken. The next attempt waits, as after one that has failed.
    #[cfg(feature = "postgres")]
    pub(crate) fn note_broken(&self, error: &StepError) {
        lock(&self.history).back_off(error);
    }

    fn note_failure(&self, began: Arc<Instant>, error: StepError) {
        let mut history = lock(&self.history);
        drop(began);

        if !history.is_connecting() {
            history.back_off(&error);
        } else if error.is_unanswered() {
            // A later attempt may still succeed, so the callers keep waiting.
            return;
        }
        self.last_error.send_replace(Some(error));
    }
}

/// An attempt that has begun. It also ends if it is dropped, as when its runtime shuts down.
pub(crate) struct ConnectAttempt {
    pace: Arc<ConnectPace>,
    began: Arc<Instant>,
    superseded: OwnedNotified,
}

impl ConnectAttempt {
    /// Runs `connecting`, unless another attempt succeeds first, and then wakes the waiting callers.
    ///
    /// `connecting` must store its connection where those callers find it.
    pub(crate) async fn run(self, connecting: impl Future<Output = Result<AttemptSuccess, StepError>>) {
        tokio::select! {
            biased;
            () = self.superseded => {}
            result = connecting => match result {
                Ok(success) => self.pace.note_success(&success),
                Err(error) => self.pace.note_failure(self.began, error),
            },
        }
    }

    pub(crate) fn fail(self, error: StepError) {
        self.pace.note_failure(self.began, error);
    }
}

/// What has become of the attempts so far.
#[derive(Debug, Default)]
struct AttemptHistory {
    /// When the latest attempt began, for as long as its [`ConnectAttempt`] exists.
    running: Weak<Instant>,
    /// The failure of the latest attempt.
    failure: Option<ConnectFailure>,
    backoff: Backoff,
    /// When the connection was last seen to be slow rather than dead, and its state then.
    late_reply: Option<(Instant, SilentConnection)>,
    overload: Option<Range<Instant>>,
}

#[derive(Debug)]
struct ConnectFailure {
    at: Instant,
    backoff: Duration,
    /// Whether the server replied, which has cost it a handshake.
    was_answered: bool,
}

impl AttemptHistory {
    fn is_connecting(&self) -> bool {
        self.running.strong_count() > 0
    }

    fn back_off(&mut self, error: &StepError) {
        self.failure = Some(ConnectFailure {
            at: Instant::now(),
            backoff: self.backoff.next(),
            was_answered: !error.is_unanswered(),
        });
    }

    fn backoff_end(&self, urgency: ConnectUrgency) -> Option<Instant> {
        let failure = self.failure.as_ref()?;
        let pause = match urgency {
            ConnectUrgency::Renewal { max_backoff, .. } => failure.backoff.min(max_backoff),
            ConnectUrgency::Poll if failure.was_answered => CONNECT_INTERVAL,
            _ => failure.backoff,
        };
        Some(failure.at + pause)
    }

    /// Returns the end of the pause after a late reply. Each further reply during that pause restarts it.
    fn follow_late_replies(&mut self, urgency: ConnectUrgency, silent: SilentConnection) -> Option<Instant> {
        let (seen, earlier) = self.late_reply.as_mut()?;
        if seen.elapsed() < CONNECT_INTERVAL && *earlier != silent {
            *seen = Instant::now();
            *earlier = silent;
        }
        Some(*seen + urgency.interval())
    }

    fn overload_end(&self, urgency: ConnectUrgency, silent: Option<SilentConnection>) -> Option<Instant> {
        let Range { start, end } = self.overload.clone()?;
        let has_nothing_to_wait_for = silent.is_none() && !self.is_connecting();
        match urgency {
            ConnectUrgency::Signals => Some(end),
            _ if has_nothing_to_wait_for => None,
            ConnectUrgency::Renewal { interval, .. } => Some(end.min(start + INTERVALS_PER_OVERLOAD * interval)),
            ConnectUrgency::Ordinary | ConnectUrgency::Poll => Some(end),
        }
    }
}
