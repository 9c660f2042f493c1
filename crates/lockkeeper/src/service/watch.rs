//! Waits for an object to change, without acquiring it.
//!
//! Latches, barriers and the observers of an election use this instead of a wait queue. The caller runs a loop:
//!
//! 1. It notes how many signals have arrived so far ([`Watch::signal_counts`]).
//! 2. It queries the server, and stops if the object is in the state that it wants.
//! 3. It calls [`Watch::pause`], which sleeps until a further signal or a timer.
//!
//! A [`Watch`] works on every engine. It is not one of the watches that etcd and ZooKeeper offer.

use std::sync::Arc;
use std::time::Duration;

use super::Core;
use super::attempt::WaitTimeout;
use super::operation::operate_in_turn;
use super::waiting::{confirmation, recheck_after};
use crate::base::clock::Moment;
use crate::engine::{Action, Answer, Busy, Operation, Outcome, Subscription, Target, Topic};
use crate::error::{Error, TimeoutCause};

/// The wait of one caller for a latch, a barrier or a new leader.
///
/// Each caller sends its own queries, but the callers of one process share the subscription.
#[derive(Debug)]
pub(crate) struct Watch {
    core: Arc<Core>,
    target: Arc<Target>,
    wait_timeout: WaitTimeout,
    started: Moment,
    deadline: Option<Moment>,
    subscription: Option<Subscription>,
}

/// How many signals a subscription had received at one moment. Comparing two of these shows what arrived in between.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SignalCounts {
    /// All reasons to query again: each message, and each time that the subscription was confirmed or lost.
    signals: u64,
    /// The messages that were published for the object.
    messages: u64,
    /// The messages that were `0`. A latch publishes `0` when it opens.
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
            deadline: timeout.map(|timeout| started.plus(timeout)),
            subscription: None,
        }
    }

    /// Subscribes before the first query, instead of in the first `pause`.
    ///
    /// Unlike `pause`, this does not wait until the subscription is confirmed. A change between the first query and the
    /// confirmation would send no signal. So use this only with an engine that signals the confirmation itself, which
    /// makes the caller query again.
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

    /// Waits up to `timeout` for the message `0`, with which a latch announces that it has opened.
    ///
    /// Returns whether one has arrived since `seen`. A latch's waiter uses this if it finds the latch gone, and the
    /// server does not know whether it opened or was removed.
    pub(crate) async fn receives_zero(&self, seen: SignalCounts, timeout: Duration) -> Result<bool, Error> {
        let end = self.core.clock_now().plus(timeout).or_earlier(self.deadline);
        while let (Some(subscription), Some(counts)) = (&self.subscription, self.signal_counts()) {
            if counts.zeros != seen.zeros || self.core.clock_now() >= end {
                return Ok(counts.zeros != seen.zeros);
            }
            self.wait(Some(end), subscription.channel().changed(counts.signals))
                .await?;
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

        // Choose when the retries of this query end. A wait timeout covers the whole wait, so it counts from the start
        // of the wait. Without one, the query gives up after a long silence of the server, which counts from now.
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

        // The caller normally subscribes only after a query has found the object not ready.
        let cause = match self.subscription {
            Some(_) => TimeoutCause::IN_USE,
            None => TimeoutCause::SlowServer,
        };
        result.map_err(|failures| match self.wait_timeout {
            WaitTimeout::Within(_) => core.deadline_error(&self.target, "waiting", self.started, Some(failures), cause),
            WaitTimeout::Try | WaitTimeout::Unlimited => {
                failures.error_at(core.clock_now()).into_error("waiting", &self.target)
            }
        })
    }

    /// Waits until the next query is due: at a signal after `seen`, or when a timer fires.
    ///
    /// The caller builds `busy` from the reply to its last query. It says when the object's state may change without a
    /// signal, as when the leader's lease expires. The timer fires then at the latest.
    ///
    /// If there is no subscription yet, this call only subscribes, and waits briefly for the confirmation.
    ///
    /// # Errors
    /// [`Error::TimedOut`] at the timeout, and [`Error::Closed`].
    pub(crate) async fn pause(&mut self, seen: Option<SignalCounts>, busy: Busy) -> Result<(), Error> {
        let core = &self.core;
        let target = &self.target;
        let (Some(subscription), Some(seen)) = (&self.subscription, seen) else {
            self.check_time()?;
            let subscription = self.subscription.insert(core.engine.subscribe(target, &Topic::CHANGE));
            let channel = Arc::clone(subscription.channel());
            return self.wait(self.deadline, confirmation(core, target, &channel)).await;
        };

        let channel = subscription.channel();
        let pause = recheck_after(&core.settings, target, busy, channel.is_live());
        let end = core.clock_now().plus(pause).or_earlier(self.deadline);
        self.wait(Some(end), channel.changed(seen.signals)).await?;
        self.check_time()
    }

    /// Waits for `event`, at most until `end`. Fails if the keeper closes.
    async fn wait(&self, end: Option<Moment>, event: impl Future<Output = ()>) -> Result<(), Error> {
        tokio::select! {
            biased;
            () = event => {}
            () = self.core.closes() => {}
            () = self.core.sleep_until(end) => {}
        }
        self.core.check_open()
    }

    /// Fails if the wait has timed out.
    fn check_time(&self) -> Result<(), Error> {
        let core = &self.core;
        if self.deadline.is_some_and(|deadline| core.clock_now() >= deadline) {
            return Err(core.deadline_error(&self.target, "waiting", self.started, None, TimeoutCause::IN_USE));
        }
        Ok(())
    }
}
