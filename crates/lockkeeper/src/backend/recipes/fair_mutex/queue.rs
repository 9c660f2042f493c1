//! The queue of a fair mutex, which Lockkeeper's waiters share with Redisson's. This is the Rust model of `shared.lua`.
//!
//! The queue is a list of owner ids, whose first one is the *head*. A sorted set has a *timeout* for each waiter: the
//! server time at which the waiter counts as dead. A waiter's *grace* is how long it may stay silent before it loses
//! its position. All times here are milliseconds.
//!
//! A *poll* is an acquire by a waiter that is already in the queue, and shows that the waiter is alive. In each
//! Lockkeeper process only the earliest waiter polls, so the timeouts of the others may pass although they are alive.
//! That is harmless in the middle of the queue, because both libraries remove only a *head* whose timeout has passed.
//! So no step visits all waiters, and Lockkeeper updates the timeouts only at the two ends:
//!
//! - A poll extends the timeout of the waiter that polls.
//! - A poll also extends the timeout of the last waiter. A Redisson waiter that joins the queue takes that timeout as
//!   the time for its next attempt. If the time had passed, it would wait for a signal without any timer.
//! - A step that removes a waiter extends the timeout of the next Lockkeeper waiter. That waiter may not have polled so
//!   far, and needs time to begin.
//! - A step that finds the lock free wakes the head, and leaves it at most one grace to acquire.
//!
//! A dead process with many waiters would delay the queue by one grace for each of them. To prevent that, a step that
//! expects a request from a process writes a *wake-up record* for it. This is a key, which the process's next poll or
//! release deletes. It is written in two cases:
//!
//! - The step has woken one of the process's waiters. The key then holds a *reply deadline*: the server time by which
//!   the process must send a request. If the process misses it, each of its waiters is removed as soon as it becomes
//!   the head. So a dead process costs only one grace.
//! - The step has handed the lock off from another process to one of this process's waiters. The key is then empty.
//!
//! In both cases, the process gets no further hand-off while the key exists.

use crate::backend::recipes::library::{LuaLibrary, library};
use crate::backend::recipes::message::RELEASED;
use crate::backend::recipes::store::{Store, Value, signed};
use crate::backend::recipes::stored::is_digits;
use crate::engine::{Holder, StepError, Target};

/// The grace of a Redisson waiter, which these constants call a *peer*. Redisson chooses this value.
const PEER_GRACE: i64 = 300_000;

/// The grace that a Lockkeeper waiter gets from another caller's step, which does not know the waiter's own setting.
/// The waiter's next poll then applies that setting.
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

/// Bounds the length of the suffix `:ttl` of an owner id (see [`handoff_ttl`]).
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
/// The releasing step knows a waiter only by its owner id in the queue. So a waiter that accepts a hand-off appends the
/// TTL to that id, as in `uuid:number:ttl`.
pub(super) fn handoff_ttl(waiter: &str) -> Option<u64> {
    let ttl = process_of(waiter).and(waiter.splitn(3, ':').nth(2))?;
    let is_valid = is_digits(ttl) && !ttl.starts_with('0') && ttl.len() < MAX_SUFFIX_LEN;
    ttl.parse().ok().filter(|_| is_valid)
}

struct LastWaiter {
    owner: String,
    timeout: i64,
    is_ours: bool,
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

    /// Wakes a waiter, and returns whether it is subscribed.
    fn wake(&mut self, waiter: &str) -> bool {
        self.store.publish(&self.target.waiter_channel(waiter), RELEASED) > 0
    }

    pub(super) fn len(&mut self) -> usize {
        self.store.list(self.waiters).map_or(0, |waiters| waiters.len())
    }

    fn tail(&mut self) -> Option<LastWaiter> {
        let owner = self.store.list(self.waiters)?.back()?.clone();
        Some(LastWaiter {
            timeout: self.timeout(&owner)?,
            is_ours: process_of(&owner).is_some(),
            owner,
        })
    }

