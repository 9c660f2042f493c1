//! The fair mutex: Redisson's hash of one owner, and beside it a line of those who wait, each with the moment at which it
//! counts as dead.
//!
//! Redisson's rule for that moment is the end of the lock's life and one grace for each place up to one's own. A waiter of
//! ours moves it on whenever it looks, so that it keeps its place however long it waits. Once the lock is free its head has
//! one grace, whatever moment it had: it was told, so if it is alive it comes.

use std::collections::{BTreeMap, VecDeque};

use super::FairMutexSteps;
use crate::base::owner::Owner;
use crate::engine::object::mutex::{self, Hold};
use crate::engine::object::steps::Steps;
use crate::engine::store::Store;
use crate::engine::store::keyspace::{Entry, Value};
use crate::engine::store::token;
use crate::engine::{
    Acquire, Acquired, Busy, Cause, Message, QueuedWaiter, Release, Released, Renew, Renewed, StepError, Target,
    Waiting,
};

/// The grace of Redisson's waiters, which it takes off the moments of all others when it leaves the line.
pub(crate) const PEER_GRACE: i64 = 300_000;

/// How often whoever stands behind a waiter that may go without a word looks again, and the first behind the head.
pub(crate) const CLOSE_LOOK: i64 = 1_000;

/// How many places of the line are looked through for peers, and how many deaf heads are passed over with a message.
pub(crate) const FAR: usize = 64;

/// How many waiters one step drops or moves up at most.
const MOST_WAITERS: usize = 1_000;

/// How many places a line has. Whoever comes behind waits without one.
const LONGEST_LINE: usize = 10_000;

/// The line of one name, taken out of the store for one step, and put back at its end.
struct Line<'a> {
    target: &'a Target,
    waiters: VecDeque<String>,
    /// When each counts as dead, in milliseconds of the server's time.
    ends: BTreeMap<String, i64>,
    now: i64,
}

impl<'a> Line<'a> {
    fn take(store: &mut Store<'_>, target: &'a Target) -> Result<Self, StepError> {
        let wrong = |value: &Value| StepError::none(Cause::WrongKind(value.kind()));
        let waiters = match store.get(&target.fair_queue_key()).map(|entry| &entry.value) {
            None => VecDeque::new(),
            Some(Value::List(waiters)) => waiters.clone(),
            Some(other) => return Err(wrong(other)),
        };
        let ends = match store.get(&target.timeout_key()).map(|entry| &entry.value) {
            None => BTreeMap::new(),
            Some(Value::Scores(ends)) => ends.clone(),
            Some(other) => return Err(wrong(other)),
        };
        let mut line = Self {
            target,
            waiters,
            ends,
            now: store.now.milliseconds(),
        };
        line.drop_dead();
        Ok(line)
    }

    fn put_back(self, store: &mut Store<'_>) {
        let Self {
            target, waiters, ends, ..
        } = self;
        put(
            store,
            &target.fair_queue_key(),
            waiters.is_empty(),
            Value::List(waiters),
        );
        put(store, &target.timeout_key(), ends.is_empty(), Value::Scores(ends));
    }

    /// Heads that count as dead lose their place.
    fn drop_dead(&mut self) {
        for _ in 0..MOST_WAITERS {
            match self.waiters.front() {
                Some(head) if self.ends.get(head).is_some_and(|end| *end <= self.now) => self.ends.remove(head),
                _ => return,
            };
            self.waiters.pop_front();
        }
    }

    fn head(&self) -> Option<&String> {
        self.waiters.front()
    }

    fn position(&self, owner: &str) -> Option<usize> {
        self.waiters
            .iter()
            .take(LONGEST_LINE)
            .position(|waiter| waiter == owner)
    }

    /// How many peers stand before this place, as far as one looks.
    fn peers_before(&self, position: usize) -> usize {
        let near = self.waiters.iter().take(position).skip(position.saturating_sub(FAR));
        near.filter(|waiter| !is_ours(waiter)).count()
    }

