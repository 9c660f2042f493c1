//! The queue of a fair mutex, which Lockkeeper's waiters share with Redisson's. This is the Rust model of `shared.lua`.
//!
//! The queue is a list of owner ids, whose first one is the *head*. A sorted set has a *timeout* for each waiter: the
//! server time at which the waiter counts as dead. A waiter's *grace* is how long it may stay silent before it loses
//! its position. All times here are milliseconds.
//!
//! Both libraries remove a head whose timeout has passed, and examine no other waiter. So the timeouts in the middle
//! do not matter yet. Lockkeeper keeps only those at both ends up to date, and no step visits all waiters:
//!
//! - In each process, only one waiter polls. Its poll extends its own timeout and that of the last waiter. A new
//!   Redisson waiter sets its timer to the last waiter's timeout. If that has passed, it sleeps without any timer.
//! - A step that removes a waiter extends the timeout of the next Lockkeeper waiter, so that it lasts until that one
//!   polls.
//! - When a step finds the lock free, it wakes the head, which then has at most one grace left to acquire.
//!
//! A dead process with many waiters would delay the queue by one grace for each of them. To prevent that, a process
//! that was woken or handed the lock gets a *wake-up record*, which its next poll or release deletes. While the record
//! exists, the process gets no further hand-off. If the process misses the deadline in the record, each of its waiters
//! is removed as soon as it becomes the head. So a dead process costs one grace, however many waiters it had.

use crate::backend::recipes::library::{LuaLibrary, library};
use crate::backend::recipes::store::{Store, Value, signed};
use crate::backend::recipes::stored::is_digits;
use crate::engine::{Holder, StepError, Target};

/// The grace of a Redisson waiter (a *peer*). When one leaves the queue, it subtracts this from the other timeouts.
const PEER_GRACE: i64 = 300_000;

/// The grace that a Lockkeeper waiter gets when it reaches the front. Its next poll then states its own grace.
const FRONT_GRACE: i64 = 5_000;

/// How often a waiting process polls.
///
/// Signals are not enough, because the head may stall, and a Redisson waiter leaves the queue without a message.
pub(super) const FAIR_POLL_INTERVAL: u64 = 1_000;

/// The TTL of a wake-up record.
pub(super) const WOKEN_TTL: u64 = 10 * 60 * 1000;

/// How many positions at the front are searched for the first Lockkeeper waiter.
const MAX_PEER_SCAN: usize = 64;

/// The maximum number of dead waiters that one step removes.
const MAX_WAITERS_PER_STEP: usize = 1_000;

/// The maximum length of the queue. Further callers wait without an entry.
const MAX_QUEUE_LEN: usize = 10_000;

/// The maximum length of the suffix `:ttl`, with which an owner id asks for a hand-off.
const MAX_SUFFIX_LEN: usize = 10;

/// The Lua version of this file. It uses the constants above as `${NAME}`.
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

/// The process id of a Lockkeeper waiter, or `None` for a Redisson waiter.
///
/// Both owner ids have the form `uuid:number`. Lockkeeper's number has 19 digits, and Redisson's is a shorter thread
/// id.
pub(super) fn process_of(waiter: &str) -> Option<&str> {
    let (process, rest) = waiter.split_once(':')?;
    (rest.bytes().take_while(u8::is_ascii_digit).count() == 19).then_some(process)
}

