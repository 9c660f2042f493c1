//! Decides which replicas of one master must confirm a write. It does no I/O, and reads no clock.
//!
//! `WAIT` returns only a count, so the rule counts replicas, and does not tell them apart. With `replicas=N` it always
//! requires N. By default it requires all, and makes these exceptions:
//!
//! - After a `WAIT` has fallen short, the missing replicas are excused once the voters have heard from the master
//!   *since then*. A master that was just cut off has been heard from recently too, but never again.
//! - A replica that neither the master lists nor a sentinel shows as linked is excused without such a `WAIT`.
//! - Either excuse applies only while the voters are in touch with the master.
//! - A replica is required again once it confirms a write quickly.

use std::time::Duration;

use super::verdict::Verdict;
use crate::backend::redis::config::Confirmation;
use crate::base::clock::Moment;
use crate::engine::{Cause, StepError};
use crate::error::Refusal;

/// How long a census, a verdict or a shortfall describes the present.
const GOOD_FOR: Duration = Duration::from_secs(2);

/// The timeout of a `WAIT` that only checks whether a missing replica is back.
const BRIEF_WAIT: Duration = Duration::from_millis(200);

/// How long an excuse lasts without a write. The replica may have come back unnoticed, and be promoted.
///
/// It is longer than the renewal period of the default lease, so that a quiet holder pauses only once.
const EXCUSE_LAPSES_AFTER: Duration = Duration::from_secs(15);

/// How long a keeper works without confirmation after a refusal, before it tries again.
const REFUSAL_LAPSES_AFTER: Duration = Duration::from_secs(30);

const STRICT: &str = "with replicas=N in the URL, nothing is granted or renewed until the missing ones are back";
const NOT_VOUCHED_FOR: &str = "a replica is missing, and too few sentinels or masters of the cluster vouch for the \
    master, as during a failover, so nothing is granted or renewed; with replicas=0 in the URL, locks go on but a \
    failover can lose them";
const NOT_EXCUSED_YET: &str = "a slow or missing replica is excused only after a pause; with replicas=0 in the URL, \
    there is no pause but a failover can lose locks";

/// How many replicas a master has.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Census {
    /// The replicas that the master lists as online, which includes silent ones.
    pub(crate) listed: u32,
    /// The replicas that the voters know, dead or alive.
    pub(crate) known_to_voters: u32,
}

/// The arguments of a `WAIT`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Wait {
    pub(crate) replicas: u32,
    pub(crate) timeout: Duration,
}

/// Whether the writes that a `WAIT` covers have been waited for before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Writes {
    Overdue,
    New,
}

/// Whether the voters must be polled before the next `WAIT`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PollNeed {
    None,
    /// The verdict is about to expire. The `WAIT` need not wait for the next.
    Soon,
    Now,
}

/// A series of `WAIT`s that too few replicas have confirmed.
#[derive(Clone, Copy, Debug)]
struct Shortfall {
    since: Moment,
    latest: Moment,
    confirmed: u32,
}

/// What a keeper knows about the replicas of one master.
#[derive(Clone, Debug)]
pub(super) struct Rule {
    mode: Confirmation,
    full_wait: Duration,
    counted: Option<Moment>,
    listed: u32,
    /// All replicas. A write that this many have confirmed needs no voter.
    known: u32,
    /// The replicas that are not excused.
    required: u32,
    shortfall: Option<Shortfall>,
    /// The latest verdict, and when the voters were asked for it.
    verdict: Option<(Verdict, Moment)>,
    last_write: Moment,
    /// When an excused replica last had its chance to confirm.
    last_chance: Moment,
    /// When a server refused a command that the default mode needs. Nothing is confirmed while this is set.
    refused: Option<Moment>,
    /// Whether a replica has ever confirmed a write.
    has_worked: bool,
}

impl Rule {
    /// `full_wait` is how long the replicas have to confirm a new write.
    pub(super) const fn new(mode: Confirmation, full_wait: Duration) -> Self {
        Self {
            mode,
            full_wait,
            counted: None,
            listed: 0,
            known: mode.strict_count(),
            required: mode.strict_count(),
            shortfall: None,
            verdict: None,
            last_write: Moment::ZERO,
            last_chance: Moment::ZERO,
            refused: None,
            has_worked: false,
        }
    }

    pub(super) fn is_automatic(&self) -> bool {
        self.mode == Confirmation::Automatic && self.refused.is_none()
    }

    /// Whether writes need a confirmation, as far as is known.
    pub(super) const fn has_replicas(&self) -> bool {
        self.known > 0 && self.refused.is_none()
    }

    pub(super) fn needs_census(&self, now: Moment) -> bool {
        self.is_automatic() && self.counted.is_none_or(|counted| now.since(counted) >= GOOD_FOR)
    }

    /// Notes the replies to a census that was sent at `asked`.
    pub(super) fn note_census(&mut self, census: Census, asked: Moment) {
        if self.is_automatic() && self.counted <= Some(asked) {
            self.counted = Some(asked);
            self.listed = census.listed;
            self.set_known(census.listed.max(census.known_to_voters));
        }
    }

    /// Notes that there are at least this many replicas, which does not replace a census.
    pub(super) fn expect_replicas(&mut self, replicas: u32) {
        if self.is_automatic() {
            self.set_known(self.known.max(replicas));
        }
    }

    /// A new replica is required. One that is forgotten is taken to be one of the excused.
    fn set_known(&mut self, known: u32) {
        let added = known.saturating_sub(self.known);
        self.required = known.min(self.required + added);
        self.known = known;
    }