    /// Gives a waiter its place, or lets it keep the one it has; tells which it is, and nothing if the line is too long.
    fn wait(&mut self, owner: &str, grace: i64, lock_left: i64) -> Option<usize> {
        let by_place = |line: &Self, position: usize| {
            let places = i64::try_from(position + 1).unwrap_or(i64::MAX);
            let peers = i64::try_from(line.peers_before(position)).unwrap_or(0);
            line.now + lock_left + places * grace + peers * PEER_GRACE
        };
        if let Some(position) = self.position(owner) {
            let end = by_place(self, position);
            let known = self.ends.entry(owner.to_owned()).or_insert(end);
            *known = end.max(*known);
            return Some(position);
        }
        let position = self.waiters.len();
        if position >= LONGEST_LINE {
            return None;
        }
        let last = self.waiters.back().and_then(|last| self.ends.get(last)).copied();
        let mut end = last.unwrap_or(0).max(self.now + lock_left) + grace;
        if position >= MOST_WAITERS {
            // Not all before it moved up when somebody left.
            end = end.min(by_place(self, position));
        }
        self.ends.insert(owner.to_owned(), end);
        self.waiters.push_back(owner.to_owned());
        Some(position)
    }

    /// Takes a waiter out. Those behind it move up by what its place counted for, which is its grace, or as far as is known the
    /// distance to the place before; though none is dead by that alone. Of a longer line the first move up.
    fn leave(&mut self, owner: &str, grace: Option<i64>, lock_left: i64) {
        let position = self.position(owner);
        let end = self.ends.remove(owner);
        let Some(position) = position else { return };
        let before = match position.checked_sub(1) {
            Some(before) => self.ends.get(&self.waiters[before]).copied(),
            None => Some(self.now + lock_left),
        };
        let grace = grace.or_else(|| Some(end? - before?)).unwrap_or(0).max(0);
        self.waiters.remove(position);
        for behind in self.waiters.iter().skip(position).take(MOST_WAITERS) {
            if let Some(end) = self.ends.get_mut(behind) {
                *end = (*end - grace).max((*end).min(self.now + grace));
            }
        }
    }

    /// The lock is free and somebody who is not the head looks: the head has one grace from now on, and is told again
    /// when that begins. Tells how long it has.
    fn hurry_head(&mut self, store: &mut Store<'_>, grace: i64) -> i64 {
        let Some(head) = self.waiters.front().cloned() else {
            return 0;
        };
        let latest = self.now + (grace - CLOSE_LOOK).max(grace / 2);
        let end = self.ends.entry(head.clone()).or_insert(i64::MAX);
        if *end > latest {
            *end = latest;
            let left = latest - self.now;
            store.publish(&self.target.waiter_channel(&head), 0);
            return left;
        }
        (*end - self.now).max(0)
    }
}

fn put(store: &mut Store<'_>, key: &str, empty: bool, value: Value) {
    if empty {
        store.remove(key);
    } else {
        // Redisson lets the line live for ever, unless somebody gave it an end.
        let expiry = store.get(key).and_then(|entry| entry.expiry);
        store.put(key, value, expiry);
    }
}

/// Our owners end in a number of 19 digits; Java's end in a small one, the number of a thread.
fn is_ours(waiter: &str) -> bool {
    waiter
        .rsplit(':')
        .next()
        .is_some_and(|number| number.len() == 19 && number.bytes().all(|byte| byte.is_ascii_digit()))
}

impl Steps for FairMutexSteps {
    /// Takes the mutex for whoever is first in line, or gives the caller a place behind the others. A caller that does not wait
    /// gets no place, and does not overtake anybody either.
    fn acquire(&self, store: &mut Store<'_>, step: &Acquire) -> Result<Acquired, StepError> {
        let target = &*step.target;
        let owner = step.owner.as_str();
        let left = match mutex::hold(store, target, Some(&step.owner))? {
            Hold::Ours(_) => return mutex::acquire(store, step, mutex::block),
            Hold::Nobody => None,
            Hold::Theirs(_) => Some(mutex::in_the_way(store, target)?.time_left),
        };
        let mut line = Line::take(store, target)?;
        let busy = match (left, &step.waiting) {
            (None, waiting) if line.head().is_none_or(|head| head == owner) => {
                // Whoever cannot have a token keeps its place.
                let has_token = token::check(store, target, step.block);
                if has_token.is_ok() {
                    line.leave(owner, waiting.as_ref().map(grace_of), 0);
                }
                line.put_back(store);
                has_token?;
                return mutex::acquire(store, step, mutex::block);
            }
            (None, None) => Busy::until(Some(0)),
            (None, Some(waiting)) => {
                line.wait(owner, grace_of(waiting), 0);
                let left = line.hurry_head(store, grace_of(waiting));
                Busy::until(Some(left.unsigned_abs()))
            }
            (Some(left), None) => Busy::until(left),
            (Some(left), Some(waiting)) => {
                let position = line.wait(owner, grace_of(waiting), lock_left(left));
                let again = position.map_or(10 * CLOSE_LOOK.unsigned_abs(), |position| {
                    retry_after(&line, owner, position)
                });
                Busy {
                    member: 0,
                    time_left: left,
                    retry_after: Some(again),
                }
            }
        };
        line.put_back(store);
        Ok(Acquired::Busy(busy))
    }

