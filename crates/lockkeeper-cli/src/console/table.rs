//! Filters, sorts and pages the locks, so that a browser gets only the rows that it shows.

use super::pollers::PollResult;
use super::search::has_holder;
use crate::output::with_abbreviated_owners;
use crate::report::{LockReport, LockState};
use lockkeeper::ObjectKind;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};

const ROWS_PER_PAGE: usize = 50;
/// How many waiters of one lock are sent. The others are only counted.
const MAX_WAITERS: usize = 20;

/// Which locks a page shows. An empty filter matches all.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct TableQuery {
    /// A glob pattern for the names. The poller applies it.
    pub(super) pattern: String,
    /// Any part of the names, in place of a pattern.
    pub(super) part: Option<String>,
    kind: String,
    /// A part of a holder's description, such as its host.
    holder: String,
    order: Order,
    /// The page's number, counted from 0. A number beyond the last page selects the last page.
    page: usize,
    /// Whether to reply within a second, even if the first scan has not ended.
    pub(super) brief: bool,
}

#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Order {
    #[default]
    Name,
    /// The oldest hold first.
    Age,
    /// The most waiters first.
    Waiters,
}

/// One page of the table, with totals.
#[derive(Default, Serialize)]
pub(super) struct TablePage {
    /// The last known locks. `None` means that no poll has succeeded yet, not that there are no locks.
    locks: Option<Vec<LockRow>>,
    /// The number of this page, counted from 0.
    page: usize,
    /// The number of rows on the earlier pages.
    skipped: usize,
    /// The number of locks that pass the filters, on all pages.
    matching: usize,
    totals: PatternTotals,
    /// Whether more locks match the pattern than the limit allows.
    more: bool,
    /// Milliseconds since the names were listed. Newer locks may be missing.
    scanned_ms: u128,
    /// Whether the locks may have changed since they were read, as during a slow scan or after a reconnection.
    overdue: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

/// Counts over all locks that match the pattern, regardless of the other filters.
#[derive(Default, Serialize)]
struct PatternTotals {
    kinds: BTreeMap<String, usize>,
    held: usize,
    /// Locks whose state is unknown.
    unknown: usize,
    waiters: usize,
    /// Locks with a holder that is not connected.
    disconnected: usize,
    /// Locks with a holder whose session has missed its renewals.
    overdue: usize,
    /// Jobs with failed tries.
    failed: usize,
}

#[derive(Serialize)]
pub(super) struct LockRow {
    #[serde(flatten)]
    lock: LockReport,
    /// Whether the page offers a force unlock.
    can_unlock: bool,
    /// Sent back with a force unlock, which then fails if the holders have changed.
    holders_hash: String,
    holder_count: usize,
    waiter_count: usize,
    /// Whether the waiters are listed in the order in which they will be served.
    waiters_ordered: bool,
}

impl TablePage {
    /// Builds the page, and has the poller keep its rows up to date.
    pub(super) fn new(latest: &PollResult, query: &TableQuery, read_only: bool) -> Self {
        let error = latest.error.clone();
        let Some(snapshot) = &latest.snapshot else {
            return Self {
                error,
                ..Self::default()
            };
        };

        let mut totals = PatternTotals::default();
        let mut matching = Vec::new();
        for lock in snapshot.locks.values() {
            let kind = kind_of(lock).map(|kind| kind.to_string()).unwrap_or_default();
            let has_kind = query.kind.is_empty() || query.kind == kind;
            if has_kind && (query.holder.is_empty() || has_holder(lock, &query.holder)) {
                matching.push(lock);
            }

            *totals.kinds.entry(kind).or_default() += 1;
            totals.held += usize::from(lock.state == LockState::Held);
            totals.unknown += usize::from(lock.state == LockState::Unknown);
            totals.waiters += lock.waiters.len();
            totals.disconnected += usize::from(lock.holders.iter().any(|one| one.connected == Some(false)));
            totals.overdue += usize::from(lock.holders.iter().any(|one| one.overdue));
            totals.failed += usize::from(lock.failed_tries.is_some());
        }

        // The sort is stable, so locks of equal rank stay in the order of their names.
        match query.order {
            Order::Name => {}
            Order::Age => matching.sort_by_key(|lock| Reverse(lock.holders.iter().filter_map(|one| one.held_ms).max())),
            Order::Waiters => matching.sort_by_key(|lock| Reverse(lock.waiters.len())),
        }

        let page = query.page.min(matching.len().saturating_sub(1) / ROWS_PER_PAGE);
        let skipped = page * ROWS_PER_PAGE;
        let rows = matching.iter().skip(skipped).take(ROWS_PER_PAGE);
        latest.keep_fresh(rows.clone().map(|lock| lock.name.clone()));
        Self {
            locks: Some(rows.map(|lock| LockRow::new(lock, read_only)).collect()),
            page,
            skipped,
            matching: matching.len(),
            totals,
            scanned_ms: latest.scanned.map_or(0, |scanned| scanned.elapsed().as_millis()),
            overdue: latest.is_overdue(),
            more: snapshot.more,
            error,
        }
    }
}

impl LockRow {
    pub(super) fn new(whole: &LockReport, read_only: bool) -> Self {
        let mut lock = whole.clone();
        lock.kind = kind_of(whole);
        lock.waiters.truncate(MAX_WAITERS);
        Self {
            can_unlock: !read_only && lock.kind.is_some_and(ObjectKind::has_holders) && !lock.holders.is_empty(),
            holders_hash: holders_hash(whole),
            holder_count: whole.holder_count(),
            waiter_count: whole.waiters.len(),
            waiters_ordered: lock.kind == Some(ObjectKind::FairMutex),
            lock: with_abbreviated_owners(lock),
        }
    }
}

/// The kind that the page shows. A job that runs is stored as a mutex, and only its records tell it apart.
pub(super) fn kind_of(lock: &LockReport) -> Option<ObjectKind> {
    match lock.kind {
        Some(ObjectKind::Mutex) if lock.mark.is_some() || lock.failed_tries.is_some() => Some(ObjectKind::Job),
        kind => kind,
    }
}

/// Identifies the set of a lock's holders, in a text that does not grow with their number.
///
/// The owner ids must not be abbreviated, because those of other libraries can then look alike.
pub(super) fn holders_hash(lock: &LockReport) -> String {
    // The order of readers and permits changes as they renew or expire.
    let holders: BTreeSet<_> = lock.holders.iter().map(|holder| &holder.owner).collect();
    let mut hasher = DefaultHasher::new();
    holders.hash(&mut hasher);
    format!("{:016x}", hasher.finish())
}
