//! The keepers on which the trials run, and the results of a trial.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::{Either, join, select, try_join};
use tokio::time::sleep;

use crate::doctor::report::{Trial, Verdict};
use crate::error::{Error, NodeOutcome, Refusal};
use crate::keeper::{Keeper, KeeperBuilder, StoreUrl};

/// The detail of each trial that a missing command stopped. One finding names the command.
pub(super) const COMMAND_MISSING: &str = "a command is missing; see below";

/// How long a signal may follow the reply to its release.
pub(super) const SIGNAL_LIMIT: Duration = Duration::from_secs(2);

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The longest suffix that a trial adds to its prefix.
const MAX_SUFFIX_BYTES: usize = 24;

/// Where the trials run, and under which names.
pub(in crate::doctor) struct TrialPlan {
    pub(in crate::doctor) builder: KeeperBuilder,
    pub(in crate::doctor) url: StoreUrl,
    /// The start of all names, with a random part.
    pub(in crate::doctor) prefix: String,
}

impl TrialPlan {
    /// A name that no other client uses.
    pub(in crate::doctor) fn name(&self, trial: &str) -> String {
        format!("{}{}", self.prefix, trial.replace(' ', "-"))
    }

    pub(in crate::doctor) fn longest_name(&self) -> String {
        self.name(&"x".repeat(MAX_SUFFIX_BYTES))
    }

    /// The time limit of one call.
    pub(super) fn call_limit(&self) -> Duration {
        self.url.round_trip_limit
    }

    async fn connect(&self) -> Result<Keeper, Error> {
        let builder = self.builder.clone().record_process(false);
        builder
            .unreachable_after(self.call_limit())
            .connect(self.url.reveal())
            .await
    }
}

/// What Redis allows this user. On the other stores it is empty.
#[derive(Default)]
pub(in crate::doctor) struct Access {
    /// The commands that a master forbids or does not know, spelled as in an ACL rule.
    pub(in crate::doctor) missing: BTreeSet<String>,
    /// The objects that need one of them.
    pub(in crate::doctor) affected: Vec<&'static str>,
    pub(in crate::doctor) subscription_error: Option<Error>,
    /// The result of a ping on a connection with a subscription.
    pub(in crate::doctor) heartbeat: Option<Result<(), Error>>,
}

impl Access {
    pub(super) fn judged(&self, what: &'static str, result: TrialResult) -> Trial {
        let (verdict, detail) = match result {
            Ok(detail) => (Verdict::Works, detail),
            Err(shortfall) if shortfall.lacks_command && !self.missing.is_empty() => {
                (shortfall.verdict, COMMAND_MISSING.to_owned())
            }
            Err(shortfall) => (shortfall.verdict, shortfall.cause),
        };
        Trial { what, verdict, detail }
    }
}

/// Two keepers, which stand for two processes.
pub(super) struct Bench<'a> {
    pub(super) first: Keeper,
    pub(super) second: Keeper,
    pub(super) plan: TrialPlan,
    pub(super) access: &'a Access,
}

impl<'a> Bench<'a> {
    pub(super) async fn connect(plan: TrialPlan, access: &'a Access) -> Result<Self, Error> {
        let (first, second) = try_join(plan.connect(), plan.connect()).await?;
        join(
            warm_up(&first, plan.name("first")),
            warm_up(&second, plan.name("second")),
        )
        .await;
        Ok(Self {
            first,
            second,
            plan,
            access,
        })
    }
}

/// A keeper opens some connections at its first lock, which must not count as a slow trial. The trials report errors.
async fn warm_up(keeper: &Keeper, name: String) {
    if let Ok(guard) = keeper.mutex(name).try_lock().await {
        drop(guard.unlock().await);
    }
}

/// Names in different slots, enough to reach several shards behind one address.
pub(super) fn spread(name: &str) -> Vec<String> {
    (0..8).map(|number| format!("{name}-{number}")).collect()
}

/// What a trial observed if it worked.
pub(super) type TrialResult = Result<String, Shortfall>;

/// Any other verdict, with its cause.
pub(super) struct Shortfall {
    verdict: Verdict,
    cause: String,
    lacks_command: bool,
    /// Whether a hold was lost, which a stall of this machine can cause too.
    pub(super) is_loss: bool,
}

impl Shortfall {
    pub(super) fn new(verdict: Verdict, cause: impl Into<String>) -> Self {
        Self {
            verdict,
            cause: cause.into(),
            lacks_command: false,
            is_loss: false,
        }
    }

    /// The cause is `error`, after the words of `start`.
    pub(super) fn of(verdict: Verdict, start: &str, error: &Error) -> Self {
        Self {
            verdict,
            cause: format!("{start}{error}"),
            lacks_command: lacks_command(error),
            is_loss: matches!(error, Error::Lost(_)),
        }
    }
}

/// For the first call of a trial, where a missing permission is probably intended.
impl From<Error> for Shortfall {
    fn from(error: Error) -> Self {
        match error {
            Error::Unsupported { detail, .. } => Self::new(Verdict::Unsupported, detail),
            error if is_refused(&error, |refusal, _| refusal == Refusal::Permission) => {
                Self::of(Verdict::Forbidden, "", &error)
            }
            error => Self::of(Verdict::Fails, "", &error),
        }
    }
}

/// For the later calls of a trial.
pub(super) fn failed(doing: &'static str) -> impl Fn(Error) -> Shortfall {
    move |error| Shortfall::of(Verdict::Fails, &format!("{doing}: "), &error)
}

/// Whether Redis refused a command, rather than a key or a channel.
pub(in crate::doctor) fn lacks_command(error: &Error) -> bool {
    // The error of a release has its cause only as text. A script names the command that it may not run.
    if let Error::OutcomeUnknown { detail } = error {
        return detail.contains("no permissions to run") || detail.contains("unknown command");
    }
    is_refused(error, |refusal, detail| match refusal {
        Refusal::Permission => !detail.contains(" key") && !detail.contains(" channel"),
        Refusal::Unsupported => detail.contains("command"),
        _ => false,
    })
}

/// Whether the server, or a node of the quorum, replied with a refusal that `matches` accepts.
fn is_refused(error: &Error, matches: fn(Refusal, &str) -> bool) -> bool {
    let of_node =
        |(_, outcome): &_| matches!(outcome, NodeOutcome::Refused(refusal, detail) if matches(*refusal, detail));
    match error {
        Error::Refused { refusal, detail, .. } => matches(*refusal, detail),
        Error::NoQuorum { nodes, .. } => nodes.iter().any(of_node),
        _ => false,
    }
}

/// Sleeps in short steps, so that a stall of this machine counts as only one of them.
pub(super) async fn pass(time: Duration) {
    for _ in 0..time.as_millis() / POLL_INTERVAL.as_millis() {
        sleep(POLL_INTERVAL).await;
    }
}

/// Runs `work` until `limit` has [passed](pass).
pub(super) async fn within<T>(limit: Duration, work: impl Future<Output = T>) -> Option<T> {
    match select(pin!(work), pin!(pass(limit))).await {
        Either::Left((result, _)) => Some(result),
        Either::Right(_) => None,
    }
}
