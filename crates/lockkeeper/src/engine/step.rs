//! One atomic step: what is asked, and what is answered.

use std::sync::Arc;

use super::{Action, BarrierState, Cause, InFlightRequests, Inspection, ParticipantState, StepError, Target};
use crate::base::name::Name;
use crate::base::owner::Owner;

/// One atomic step.
#[derive(Clone, Debug)]
pub(crate) enum Step {
    Acquire(Acquire),
    /// Renews several holds. The replies are in the order of the entries.
    Renew(Vec<Renew>),
    Release(Release),
    ForceRelease(ForceRelease),
    Operate(Operation),
    Inspect(Inspect),
}

/// A step whose type says what the engine replies.
pub(crate) trait TypedStep: Into<Step> {
    type Reply;

    /// The typed reply; an error if the engine sent the reply to another step.
    fn reply(reply: Reply) -> Result<Self::Reply, StepError>;
}

macro_rules! typed_steps {
    ($($step:ident($typed:ty) => $reply:ident($replied:ty),)*) => {
        $(
            impl From<$typed> for Step {
                fn from(step: $typed) -> Self {
                    Self::$step(step)
                }
            }

            impl TypedStep for $typed {
                type Reply = $replied;

                fn reply(reply: Reply) -> Result<$replied, StepError> {
                    match reply {
                        Reply::$reply(reply) => Ok(reply),
                        other => Err(other.to_another_step()),
                    }
                }
            }
        )*
    };
}

typed_steps! {
    Acquire(Acquire) => Acquired(Acquired),
    Renew(Vec<Renew>) => Renewed(Vec<Result<Renewed, StepError>>),
    Release(Release) => Released(Released),
    ForceRelease(ForceRelease) => ForceReleased(bool),
    Operate(Operation) => Operated(Outcome),
    Inspect(Inspect) => Inspected(Inspection),
}

/// A step of any type.
impl TypedStep for Step {
    type Reply = Reply;

    fn reply(reply: Reply) -> Result<Reply, StepError> {
        Ok(reply)
    }
}

/// One renewal by itself.
impl From<Renew> for Step {
    fn from(renewal: Renew) -> Self {
        Self::Renew(vec![renewal])
    }
}

impl TypedStep for Renew {
    type Reply = Renewed;

    fn reply(reply: Reply) -> Result<Renewed, StepError> {
        match reply {
            Reply::Renewed(mut entries) if entries.len() == 1 => entries.remove(0),
            other => Err(other.to_another_step()),
        }
    }
}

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

/// How long the line of a mutex is remembered if nobody takes a place in it, in milliseconds: longer than a waiter goes without looking.
pub(crate) const QUEUE_TTL: u64 = 10 * 60 * 1000;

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

/// The mark of a name that rests, before the text of its last owner: no step of that owner finds itself there any more,
/// but for a repeat of the one that laid it to rest.
const COOLDOWN_PREFIX: &str = "lockkeeper_cooldown:";

/// The text in the place of an owner's while its name rests.
pub(crate) fn cooldown_marker(owner: &Owner) -> String {
    format!("{COOLDOWN_PREFIX}{}", owner.as_str())
}

/// What `show` calls the note that Redisson makes of an unlock, for a repeat. Old ones leave it behind, by the thousand.
pub(crate) const UNLOCK_LATCH: &str = "redisson_unlock_latch";

/// Whether a text is such a note: it tells nothing of any lock, and nobody holds it.
pub(crate) fn is_unlock_latch(name: &str, text: &str) -> bool {
    let rest = name.strip_prefix(UNLOCK_LATCH);
    matches!(text, "0" | "1") && rest.is_some_and(|rest| rest.starts_with(':'))
}

/// Whether the values of a hash that never ends are those of no mutex: that has one field, its owner, with a count.
pub(crate) fn is_data<'a>(mut values: impl Iterator<Item = &'a str>) -> bool {
    let is_count = |text: &str| !text.starts_with('0') && is_digits(text);
    !values.next().is_some_and(is_count) || values.next().is_some()
}

