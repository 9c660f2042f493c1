//! The table of a keeper's watches on PostgreSQL, and the schedule by which their names are polled.
//!
//! The interval between polls adapts. A name is polled often just after its queue has *moved*, that is, after its
//! holder has changed, and less often the longer it stands still. Without notifications the intervals are much shorter,
//! because a poll is then the only way to notice a release.
//!
//! A *watch* is a wait for a change under one name, and there are three kinds. A *waiter* watches the entry ahead and
//! its own. A *holder* watches its own entries, to notice a forced release. An *observer* watches no entries, but the
//! name's *revision*, a counter that rises with each write.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use tokio::time::Instant;

use crate::backend::session::contender::ReplySender;
use crate::backend::session::postgres::rows::RowKey;
use crate::backend::session::store::WatchEvent;
use crate::base::random::HashMap;
use crate::engine::StepError;

/// The longest regular interval. It applies to holders, and to waiters in a queue that stands still.
pub(super) const QUIET_INTERVAL: Duration = Duration::from_secs(1);

/// This interval has two uses. While notifications arrive, it is the shortest interval for any waiter. Without them, it
/// is the longest interval for the *next* waiter, which is the one directly behind the holder.
const WAITER_INTERVAL: Duration = Duration::from_millis(100);

/// Without notifications, the shortest interval for the next waiter.
const NEXT_INTERVAL: Duration = Duration::from_millis(2);
/// Without notifications, the shortest interval for a waiter further back.
const MOVING_INTERVAL: Duration = Duration::from_millis(10);

/// A name that has only observers is polled at most once in this time, multiplied by the keeper's number of observers.
/// That bounds the load from many observers.
const INTERVAL_PER_OBSERVER: Duration = Duration::from_micros(500);

/// Only the first this many waiters of a name are polled. The others cannot get the lock before them.
const POLLED_PER_NAME: usize = 64;

/// The session and the id of an entry.
pub(super) type EntryNumbers = (i64, i64);

/// What is scheduled for polling: a name in its stored, percent-encoded form, and a number.
///
/// All waiters and observers of a name share the number 0. Each holder's watch is scheduled by itself, under its own
/// number.
pub(super) type PolledKey = (String, u64);

/// Orders the watches of a name: the queue position of the watch's own entry (0 for an observer), and its unique
/// number.
///
/// Entries have positions of at least 1. So the range `..(1, 0)` selects the observers, and `(1, 0)..` all other
/// watches.
pub(super) type WatchKey = (i64, u64);

#[derive(Debug, Default)]
pub(super) struct WatchTable {
    /// The number of the latest watch.
    pub(super) last_number: u64,
    /// Whether notifications arrive.
    pub(super) is_listening: bool,
    /// The number of watches without entries.
    pub(super) observers: u32,
    pub(super) names: HashMap<PolledKey, PolledName>,
    /// When each key is due. Index 0 has the waiters and observers, and index 1 the holders.
    pub(super) schedules: [BTreeSet<(Instant, PolledKey)>; 2],
    /// For each name, what the last waiter's watch knew when it was dropped without an event, as after a timeout. The
    /// waiter's next watch takes this over, so that a mere restart does not count as a move of the queue.
    pub(super) interrupted: HashMap<String, InterruptedWatch>,
    /// The revision and the name of the latest notifications. A new watch checks them, in case its own notification has
    /// arrived before it started.
    pub(super) messages: VecDeque<(u64, String)>,
}

#[derive(Debug)]
pub(super) struct PolledName {
    pub(super) watches: BTreeMap<WatchKey, PolledWatch>,
    /// When the name is polled next. `None` while a poll is in flight, unless another one has been requested since.
    pub(super) due: Option<Instant>,
    /// The entry that held the mutex or the election at the last poll.
    pub(super) holder: Option<EntryNumbers>,
    /// When the queue last moved: the holder has changed, or a watch has started that does not resume an interrupted
    /// one.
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

#[derive(Debug)]
pub(super) struct PolledWatch {
    /// For a waiter, the entry ahead and then its own. Without entries, the watch ends when the revision changes.
    pub(super) entries: Vec<RowKey>,
    pub(super) revision: u64,
    /// False for the watch of a holder.
    pub(super) is_waiting: bool,
    pub(super) event: ReplySender<WatchEvent>,
}

impl WatchTable {
    pub(super) fn unschedule(&mut self, key: &PolledKey) {
        if let Some(due) = self.names.get_mut(key).and_then(|name| name.due.take()) {
            self.schedules[usize::from(key.1 > 0)].remove(&(due, key.clone()));
        }
    }

