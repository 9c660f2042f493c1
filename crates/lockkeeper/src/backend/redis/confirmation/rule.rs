//! Decides how many replicas of one master must confirm a write, and what a round does next. It does no I/O, and reads
//! no clock.
//!
//! `WAIT` returns only a count, so the rule counts replicas. With `replicas=N` it always requires N. By default it
//! requires all, apart from an [`Excuse`]:
//!
//! - It arises when a `WAIT` has fallen short, and the [evidence](super::evidence) allows it.
//! - It applies only while the voters vouch for the master.
//! - It ends when the replica confirms a write quickly, or when the keeper has been idle.

use std::time::Duration;

use super::census::Census;
use super::evidence::{Evidence, Shortfall};
use super::verdict::{Objection, Verdict};
use crate::backend::redis::config::Confirmation;
use crate::base::clock::Moment;
use crate::engine::{Cause, StepError};
use crate::error::Refusal;

/// How long a census, a verdict or a shortfall describes the present.
const GOOD_FOR: Duration = Duration::from_secs(2);

/// The timeout of a `WAIT` within which healthy replicas confirm.
const BRIEF_WAIT: Duration = Duration::from_millis(200);

/// How long an excuse lasts without a write. The replica may have come back unnoticed, and be promoted.
///
/// It is longer than the renewal period of the default lease, so that a quiet holder pauses only once.
const EXCUSE_LAPSES_AFTER: Duration = Duration::from_secs(15);

/// How long a keeper works without confirmation after a refusal, before it tries again.
const REFUSAL_LAPSES_AFTER: Duration = Duration::from_secs(30);

/// The arguments of a `WAIT`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Wait {
    pub(crate) replicas: u32,
    pub(crate) timeout: Duration,
}

/// The reply to a `WAIT`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WaitReply {
    pub(crate) wait: Wait,
    pub(crate) confirmed: u32,
    pub(crate) sent: Moment,
    pub(crate) received: Moment,
}

/// What a round has done last. It only moves down this list, and skips what it does not need.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    Begun,
    Counted,
    /// The round has replaced outdated evidence.
    Refreshed,
    /// The round has given the excused replicas a chance to come back.
    OfferedReturn,
    WaitedBriefly,
    InquiredOnce,
    WaitedFully,
    InquiredTwice,
}

/// What a round does next, and the stage that it then has reached.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Next {
    Census(Stage),
    Inquiry(Stage),
    /// An inquiry for later rounds, for which this one does not wait.
    BackgroundInquiry(Stage),
    Wait(Wait, Stage),
    Confirmed,
    Unconfirmed(Cause),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    /// The URL has set the number of replicas.
    Fixed,
    Automatic,
    /// The master has refused a command that the automatic mode needs, so nothing is confirmed for a while.
    Suspended {
        since: Moment,
    },
}

/// The result of the latest `WAIT`.
#[derive(Clone, Copy, Debug)]
enum Progress {
    Confirmed {
        at: Moment,
    },
    /// Since then a batch has been late. Its callers may have left or written nothing, so that is no evidence.
    Doubtful {
        confirmed_at: Moment,
    },
    Short(Shortfall),
}

#[derive(Clone, Copy, Debug)]
struct ReplicaCount {
    /// The replicas that `WAIT` can count.
    online: u32,
    /// All replicas. A write that this many have confirmed needs no voter.
    known: u32,
    known_to_voters: u32,
    /// When the latest census was sent.
    counted: Option<Moment>,
}

/// Lets fewer than all replicas confirm.
#[derive(Clone, Copy, Debug)]
struct Excuse {
    required: u32,
    last_used: Moment,
    /// When the excused replicas last had their chance to come back.
    last_chance: Moment,
}

/// What a keeper knows about the replicas of one master.
#[derive(Clone, Debug)]
pub(crate) struct Rule {
    mode: Mode,
    full_wait: Duration,
    replicas: ReplicaCount,
    progress: Progress,
    excuse: Option<Excuse>,
    evidence: Option<Evidence>,
    /// Whether a replica has ever confirmed a write.
    has_worked: bool,
}

