//! A keeper's counters as a plain struct, for applications that install no metrics recorder.

use super::Keeper;
use crate::service::drain::WorkKind;
use crate::service::meters::Counted;

/// A keeper's current activity, and its totals since it was created. Returned by [`Keeper::stats`].
///
/// The totals count the same events as the [metrics](crate::guide::monitoring#metrics) of the same names. `acquired`,
/// `busy`, `timed_out` and `failed` leave out re-entries, upgrades, downgrades, cancelled calls, and the waits at
/// latches and barriers. A job that cannot read its mark counts like an acquiring call with that error.
///
/// With the `serde` feature, the struct implements `Serialize`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct Stats {
    /// The number of current holds, including those that only a [view](crate::HoldView) keeps. Each member of a multi
    /// lock counts, but a guard with several permits counts once.
    pub held: usize,
    /// The number of acquiring calls currently in progress. A call on several locks counts for each lock that it is
    /// trying or waiting for.
    pub waiting: usize,
    /// The number of [`carry`](crate::Mutex::carry) tasks currently running. Each runs the user's work under a lock,
    /// and keeps running if its caller is cancelled.
    pub carried: usize,
    /// The number of acquiring calls that succeeded. Each member of a multi lock counts. So do the terms of elections,
    /// and the locks of jobs.
    pub acquired: u64,
    /// The number of acquiring calls that failed with [`Busy`](crate::Error::Busy).
    pub busy: u64,
    /// The number of acquiring calls that failed with [`TimedOut`](crate::Error::TimedOut) or
    /// [`AttemptsExhausted`](crate::Error::AttemptsExhausted).
    pub timed_out: u64,
    /// The number of acquiring calls that failed for another reason, such as an outage or a key of the wrong kind.
    pub failed: u64,
    /// The number of holds that were [lost](crate::LossReason), including those that `close` ended. Resignations do not
    /// count.
    pub lost: u64,
    /// The number of hand-offs to another caller of the same keeper.
    pub local_handoffs: u64,
    /// The number of abandoned acquires that needed clean-up on the server, plus the `unlock` calls whose first request
    /// failed. The releases of dropped guards do not count.
    pub revocations: u64,
    /// The number of round trips to the servers. Some background requests, such as heartbeats on PostgreSQL, do not
    /// count. An embedded keeper shares this count with its peers.
    pub round_trips: u64,
}

impl Keeper {
    /// Takes the latest error of a background release, or transient error of a call. `doing` is for its message.
    ///
    /// **Unstable:** public only for the CLI, which uses it to say why a call is still waiting or was not confirmed.
    #[doc(hidden)]
    #[must_use]
    pub fn take_last_failure(&self, doing: &'static str) -> Option<crate::Error> {
        let failure = crate::base::lock(&self.core.last_failure).take()?;
        Some(failure.into_nameless_error(doing))
    }

    /// Returns the counters of this keeper and its clones. This needs no metrics recorder.
    ///
    /// This sends no request, but visits every name in use. The numbers are read one after another, so they may be
    /// slightly inconsistent while calls are running.
    ///
    /// # Examples
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// let keeper = lockkeeper::Keeper::embedded();
    /// let guard = keeper.mutex("lock:job").lock().await?;
    /// assert!(keeper.mutex("lock:job").try_lock().await.is_err());
    /// let stats = keeper.stats();
    /// assert_eq!((stats.held, stats.acquired, stats.busy), (1, 1, 1));
    /// # drop(guard); Ok::<(), lockkeeper::Error>(()) }).unwrap();
    /// ```
    #[must_use]
    pub fn stats(&self) -> Stats {
        let now = self.core.now();
        let mut stats = Stats {
            carried: self.core.drain.count(WorkKind::Carried),
            round_trips: self.round_trips(),
            ..Stats::default()
        };

        for queue in self.core.queues.all() {
            let (holds, waiting) = queue.users();
            stats.held += holds.iter().filter(|hold| hold.is_kept_at(now)).count();
            stats.waiting += waiting;
        }

        for (event, total) in self.core.meters.totals() {
            match event {
                Counted::Acquired => stats.acquired = total,
                Counted::Busy => stats.busy = total,
                Counted::TimedOut => stats.timed_out = total,
                Counted::Failed => stats.failed = total,
                Counted::LocalHandoff => stats.local_handoffs = total,
                Counted::Revocation => stats.revocations = total,
                Counted::Lost(_) => stats.lost += total,
            }
        }
        stats
    }
}