    /// Polls the name after `pause` at the latest. Returns whether no other name is due before it.
    pub(super) fn poll_within(&mut self, key: &PolledKey, pause: Duration) -> bool {
        let due = Instant::now() + pause;
        if self
            .names
            .get(key)
            .is_none_or(|name| name.due.is_some_and(|earlier| earlier <= due))
        {
            return false;
        }
        self.unschedule(key);
        self.names
            .get_mut(key)
            .into_iter()
            .for_each(|name| name.due = Some(due));
        self.schedules[usize::from(key.1 > 0)].insert((due, key.clone()));
        self.next_due() == Some(due)
    }

    pub(super) fn next_due(&self) -> Option<Instant> {
        self.schedules
            .iter()
            .filter_map(|schedule| Some(schedule.first()?.0))
            .min()
    }

    /// The pause until the next poll of a name: an eighth of the time since its queue has moved, within the bounds
    /// above.
    pub(super) fn interval(&self, key: &PolledKey) -> Duration {
        // A key with a number above 0 is a holder's.
        let Some(name) = self.names.get(key).filter(|_| key.1 == 0) else {
            return QUIET_INTERVAL;
        };
        let is_only_observed = name.watches.range((1, 0)..).next().is_none();
        let least = INTERVAL_PER_OBSERVER * if is_only_observed { self.observers } else { 0 };
        let ahead = name.watches.values().next().and_then(|watch| watch.entries.first());
        // Whether the first watch is that of the next waiter. `None` if that is unknown, because no poll has reported a
        // holder, or because the first watch is an observer's.
        let is_next = name.holder.zip(ahead).map(|(holder, ahead)| holder == ahead.numbers());
        let (shortest, longest) = match is_next {
            _ if self.is_listening => (WAITER_INTERVAL, QUIET_INTERVAL),
            Some(true) => (NEXT_INTERVAL, WAITER_INTERVAL),
            Some(false) => (MOVING_INTERVAL, QUIET_INTERVAL),
            None => (NEXT_INTERVAL, QUIET_INTERVAL),
        };
        (name.moved.elapsed() / 8).clamp(shortest, longest).max(least)
    }

    /// Those of the polled names that have an observer, provided that notifications arrive.
    ///
    /// An observer has no entry from which the server could tell whom to notify. So the poll registers the keeper's
    /// channel on the name's first entry, whose removal then sends a notification.
    pub(super) fn observed<'a>(&self, keys: &'a [PolledKey]) -> Vec<&'a str> {
        let is_observed = |name: &PolledName| self.is_listening && name.watches.range(..(1, 0)).next().is_some();
        let observed = keys.iter().filter(|key| self.names.get(*key).is_some_and(is_observed));
        observed.map(|key| &*key.0).collect()
    }

    /// Ends those of the name's first watches that have an event. Returns whether there were any.
    pub(super) fn end_watches(
        &mut self,
        key: &PolledKey,
        event: impl Fn(&PolledWatch) -> Option<Result<WatchEvent, StepError>>,
    ) -> bool {
        let Some(name) = self.names.get_mut(key) else {
            return false;
        };
        let first = name.first_watches();
        let ended = Vec::from_iter(first.filter_map(|(key, watch)| Some((*key, event(watch)?))));
        let has_ended = !ended.is_empty();
        for (key, event) in ended {
            drop(name.watches.remove(&key).map(|watch| watch.event.send(event)));
        }
        has_ended
    }
}

impl PolledName {
    /// The watches that a poll covers: all observers, which have position 0, and the first `POLLED_PER_NAME` of the
    /// others.
    pub(super) fn first_watches(&self) -> impl Iterator<Item = (&WatchKey, &PolledWatch)> {
        let with_entries = self.watches.range((1, 0)..).take(POLLED_PER_NAME);
        self.watches.range(..(1, 0)).chain(with_entries)
    }
}

impl PolledWatch {
    /// The entry of a waiter. `None` for a holder or an observer.
    pub(super) fn own_entry(&self) -> Option<&RowKey> {
        self.entries.last().filter(|_| self.is_waiting)
    }
}
