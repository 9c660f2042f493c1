//! Polls the locks that match a pattern, for `ls`, `watch` and the console.
//!
//! A scan of all keys finds new locks, but is expensive on a large server. So the longer a scan takes, the less often
//! it runs. Between two scans, a poll only inspects the names that are already known. After an outage or a
//! reconnection the server may have other data, so a scan is due at once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use lockkeeper::{Error, Inspection, Keeper};
use tokio::time::Instant;

use crate::foreign::Foreign;
use crate::report::{LockReport, report};

/// The time between the starts of two scans is at least this multiple of a scan's duration, to limit the server's load.
const SCAN_INTERVAL_FACTOR: u32 = 5;
/// How many known names are inspected concurrently.
const MAX_CONCURRENT_INSPECTIONS: usize = 16;
/// How many of the names out of focus each poll inspects.
const SAMPLE_SIZE: usize = 8;

/// How long to pause after a scan that took `duration`. The pause is at least `every`.
pub(crate) fn pause_after_scan(duration: Duration, every: Duration) -> Duration {
    (duration * (SCAN_INTERVAL_FACTOR - 1)).max(every)
}

/// The locks that one poll found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Snapshot {
    /// The locks by name.
    pub(crate) locks: BTreeMap<String, LockReport>,
    /// Whether the list was cut off at the limit.
    pub(crate) more: bool,
}

impl Snapshot {
    /// Scans for up to `limit` locks.
    ///
    /// # Errors
    ///
    /// Those of [`lockkeeper::Scan::next`].
    pub(crate) async fn read(keeper: &Keeper, pattern: &str, limit: usize, foreign: Foreign) -> Result<Self, Error> {
        let (found, more) = scan(keeper, pattern, limit, foreign).await?;
        let locks = reports(keeper, found).await;
        Ok(Self { locks, more })
    }
}

/// Checks the connections of all holders at once, and converts the inspections.
async fn reports(keeper: &Keeper, mut found: Vec<Inspection>) -> BTreeMap<String, LockReport> {
    keeper.look_up_holder_connections(&mut found).await;
    found.iter().map(|found| (found.name.clone(), report(found))).collect()
}

/// Returns up to `limit` matching objects, and whether there are more.
pub(crate) async fn scan(
    keeper: &Keeper,
    pattern: &str,
    limit: usize,
    foreign: Foreign,
) -> Result<(Vec<Inspection>, bool), Error> {
    let mut scan = keeper.scan(pattern)?.include_foreign(foreign.is_lock);
    let mut all = Vec::new();
    while let Some(found) = scan.next().await? {
        if all.len() >= limit {
            return Ok((all, true));
        }
        all.push(found);
    }
    Ok((all, false))
}

/// Polls a deployment and keeps the latest snapshot.
#[derive(Debug)]
pub(crate) struct Observation {
    keeper: Keeper,
    pattern: String,
    limit: usize,
    foreign: Foreign,
    every: Duration,
    snapshot: Arc<Snapshot>,
    next_scan: Instant,
    /// The names that are inspected between two scans. `None` stands for all known names.
    focus: Option<BTreeSet<String>>,
    /// When the last successful scan began.
    scanned: Option<Instant>,
    /// The keeper's count of interruptions at that time. `None` if a poll has failed since.
    interruptions: Option<u64>,
}

impl Observation {
    /// Creates an observation. Sends no request.
    ///
    /// # Errors
    ///
    /// [`Error::Invalid`] if the pattern is invalid.
    pub(crate) fn new(
        keeper: Keeper,
        pattern: &str,
        limit: u32,
        foreign: Foreign,
        every: Duration,
    ) -> Result<Self, Error> {
        drop(keeper.scan(pattern)?);
        Ok(Self {
            keeper,
            pattern: pattern.to_owned(),
            limit: usize::try_from(limit).unwrap_or(usize::MAX),
            foreign,
            every,
            snapshot: Arc::default(),
            next_scan: Instant::now(),
            focus: None,
            scanned: None,
            interruptions: None,
        })
    }

