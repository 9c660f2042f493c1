//! One queue entry for the whole process, to which a release can hand the mutex off.
//!
//! The server announces such a hand-off with a notice on the *process channel*, and skips a process that is not
//! subscribed to it. So the process asks for an entry only while both of its subscriptions are confirmed.

use std::sync::Arc;
use std::time::Duration;

use super::EntryMode;
use crate::base::clock::Moment;
use crate::engine::{Channel, Subscription, Topic};
use crate::service::attempt::{Attempt, AttemptOutcome, Grant};
use crate::service::lock;
use crate::service::wait_queue::WaitQueue;
use crate::service::wait_queue::revocation::Withdrawal;

/// The shortest pause between two attempts.
const AT_ONCE: Duration = Duration::from_millis(1);

pub(super) struct PerProcess {
    queue: Arc<WaitQueue>,
    process_channel: Option<Subscription>,
    signals_read: u64,
}

impl PerProcess {
    pub(super) fn of(queue: &Arc<WaitQueue>) -> Self {
        Self {
            queue: Arc::clone(queue),
            process_channel: None,
            signals_read: 0,
        }
    }
}

impl EntryMode for PerProcess {
    fn is_subscribed(&self, releases: Option<&Channel>) -> bool {
        releases.is_some_and(Channel::is_live) && self.notices().is_some_and(|(channel, _)| channel.is_live())
    }

    fn may_enqueue(&self, gets_signals: bool) -> bool {
        gets_signals
    }

    fn retry_within(&self, attempt: &Attempt, is_kept: bool, releases: Option<&Channel>) -> Option<Duration> {
        if is_kept {
            Some(attempt.queue_poll_interval())
        } else if attempt.has_entry() || self.is_subscribed(releases) {
            // The entry was revoked, or has only now become possible.
            Some(AT_ONCE)
        } else {
            self.process_channel
                .is_some()
                .then_some(self.queue.core.settings.recheck_unsubscribed)
        }
    }

    fn take_handoff(&mut self, _releases: Option<&Channel>, now: Moment) -> Option<Grant> {
        let channel = self.process_channel.as_ref()?.channel();

        // Read the count first, so that a later notice ends the next pause.
        self.signals_read = channel.count();
        while let Some(notice) = channel.next_notice() {
            if let Some(grant) = self.queue.update(|state| state.apply_notice(notice, now)) {
                return Some(grant);
            }
        }
        None
    }

    fn notices(&self) -> Option<(&Channel, u64)> {
        Some((self.process_channel.as_ref()?.channel(), self.signals_read))
    }

    /// The server skips a stale entry only while this process is not subscribed. Now it would hand the lock off to it.
    fn attempt_ended(&mut self, outcome: &AttemptOutcome, _releases: Option<&Channel>) {
        if !matches!(outcome, AttemptOutcome::Failed(_)) {
            let stale = std::mem::take(&mut *lock(&self.queue.stale_entries));
            for attempt in &stale {
                self.queue.revoke(attempt, Withdrawal::Failed);
            }
        }
    }

    fn will_subscribe(&mut self) {
        if self.process_channel.is_none() {
            let core = &self.queue.core;
            let process = core.owners.process();
            let subscription = core.engine.subscribe(&self.queue.target, &Topic::Handoff { process });
            // Earlier notices were for waiters that have left.
            while subscription.channel().next_notice().is_some() {}
            self.process_channel = Some(subscription);
        }
    }
}
