//! The queue of a fair mutex in Redisson's layout: a list of waiters, and a timeout for each.
//!
//! Redisson sets a waiter's timeout to the lock's expiry plus one *grace* for each position up to its own. Our waiters
//! extend their timeout with every poll, so they keep their position however long they wait. Once the lock is free,
//! the head has one grace left: it has been woken, so it will acquire if it is alive. All times are milliseconds.

use std::collections::{BTreeMap, VecDeque};

use crate::engine::layout::is_digits;
use crate::engine::script::{LuaLibrary, library};
use crate::engine::store::{Store, Value, signed};
use crate::engine::{QueuedWaiter, StepError, Target};

/// The grace of a Redisson waiter. When it leaves the queue, it subtracts this from the other timeouts.
const PEER_GRACE: i64 = 300_000;

/// The poll interval directly behind the head, and anywhere behind a Redisson waiter.
const FAIR_POLL_INTERVAL: i64 = 1_000;

/// The poll interval of a caller that found the queue full.
const UNQUEUED_POLL_INTERVAL: u64 = 10_000;

/// How many positions before its own a waiter searches for Redisson waiters.
const MAX_PEER_SCAN: usize = 64;

/// How many waiters one step removes or brings forward.
const MAX_WAITERS_PER_STEP: usize = 1_000;

/// Callers beyond this length wait without a position.
const MAX_QUEUE_LEN: usize = 10_000;

pub(super) const FAIR_LUA: LuaLibrary = library!(
    "shared.lua",
    PEER_GRACE,
    FAIR_POLL_INTERVAL,
    UNQUEUED_POLL_INTERVAL,
    MAX_PEER_SCAN,
    MAX_WAITERS_PER_STEP,
    MAX_QUEUE_LEN
);

/// A working copy of the queue for one step.
pub(super) struct FairQueue<'a> {
    target: &'a Target,
    waiters: VecDeque<String>,
    /// When each waiter loses its position, in server time.
    timeouts: BTreeMap<String, i64>,
    now: i64,
}

impl<'a> FairQueue<'a> {
    fn read(store: &mut Store<'_>, target: &'a Target) -> Self {
        Self {
            target,
            waiters: store.list(&target.fair_queue_key()).cloned().unwrap_or_default(),
            timeouts: store.scores(&target.timeout_key()).cloned().unwrap_or_default(),
            now: store.now.milliseconds(),
        }
    }

    /// Reads the queue, and removes timed-out waiters from its front.
    pub(super) fn load(store: &mut Store<'_>, target: &'a Target) -> Result<Self, StepError> {
        store.check_kind(&target.fair_queue_key(), "list")?;
        store.check_kind(&target.timeout_key(), "zset")?;
        let mut queue = Self::read(store, target);
        for _ in 0..MAX_WAITERS_PER_STEP {
            match queue.waiters.front() {
                Some(head) if queue.timeouts.get(head).is_some_and(|at| *at <= queue.now) => {
                    queue.timeouts.remove(head)
                }
                _ => break,
            };
            queue.waiters.pop_front();
        }
        Ok(queue)
    }

    /// Writes the queue back. As in Redisson, its keys have no expiry unless another client set one.
    pub(super) fn save(self, store: &mut Store<'_>) {
        store.update(&self.target.fair_queue_key(), Value::List(self.waiters));
        store.update(&self.target.timeout_key(), Value::Scores(self.timeouts));
    }

    /// Whether no other waiter comes before this owner.
    pub(super) fn is_next(&self, owner: &str) -> bool {
        self.waiters.front().is_none_or(|head| head == owner)
    }

    fn position(&self, owner: &str) -> Option<usize> {
        let mut waiters = self.waiters.iter().take(MAX_QUEUE_LEN);
        waiters.position(|waiter| waiter == owner)
    }