impl Rule {
    /// `full_wait` is how long a round waits for replicas that have missed the brief `WAIT`.
    pub(super) const fn new(confirmation: Confirmation, full_wait: Duration) -> Self {
        Self {
            mode: match confirmation {
                Confirmation::Automatic => Mode::Automatic,
                Confirmation::Strict(_) | Confirmation::Off => Mode::Fixed,
            },
            full_wait,
            replicas: ReplicaCount {
                online: confirmation.strict_count(),
                known: confirmation.strict_count(),
                known_to_voters: 0,
                counted: None,
            },
            progress: Progress::Confirmed { at: Moment::ZERO },
            excuse: None,
            evidence: None,
            has_worked: false,
        }
    }

    /// Says what a round does next. `confirmed` replicas have its writes so far.
    pub(super) fn next(&mut self, stage: Stage, confirmed: u32, now: Moment) -> Next {
        if stage == Stage::Begun {
            self.use_excuse(now);
            if self.needs_census(now) {
                return Next::Census(Stage::Counted);
            }
        }

        self.apply_evidence(now);
        if stage < Stage::Refreshed
            && let Some(inquiry) = self.refresh(now)
        {
            return inquiry;
        }
        if stage < Stage::OfferedReturn
            && let Some(chance) = self.take_chance_to_return(now)
        {
            return Next::Wait(chance, Stage::OfferedReturn);
        }

        let wanted = self.wanted(now);
        let full = Wait {
            replicas: wanted,
            timeout: self.full_wait,
        };
        match stage {
            _ if confirmed >= wanted => Next::Confirmed,
            // A series of brief ones could never confirm a distant replica while new writes keep coming.
            _ if stage < Stage::WaitedBriefly && self.shortfall(now).is_none() => {
                Next::Wait(self.brief_wait(wanted.min(self.replicas.online)), Stage::WaitedBriefly)
            }
            Stage::WaitedBriefly if self.is_automatic() => Next::Inquiry(Stage::InquiredOnce),
            _ if stage < Stage::WaitedFully => Next::Wait(full, Stage::WaitedFully),
            Stage::WaitedFully if self.is_automatic() => Next::Inquiry(Stage::InquiredTwice),
            _ => Next::Unconfirmed(self.unconfirmed(now)),
        }
    }

    /// The `WAIT` to send together with a step. `None` unless all replicas are expected to confirm at once.
    pub(crate) fn wait_to_pipeline(&self) -> Option<Wait> {
        let ReplicaCount { online, known, .. } = self.replicas;
        let is_healthy = matches!(self.progress, Progress::Confirmed { .. }) && self.excuse.is_none();
        (is_healthy && self.has_replicas() && online >= known).then(|| self.brief_wait(known))
    }

    fn brief_wait(&self, replicas: u32) -> Wait {
        Wait {
            replicas,
            timeout: BRIEF_WAIT.min(self.full_wait),
        }
    }

    pub(super) fn is_automatic(&self) -> bool {
        self.mode == Mode::Automatic
    }

    /// How many replicas the master has listed last.
    pub(crate) const fn online(&self) -> u32 {
        self.replicas.online
    }

    pub(super) const fn has_excuse(&self) -> bool {
        self.excuse.is_some()
    }

    /// Whether writes need a confirmation, as far as is known.
    pub(crate) const fn has_replicas(&self) -> bool {
        self.replicas.known > 0 && !matches!(self.mode, Mode::Suspended { .. })
    }

    /// How many replicas must have a write for it to count.
    pub(super) fn wanted(&self, now: Moment) -> u32 {
        match self.excuse {
            _ if !self.has_replicas() => 0,
            Some(excuse) if self.is_vouched_for(now) => excuse.required,
            _ => self.replicas.known,
        }
    }

    // Counting.

    pub(super) fn needs_census(&self, now: Moment) -> bool {
        self.is_automatic() && (self.replicas.counted).is_none_or(|counted| now.since(counted) >= GOOD_FOR)
    }

    /// Notes the replies to a census that was sent at `asked`.
    ///
    /// It forgets only replicas that are excused, or that the voters have forgotten. Otherwise a tool that the master
    /// lists, and the voters do not know, could confirm in place of a replica that was cut off.
    pub(crate) fn note_census(&mut self, census: &Census, asked: Moment) {
        let before = self.replicas;
        if !self.is_automatic() || before.counted > Some(asked) {
            return;
        }

        let known_to_voters = census.known_to_voters.unwrap_or(before.known_to_voters);
        let forgotten_by_voters = before.known_to_voters.saturating_sub(known_to_voters);
        let remembered = before.known.saturating_sub(forgotten_by_voters);
        let remembered = self.excuse.map_or(remembered, |excuse| excuse.required.min(remembered));

        self.replicas.online = census.online();
        self.replicas.known_to_voters = known_to_voters;
        self.replicas.counted = Some(asked);
        self.set_known(census.online().max(known_to_voters).max(remembered));
    }

