//! The queue of a fair mutex in Redisson's layout: a list of waiters, and a timeout for each.
//!
//! Redisson and Lockkeeper both remove a head whose timeout has passed, and examine no other waiter. So only the
//! timeouts at both ends are maintained, and no step visits the whole queue:
//!
//! - One waiter of each process polls, which extends its timeout and that of the last waiter. A new Redisson waiter
//!   sleeps until the latter, and without a timer if it has passed.
//! - A step that removes a waiter extends the timeout of the next of ours, until that one polls.
//! - Once the lock is found free, the head is woken and has one *grace* left.
//!
//! A process that was woken or handed the lock has a *wake-up record* until its next poll or release. Meanwhile it gets
//! no further hand-off. If it misses the deadline in that record, its waiters are removed as they reach the head. A
//! dead process thus costs one grace, however many waiters it had. All times are milliseconds.

use crate::backend::recipes::library::{LuaLibrary, library};
use crate::backend::recipes::store::{Store, Value, signed};
use crate::backend::recipes::stored::is_digits;
use crate::engine::{Holder, StepError, Target};

/// The grace of a Redisson waiter. When it leaves the queue, it subtracts this from the other timeouts.
const PEER_GRACE: i64 = 300_000;

/// The grace of a waiter that has reached the front, until it polls with its own.
const FRONT_GRACE: i64 = 5_000;

/// How often a waiting process polls. A head may stall, and a Redisson waiter leaves without a message.
pub(super) const FAIR_POLL_INTERVAL: u64 = 1_000;

/// The TTL of a wake-up record.
pub(super) const WOKEN_TTL: u64 = 10 * 60 * 1000;

/// How many positions at the front are searched for the first of our waiters.
const MAX_PEER_SCAN: usize = 64;

/// How many dead waiters one step removes.
const MAX_WAITERS_PER_STEP: usize = 1_000;

/// Callers beyond this length wait without a position.
const MAX_QUEUE_LEN: usize = 10_000;

/// The length limit of the `:ttl` that ends an owner id.
const MAX_SUFFIX_LEN: usize = 10;

pub(super) const FAIR_LUA: LuaLibrary = library!(
    "shared.lua",
    PEER_GRACE,
    FRONT_GRACE,
    FAIR_POLL_INTERVAL,
    WOKEN_TTL,
    MAX_PEER_SCAN,
    MAX_WAITERS_PER_STEP,
    MAX_QUEUE_LEN,
    MAX_SUFFIX_LEN
);

/// The process of one of our waiters. Our owner ids have a number of 19 digits, and Redisson's a thread id.
pub(super) fn process_of(waiter: &str) -> Option<&str> {
    let (process, rest) = waiter.split_once(':')?;
    (rest.bytes().take_while(u8::is_ascii_digit).count() == 19).then_some(process)
}

/// The TTL of a lock that is handed off to this waiter, if it accepts a hand-off.
pub(super) fn handoff_ttl(waiter: &str) -> Option<u64> {
    let ttl = process_of(waiter).and(waiter.splitn(3, ':').nth(2))?;
    let is_valid = is_digits(ttl) && !ttl.starts_with('0') && ttl.len() < MAX_SUFFIX_LEN;
    ttl.parse().ok().filter(|_| is_valid)
}

/// The queue during one step.
pub(super) struct FairQueue<'a, 'b> {
    pub(super) store: &'a mut Store<'b>,
    pub(super) target: &'a Target,
    waiters: &'a str,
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

    pub(super) fn check_kinds(&mut self) -> Result<(), StepError> {
        self.store.check_kind(self.waiters, "list")?;
        self.store.check_kind(&self.timeouts, "zset").map(drop)
    }

    pub(super) fn at(&mut self, position: usize) -> Option<String> {
        self.store.list(self.waiters)?.get(position).cloned()
    }

    pub(super) fn timeout(&mut self, waiter: &str) -> Option<i64> {
        self.store.scores(&self.timeouts)?.get(waiter).copied()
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
        self.store.publish(&self.target.waiter_channel(waiter), 0) > 0
    }

    pub(super) fn len(&mut self) -> usize {
        self.store.list(self.waiters).map_or(0, |waiters| waiters.len())
    }

    /// The last waiter, its timeout, and whether it is one of ours.
    fn tail(&mut self) -> Option<(String, i64, bool)> {
        let tail = self.store.list(self.waiters)?.back()?.clone();
        Some((tail.clone(), self.timeout(&tail)?, process_of(&tail).is_some()))
    }

    /// Appends a waiter. As in Redisson, its timeout is no earlier than its predecessor's, and the keys have no expiry.
    fn append(&mut self, owner: &str, grace: i64, lock_left: i64) {
        let (_, inherited, is_ours) = self.tail().unwrap_or_default();
        match self.store.list(self.waiters) {
            Some(waiters) => waiters.push_back(owner.into()),
            None => self.store.update(self.waiters, Value::List([owner.into()].into())),
        }
        let earliest = inherited - self.now + if is_ours { 0 } else { grace };
        self.extend(owner, earliest.max(lock_left + grace));
    }

