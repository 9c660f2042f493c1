//! The steps of an object that is held, and their replies: acquire, renew and release.

use std::sync::Arc;

use super::{InFlightRequests, Target};
use crate::base::owner::Owner;

/// Acquires the object, or reports how long the present hold has left.
#[derive(Clone, Debug)]
pub(crate) struct Acquire {
    pub(crate) target: Arc<Target>,
    pub(crate) owner: Owner,
    /// The owner's hold on the other side of a read-write lock, which the new hold replaces.
    pub(crate) from: Option<Owner>,
    /// The key's life in milliseconds.
    pub(crate) lease: u64,
    /// How many tokens to set aside for local hand-over, at least 1.
    pub(crate) block: u32,
    /// How many permits a plain semaphore is to give. Leased ones are counted by the ids in the owner text.
    pub(crate) permits: u32,
    /// Whether the caller goes on waiting if it is refused, and since when: some kinds keep a place for it.
    pub(crate) waiting: Option<Waiting>,
    /// Whether a refused caller takes an entry in the queue of a mutex with a later step. Otherwise it waits outside of the queue.
    pub(crate) will_queue: bool,
    /// What an election tells others of its leader.
    pub(crate) candidate: Option<Arc<str>>,
    pub(crate) requests: Arc<InFlightRequests>,
}

impl Acquire {
    /// One token or permit, for a caller that does not wait.
    pub(crate) fn new(target: &Arc<Target>, owner: &Owner, lease: u64) -> Self {
        Self {
            target: Arc::clone(target),
            owner: owner.clone(),
            from: None,
            lease,
            block: 1,
            permits: 1,
            waiting: None,
            will_queue: false,
            candidate: None,
            requests: Arc::new(InFlightRequests::new()),
        }
    }

    /// Whether a refused caller takes an entry in the queue with a later step. Other objects have no such queue.
    pub(crate) fn queues_later(&self) -> bool {
        self.will_queue && self.target.spec.hands_off_remotely()
    }

    /// With what its owner takes its place in the line of a mutex if it is refused.
    pub(crate) fn queue_entry(&self) -> Option<QueueEntry> {
        let waiting = self.waiting.filter(|_| self.target.spec.hands_off_remotely())?;
        Some(QueueEntry {
            life: waiting.grace.clamp(1, self.lease.max(1)),
            block: self.block.max(1),
            pause: waiting.pause,
        })
    }
}

/// What some kinds want to know of a caller that goes on waiting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Waiting {
    /// How long it has waited, in milliseconds.
    pub(crate) waited: u64,
    /// How long what is kept for a caller that is not heard of is kept, in milliseconds: a place in line, or of a mutex the lock itself
    /// once it was passed on to the caller.
    pub(crate) grace: u64,
    /// The longest pause between two looks of a caller that is woken by no message, in milliseconds; else 0.
    pub(crate) pause: u64,
}

/// What an owner that waits in the line of a mutex is to get when the lock is passed on to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct QueueEntry {
    /// How long the lock is kept for it before it is heard of, in milliseconds.
    pub(crate) life: u64,
    /// How many tokens are to be set aside.
    pub(crate) block: u32,
    /// The longest pause between two polls, in milliseconds; 0 for an owner whose process is told by a message.
    pub(crate) pause: u64,
}

impl QueueEntry {
    /// What an entry of the line says.
    pub(crate) fn read(entry: &str) -> Option<(Owner, Self)> {
        let mut words = entry.splitn(4, ' ');
        let queue_entry = Self {
            life: words.next()?.parse().ok()?,
            block: words.next()?.parse().ok()?,
            pause: words.next()?.parse().ok()?,
        };
        Some((Owner::from_text(words.next()?), queue_entry))
    }

    /// How it is written in the line.
    pub(crate) fn entry(self, owner: &Owner) -> String {
        format!("{} {} {} {}", self.life, self.block, self.pause, owner.as_str())
    }
}

/// A waiter in the queue of a mutex looks again at least this often, in milliseconds: the lock may have been handed to a process that
/// never reacts.
pub(crate) const QUEUE_POLL_INTERVAL: u64 = 5_000;

/// Until when a name stays taken after its hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Cooldown {
    /// In milliseconds of the server's time.
    pub(crate) until: u64,
    /// No longer than this from the end of the hold, in milliseconds: more than that is a clock that stepped back.
    pub(crate) longest: u64,
}

/// Frees the object if this owner holds it, and removes the owner from any queue in which it waits. A mutex is handed to the next waiter
/// in its queue.
#[derive(Clone, Debug)]
pub(crate) struct Release {
    pub(crate) target: Arc<Target>,
    pub(crate) owner: Owner,
    /// The owner's entry in the queue of a mutex, if it may have one.
    pub(crate) queue_entry: Option<QueueEntry>,
    /// Keeps the name taken, by nobody, for some time after the hold.
    pub(crate) cooldown: Option<Cooldown>,
}

impl Release {
    /// The release of a hold that leaves neither a queue entry nor a taken name behind.
    pub(crate) fn new(target: &Arc<Target>, owner: &Owner) -> Self {
        Self {
            target: Arc::clone(target),
            owner: owner.clone(),
            queue_entry: None,
            cooldown: None,
        }
    }
}

/// Frees the object whoever holds it, and reports whether it was held.
#[derive(Clone, Debug)]
pub(crate) struct ForceRelease(pub(crate) Arc<Target>);

/// One hold to renew.
#[derive(Clone, Debug)]
pub(crate) struct Renew {
    pub(crate) target: Arc<Target>,
    pub(crate) owner: Owner,
    /// The life wanted from now on, in milliseconds; a longer remaining life is kept.
    pub(crate) lease: u64,
    /// The longest lease that this hold ever asked for: a longer remaining life is a clock step, and is cut to this.
    pub(crate) longest: u64,
    /// Whether the token record's life is to be refreshed too.
    pub(crate) refresh_token: bool,
    pub(crate) requests: Arc<InFlightRequests>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Acquired {
    /// Granted; the same owner asking again gets the same tokens.
    Granted { first_token: u64, block: u32 },
    /// All members were granted, each with a token of its own, in their order.
    GrantedAll { tokens: Box<[u64]> },
    /// Held by somebody else.
    Busy(Busy),
}

/// What a refused caller is told.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Busy {
    /// The present hold has so many more milliseconds; `None` if the key has no expiry.
    pub(crate) time_left: Option<u64>,
    /// Whoever goes on waiting must look again after so many milliseconds, whatever it hears; `None` where the time left
    /// says enough.
    pub(crate) retry_after: Option<u64>,
    /// Which member of several is held; 0 where there is but one thing to hold.
    pub(crate) member: usize,
}

impl Busy {
    pub(crate) const fn until(time_left: Option<u64>) -> Self {
        Self {
            time_left,
            retry_after: None,
            member: 0,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Renewed {
    /// Still held, for so many more milliseconds.
    Held,
    /// This owner does not hold it.
    Gone,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Released {
    /// Freed; so many subscribers heard of it.
    Freed { receivers: u64 },
    /// It rests, for so many more milliseconds; nobody was told.
    Cooldown { time_left: Option<u64> },
    /// This owner does not hold it.
    NotThere,
    /// This owner is in nobody's way any more, but whether it held it until now is not known. There is nothing of it, and an earlier
    /// copy of the release may have ended it with a reply that was lost; or some nodes of a quorum freed it, some had nothing of it,
    /// and the others, on which it depends, do not answer.
    Unclear,
}
