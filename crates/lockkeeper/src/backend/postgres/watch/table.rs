//! The table of a keeper's watches on PostgreSQL, and the schedule by which their names are polled.
//!
//! Each watch has a `WatchRole`: observer, waiter or holder. Watches are polled in *groups*. All observers and waiters
//! of a name form one group, and each holder has a group of its own. The table has the groups, and two schedules that
//! say when each is due.
//!
//! The interval between polls adapts. A name is polled often just after its queue has moved, and less often the longer
//! it stands still.
//!
//! A notification (`NOTIFY`) makes its name due for a poll at once. But notifications may not arrive, as behind a
//! pooler. The intervals are then much shorter, because only a regular poll can notice a release.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use tokio::time::Instant;

use crate::backend::postgres::rows::{EntryNumbers, RowKey};
use crate::backend::session::ReplySender;
use crate::backend::session::snapshot::{Entry, Role};
use crate::backend::session::store::WatchEvent;
use crate::base::random::HashMap;
use crate::engine::StepError;

/// The longest regular interval. It applies to holders, and to waiters in a queue that stands still.
pub(super) const QUIET_INTERVAL: Duration = Duration::from_secs(1);

/// A bound with two uses:
///
/// - While notifications arrive, it is the shortest interval for any waiter.
/// - Without them, it is the longest interval for the next waiter.
const WAITER_INTERVAL: Duration = Duration::from_millis(100);

/// Without notifications, the shortest interval for the next waiter.
const NEXT_INTERVAL: Duration = Duration::from_millis(2);
/// Without notifications, the shortest interval for a waiter further back.
const MOVING_INTERVAL: Duration = Duration::from_millis(10);

/// Bounds the load from many observers. A name that has only observers is polled at most once in this time multiplied
/// by the keeper's number of observers. With 2,000 observers, that is once a second.
const INTERVAL_PER_OBSERVER: Duration = Duration::from_micros(500);

/// Only the first this many waiters of a name are polled. The others cannot get the lock before them.
const POLLED_PER_NAME: usize = 64;

/// Identifies a group of watches that are polled together. The names are escaped.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum PolledKey {
    /// All waiters and observers of a name.
    Waiters(String),
    /// The watch of one holder.
    Holder { name: String, number: u64 },
}

impl PolledKey {
    pub(super) fn name(&self) -> &str {
        match self {
            Self::Waiters(name) | Self::Holder { name, .. } => name,
        }
    }