    /// Inspects only these names between two scans. The others stay as the last scan found them.
    pub(crate) fn focus_on(&mut self, names: BTreeSet<String>) {
        self.focus = Some(names);
    }

    /// Updates the snapshot. Scans all keys if a scan is due, and otherwise inspects only known names.
    ///
    /// # Errors
    ///
    /// Those of [`lockkeeper::Scan::next`]. The previous snapshot is kept.
    pub(crate) async fn poll(&mut self) -> Result<&Arc<Snapshot>, Error> {
        let begun = Instant::now();
        let before = self.interruptions.take();
        if begun >= self.next_scan {
            let interruptions = self.keeper.interruptions();
            self.rescan().await.map_err(about_no_lock)?;
            self.scanned = Some(begun);
            self.interruptions = Some(interruptions);
            self.next_scan = Instant::now() + pause_after_scan(begun.elapsed(), self.every);
        } else {
            self.refresh().await.map_err(about_no_lock)?;
            self.interruptions = before;
        }

        if self.is_in_doubt() {
            self.next_scan = Instant::now();
        }
        Ok(&self.snapshot)
    }

    /// Whether the server may have restarted or failed over since the last scan began.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.interruptions != Some(self.keeper.interruptions())
    }

    /// When the last successful scan began.
    pub(crate) fn scanned(&self) -> Option<std::time::Instant> {
        self.scanned.map(Instant::into_std)
    }

    /// Sleeps until the next poll is due.
    pub(crate) async fn pause(&self) {
        tokio::time::sleep(self.every).await;
    }

    async fn rescan(&mut self) -> Result<(), Error> {
        let mut scanned = Snapshot::read(&self.keeper, &self.pattern, self.limit, self.foreign).await?;

        // A scan that was cut off may lack a known lock that is still held. So the known locks keep their places, and
        // new ones get only the room that is left.
        if scanned.more {
            let known = &self.snapshot.locks;
            let missed = known.keys().filter(|name| !scanned.locks.contains_key(*name));
            let mut locks = self.inspect(&missed.cloned().collect::<Vec<_>>()).await?;

            let (kept, new): (Vec<_>, Vec<_>) = scanned
                .locks
                .into_iter()
                .partition(|(name, _)| known.contains_key(name));
            let room = self.limit - locks.len();
            locks.extend(kept.into_iter().chain(new).take(room));
            scanned.locks = locks;
        }

        self.snapshot = Arc::new(scanned);
        Ok(())
    }

    /// Inspects the names in focus, and a sample of the others.
    async fn refresh(&mut self) -> Result<(), Error> {
        let is_in_focus = |name: &String| self.focus.as_ref().is_none_or(|focus| focus.contains(name));
        let (mut names, others): (Vec<_>, Vec<_>) = self.snapshot.locks.keys().cloned().partition(is_in_focus);
        let stride = others.len().div_ceil(SAMPLE_SIZE).max(1);
        let sample: Vec<_> = others.iter().step_by(stride).cloned().collect();
        names.extend_from_slice(&sample);
        let mut fresh = self.inspect(&names).await?;

        // If most of the sample has vanished, as in a flush, so have most of the others, which the totals still count.
        let remaining = sample.iter().filter(|name| fresh.contains_key(*name)).count();
        if remaining * 2 < sample.len() {
            fresh.extend(self.inspect(&others).await?);
            names.extend(others);
        }

        let locks = &mut Arc::make_mut(&mut self.snapshot).locks;
        for name in &names {
            locks.remove(name);
        }
        locks.extend(fresh);
        Ok(())
    }

    /// Returns the locks that still exist under these names.
    async fn inspect(&self, names: &[String]) -> Result<BTreeMap<String, LockReport>, Error> {
        let mut all = Vec::new();
        for names in names.chunks(MAX_CONCURRENT_INSPECTIONS) {
            for found in join_all(names.iter().map(|name| self.keeper.inspect(name))).await {
                all.push(found?);
            }
        }

        all.retain(|found| found.kind.is_some() && !self.foreign.is_data(found));
        Ok(reports(&self.keeper, all).await)
    }
}