    /// Notes that there are at least this many replicas, which does not replace a census.
    pub(crate) fn expect_replicas(&mut self, replicas: u32) {
        if self.is_automatic() {
            self.set_known(self.replicas.known.max(replicas));
        }
    }

    /// A new replica is required.
    fn set_known(&mut self, known: u32) {
        let added = known.saturating_sub(self.replicas.known);
        self.replicas.known = known;
        if let Some(excuse) = self.excuse {
            self.require(excuse.required + added);
        }
    }

    // Waiting.

    /// Notes the reply to a `WAIT` behind a write. The replicas that have confirmed are required from now on.
    pub(super) fn note_wait(&mut self, reply: WaitReply) {
        let confirmed = reply.confirmed;
        self.has_worked |= confirmed > 0;
        self.require(confirmed);
        if confirmed >= self.wanted(reply.received) {
            self.progress = Progress::Confirmed { at: reply.received };
            return;
        }

        let has_timed_out = confirmed < reply.wait.replicas;
        let blocked = if has_timed_out {
            // Dragonfly can reply at once.
            reply.wait.timeout.min(reply.received.since(reply.sent))
        } else {
            Duration::ZERO
        };
        let mut shortfall = Shortfall {
            since: reply.received.minus(blocked),
            until: reply.sent.plus(blocked),
            confirmed,
        };
        match (self.progress, self.shortfall(reply.sent)) {
            // Another connection may have had a later write confirmed before this reply was noted.
            (Progress::Confirmed { at } | Progress::Doubtful { confirmed_at: at }, _) => {
                shortfall.since = shortfall.since.max(at);
            }
            // If a further replica is missing, the master may have been cut off only now.
            (_, Some(earlier)) if earlier.confirmed <= confirmed => {
                shortfall.since = earlier.since;
                shortfall.until = shortfall.until.max(earlier.until);
            }
            _ => {}
        }
        self.progress = Progress::Short(shortfall);
    }

    /// Stops pipelining until a round has confirmed a write.
    pub(crate) const fn note_late_batch(&mut self) {
        if let Progress::Confirmed { at } = self.progress {
            self.progress = Progress::Doubtful { confirmed_at: at };
        }
    }

    pub(super) fn shortfall(&self, now: Moment) -> Option<Shortfall> {
        match self.progress {
            Progress::Short(shortfall) if now.since(shortfall.until) < GOOD_FOR => Some(shortfall),
            _ => None,
        }
    }

    /// Why a write does not count yet.
    pub(super) fn unconfirmed(&self, now: Moment) -> Cause {
        let detail = match self.verdict(now) {
            _ if self.mode == Mode::Fixed => {
                "with replicas=N in the URL, nothing is granted or renewed until the missing ones are back".to_owned()
            }
            Some(Verdict::Against(objection)) => format!(
                "a replica is missing, and {}, so nothing is granted or renewed; with replicas=0 in the URL, locks go \
                 on but a failover can lose them",
                explain(*objection)
            ),
            _ => "a slow or missing replica is excused only after a pause; with replicas=0 in the URL, there is no \
                  pause but a failover can lose locks"
                .to_owned(),
        };

        Cause::Unconfirmed {
            confirmed: self.shortfall(now).map_or(0, |shortfall| shortfall.confirmed),
            wanted: self.wanted(now).max(1),
            detail,
        }
    }

    // Excusing.

    pub(super) fn note_evidence(&mut self, evidence: Evidence) {
        self.note_census(&evidence.census, evidence.asked);
        if (self.evidence.as_ref()).is_none_or(|earlier| earlier.asked <= evidence.asked) {
            self.evidence = Some(evidence);
        }
    }

    fn verdict(&self, now: Moment) -> Option<&Verdict> {
        let evidence = self.evidence.as_ref()?;
        let is_current = evidence.verdict == Verdict::NoVoters || now.since(evidence.asked) < GOOD_FOR;
        is_current.then_some(&evidence.verdict)
    }