    pub(super) const fn schedule(&self) -> PollSchedule {
        match self {
            Self::Waiters(_) => PollSchedule::Waiters,
            Self::Holder { .. } => PollSchedule::Holders,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PollSchedule {
    Waiters,
    Holders,
}

/// Orders the watches of a name: first the observers, and then the others as they are queued.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct WatchKey {
    /// The position of the watch's own entry. An observer has none.
    pub(super) position: Option<i64>,
    pub(super) number: u64,
}

impl WatchKey {
    const AFTER_OBSERVERS: Self = Self {
        position: Some(i64::MIN),
        number: 0,
    };
}

/// What a notification has reported.
#[derive(Debug)]
pub(super) struct ChangeNotice {
    pub(super) revision: u64,
    pub(super) name: String,
}

#[derive(Debug, Default)]
pub(super) struct WatchTable {
    /// The unique number that the latest watch got.
    pub(super) last_number: u64,
    /// Whether notifications arrive.
    pub(super) is_listening: bool,
    /// The number of observers, over all names.
    pub(super) observers: u32,
    pub(super) groups: HashMap<PolledKey, PolledGroup>,
    waiter_schedule: BTreeSet<(Instant, PolledKey)>,
    holder_schedule: BTreeSet<(Instant, PolledKey)>,
    /// For each name, the state of the latest waiter's watch that was dropped without an event.
    ///
    /// A waiter's watch times out now and then, and the waiter starts a new one. A new watch normally counts as a move
    /// of the queue, which speeds up the polls. If the same entry is still ahead, it resumes this state instead.
    pub(super) interrupted: HashMap<String, InterruptedWatch>,
    /// The latest `KEPT_MESSAGES` notifications.
    pub(super) messages: VecDeque<ChangeNotice>,
}

/// The watches under one `PolledKey`, and the timing of their polls.
#[derive(Debug)]
pub(super) struct PolledGroup {
    pub(super) watches: BTreeMap<WatchKey, PolledWatch>,
    /// When the group is polled next. `None` while a poll is in flight, unless another one has been requested since.
    pub(super) due: Option<Instant>,
    /// The entry that held the mutex or the election at the last poll.
    pub(super) holder: Option<EntryNumbers>,
    /// When the queue last moved. The start of a watch counts as a move too, unless it resumes an interrupted one.
    pub(super) moved: Instant,
}

/// What a dropped watch knew about its queue.
#[derive(Debug)]
pub(super) struct InterruptedWatch {
    /// The entry that was directly ahead of the waiter.
    pub(super) ahead: Option<EntryNumbers>,
    pub(super) holder: Option<EntryNumbers>,
    pub(super) moved: Instant,
}

/// What a watch waits for.
#[derive(Debug)]
pub(super) enum WatchRole {
    /// Has no entry, and waits until the name's revision differs from the one that its caller has read.
    Observer { seen_revision: u64 },
    /// Waits until its own entry holds the lock, or until either entry is gone.
    Waiter { ahead: RowKey, own: RowKey },
    /// Waits until one of its entries is gone, as after a forced release.
    Holder { entries: Vec<RowKey> },
}

impl WatchRole {
    /// Tells the role from the entries that the caller wants watched.
    pub(super) fn of(entries: &[Entry], seen_revision: u64) -> Self {
        match entries {
            [] => Self::Observer { seen_revision },
            // A holder of two permits watches two entries as well.
            [ahead, own] if own.role != Role::Permit => Self::Waiter {
                ahead: RowKey::of(ahead),
                own: RowKey::of(own),
            },
            _ => Self::Holder {
                entries: entries.iter().map(RowKey::of).collect(),
            },
        }
    }

    /// The entry directly ahead of a waiter.
    pub(super) const fn ahead(&self) -> Option<EntryNumbers> {
        match self {
            Self::Waiter { ahead, .. } => Some(ahead.numbers()),
            Self::Observer { .. } | Self::Holder { .. } => None,
        }
    }

    /// Adds the entries whose existence a poll must check.
    pub(super) fn add_entries_to(&self, polled: &mut Vec<RowKey>) {
        match self {
            Self::Observer { .. } => {}
            Self::Waiter { ahead, own } => polled.extend([ahead.clone(), own.clone()]),
            Self::Holder { entries } => polled.extend_from_slice(entries),
        }
    }
}

#[derive(Debug)]
pub(super) struct PolledWatch {
    pub(super) role: WatchRole,
    pub(super) event: ReplySender<WatchEvent>,
}

impl WatchTable {
    /// The groups of one schedule, in the order in which they are due.
    pub(super) const fn schedule(&mut self, schedule: PollSchedule) -> &mut BTreeSet<(Instant, PolledKey)> {
        match schedule {
            PollSchedule::Waiters => &mut self.waiter_schedule,
            PollSchedule::Holders => &mut self.holder_schedule,
        }
    }

    pub(super) fn unschedule(&mut self, key: &PolledKey) {
        if let Some(due) = self.groups.get_mut(key).and_then(|group| group.due.take()) {
            self.schedule(key.schedule()).remove(&(due, key.clone()));
        }
    }

    /// Schedules a poll after `pause`, unless one is already due by then.
    ///
    /// Returns true if the new poll is the earliest of all. The caller must then wake the polling task, which may be
    /// sleeping until a later time.
    pub(super) fn poll_within(&mut self, key: &PolledKey, pause: Duration) -> bool {
        let Some(group) = self.groups.get_mut(key) else {
            return false;
        };

        let due = Instant::now() + pause;
        if group.due.is_some_and(|earlier| earlier <= due) {
            return false;
        }

        if let Some(later) = group.due.replace(due) {
            self.schedule(key.schedule()).remove(&(later, key.clone()));
        }
        self.schedule(key.schedule()).insert((due, key.clone()));
        self.next_due() == Some(due)
    }

    pub(super) fn next_due(&self) -> Option<Instant> {
        [&self.waiter_schedule, &self.holder_schedule]
            .iter()
            .filter_map(|schedule| Some(schedule.first()?.0))
            .min()
    }

    /// The pause until the next poll of a name.
    ///
    /// It is an eighth of the time since the queue has moved, so 50 ms if the holder changed 400 ms ago. The constants
    /// at the top of this file bound it.
    pub(super) fn interval(&self, key: &PolledKey) -> Duration {
        let (PolledKey::Waiters(_), Some(group)) = (key, self.groups.get(key)) else {
            return QUIET_INTERVAL;
        };

        let is_only_observed = group.with_entries().next().is_none();
        let least = INTERVAL_PER_OBSERVER * if is_only_observed { self.observers } else { 0 };

        // Whether the first watch is that of the next waiter. `None` if that is unknown, because no poll has reported a
        // holder, or because the first watch is an observer's.
        let ahead = group.watches.values().next().and_then(|watch| watch.role.ahead());
        let is_next = group.holder.zip(ahead).map(|(holder, ahead)| holder == ahead);

        let (shortest, longest) = match is_next {
            _ if self.is_listening => (WAITER_INTERVAL, QUIET_INTERVAL),
            Some(true) => (NEXT_INTERVAL, WAITER_INTERVAL),
            Some(false) => (MOVING_INTERVAL, QUIET_INTERVAL),
            None => (NEXT_INTERVAL, QUIET_INTERVAL),
        };
        (group.moved.elapsed() / 8).clamp(shortest, longest).max(least)
    }

    /// The names among `keys` that have an observer. Empty if notifications do not arrive.
    ///
    /// The server finds the keepers to notify through their entries, but an observer has none. So for these names, the
    /// poll registers the keeper's notification channel on the first entry of the queue. The removal of that entry then
    /// notifies this keeper.
    pub(super) fn observed<'a>(&self, keys: &'a [PolledKey]) -> Vec<&'a str> {
        if !self.is_listening {
            return Vec::new();
        }

        keys.iter()
            .filter(|key| self.groups.get(*key).is_some_and(PolledGroup::has_observers))
            .map(PolledKey::name)
            .collect()
    }