/// An outage is not the fault of the lock that was inspected first.
fn about_no_lock(mut error: Error) -> Error {
    if error.is_retryable()
        && let Error::Unreachable { name, .. } | Error::Refused { name, .. } = &mut error
    {
        *name = None;
    }
    error
}

/// How a lock changed between two snapshots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Change {
    /// The lock is new.
    Added,
    /// Its holders, their connections, its waiters, counts or token changed.
    Changed,
    /// The lock no longer exists.
    Removed,
}

/// Compares two snapshots, ignoring the remaining times. A removed lock is returned in its last known state.
#[must_use]
pub(crate) fn changes<'a>(before: &'a Snapshot, now: &'a Snapshot) -> Vec<(Change, &'a LockReport)> {
    let gone = before.locks.iter().filter(|(name, _)| !now.locks.contains_key(*name));
    let gone = gone.map(|(_, lock)| (Change::Removed, lock));
    let present = now
        .locks
        .iter()
        .filter_map(|(name, lock)| match before.locks.get(name) {
            None => Some((Change::Added, lock)),
            Some(earlier) if without_times(earlier) != without_times(lock) => Some((Change::Changed, lock)),
            Some(_) => None,
        });
    gone.chain(present).collect()
}

/// A copy of the report without the values that change as time passes.
fn without_times(lock: &LockReport) -> LockReport {
    let mut lock = lock.clone();
    for holder in &mut lock.holders {
        holder.ttl_ms = holder.ttl_ms.map(|_| 0);
        holder.held_ms = None;
        holder.renewed_ms = None;
        holder.description.clear();
    }
    for left in lock.waiters.iter_mut().map(|waiter| &mut waiter.ttl_ms) {
        *left = left.map(|_| 0);
    }
    lock
}

#[cfg(test)]
mod tests {
    use super::{Change, Foreign, Observation, Snapshot, changes};
    use lockkeeper::Keeper;
    use std::time::Duration;

    const INTERVAL: Duration = Duration::from_millis(1);
    const HOUR: Duration = Duration::from_hours(1);

    #[tokio::test]
    async fn added_changed_and_removed_locks_are_reported() {
        let keeper = Keeper::embedded();
        let mut observation =
            Observation::new(keeper.clone(), "o:*", 10, Foreign::default(), INTERVAL).expect("a pattern");
        let mut before = observation.poll().await.expect("a snapshot").clone();
        assert_eq!(*before, Snapshot::default());

        let mut reported = async || {
            observation.pause().await;
            let now = observation.poll().await.expect("a snapshot").clone();
            let reported = changes(&before, &now).into_iter();
            let reported: Vec<_> = reported.map(|(change, lock)| (change, lock.name.clone())).collect();
            before = now;
            reported
        };

        // New names appear only when the next full scan is due.
        let mut next = async || {
            for _ in 0..10_000 {
                let reported = reported().await;
                if !reported.is_empty() {
                    return reported;
                }
            }
            panic!("no change was reported");
        };
        let just = |change| [(change, "o:1".to_owned())];

        let guard = keeper.mutex("o:1").lock().await.expect("it is free");
        assert_eq!(next().await, just(Change::Added));

        guard.unlock().await.expect("held");
        let _other = keeper.mutex("o:1").lock().await.expect("it is free");
        assert_eq!(next().await, just(Change::Changed));

        keeper.force_unlock("o:1").await.expect("held");
        assert_eq!(next().await, just(Change::Removed));
    }

    #[tokio::test]
    async fn time_that_passes_is_no_change() {
        let keeper = Keeper::embedded();
        let _guard = keeper.mutex("o:1").lock().await.expect("it is free");
        let mut observation =
            Observation::new(keeper.clone(), "*", 10, Foreign::default(), INTERVAL).expect("a pattern");
        let before = observation.poll().await.expect("a snapshot").clone();
        let left = |snapshot: &Snapshot| snapshot.locks["o:1"].holders[0].ttl_ms;

        loop {
            observation.pause().await;
            let now = observation.poll().await.expect("a snapshot");
            assert_eq!(changes(&before, now), []);
            if left(now) < left(&before) {
                return;
            }
        }
    }