/// The TTL with which the lock is handed off to this waiter, or `None` if the waiter accepts no hand-off.
///
/// A waiter accepts one if its owner id has the form `uuid:number:ttl`.
pub(super) fn handoff_ttl(waiter: &str) -> Option<u64> {
    let ttl = process_of(waiter).and(waiter.splitn(3, ':').nth(2))?;
    let is_valid = is_digits(ttl) && !ttl.starts_with('0') && ttl.len() < MAX_SUFFIX_LEN;
    ttl.parse().ok().filter(|_| is_valid)
}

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

    /// Wakes a waiter with the message 0, as a release does. Returns whether the waiter is subscribed.
    fn wake(&mut self, waiter: &str) -> bool {
        self.store.publish(&self.target.waiter_channel(waiter), 0) > 0
    }

    pub(super) fn len(&mut self) -> usize {
        self.store.list(self.waiters).map_or(0, |waiters| waiters.len())
    }

    /// The last waiter, its timeout, and whether it is a Lockkeeper waiter.
    fn tail(&mut self) -> Option<(String, i64, bool)> {
        let tail = self.store.list(self.waiters)?.back()?.clone();
        Some((tail.clone(), self.timeout(&tail)?, process_of(&tail).is_some()))
    }

    /// Appends a waiter. As in Redisson, its timeout is no earlier than that of the waiter before it.
    ///
    /// The two keys get no expiry, also as in Redisson. `lock_left` is the time that the current holder has left.
    fn append(&mut self, owner: &str, grace: i64, lock_left: i64) {
        let (_, inherited, is_ours) = self.tail().unwrap_or_default();
        match self.store.list(self.waiters) {
            Some(waiters) => waiters.push_back(owner.into()),
            None => self.store.update(self.waiters, Value::List([owner.into()].into())),
        }
        // Behind a Redisson waiter, the timeout is one grace after that waiter's, as Redisson computes it. Behind a
        // Lockkeeper waiter no grace is added, so these timeouts do not grow with the length of the queue.
        let earliest = inherited - self.now + if is_ours { 0 } else { grace };
        self.extend(owner, earliest.max(lock_left + grace));
    }

    /// Appends a waiter, unless it is in the queue already.
    ///
    /// In that case the request is a poll, which extends the waiter's own timeout and that of the last waiter.
    pub(super) fn enqueue(&mut self, owner: &str, grace: i64, lock_left: i64) {
        let has_timeout = self.timeout(owner).is_some();
        let timeouts = self.store.scores(&self.timeouts).map_or(0, |scores| scores.len());
        let is_queued = match self.store.list(self.waiters) {
            Some(waiters) if waiters.len() == timeouts => has_timeout,
            // The list and the timeouts differ in length only if one of the keys was evicted or deleted. The list then
            // decides.
            waiters => waiters.is_some_and(|all| all.iter().take(MAX_QUEUE_LEN).any(|waiter| waiter == owner)),
        };
        if is_queued {
            self.extend(owner, lock_left + grace);
            // `true` matches only a Lockkeeper waiter.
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

    /// Removes dead waiters from the front, and returns the head that remains.
    ///
    /// Each removed waiter is woken, so that it enqueues again if it is alive after all.
    pub(super) fn prune(&mut self) -> Option<String> {
        for _ in 0..MAX_WAITERS_PER_STEP {
            let head = self.at(0)?;
            let deadline = self.woken_key(&head).and_then(|key| self.store.number(&key));
            // Whether the head's process has missed the deadline in its wake-up record.
            let is_silent = deadline.is_some_and(|deadline| deadline <= self.now);
            if !is_silent && !self.is_expired(&head) {
                break;
            }
            // A waiter that has just become the head may look expired only because timeouts in the middle of the queue
            // are not extended. So it stays if it is still subscribed.
            if self.wake(&head) && self.has_new_head && !is_silent {
                self.expect_reply(&head, FRONT_GRACE);
                break;
            }
            self.remove(&head);
        }
        self.at(0)
    }

    /// Extends the timeout of the first Lockkeeper waiter, so that Redisson does not remove it as dead.
    ///
    /// A head that was the head before this step is skipped, so that the polls of others cannot keep it alive if it is
    /// dead. The new timeout allows for the grace of each Redisson waiter ahead, and for `handoff_ttl`, the short TTL
    /// of a hand-off in this step (0 without one). It never includes a holder's lease. Otherwise Redisson would wait
    /// that long for a dead waiter, even after an early release.
    ///
    /// Redisson waiters may reach the front with a timeout that has already passed. They computed it from the timeout
    /// of a Lockkeeper waiter, which does not grow with the position in the queue. If they are still subscribed, they
    /// get new timeouts too.
    pub(super) fn extend_front(&mut self, handoff_ttl: i64) {
        // `is_stale` becomes true if the new head is such a Redisson waiter, whose timeout has already passed.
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

    /// Wakes the head of a free lock, and cuts its timeout to at most one grace. Returns the time that the head has
    /// left.
    pub(super) fn hurry(&mut self, head: &str, grace: i64) -> Option<u64> {
        // The lock may have been free for one poll interval already. That is deducted, but half of the grace remains.
        let latest = self.now + (grace - signed(FAIR_POLL_INTERVAL)).max(grace / 2);
        self.store.add_score(&self.timeouts, head.into(), latest, i64::min);
        self.wake(head);
        self.expect_reply(head, grace);
        self.timeout(head).map(|timeout| self.store.now.until(timeout))
    }

    /// The key of the wake-up record of a waiter's process, or `None` for a Redisson waiter.
    ///
    /// The record holds the server time by which the process must send a request. After a hand-off it is empty.
    pub(super) fn woken_key(&self, waiter: &str) -> Option<String> {
        Some(format!("{}:woken:{}", self.target.queue_key(), process_of(waiter)?))
    }

    /// Writes the wake-up record of a waiter's process, which must then send a request within `grace`.
    ///
    /// An earlier deadline is kept.
    fn expect_reply(&mut self, waiter: &str, grace: i64) {
        if let Some(key) = self.woken_key(waiter).filter(|key| self.store.number(key).is_none()) {
            self.store.put_text(&key, &(self.now + grace).to_string(), WOKEN_TTL);
        }
    }

    /// Deletes the wake-up record of the caller's process, whose request shows that it is alive.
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