    /// Enqueues a waiter, or extends its timeout and that of the last waiter.
    pub(super) fn enqueue(&mut self, owner: &str, grace: i64, lock_left: i64) {
        let has_timeout = self.timeout(owner).is_some();
        let timeouts = self.store.scores(&self.timeouts).map_or(0, |scores| scores.len());
        let is_queued = match self.store.list(self.waiters) {
            Some(waiters) if waiters.len() == timeouts => has_timeout,
            // The two keys differ only if one was evicted or deleted.
            waiters => waiters.is_some_and(|all| all.iter().take(MAX_QUEUE_LEN).any(|waiter| waiter == owner)),
        };
        if is_queued {
            self.extend(owner, lock_left + grace);
            if let Some((tail, _, true)) = self.tail().filter(|(tail, ..)| tail != owner) {
                self.extend(&tail, FRONT_GRACE);
            }
        } else if self.len() < MAX_QUEUE_LEN {
            self.append(owner, grace, lock_left);
        }
    }

    /// Removes a waiter if it has a timeout or is the head.
    pub(super) fn remove(&mut self, owner: &str) {
        let had_timeout = self.store.remove_score(&self.timeouts, owner).is_some();
        if let Some(waiters) = self.store.list(self.waiters)
            && let Some(position) = waiters.iter().position(|waiter| waiter == owner)
            && (had_timeout || position == 0)
        {
            waiters.remove(position);
            self.has_new_head |= position == 0;
            if waiters.is_empty() {
                self.store.remove(self.waiters);
            }
        }
    }

    /// Removes dead waiters from the front, and returns the head. They are woken, so that a live one enqueues again.
    pub(super) fn prune(&mut self) -> Option<String> {
        for _ in 0..MAX_WAITERS_PER_STEP {
            let head = self.at(0)?;
            let deadline = self.woken_key(&head).and_then(|key| self.store.number(&key));
            let is_silent = deadline.is_some_and(|deadline| deadline <= self.now);
            if !is_silent && !self.is_expired(&head) {
                break;
            }
            // The timeout of a new head was not maintained, so its subscription decides.
            if self.wake(&head) && self.has_new_head && !is_silent {
                self.expect_reply(&head, FRONT_GRACE);
                break;
            }
            self.remove(&head);
        }
        self.at(0)
    }

    /// Extends the timeout of the first of our waiters, so that Redisson does not remove it. The head is left out
    /// unless it is new. A hand-off adds its short TTL. A lease is never added: Redisson would wait that long for a
    /// dead waiter, even after an early release.
    ///
    /// Redisson waiters that reach the front expired but subscribed get new timeouts too. They derived theirs from
    /// ours, which do not grow with the position.
    pub(super) fn extend_front(&mut self, handoff_ttl: i64) {
        let (mut span, mut is_stale) = (handoff_ttl + FRONT_GRACE, false);
        for position in 0..MAX_PEER_SCAN {
            let Some(waiter) = self.at(position) else { return };
            if process_of(&waiter).is_none() {
                span += PEER_GRACE;
                is_stale |= self.has_new_head && position == 0 && self.is_expired(&waiter);
                if is_stale && self.wake(&waiter) {
                    self.extend(&waiter, span);
                }
            } else if self.has_new_head || position > 0 {
                return self.extend(&waiter, span);
            }
        }
    }

    /// Wakes the head of a free lock, and limits its timeout to one grace. Returns the time that the head has left.
    pub(super) fn hurry(&mut self, head: &str, grace: i64) -> Option<u64> {
        let latest = self.now + (grace - signed(FAIR_POLL_INTERVAL)).max(grace / 2);
        self.store.add_score(&self.timeouts, head.into(), latest, i64::min);
        self.wake(head);
        self.expect_reply(head, grace);
        self.timeout(head).map(|timeout| self.store.now.until(timeout))
    }

    /// The wake-up record of a waiter's process: a deadline in server time, or empty after a hand-off.
    pub(super) fn woken_key(&self, waiter: &str) -> Option<String> {
        Some(format!("{}:woken:{}", self.target.queue_key(), process_of(waiter)?))
    }

    /// Requires a request from a waiter's process within `grace`. An earlier deadline is kept.
    fn expect_reply(&mut self, waiter: &str, grace: i64) {
        if let Some(key) = self.woken_key(waiter).filter(|key| self.store.number(key).is_none()) {
            self.store.put_text(&key, &(self.now + grace).to_string(), WOKEN_TTL);
        }
    }

    /// Records that the caller's process is alive.
    pub(super) fn record_reply(&mut self, owner: &str) {
        if let Some(key) = self.woken_key(owner) {
            self.store.remove(&key);
        }
    }
}

/// The waiters for an inspection, head first.
pub(crate) fn fair_queue(store: &mut Store<'_>, target: &Target) -> Vec<Holder> {
    let mut queue = FairQueue::new(store, target);
    let waiter = |position| {
        let owner = queue.at(position)?;
        let time_left = queue.timeout(&owner).map(|timeout| queue.store.now.until(timeout));
        Some(Holder::new(owner, time_left))
    };
    (0..).map_while(waiter).collect()
}