    #[tokio::test]
    async fn a_known_lock_keeps_its_place_when_the_list_is_cut_off() {
        let keeper = Keeper::embedded();
        let _known = keeper.mutex("o:known").lock().await.expect("it is free");
        let released = keeper.mutex("o:released").lock().await.expect("it is free");
        let mut observation =
            Observation::new(keeper.clone(), "*", 2, Foreign::default(), INTERVAL).expect("a pattern");
        let before = observation.poll().await.expect("a snapshot").clone();

        released.unlock().await.expect("held");
        let mut guards = Vec::new();
        for number in 0..100 {
            guards.push(keeper.mutex(format!("o:{number}")).lock().await.expect("it is free"));
        }
        observation.rescan().await.expect("a snapshot");

        let changes = changes(&before, &observation.snapshot);
        let [(Change::Removed, removed), (Change::Added, _)] = changes[..] else {
            panic!("{changes:?}")
        };
        assert_eq!(removed.name, "o:released");
    }

    #[tokio::test]
    async fn all_names_are_read_again_if_most_of_those_out_of_focus_have_vanished() {
        let keeper = Keeper::embedded();
        let mut guards = Vec::new();
        for number in 0..100 {
            guards.push(keeper.mutex(format!("o:{number}")).lock().await.expect("it is free"));
        }
        let mut observation = Observation::new(keeper.clone(), "*", 100, Foreign::default(), HOUR).expect("a pattern");
        observation.focus_on(["o:0".to_owned()].into());
        observation.poll().await.expect("a snapshot");

        for guard in guards.drain(1..) {
            guard.unlock().await.expect("held");
        }
        assert_eq!(observation.poll().await.expect("a snapshot").locks.len(), 1);
    }

    #[tokio::test]
    async fn the_list_is_in_doubt_after_an_outage_until_the_next_scan() {
        let keeper = Keeper::embedded();
        let _old = keeper.mutex("old").lock().await.expect("it is free");
        let mut observation = Observation::new(keeper.clone(), "*", 10, Foreign::default(), HOUR).expect("a pattern");
        observation.poll().await.expect("a snapshot");
        let _new = keeper.mutex("new").lock().await.expect("it is free");

        keeper.set_embedded_reachable(false).expect("embedded");
        observation.poll().await.expect_err("unreachable");
        keeper.set_embedded_reachable(true).expect("embedded");

        for (locks, is_in_doubt) in [(1, true), (2, false)] {
            assert_eq!(observation.poll().await.expect("a snapshot").locks.len(), locks);
            assert_eq!(observation.is_in_doubt(), is_in_doubt);
        }
    }

    #[tokio::test]
    async fn an_outage_is_noticed_while_no_name_is_in_focus() {
        let keeper = Keeper::embedded();
        let _held = keeper.mutex("hidden").lock().await.expect("it is free");
        let mut observation = Observation::new(keeper.clone(), "*", 10, Foreign::default(), HOUR).expect("a pattern");
        observation.focus_on([].into());
        observation.poll().await.expect("a snapshot");

        keeper.set_embedded_reachable(false).expect("embedded");
        observation.poll().await.expect_err("unreachable");
    }

    #[tokio::test]
    async fn no_more_than_the_limit_is_kept() {
        let keeper = Keeper::embedded();
        let mut guards = Vec::new();
        for number in 0..5 {
            guards.push(keeper.mutex(format!("o:{number}")).lock().await.expect("it is free"));
        }

        for (limit, kept, more) in [(4, 4, true), (5, 5, false)] {
            let mut observation =
                Observation::new(keeper.clone(), "*", limit, Foreign::default(), INTERVAL).expect("a pattern");
            let snapshot = observation.poll().await.expect("a snapshot");
            assert_eq!((snapshot.locks.len(), snapshot.more), (kept, more));
        }
    }
}
