use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::cleanup::{Revocation, lease_over};
use super::core::Core;
use super::hold::{Grant, Hold};
use super::request::{Budget, HoldSpec, Request};
use super::retry::ask_until;
use super::waiting::sleep_until;
use crate::base::clock::Moment;
use crate::base::lease::whole_milliseconds;
use crate::base::owner::Owner;
use crate::engine::{
    Acquire, Acquired, Answer, Busy, Cause, InFlightRequests, Lane, NO_REPLY_AFTER, OwnerIds, QUEUE_POLL_INTERVAL,
    Release, RemoteGrant, StepError, Target, Waiting,
};
use crate::error::Refusal;

/// The time that the first renewal of a handed-off lock may take, with the pause before it.
const FIRST_RENEWAL: Duration = Duration::from_millis(100);

/// Tokens follow the server's time. Many short turns with blocks of tokens may bring them ahead of it, by microseconds each; so a token that is
/// farther ahead than this is not believed before the server has confirmed it.
const FARTHEST_TOKEN: u64 = 60 * 60 * 1_000_000;

/// The time that one poll may take.
const POLL_TIME: Duration = Duration::from_millis(100);

/// One attempt to get a lock: one owner text, as many copies as its window allows.
#[derive(Debug)]
pub(crate) struct Attempt {
    pub(crate) owner: Owner,
    pub(crate) requests: Arc<InFlightRequests>,
    target: Arc<Target>,
    /// The hold in whose place this one is to be, if there is one.
    from: Option<Owner>,
    spec: HoldSpec,
    block: u32,
    /// When its caller began to wait, if it goes on waiting when it is refused.
    waits_since: Option<Moment>,
    /// The longest pause between two looks, if no message wakes its caller.
    pause: Duration,
    will_queue: bool,
    /// The time for which local turns go on under a fixed lease.
    turns: Duration,
    asked: u64,
    /// The server's time in microseconds at the last answer.
    server_time: AtomicU64,
}

/// How an attempt ended.
#[derive(Debug)]
pub(crate) enum Outcome {
    Granted(Grant),
    /// Held by somebody else.
    Busy(Busy),
    Failed(StepError),
}

impl Attempt {
    /// The owner text is made here, before the first byte is sent.
    pub(crate) fn new(core: &Core, target: &Arc<Target>, request: &Request, block: u32) -> Self {
        let terms = request.spec.terms;
        // Guards that take turns under a fixed lease shall each have all of it, without asking again. What the clocks may
        // run apart in that time comes on top, so that it is not the last guard's.
        let turns = if block > 1 && !terms.lease.is_renewed() {
            core.settings.turn.time
        } else {
            Duration::ZERO
        };
        let owner = core.owners.next();
        Self {
            owner: match target.spec.owner_ids {
                OwnerIds::Plain => owner,
                OwnerIds::Writer => owner.writing(),
                OwnerIds::Permits => core.owners.next_permits(request.spec.permits),
            },
            requests: Arc::new(InFlightRequests::new()),
            target: Arc::clone(target),
            from: None,
            spec: request.spec.clone(),
            block,
            waits_since: None,
            pause: Duration::ZERO,
            will_queue: request.budget != Budget::Try,
            turns,
            asked: terms
                .milliseconds
                .saturating_add(whole_milliseconds(turns.saturating_add(turns / 99))),
            server_time: AtomicU64::new(0),
        }
    }

    /// The attempt to have one side of a read-write lock in the place of a hold on the other, with its terms.
    pub(crate) fn converting(target: &Arc<Target>, from: &Hold, now: Moment) -> Self {
        Self {
            owner: match target.spec.owner_ids {
                OwnerIds::Writer => from.owner.writing(),
                _ => from.owner.reading(),
            },
            requests: Arc::new(InFlightRequests::new()),
            target: Arc::clone(target),
            from: Some(from.owner.clone()),
            spec: HoldSpec {
                longest: (from.longest_until < Moment::FAR).then(|| from.longest_until.since(now)),
                ..from.spec.clone()
            },
            block: 1,
            waits_since: None,
            pause: Duration::ZERO,
            will_queue: false,
            turns: Duration::ZERO,
            asked: from.spec.terms.milliseconds,
            server_time: AtomicU64::new(0),
        }
    }