    fn renew(&self, store: &mut Store<'_>, step: &Renew) -> Renewed {
        mutex::renew(store, &step.target, step)
    }

    /// Frees the mutex if this owner holds it, takes it out of the line if it waits there, and signals if the lock is free.
    fn release(&self, store: &mut Store<'_>, step: &Release) -> Result<Released, StepError> {
        let (target, owner) = (&*step.target, &step.owner);
        let now = store.now;
        // Everything is checked before anything is changed.
        mutex::hold(store, target, None)?;
        let mut line = Line::take(store, target)?;
        let (ours, left) = match mutex::hold(store, target, Some(owner))? {
            Hold::Ours(entry) => (true, (!remove_field(entry, owner)).then(|| entry.time_left(now))),
            Hold::Nobody => (false, None),
            Hold::Theirs(entry) => (false, Some(entry.time_left(now))),
        };
        if ours && left.is_none() {
            store.remove(target.name.as_str());
        }
        line.leave(owner.as_str(), None, lock_left(left.flatten()));
        line.put_back(store);
        let receivers = if left.is_none() {
            mutex::signal(store, target, Message::Number(0))
        } else {
            0
        };
        Ok(if ours {
            Released::Freed { receivers }
        } else {
            Released::NotThere
        })
    }

    /// Frees the mutex whoever holds it, and signals.
    fn force_release(&self, store: &mut Store<'_>, target: &Target) -> Result<bool, StepError> {
        let held = !matches!(mutex::hold(store, target, None)?, Hold::Nobody);
        if held {
            mutex::in_the_way(store, target)?;
        }
        let line = Line::take(store, target)?;
        line.put_back(store);
        if held {
            store.remove(target.name.as_str());
            mutex::signal(store, target, Message::Number(0));
        }
        Ok(held)
    }
}

/// What a lock's life counts for; one that never ends counts for nothing.
fn lock_left(left: Option<u64>) -> i64 {
    i64::try_from(left.unwrap_or(0)).unwrap_or(i64::MAX / 4)
}

fn grace_of(waiting: &Waiting) -> i64 {
    i64::try_from(waiting.grace).unwrap_or(i64::MAX / 4).max(1)
}

/// When a waiter in this place must look again while the lock is held: behind a peer every second, since that goes without a
/// word; else the nearer the head the sooner, since a head may be deaf; and always in time to move its end on.
fn retry_after(line: &Line<'_>, owner: &str, position: usize) -> u64 {
    let rest = line.ends.get(owner).map_or(0, |end| end - line.now);
    let in_time = (rest / 2).max(1);
    let close = if line.peers_before(position) > 0 {
        CLOSE_LOOK
    } else if position > 0 {
        i64::try_from(position).unwrap_or(i64::MAX).saturating_mul(CLOSE_LOOK)
    } else {
        in_time
    };
    in_time.min(close).unsigned_abs()
}

/// Whether the hash is empty now; only a stranger's hand puts a second field there.
fn remove_field(entry: &mut Entry, owner: &Owner) -> bool {
    match &mut entry.value {
        Value::Hash(fields) => {
            fields.remove(owner.as_str());
            fields.is_empty()
        }
        _ => true,
    }
}

/// Who waits, head first, for whoever asks.
pub(crate) fn fair_queue(store: &mut Store<'_>, target: &Target) -> Vec<QueuedWaiter> {
    let now = store.now;
    let waiters = match store.get(&target.fair_queue_key()).map(|entry| &entry.value) {
        Some(Value::List(waiters)) => waiters.clone(),
        _ => VecDeque::new(),
    };
    let ends = match store.get(&target.timeout_key()).map(|entry| &entry.value) {
        Some(Value::Scores(ends)) => ends.clone(),
        _ => BTreeMap::new(),
    };
    let now = now.server_time / 1_000;
    let waiter = |owner: String| {
        let end = ends.get(&owner).map(|end| u64::try_from(*end).unwrap_or(0));
        QueuedWaiter::new(owner, end.map(|end| end.saturating_sub(now)))
    };
    waiters.into_iter().map(waiter).collect()
}
