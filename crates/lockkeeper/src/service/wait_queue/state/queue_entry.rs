//! The process's entry in the server's queue, and the remote hand-offs to it.
//!
//! An attempt that was not granted may have left such an entry. The state then keeps the attempt, so that the next
//! request uses the same owner id, and the waiter keeps its position. A release in another process can grant the lock
//! to that owner id, and announces this with a notice.
//!
//! A dispatcher with an entry may also suspend its polls, while an earlier waiter of its process polls instead.

use std::sync::Arc;
use std::time::Duration;

use super::QueueState;
use super::dispatching::DispatcherPause;
use crate::base::clock::Moment;
use crate::base::owner::Owner;
use crate::engine::{Notice, RemoteGrant, Seen};
use crate::service::attempt::{Attempt, Grant};

impl QueueState {
    /// Keeps an attempt that was not granted for the next request, or else revokes it. Returns whether it was kept.
    pub(crate) fn keep_entry(&mut self, attempt: &Arc<Attempt>) -> bool {
        if self.is_worth_keeping(attempt) {
            self.dispatcher.entry = Some(Arc::clone(attempt));
            true
        } else {
            self.discard(attempt);
            false
        }
    }

    /// Revokes an attempt that was not granted, if it may have left something on the server.
    pub(super) fn discard(&mut self, attempt: &Arc<Attempt>) {
        self.commands.revoke = attempt.needs_revocation().then(|| Arc::clone(attempt));
    }

    /// Whether an attempt has an entry that the next request should use.
    ///
    /// An *unresolved* attempt may have been granted without the client knowing. On a quorum it may hold some of the
    /// nodes and block other clients, so it is not kept. The exception is an entry that is a single waiter's own, as in
    /// a fair mutex. Revoking that would cost the waiter its position.
    fn is_worth_keeping(&self, attempt: &Attempt) -> bool {
        attempt.has_entry() && (self.target.wakes_each_waiter() || !attempt.is_unresolved())
    }

    /// Takes the attempt that has the queue entry, so that the dispatcher can run it again or revoke it.
    pub(crate) const fn take_entry(&mut self) -> Option<Arc<Attempt>> {
        self.dispatcher.entry.take()
    }

    /// The server's time in the last reply to the attempt that has the queue entry.
    pub(crate) fn entry_confirmed_at(&self) -> Option<u64> {
        self.dispatcher.entry.as_ref()?.replied_at()
    }

    /// Returns the grant of a remote hand-off if this process can use it without a request.
    pub(crate) fn apply_notice(&mut self, message: Notice, now: Moment) -> Option<Grant> {
        match message {
            Notice::Granted(owner, grant) => self.accept_handoff(&owner, grant, now),
            Notice::RetryAfter(after) => {
                self.shorten_pause(after, now);
                None
            }
        }
    }

    fn accept_handoff(&mut self, owner: &Owner, grant: RemoteGrant, now: Moment) -> Option<Grant> {
        // A grant to any other owner id is for an attempt that this process has given up. The revocation of that
        // attempt releases the lock, which hands it off again.
        let entry = self.dispatcher.entry.as_ref()?;
        if entry.step.owner != *owner {
            return None;
        }

        let Some(grant) = entry.handed_off(grant, now) else {
            // The notice gives no safe deadline, or leaves too little of the lease. End the pause, so that a request
            // with the same owner id confirms the grant.
            self.dispatcher.pause = None;
            return None;
        };

        self.dispatcher.entry = None;
        Some(grant)
    }

    /// Makes the pause, if there is one, end no later than a lock with this `ttl` expires. Zero means that it is free.
    fn shorten_pause(&mut self, ttl: Duration, now: Moment) {
        let Some(pause) = &mut self.dispatcher.pause else {
            return;
        };

        // Redis keeps a key through the last millisecond of its TTL.
        let free_in = if ttl.is_zero() {
            ttl
        } else {
            ttl + Duration::from_millis(1)
        };
        pause.until = Some(now.plus(free_in).or_earlier(pause.until));
    }

    /// Makes the dispatcher sleep without a timer, until the first signal after `seen` (`poll_order.rs`).
    ///
    /// It does nothing unless the server has confirmed the subscription, because otherwise no signal might wake the
    /// dispatcher.
    pub(crate) fn suspend_polling(&mut self, seen: Seen) {
        if self.wanted_channel().is_some_and(|channel| channel.is_live()) {
            self.dispatcher.pause = Some(DispatcherPause {
                until: None,
                seen: Some(seen),
            });
        }
    }

    /// Sets the time of the next poll, if polling is suspended.
    pub(crate) fn resume_polling(&mut self, at: Moment) {
        if let Some(pause) = self.dispatcher.pause.as_mut().filter(|pause| pause.until.is_none()) {
            pause.until = Some(at);
            self.wake_dispatcher();
        }
    }
}