    /// The same for a caller that goes on waiting if it is refused.
    pub(crate) const fn waiting_since(mut self, since: Moment) -> Self {
        self.waits_since = Some(since);
        self
    }

    /// The same for a caller that looks again by itself, after pauses of at most `pause`, since no message reaches it.
    pub(crate) const fn polling(mut self, pause: Duration) -> Self {
        self.pause = pause;
        self
    }

    /// Begins another round under the same owner text: the answers of earlier rounds were final.
    pub(crate) fn begin_round(&self) {
        self.requests.forget_answered();
    }

    fn wish(&self, core: &Core) -> Acquire {
        Acquire {
            target: Arc::clone(&self.target),
            owner: self.owner.clone(),
            from: self.from.clone(),
            lease: self.asked,
            block: self.block,
            permits: self.spec.permits,
            waiting: self.waits_since.map(|since| self.waiting(core, since)),
            will_queue: self.will_queue,
            candidate: self.spec.candidate.clone(),
            requests: Arc::clone(&self.requests),
        }
    }

    fn waiting(&self, core: &Core, since: Moment) -> Waiting {
        let grace = if !self.target.spec.hands_off_remotely() {
            core.settings.fair_grace
        } else if self.pause > Duration::ZERO {
            // The lock is kept for it until the poll after the next.
            self.pause * 2 + POLL_TIME
        } else {
            self.handed_off_life()
        };
        Waiting {
            waited: whole_milliseconds(core.clock_now().since(since)),
            grace: whole_milliseconds(grace),
            pause: whole_milliseconds(self.pause),
        }
    }

    /// How long a lock lives that is handed to this owner, until the first renewal. A holder that stands still for a third of its lease right
    /// then must not lose it, so what is kept back of any lease, and the time for that renewal, come on top. An owner that never
    /// reacts costs others no more than this.
    fn handed_off_life(&self) -> Duration {
        let terms = &self.spec.terms;
        let lease = terms.lease.duration();
        lease / 3 + terms.reserved + FIRST_RENEWAL
    }

    /// Whether it is what a caller wants, with at least so many tokens.
    pub(crate) fn suits(&self, request: &Request, block: u32, pause: Duration) -> bool {
        self.spec == request.spec && self.block >= block && self.pause == pause
    }

    /// Sends copies until one is answered, something final happens, or `until` has come. At least one copy is sent.
    pub(crate) async fn run(&self, core: &Core, lane: Lane, until: Moment) -> Outcome {
        if lane == Lane::Foreground {
            // What this process gave up before is free for this attempt, although it was sent on another connection.
            tokio::select! {
                biased;
                () = core.releases.settled(&self.target) => {}
                () = sleep_until(core, until) => {}
            }
        }
        // A grant is useless once its lease has expired, but a refusal is not.
        let until = until.min(core.clock_now().plus(self.spec.terms.trusted().max(NO_REPLY_AFTER)));
        // A replica that returns counts after a second or two. Callers that wait try again later, the others get the error now.
        let is_final = |error: &StepError| matches!(error.cause, Cause::Refused(Refusal::Durability, _));
        let Answer {
            reply,
            sent,
            server_time,
        } = match ask_until(core, lane, &self.target.name, until, is_final, || self.wish(core)).await {
            Ok(answer) => answer,
            Err(error) => return Outcome::Failed(error),
        };
        self.server_time.store(server_time, Ordering::Release);
        match reply {
            Acquired::Granted { first_token, block } => Outcome::Granted(Grant {
                late_queue_entry: if self.is_open() {
                    self.wish(core).queue_entry()
                } else {
                    None
                },
                ..self.grant(sent, server_time, first_token, block, Box::default())
            }),
            Acquired::GrantedAll { tokens } => Outcome::Granted(self.grant(sent, server_time, 0, 1, tokens)),
            Acquired::Busy(busy) => Outcome::Busy(busy),
        }
    }