    /// Counts the Redisson waiters shortly before a position. Our owner ids end in 19 digits, theirs in a thread id.
    fn peers_before(&self, position: usize) -> usize {
        let near = self.waiters.range(position.saturating_sub(MAX_PEER_SCAN)..position);
        let numbers = near.filter_map(|waiter| waiter.rsplit(':').next());
        numbers
            .filter(|number| number.len() != 19 || !is_digits(number))
            .count()
    }

    /// Enqueues a waiter or extends its timeout. Returns when it must retry if the lock stays held.
    pub(super) fn enqueue(&mut self, owner: &str, grace: i64, lock_left: i64) -> u64 {
        let position = self.position(owner).unwrap_or(self.waiters.len());
        if position >= MAX_QUEUE_LEN {
            return UNQUEUED_POLL_INTERVAL;
        }
        let peers = signed(self.peers_before(position));
        let by_position = self.now + lock_left + signed(position + 1) * grace + peers * PEER_GRACE;
        let timeout = if position < self.waiters.len() {
            by_position.max(self.timeouts.get(owner).copied().unwrap_or(0))
        } else {
            let last = self.waiters.back().and_then(|last| self.timeouts.get(last)).copied();
            let timeout = last.unwrap_or(0).max(self.now + lock_left) + grace;
            self.waiters.push_back(owner.to_owned());
            // Timeouts far back in the queue were not brought forward when a waiter left.
            if position < MAX_WAITERS_PER_STEP {
                timeout
            } else {
                timeout.min(by_position)
            }
        };
        self.timeouts.insert(owner.to_owned(), timeout);
        // Always poll before the timeout. Poll often behind a Redisson waiter, which leaves without a message.
        // Otherwise poll more often nearer the head, because the head may be disconnected.
        let interval = match position {
            0 => i64::MAX,
            _ if peers > 0 => FAIR_POLL_INTERVAL,
            _ => signed(position) * FAIR_POLL_INTERVAL,
        };
        ((timeout - self.now) / 2).clamp(1, interval).unsigned_abs()
    }

    /// Removes a waiter, and brings the timeouts behind it forward by its grace.
    ///
    /// An unknown grace is estimated from the previous waiter's timeout. No waiter times out by this alone.
    pub(super) fn dequeue(&mut self, owner: &str, grace: Option<i64>, lock_left: i64) {
        let position = self.position(owner);
        let timeout = self.timeouts.remove(owner);
        let Some(position) = position else { return };
        let before = match position.checked_sub(1) {
            Some(before) => self.timeouts.get(&self.waiters[before]).copied(),
            None => Some(self.now + lock_left),
        };
        let grace = grace.or_else(|| Some(timeout? - before?)).unwrap_or(0).max(0);
        self.waiters.remove(position);
        for behind in self.waiters.iter().skip(position).take(MAX_WAITERS_PER_STEP) {
            if let Some(timeout) = self.timeouts.get_mut(behind) {
                *timeout = (*timeout - grace).max((*timeout).min(self.now + grace));
            }
        }
    }

    /// Limits the head's timeout to one grace while the lock is free, and wakes it if that shortens the timeout.
    /// Returns the time that the head has left.
    pub(super) fn hurry_head(&mut self, store: &mut Store<'_>, grace: i64) -> u64 {
        let Some(head) = self.waiters.front() else { return 0 };
        let latest = self.now + (grace - FAIR_POLL_INTERVAL).max(grace / 2);
        let timeout = self.timeouts.entry(head.clone()).or_insert(i64::MAX);
        if *timeout > latest {
            *timeout = latest;
            store.publish(&self.target.waiter_channel(head), 0);
        }
        store.now.until(*timeout)
    }
}

/// The waiters for an inspection, head first.
pub(crate) fn fair_queue(store: &mut Store<'_>, target: &Target) -> Vec<QueuedWaiter> {
    let queue = FairQueue::read(store, target);
    let time_left = |owner: &String| queue.timeouts.get(owner).map(|timeout| store.now.until(*timeout));
    let waiter = |owner: &String| QueuedWaiter::new(owner.clone(), time_left(owner));
    queue.waiters.iter().map(waiter).collect()
}
