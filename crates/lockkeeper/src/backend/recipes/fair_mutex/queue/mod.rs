//! The queue of a fair mutex, which Lockkeeper's waiters share with Redisson's. This is the Rust model of `shared.lua`.
//!
//! The queue is a list of owner ids, whose first one is the *head*. A sorted set has a *timeout* for each waiter: the
//! server time at which the waiter counts as dead. A waiter's *grace* is how long it may stay silent before it loses
//! its position. All times here are milliseconds.
//!
//! A *poll* is an acquire by a waiter that is already in the queue, and shows that the waiter is alive. In each
//! Lockkeeper process only the earliest waiter polls, so the timeouts of the others may pass although they are alive.
//! That is harmless in the middle of the queue, because both libraries remove only a *head* whose timeout has passed.
//! So no step visits all waiters. Lockkeeper updates only the timeouts at the two ends, and that of the poller.
//!
//! This file has the two keys and the plain operations on them. The rules are in these files:
//!
//! - `waiter.rs`: what a waiter's owner id says about it.
//! - `joining.rs`: the timeouts that a waiter sets when it joins or polls.
//! - `front.rs`: which heads are removed as dead, and how the live waiters behind them are protected.
//! - `wake_up.rs`: why a dead process with many waiters delays the queue only once.

mod front;
mod joining;
mod waiter;
mod wake_up;

use self::front::{MAX_PEER_SCAN, MAX_WAITERS_PER_STEP, PEER_GRACE};
use self::joining::MAX_QUEUE_LEN;
use self::waiter::MAX_SUFFIX_LEN;
pub(super) use self::waiter::{handoff_ttl, process_of};
use self::wake_up::WOKEN_TTL;
use crate::backend::recipes::library::{LuaLibrary, library};
use crate::backend::recipes::message::RELEASED;
use crate::backend::recipes::store::Store;
use crate::engine::{Holder, StepError, Target};

/// The grace that a Lockkeeper waiter gets from another caller's step, which does not know the waiter's own setting.
/// The waiter's next poll then applies that setting.
const FRONT_GRACE: i64 = 5_000;

/// How often a waiting process polls.
///
/// Signals are not enough, because the head may stall, and a Redisson waiter leaves the queue without a message.
pub(super) const FAIR_POLL_INTERVAL: u64 = 1_000;

pub(super) const FAIR_LUA: LuaLibrary = library!(
    "../shared.lua",
    PEER_GRACE,
    FRONT_GRACE,
    FAIR_POLL_INTERVAL,
    WOKEN_TTL,
    MAX_PEER_SCAN,
    MAX_WAITERS_PER_STEP,
    MAX_QUEUE_LEN,
    MAX_SUFFIX_LEN
);

/// Access to the queue during one step.
pub(super) struct FairQueue<'a, 'b> {
    pub(super) store: &'a mut Store<'b>,
    pub(super) target: &'a Target,
    /// The key of the list of waiters.
    waiters: &'a str,
    /// The key of the sorted set of their timeouts.
    timeouts: String,
    now: i64,
    /// Whether this step has removed a head.
    pub(super) has_new_head: bool,
}

impl<'a, 'b> FairQueue<'a, 'b> {
    pub(super) fn new(store: &'a mut Store<'b>, target: &'a Target) -> Self {
        Self {
            waiters: target.fair_queue_key(),
            timeouts: target.timeout_key(),
            now: store.now.milliseconds(),
            has_new_head: false,
            store,
            target,
        }
    }

    /// Fails if one of the two keys has a wrong type.
    pub(super) fn check_kinds(&mut self) -> Result<(), StepError> {
        self.store.check_kind(self.waiters, "list")?;
        self.store.check_kind(&self.timeouts, "zset").map(drop)
    }

    pub(super) fn len(&mut self) -> usize {
        self.store.list(self.waiters).map_or(0, |waiters| waiters.len())
    }

    pub(super) fn at(&mut self, position: usize) -> Option<String> {
        self.store.list(self.waiters)?.get(position).cloned()
    }

    pub(super) fn timeout(&mut self, waiter: &str) -> Option<i64> {
        self.store.score(&self.timeouts, waiter)
    }

    fn is_expired(&mut self, waiter: &str) -> bool {
        self.timeout(waiter).is_some_and(|timeout| timeout <= self.now)
    }

    /// Raises a waiter's timeout to `span` from now.
    pub(super) fn extend(&mut self, waiter: &str, span: i64) {
        let timeout = self.now + span;
        self.store.add_score(&self.timeouts, waiter.into(), timeout, i64::max);
    }

    /// Wakes a waiter, and returns whether it is subscribed.
    fn wake(&mut self, waiter: &str) -> bool {
        self.store.publish(&self.target.waiter_channel(waiter), RELEASED) > 0
    }

    /// Removes a waiter if it has a timeout or is the head.
    ///
    /// An owner id without a timeout is normally not in the list, so `release.lua` does not search the list for it.
    pub(super) fn remove(&mut self, owner: &str) {
        let had_timeout = self.store.remove_score(&self.timeouts, owner).is_some();
        if let Some(waiters) = self.store.list(self.waiters)
            && let searched = if had_timeout { waiters.len() } else { 1 }
            && let Some(position) = waiters.iter().take(searched).position(|waiter| waiter == owner)
        {
            waiters.remove(position);
            self.has_new_head |= position == 0;
            if waiters.is_empty() {
                self.store.remove(self.waiters);
            }
        }
    }
}

/// The first `limit` waiters, for an inspection.
pub(crate) fn fair_queue(store: &mut Store<'_>, target: &Target, limit: usize) -> Vec<Holder> {
    let mut queue = FairQueue::new(store, target);
    let mut waiters = Vec::new();
    while waiters.len() < limit
        && let Some(owner) = queue.at(waiters.len())
    {
        let time_left = queue.timeout(&owner).map(|timeout| queue.store.now.until(timeout));
        waiters.push(Holder::new(owner, time_left));
    }
    waiters
}