    /// Appends a waiter. As in Redisson, its timeout is no earlier than that of the waiter before it.
    ///
    /// `lock_left` is the time until the current hold expires. As in Redisson, the keys of the list and of the timeouts
    /// get no expiry.
    fn append(&mut self, owner: &str, grace: i64, lock_left: i64) {
        let tail = self.tail();
        match self.store.list(self.waiters) {
            Some(waiters) => waiters.push_back(owner.into()),
            None => self.store.update(self.waiters, Value::List([owner.into()].into())),
        }

        // The new timeout is one grace after the current hold expires, but no earlier than `earliest`, which depends on
        // the waiter before it:
        // - Behind a Redisson waiter, it is one grace after that waiter's timeout, as Redisson computes it.
        // - Behind a Lockkeeper waiter, it equals that waiter's timeout. So these timeouts do not grow with the length
        //   of the queue.
        let earliest = tail.map_or(0, |tail| tail.timeout - self.now + if tail.is_ours { 0 } else { grace });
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
            // Normally a waiter is in the list exactly if it has a timeout, which saves a search. Here the two keys
            // differ in length, so one was evicted or deleted, and the list must be searched.
            waiters => waiters.is_some_and(|all| all.iter().take(MAX_QUEUE_LEN).any(|waiter| waiter == owner)),
        };

        if is_queued {
            self.extend(owner, lock_left + grace);
            if let Some(tail) = self.tail().filter(|tail| tail.is_ours && tail.owner != owner) {
                self.extend(&tail.owner, FRONT_GRACE);
            }
        } else if self.len() < MAX_QUEUE_LEN {
            self.append(owner, grace, lock_left);
        }
    }

    /// Removes a waiter if it has a timeout or is the head.
    ///
    /// An owner id without a timeout is normally not in the list, so `release.lua` does not search the list for it.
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
            let is_silent = deadline.is_some_and(|deadline| deadline <= self.now);
            if !is_silent && !self.is_expired(&head) {
                break;
            }

            // Timeouts in the middle of the queue are not extended, so a waiter that has just become the head may look
            // expired although it is alive. If it is still subscribed, and its process has missed no deadline, it stays
            // and gets one grace to send a request.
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
    /// If that waiter was the head before this step, the next Lockkeeper waiter is extended instead. A head must poll
    /// for itself, or the polls of others would keep a dead head in the queue forever.
    ///
    /// The new timeout is the sum of these times, counted from the present:
    ///
    /// - `FRONT_GRACE`, for the waiter itself;
    /// - `PEER_GRACE` for each Redisson waiter ahead of it.
    ///
    /// The holder's lease is not added. If it were, and the holder released early, Redisson would wait for a dead
    /// waiter until the end of that lease.
    ///
    /// This function also protects live Redisson waiters, in this situation:
    ///
    /// 1. Redisson waiter R joins behind a Lockkeeper waiter, and derives its timeout from that waiter's.
    /// 2. That timeout does not allow for the length of the queue, so it passes while R is still waiting.
    /// 3. R becomes the head, and would be removed as dead.
    ///
    /// If the new head is such a waiter, each subscribed Redisson waiter ahead of the first Lockkeeper waiter gets a
    /// new timeout too.
    pub(super) fn extend_front(&mut self) {
        self.extend_front_behind(0);
    }

    /// Like [`extend_front`](Self::extend_front), but adds the short TTL of a lock that this step has handed off.
    pub(super) fn extend_front_behind(&mut self, handoff_ttl: i64) {
        let mut span = handoff_ttl + FRONT_GRACE;
        let mut head_is_expired_peer = false;

        for position in 0..MAX_PEER_SCAN {
            let Some(waiter) = self.at(position) else { return };
            if process_of(&waiter).is_none() {
                span += PEER_GRACE;
                head_is_expired_peer |= self.has_new_head && position == 0 && self.is_expired(&waiter);
                if head_is_expired_peer && self.wake(&waiter) {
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
        // The caller is a waiter behind the head, and has noticed the free lock by a poll. So the lock may have been
        // free for one poll interval already. Deduct that interval, but leave the head at least half of the grace.
        let latest = self.now + (grace - signed(FAIR_POLL_INTERVAL)).max(grace / 2);
        self.store.add_score(&self.timeouts, head.into(), latest, i64::min);
        self.wake(head);
        self.expect_reply(head, grace);
        self.timeout(head).map(|timeout| self.store.now.until(timeout))
    }

    /// The key of the wake-up record of a waiter's process, or `None` for a Redisson waiter.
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
    pub(super) fn note_alive(&mut self, owner: &str) {
        if let Some(key) = self.woken_key(owner) {
            self.store.remove(&key);
        }
    }
}

/// The waiters for an inspection, head first.
pub(crate) fn fair_queue(store: &mut Store<'_>, target: &Target) -> Vec<Holder> {
    let mut queue = FairQueue::new(store, target);
    let mut waiters = Vec::new();
    while let Some(owner) = queue.at(waiters.len()) {
        let time_left = queue.timeout(&owner).map(|timeout| queue.store.now.until(timeout));
        waiters.push(Holder::new(owner, time_left));
    }
    waiters
}
