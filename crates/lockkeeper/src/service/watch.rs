//! Waits for an object to change, without acquiring it.
//!
//! Latches, barriers and the observers of an election use this instead of a wait queue. The caller runs a loop: it
//! reads the signal counts, queries the server, and calls [`Watch::pause`] if the object is not yet in the state that
//! it wants.

use std::sync::Arc;
use std::time::Duration;

use super::Core;
use super::attempt::WaitTimeout;
use super::operation::operate_in_turn;
use super::waiting::{confirmation, recheck_after};
use crate::base::clock::Moment;
use crate::engine::{Action, Answer, Busy, Operation, Outcome, Subscription, Target, Topic};
use crate::error::Error;

/// The wait of one caller for a latch, a barrier or a new leader.
///
/// The caller queries the server, subscribes, queries again, and then sleeps until a signal or a timer. Each caller
/// sends its own queries, but the callers of one process share the subscription.
#[derive(Debug)]
pub(crate) struct Watch {
    core: Arc<Core>,
    target: Arc<Target>,
    wait_timeout: WaitTimeout,
    started: Moment,
    deadline: Moment,
    subscription: Option<Subscription>,
}

/// A snapshot of a channel's counters.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SignalCounts {
    signals: u64,
    messages: u64,
    zeros: u64,
}

impl Watch {
    /// Starts a wait that ends after `timeout`. A timeout of zero allows one query.
    pub(crate) fn new(core: &Arc<Core>, target: &Arc<Target>, timeout: Option<Duration>) -> Self {
        let started = core.now();
        Self {
            core: Arc::clone(core),
            target: Arc::clone(target),
            wait_timeout: WaitTimeout::of_wait(timeout),
            started,
            deadline: timeout.map_or(Moment::MAX, |timeout| started.plus(timeout)),
            subscription: None,
        }
    }

    /// Subscribes before the first query. The engine must signal once the subscription is confirmed.
    pub(crate) fn subscribe_first(&mut self) {
        self.subscription = Some(self.core.engine.subscribe(&self.target, &Topic::CHANGE));
    }

    /// The signals received so far; `None` before subscribing.
    ///
    /// Read this before each query, so that a signal which overtakes the reply is not missed.
    pub(crate) fn signal_counts(&self) -> Option<SignalCounts> {
        self.subscription.as_ref().map(|subscription| SignalCounts {
            signals: subscription.channel().count(),
            messages: subscription.channel().messages(),
            zeros: subscription.channel().zeros(),
        })
    }

    /// The number in the latest message, if one arrived after `seen`.
    pub(crate) fn message_since(&self, seen: SignalCounts) -> Option<i64> {
        let channel = self.subscription.as_ref()?.channel();
        (channel.messages() != seen.messages).then(|| channel.last_message())?
    }

    /// Whether the message `0` has arrived after the snapshot `seen`. If not, this waits for it for up to `timeout`.
    pub(crate) async fn receives_zero(&self, seen: SignalCounts, timeout: Duration) -> Result<bool, Error> {
        let end = self.core.clock_now().plus(timeout).min(self.deadline);
        while let (Some(subscription), Some(counts)) = (&self.subscription, self.signal_counts()) {
            if counts.zeros != seen.zeros || self.core.clock_now() >= end {
                return Ok(counts.zeros != seen.zeros);
            }
            self.wait(end, subscription.channel().changed(counts.signals)).await?;
        }
        Ok(false)
    }

    /// Queries the server within the remaining time.
    ///
    /// # Errors
    /// [`Error::TimedOut`] if the time ran out while the server was only slow; otherwise the errors of an operation.
    pub(crate) async fn query(&self, action: Action) -> Result<Answer<Outcome>, Error> {
        let core = &self.core;
        let sent = self.core.clock_now();
        core.check(&self.target)?;
        let since = if let WaitTimeout::Within(_) = self.wait_timeout {
            self.started
        } else {
            sent
        };
        let retry_deadline = core.settings.retry_deadline(self.wait_timeout, since);
        let query = Operation::new(&self.target, action, &core.owners.next());
        let result = tokio::select! {
            biased;
            result = operate_in_turn(core, query, retry_deadline) => result,
            () = core.closes() => return Err(Error::Closed),
        };
        result.map_err(|failures| match self.wait_timeout {
            WaitTimeout::Within(_) => core.deadline_error(
                &self.target,
                "waiting",
                self.started,
                Some(failures),
                self.subscription.is_some(),
            ),
            WaitTimeout::Try | WaitTimeout::Unlimited => {
                failures.error_at(core.clock_now()).into_error("waiting", &self.target)
            }
        })
    }

    /// Waits until the next query is due: at a signal after `seen`, or when the state in `busy` may have expired.
    ///
    /// The first call subscribes instead, and returns once the subscription is confirmed.
    ///
    /// # Errors
    /// [`Error::TimedOut`] at the timeout, and [`Error::Closed`].
    pub(crate) async fn pause(&mut self, seen: Option<SignalCounts>, busy: Busy) -> Result<(), Error> {
        let (core, target) = (&self.core, &self.target);
        let (Some(subscription), Some(seen)) = (&self.subscription, seen) else {
            self.check_time()?;
            let subscription = self.subscription.insert(core.engine.subscribe(target, &Topic::CHANGE));
            let channel = Arc::clone(subscription.channel());
            return self.wait(self.deadline, confirmation(core, target, &channel)).await;
        };
        let channel = subscription.channel();
        let pause = recheck_after(&core.settings, target, busy, channel.is_live());
        let end = core.clock_now().plus(pause).min(self.deadline);
        self.wait(end, channel.changed(seen.signals)).await?;
        self.check_time()
    }

    /// Waits for `event`, at most until `end`. Fails if the keeper closes.
    async fn wait(&self, end: Moment, event: impl Future<Output = ()>) -> Result<(), Error> {
        tokio::select! {
            biased;
            () = event => {}
            () = self.core.closes() => {}
            () = self.core.sleep_until(end) => {}
        }
        self.core.check_open()
    }

    fn check_time(&self) -> Result<(), Error> {
        if self.core.clock_now() >= self.deadline {
            return Err(self
                .core
                .deadline_error(&self.target, "waiting", self.started, None, true));
        }
        Ok(())
    }
}