    fn grant(&self, sent: Moment, server_time: u64, first_token: u64, block: u32, member_tokens: Box<[u64]>) -> Grant {
        Grant {
            target: Arc::clone(&self.target),
            owner: self.owner.clone(),
            requests: Arc::clone(&self.requests),
            spec: self.spec.clone(),
            asked: self.asked,
            trusted: self.spec.terms.trusted().saturating_add(self.turns),
            first_token,
            block,
            member_tokens,
            // Which copy was granted cannot be told: the oldest is the safe one.
            granted: self.requests.first_sent().unwrap_or(sent),
            // The answer may be that to a repeat; the token is the grant's own, but may be ahead of the time.
            server_time: match first_token {
                0 => server_time,
                token => token.min(server_time),
            },
            late_queue_entry: None,
        }
    }

    /// The grant of a hand-off message that came at `now`; `None` if the server must confirm it: it gives the same owner the whole lease.
    pub(crate) fn handed_off(&self, told: RemoteGrant, now: Moment) -> Option<Grant> {
        // The caller counts on all of a fixed lease.
        if !self.spec.terms.lease.is_renewed() {
            return None;
        }
        let (ends, asked) = (told.ends * 1_000, self.server_time.load(Ordering::Acquire));
        let granted_at = ends.saturating_sub(u64::try_from(told.life.as_micros()).ok()?);
        // The server says nothing else to a message that was made up.
        if told.first_token < granted_at || told.first_token > granted_at + FARTHEST_TOKEN || told.block > self.block {
            return None;
        }
        if granted_at + 1_000 <= asked {
            // It came late: since then this owner was told that somebody else has it. The message tells whole milliseconds.
            return None;
        }
        // When the last request left, the server's clock may have shown already what its answer told; and it may be faster than ours.
        let left = Duration::from_micros(ends.checked_sub(asked)?);
        let ends = self.requests.first_sent()?.plus(left - left / 100);
        // The message may have been on its way for long, or the server's clock been set.
        let deadline = ends.min(now.plus(told.life - told.life / 100));
        let trusted = deadline
            .since(now)
            .checked_sub(self.spec.terms.effective_margin() + Duration::from_millis(2))?;
        if trusted < told.life / 4 {
            return None;
        }
        Some(Grant {
            trusted,
            granted: now,
            ..self.grant(now, granted_at, told.first_token, told.block, Box::default())
        })
    }

    /// Whether a copy may still take effect although the attempt is over, or took effect and does not count.
    pub(crate) fn is_open(&self) -> bool {
        self.requests.is_open()
    }

    /// Whether the server may have something of it that is to be given up with it.
    pub(crate) fn is_to_revoke(&self) -> bool {
        self.has_entry() || self.is_open()
    }

    /// How often its caller looks again while it has an entry in the queue, in milliseconds: the lock may have been handed to somebody who never
    /// reacts.
    pub(crate) fn retry_after(&self) -> u64 {
        whole_milliseconds(self.handed_off_life()).min(QUEUE_POLL_INTERVAL)
    }

    /// Whether it may have an entry in the server's queue.
    pub(crate) fn has_entry(&self) -> bool {
        let spec = self.target.spec;
        self.waits_since.is_some() && (spec.keeps_entries() || spec.hands_off_remotely())
    }

    /// What is to be done so that nothing comes of it any more.
    pub(crate) fn closing(&self, core: &Core) -> Revocation {
        Revocation {
            release: Release {
                queue_entry: self.wish(core).queue_entry(),
                ..Release::new(&self.target, &self.owner)
            },
            requests: Arc::clone(&self.requests),
            lease_over: lease_over(core, self.asked),
            may_have_ended: false,
        }
    }
}
