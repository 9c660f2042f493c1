//! The front of the queue, where timeouts decide who stays.
//!
//! A waiter's timeout may pass in the middle of the queue although the waiter is alive. So a waiter that has just
//! become the head needs protection, while one that was the head before this step must poll for itself.

use super::waiter::WaiterKind;
use super::{FAIR_POLL_INTERVAL, FRONT_GRACE, FairQueue};
use crate::backend::recipes::store::signed;

/// The grace of a Redisson waiter, which these constants call a *peer*. Redisson chooses this value.
pub(super) const PEER_GRACE: i64 = 300_000;

/// How many positions at the front are searched for the first Lockkeeper waiter.
pub(super) const MAX_PEER_SCAN: usize = 64;

/// The maximum number of dead waiters that one step removes.
pub(super) const MAX_WAITERS_PER_STEP: usize = 1_000;

/// What the stored times say about the head.
enum HeadState {
    Alive,
    /// Its own timeout has passed.
    Expired,
    /// Its process was woken, and has missed the reply deadline (`wake_up.rs`).
    Silent,
}

impl FairQueue<'_, '_> {
    /// Removes dead waiters from the front, and returns the head that remains.
    ///
    /// Each removed waiter is woken, so that it enqueues again if it is alive after all.
    pub(crate) fn prune(&mut self) -> Option<String> {
        for _ in 0..MAX_WAITERS_PER_STEP {
            let head = self.at(0)?;
            match self.state_of(&head) {
                HeadState::Alive => break,
                HeadState::Expired => {
                    // A new head that is still subscribed stays, and gets one grace to send a request.
                    let is_subscribed = self.wake(&head);
                    if is_subscribed && self.has_new_head {
                        self.expect_reply(&head, FRONT_GRACE);
                        break;
                    }
                }
                HeadState::Silent => {
                    self.wake(&head);
                }
            }
            self.remove(&head);
        }
        self.at(0)
    }

    fn state_of(&mut self, head: &str) -> HeadState {
        if self.has_missed_reply_deadline(head) {
            HeadState::Silent
        } else if self.is_expired(head) {
            HeadState::Expired
        } else {
            HeadState::Alive
        }
    }

    /// Extends the timeout of the first Lockkeeper waiter, so that Redisson does not remove it as dead.
    ///
    /// That waiter may not have polled so far, and needs time to begin. From the present, it gets `FRONT_GRACE` for
    /// itself, and `PEER_GRACE` for each Redisson waiter ahead of it.
    ///
    /// The holder's lease is not added. If it were, and the holder released early, Redisson would wait for a dead
    /// waiter until the end of that lease.
    ///
    /// A Lockkeeper waiter that was already the head before this step is skipped, and the next one is extended. The
    /// Redisson waiters ahead are extended too if [the new head has expired](Self::is_new_head_an_expired_peer).
    pub(crate) fn extend_front(&mut self) {
        self.extend_front_behind(0);
    }

    /// Like [`extend_front`](Self::extend_front), but adds the short TTL of a lock that this step has handed off.
    pub(crate) fn extend_front_behind(&mut self, handoff_ttl: i64) {
        let extends_peers = self.is_new_head_an_expired_peer();
        let mut span = handoff_ttl + FRONT_GRACE;

        for position in 0..MAX_PEER_SCAN {
            let Some(waiter) = self.at(position) else { return };
            match WaiterKind::of(&waiter) {
                WaiterKind::Redisson => {
                    span += PEER_GRACE;
                    if extends_peers && self.wake(&waiter) {
                        self.extend(&waiter, span);
                    }
                }
                // The old head is skipped, or the polls of others would keep a dead one in the queue forever.
                WaiterKind::Lockkeeper if position == 0 && !self.has_new_head => {}
                WaiterKind::Lockkeeper => return self.extend(&waiter, span),
            }
        }
    }

    /// Whether this step has made a Redisson waiter the head whose timeout has already passed.
    ///
    /// If so, the subscribed Redisson waiters at the front need new timeouts too, because of this situation:
    ///
    /// 1. Redisson waiter R joins behind a Lockkeeper waiter, and derives its timeout from that waiter's.
    /// 2. That timeout does not allow for the length of the queue, so it passes while R is still waiting.
    /// 3. R becomes the head, and would be removed as dead.
    fn is_new_head_an_expired_peer(&mut self) -> bool {
        if !self.has_new_head {
            return false;
        }

        let Some(head) = self.at(0) else { return false };
        WaiterKind::of(&head) == WaiterKind::Redisson && self.is_expired(&head)
    }

    /// Wakes the head of a free lock, and cuts its timeout to at most one grace. Returns the time that the head has
    /// left.
    pub(crate) fn hurry(&mut self, head: &str, grace: i64) -> Option<u64> {
        // The caller has usually noticed the free lock by a poll. So the lock may have been free for one poll interval
        // already. Deduct that interval, but leave the head at least half of the grace.
        let latest = self.now + (grace - signed(FAIR_POLL_INTERVAL)).max(grace / 2);
        self.store.add_score(&self.timeouts, head.into(), latest, i64::min);

        self.wake(head);
        self.expect_reply(head, grace);
        self.timeout(head).map(|timeout| self.store.now.until(timeout))
    }
}