    /// Stops confirming for a while if `error` means that a command is not available, and returns whether it does.
    ///
    /// In the strict mode, a refusal stays an error. So does an unknown error once confirmation has worked, because a
    /// proxy may report a failing master in that way.
    pub(super) fn note_error(&mut self, error: &StepError, now: Moment) -> bool {
        let is_refusal = match error.cause {
            _ if self.mode != Confirmation::Automatic => false,
            Cause::Refused(Refusal::Other, _) => !self.has_worked,
            _ => !error.is_transient(),
        };
        if is_refusal {
            self.refused = Some(now);
        }
        is_refusal
    }

    /// Forgets an old refusal, because an operator may have allowed the command. Each step begins with this.
    pub(super) fn begin_step(&mut self, now: Moment) {
        if self
            .refused
            .take_if(|at| now.since(*at) >= REFUSAL_LAPSES_AFTER)
            .is_some()
        {
            self.counted = None;
        }
    }

    /// Forgets what an idle time has outdated. Each round begins with this.
    pub(super) fn begin_round(&mut self, now: Moment) {
        self.shortfall.take_if(|short| now.since(short.latest) >= GOOD_FOR);
        if now.since(self.last_write) >= EXCUSE_LAPSES_AFTER {
            self.required = self.known;
        }
        self.last_write = now;
    }

    pub(super) fn poll_need(&self, now: Moment) -> PollNeed {
        let is_complete = self.listed.min(self.required) == self.known;
        if is_complete || !self.is_automatic() {
            return PollNeed::None;
        }

        match self.verdict {
            Some((_, asked)) if now.since(asked) < GOOD_FOR / 2 => PollNeed::None,
            Some(_) if self.is_vouched_for(now) => PollNeed::Soon,
            _ => PollNeed::Now,
        }
    }

    /// Notes the verdict of a poll that began at `asked`, and excuses the replicas that it allows.
    pub(super) fn note_verdict(&mut self, verdict: Verdict, asked: Moment) {
        if self.verdict.is_some_and(|(_, later)| later > asked) {
            return;
        }
        self.verdict = Some((verdict, asked));
        if !verdict.is_in_touch {
            return;
        }

        self.required = self.required.min(self.listed.max(verdict.linked));

        let has_heard_since = |short: &mut Shortfall| verdict.heard.is_some_and(|age| short.since.plus(age) <= asked);
        if let Some(short) = self.shortfall.take_if(has_heard_since) {
            self.required = self.required.min(short.confirmed);
            self.last_chance = asked;
        }
    }

    fn is_vouched_for(&self, now: Moment) -> bool {
        self.verdict
            .is_some_and(|(verdict, asked)| verdict.is_in_touch && now.since(asked) < GOOD_FOR)
    }

    /// How many replicas must have a write for it to count.
    pub(super) fn wanted(&self, now: Moment) -> u32 {
        match (self.refused.is_some(), self.is_vouched_for(now)) {
            (true, _) => 0,
            (false, true) => self.required,
            (false, false) => self.known,
        }
    }

    /// The `WAIT` that lets a listed but excused replica come back, if one is due.
    pub(super) fn take_chance_to_return(&mut self, now: Moment) -> Option<Wait> {
        if self.wanted(now) >= self.listed || now.since(self.last_chance) < GOOD_FOR {
            return None;
        }

        self.last_chance = now;
        Some(Wait {
            replicas: self.listed,
            timeout: BRIEF_WAIT.min(self.full_wait),
        })
    }

    /// The `WAIT` that decides on these writes. It is brief only for old ones, which a distant replica has by now.
    pub(super) fn wait_for(&self, writes: Writes, now: Moment) -> Wait {
        let timeout = match (writes, self.shortfall) {
            (Writes::Overdue, Some(_)) => BRIEF_WAIT.min(self.full_wait),
            _ => self.full_wait,
        };
        Wait {
            replicas: self.wanted(now),
            timeout,
        }
    }

    /// Notes that this many replicas have confirmed a write. They are required from now on.
    pub(super) fn note_confirmed(&mut self, confirmed: u32, now: Moment) {
        self.has_worked |= confirmed > 0;
        self.required = self.required.max(confirmed).min(self.known);
        if confirmed >= self.wanted(now) {
            self.shortfall = None;
        }
    }

    /// Notes that a `WAIT` from [`wait_for`](Self::wait_for) has timed out.
    pub(super) fn note_shortfall(&mut self, confirmed: u32, now: Moment) {
        // If a further replica is missing, the master may have been cut off only now.
        let earlier = self.shortfall.filter(|earlier| earlier.confirmed <= confirmed);
        self.shortfall = Some(Shortfall {
            since: earlier.map_or(now, |earlier| earlier.since),
            latest: now,
            confirmed,
        });
    }

    pub(super) const fn has_shortfall(&self) -> bool {
        self.shortfall.is_some()
    }

    /// Why a write does not count yet.
    pub(super) fn unconfirmed(&self, now: Moment) -> Cause {
        let is_disowned = self
            .verdict
            .is_some_and(|(verdict, asked)| !verdict.is_in_touch && now.since(asked) < GOOD_FOR);
        let detail = match self.mode {
            Confirmation::Strict(_) => STRICT,
            _ if is_disowned => NOT_VOUCHED_FOR,
            _ => NOT_EXCUSED_YET,
        };

        Cause::Unconfirmed {
            confirmed: self.shortfall.map_or(0, |short| short.confirmed),
            wanted: self.wanted(now).max(1),
            detail,
        }
    }
}
