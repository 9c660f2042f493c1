//! The keepers on which the trials run, and the results of a trial.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, try_join};
use tokio::time::{Instant, sleep};

use crate::base::lease::Lease;
use crate::engine::diagnosis::{Trial, Verdict};
use crate::engine::trial_log::TrialLog;
use crate::error::{Error, NodeOutcome, Refusal};
use crate::keeper::{Keeper, KeeperBuilder};

/// The time limit of one call.
pub(super) const CALL_LIMIT: Duration = Duration::from_secs(4);

/// Short, so that the first renewal is soon.
pub(super) const LEASE: Lease = Lease::renewed(Duration::from_secs(5));

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Two keepers, which stand for two processes.
pub(super) struct Bench {
    pub(super) first: Keeper,
    pub(super) second: Keeper,
    pub(super) log: Arc<TrialLog>,
    prefix: String,
}

impl Bench {
    pub(super) async fn connect(
        builder: KeeperBuilder,
        url: &str,
        prefix: String,
        marker: String,
    ) -> Result<Self, Error> {
        let log = Arc::new(TrialLog::new(marker));
        let mut builder = builder.record_process(false).unreachable_after(CALL_LIMIT);
        builder.trial = Some(Arc::clone(&log));
        let (first, second) = try_join(builder.clone().connect(url), builder.connect(url)).await?;
        let bench = Self {
            first,
            second,
            log,
            prefix,
        };
        join(
            bench.warm_up(&bench.first, "first"),
            bench.warm_up(&bench.second, "second"),
        )
        .await;
        Ok(bench)
    }

    /// A keeper opens some connections at its first lock, which must not count as a slow trial. The trials report errors.
    async fn warm_up(&self, keeper: &Keeper, name: &str) {
        if let Ok(guard) = keeper.mutex(self.name(name)).lease(LEASE).try_lock().await {
            drop(guard.unlock().await);
        }
    }

    /// A name that no other client uses.
    pub(super) fn name(&self, trial: &str) -> String {
        format!("{}{}", self.prefix, trial.replace(' ', "-"))
    }
}

/// Names in different slots, enough to reach several shards behind one address.
pub(super) fn spread(name: &str) -> Vec<String> {
    (0..8).map(|number| format!("{name}-{number}")).collect()
}

/// What a trial observed if it worked.
pub(super) type TrialResult = Result<String, Shortfall>;

/// Any other verdict, with its cause.
pub(super) struct Shortfall(pub(super) Verdict, pub(super) String);

/// For the first call of a trial, where a missing permission is probably intended.
impl From<Error> for Shortfall {
    fn from(error: Error) -> Self {
        match error {
            Error::Unsupported { because, .. } => Self(Verdict::Unsupported, because.to_owned()),
            error if is_forbidden(&error) => Self(Verdict::Forbidden, error.to_string()),
            error => Self(Verdict::Fails, error.to_string()),
        }
    }
}

/// For the later calls of a trial.
pub(super) fn failed(doing: &'static str) -> impl Fn(Error) -> Shortfall {
    move |error| Shortfall(Verdict::Fails, format!("{doing}: {error}"))
}

pub(super) fn is_forbidden(error: &Error) -> bool {
    let forbids = |(_, outcome): &_| matches!(outcome, NodeOutcome::Refused(Refusal::Permission, _));
    match error {
        Error::Refused { refusal, .. } => *refusal == Refusal::Permission,
        Error::NoQuorum { nodes, .. } => nodes.iter().any(forbids),
        _ => false,
    }
}

pub(super) fn judged(what: &'static str, result: TrialResult) -> Trial {
    let (verdict, detail) = match result {
        Ok(detail) => (Verdict::Works, detail),
        Err(Shortfall(verdict, cause)) => (verdict, cause),
    };
    Trial { what, verdict, detail }
}

/// Polls until `probe` has a value, or `limit` has passed.
pub(super) async fn within<T>(limit: Duration, mut probe: impl FnMut() -> Option<T>) -> Option<T> {
    let started = Instant::now();
    loop {
        let found = probe();
        if found.is_some() || started.elapsed() > limit {
            return found;
        }
        sleep(POLL_INTERVAL).await;
    }
}