    fn is_vouched_for(&self, now: Moment) -> bool {
        matches!(self.verdict(now), Some(Verdict::Vouched { .. } | Verdict::NoVoters))
    }

    /// The inquiry that an excuse or a shortfall needs before the next `WAIT`.
    fn refresh(&self, now: Moment) -> Option<Next> {
        let asked = self.evidence.as_ref().map_or(Moment::ZERO, |evidence| evidence.asked);
        let is_unexplained = self.shortfall(now).is_some_and(|shortfall| asked < shortfall.since);
        let is_ageing = self.excuse.is_some() && now.since(asked) >= GOOD_FOR / 2;

        if !self.is_automatic() || !(is_unexplained || is_ageing) {
            None
        } else if is_unexplained || now.since(asked) >= GOOD_FOR || !self.is_vouched_for(now) {
            Some(Next::Inquiry(Stage::Refreshed))
        } else {
            Some(Next::BackgroundInquiry(Stage::Refreshed))
        }
    }

    /// During a shortfall, excuses the replicas that the evidence allows. If those were all, the shortfall ends.
    fn apply_evidence(&mut self, now: Moment) {
        let Some(shortfall) = self.shortfall(now) else { return };

        if self.is_vouched_for(now)
            && let Some(required) = self.evidence.as_ref().and_then(|all| all.required(&shortfall))
            && required < self.wanted(now)
        {
            self.excuse = Some(Excuse {
                required,
                last_used: now,
                last_chance: now,
            });
        }
        if shortfall.confirmed >= self.wanted(now) {
            self.progress = Progress::Confirmed { at: now };
        }
    }

    /// Lets an excuse require at least this many replicas, which ends it if those are all.
    fn require(&mut self, replicas: u32) {
        self.excuse.take_if(|excuse| {
            excuse.required = excuse.required.max(replicas);
            excuse.required >= self.replicas.known
        });
    }

    fn use_excuse(&mut self, now: Moment) {
        (self.excuse).take_if(|excuse| now.since(excuse.last_used) >= EXCUSE_LAPSES_AFTER);
        if let Some(excuse) = &mut self.excuse {
            excuse.last_used = now;
        }
    }

    /// The `WAIT` that lets an excused replica come back, if one is due. A silent replica would only delay the locks.
    fn take_chance_to_return(&mut self, now: Moment) -> Option<Wait> {
        let chance = self.brief_wait(self.evidence.as_ref()?.responsive());
        let wanted = self.wanted(now);
        let excuse = self.excuse.as_mut()?;
        if wanted >= chance.replicas || now.since(excuse.last_chance) < GOOD_FOR {
            return None;
        }

        excuse.last_chance = now;
        Some(chance)
    }

    // Refusals of the master.

    /// Stops confirming for a while if `error` means that a command is not available, and returns whether it does.
    ///
    /// In the strict mode, a refusal stays an error. So does an unknown error once confirmation has worked, because a
    /// proxy may report a failing master in that way.
    pub(super) fn note_error(&mut self, error: &StepError, now: Moment) -> bool {
        let is_refusal = match error.cause {
            _ if self.mode == Mode::Fixed => false,
            Cause::Refused(Refusal::Other, _) => !self.has_worked,
            _ => !error.is_transient(),
        };
        if is_refusal {
            self.mode = Mode::Suspended { since: now };
            self.excuse = None;
        }
        is_refusal
    }

    /// Forgets an old refusal, because an operator may have allowed the command. Each step begins with this.
    pub(super) fn begin_step(&mut self, now: Moment) {
        if matches!(self.mode, Mode::Suspended { since } if now.since(since) >= REFUSAL_LAPSES_AFTER) {
            self.mode = Mode::Automatic;
            self.replicas.counted = None;
        }
    }
}

fn explain(objection: Objection) -> String {
    match objection {
        Objection::OutOfTouch => {
            "too few sentinels or masters of the cluster vouch for the master, as during a failover".to_owned()
        }
        Objection::DeadPeers => "too few sentinels vouch for the master, because most of those that they remember are \
            silent (if these are gone for good, see SENTINEL RESET under \"Replacing sentinels or members\" in the \
            guide)"
            .to_owned(),
        Objection::Refused(question) => {
            format!("it cannot be excused while {question} is refused (`lockkeeper doctor` names the permissions)")
        }
    }
}