    /// Calls `event` for each watch that a poll covers (`polled_watches`). If it returns a result, the watch ends with
    /// that result. Returns whether any watch has ended.
    pub(super) fn end_watches(
        &mut self,
        key: &PolledKey,
        event: impl Fn(&WatchRole) -> Option<Result<WatchEvent, StepError>>,
    ) -> bool {
        let Some(group) = self.groups.get_mut(key) else {
            return false;
        };
        let ended: Vec<_> = group
            .polled_watches()
            .filter_map(|(key, watch)| Some((*key, event(&watch.role)?)))
            .collect();

        let has_ended = !ended.is_empty();
        for (key, event) in ended {
            if let Some(watch) = group.watches.remove(&key) {
                drop(watch.event.send(event));
            }
        }
        has_ended
    }
}

impl PolledGroup {
    fn observers(&self) -> impl Iterator<Item = (&WatchKey, &PolledWatch)> {
        self.watches.range(..WatchKey::AFTER_OBSERVERS)
    }

    fn has_observers(&self) -> bool {
        self.observers().next().is_some()
    }

    fn with_entries(&self) -> impl Iterator<Item = (&WatchKey, &PolledWatch)> {
        self.watches.range(WatchKey::AFTER_OBSERVERS..)
    }

    /// The watches that a poll covers.
    pub(super) fn polled_watches(&self) -> impl Iterator<Item = (&WatchKey, &PolledWatch)> {
        self.observers().chain(self.with_entries().take(POLLED_PER_NAME))
    }
}