/// Whether a text is a number as semaphores and latches are kept.
pub(crate) fn is_number(text: &str) -> bool {
    is_digits(text.strip_prefix('-').unwrap_or(text))
}

/// Whether a text may be the name of an object, as records on the server have it.
pub(crate) fn is_name(text: &str) -> bool {
    let is_letter = |byte: u8| byte.is_ascii_lowercase();
    text.len() <= 32
        && text.bytes().next().is_some_and(is_letter)
        && text.bytes().all(|byte| is_letter(byte) || byte == b' ')
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Whether the text of a holder is that of a name at rest.
pub(crate) fn is_cooldown_marker(text: &str) -> bool {
    text.starts_with(COOLDOWN_PREFIX)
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

/// Reports what the server knows about a name, of whatever kind it is.
#[derive(Clone, Debug)]
pub(crate) struct Inspect(pub(crate) Name);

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

/// What an object does beside being held. An operation that changes something carries a mark, under which its answer is
/// kept: the same mark again changes nothing and gets the same answer.
#[derive(Clone, Debug)]
pub(crate) struct Operation {
    pub(crate) target: Arc<Target>,
    pub(crate) action: Action,
    pub(crate) mark: Owner,
    pub(crate) requests: Arc<InFlightRequests>,
}

impl Operation {
    pub(crate) fn new(target: &Arc<Target>, action: Action, mark: &Owner) -> Self {
        Self {
            target: Arc::clone(target),
            action,
            mark: mark.clone(),
            requests: Arc::new(InFlightRequests::new()),
        }
    }
}

/// What who waits for a latch is told beside its count: it was opened.
pub(crate) const LATCH_OPENED: i64 = 0;

/// It was removed.
pub(crate) const LATCH_REMOVED: i64 = -1;

/// It is gone, and no step of ours ended it.
pub(crate) const LATCH_GONE: i64 = -2;

/// How long it is remembered how a latch ended, in milliseconds: longer than a waiter goes without looking.
pub(crate) const LATCH_END_TTL: u64 = 10 * 60 * 1000;

/// How long it is remembered what a number is, a semaphore or a latch, in milliseconds, from when it was last set, added to or counted
/// down.
pub(crate) const NUMBER_RECORD_TTL: u64 = 24 * 60 * 60 * 1000;

/// The end of a permit that never ends, as Java writes it.
pub(crate) const NEVER: i64 = 922_337_203_685_477;

/// How long the answer to an operation is kept, in milliseconds: longer than any copy of it may come late.
pub(crate) const IDEMPOTENCY_TTL: u64 = 60_000;

/// The reply to a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    Acquired(Acquired),
    /// One result an entry: a failed part of a batch says nothing of the others.
    Renewed(Vec<Result<Renewed, StepError>>),
    Released(Released),
    /// Whether the object was held.
    ForceReleased(bool),
    Operated(Outcome),
    Inspected(Inspection),
}

impl Reply {
    fn to_another_step(&self) -> StepError {
        StepError::possible(Cause::Unreachable(format!(
            "the reply belongs to another step: {self:?}"
        )))
    }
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

/// The answer to an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Number(i64),
    /// What who waits for a latch is told: the count or how it ended, and how many milliseconds it has left, if it is there and ends.
    Latch {
        count: i64,
        time_left: Option<u64>,
    },
    /// What a party of a barrier is told.
    ParticipantState(ParticipantState),
    Barrier(BarrierState),
    Permits {
        available: i64,
        acquired: i64,
    },
}

impl Outcome {
    /// What a participant of a barrier is told.
    pub(crate) const fn standing(&self) -> ParticipantState {
        match self {
            Self::ParticipantState(standing) => *standing,
            _ => ParticipantState::Left,
        }
    }

    /// The number that most actions answer with.
    pub(crate) const fn number(&self) -> i64 {
        match self {
            Self::Number(number) | Self::Latch { count: number, .. } => *number,
            Self::ParticipantState(_) | Self::Barrier(_) => 0,
            Self::Permits { available, .. } => *available,
        }
    }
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
