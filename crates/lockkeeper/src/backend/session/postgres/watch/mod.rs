//! The watches of a session. Polling is their guarantee, and a notification only makes them faster.

#[cfg(all(test, repository))]
mod tests;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::json;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::{Instant, sleep, timeout_at};

use super::database::PostgresDatabase;
use super::rows::RowKey;
use crate::backend::session::contender::ReplySender;
use crate::backend::session::reply_of;
use crate::backend::session::snapshot::{Entry, Role};
use crate::backend::session::store::WatchEvent;
use crate::base::lock;
use crate::engine::StepError;

const HOLDER_INTERVAL: Duration = Duration::from_secs(1);
const WAITER_INTERVAL: Duration = Duration::from_millis(100);

/// Without notifications, the shortest intervals for the next waiter of a moving queue, and for those behind it.
const NEXT_INTERVAL: Duration = Duration::from_millis(2);
const MOVING_INTERVAL: Duration = Duration::from_millis(10);

/// The shortest interval for the names whose watches have no entries, for each such watch. That is 500 names a second.
const INTERVAL_PER_OBSERVER: Duration = Duration::from_millis(2);

/// Only this many of a name's waiters are polled. The others cannot go on before them.
const POLLED_PER_NAME: usize = 64;

/// A poll takes no further names once it has this many names and entries.
const ROWS_PER_POLL: usize = 1_000;

/// How many notifications are kept for watches that have yet to start. One can overtake the reply to a commit.
const KEPT_MESSAGES: usize = 64;

const GRANTED: WatchEvent = WatchEvent::FirstRemoved {
    revision: 0,
    none_ahead: true,
};

/// The session and the id of an entry.
type EntryNumbers = (i64, i64);

/// An escaped name, and the number of a holder's watch. All waiters of a name share the number 0.
type PolledKey = (String, u64);

/// The position of the watch's own entry, and the number of the watch.
type WatchKey = (i64, u64);

/// The revision and the exclusive holder of each name, and the entries that are gone.
type PollReply = (Vec<(Option<u64>, Option<EntryNumbers>)>, HashSet<EntryNumbers>);

#[derive(Debug)]
pub(super) struct PolledWatches {
    session: i64,
    table: Mutex<WatchTable>,
    /// Wakes the polling task, because a name is due earlier than it thought.
    rescheduled: Notify,
    /// The number of watches that are not those of a holder.
    pub(super) waiters: watch::Sender<usize>,
}

#[derive(Debug, Default)]
struct WatchTable {
    last_number: u64,
    is_listening: bool,
    /// The number of watches without entries.
    observers: u32,
    names: HashMap<PolledKey, PolledName>,
    /// When the waiters are due, and the holders.
    schedules: [BTreeSet<(Instant, PolledKey)>; 2],
    unclaimed: VecDeque<String>,
}

#[derive(Debug)]
struct PolledName {
    watches: BTreeMap<WatchKey, PolledWatch>,
    /// `None` while a poll is in flight, unless another is wanted after it.
    due: Option<Instant>,
    holder: Option<EntryNumbers>,
    /// When the holder last changed, or a watch started.
    moved: Instant,
}

#[derive(Debug)]
struct PolledWatch {
    /// For a waiter, the entry ahead and then its own. Without entries, the watch ends when the revision changes.
    entries: Vec<RowKey>,
    revision: u64,
    is_waiting: bool,
    event: ReplySender<WatchEvent>,
}

/// Removes a watch whose future is dropped.
struct WatchRegistration<'a>(&'a PolledWatches, PolledKey, WatchKey);

impl Drop for WatchRegistration<'_> {
    fn drop(&mut self) {
        let Self(watches, key, watch) = self;
        watches.change_waiters(key, usize::saturating_sub);
        let mut table = lock(&watches.table);
        table.observers -= u32::from(watch.0 == 0);
        let Some(name) = table.names.get_mut(key) else { return };
        name.watches.remove(watch);
        if name.watches.is_empty() {
            table.unschedule(key);
            table.names.remove(key);
        }
    }
}

impl WatchTable {
    fn unschedule(&mut self, key: &PolledKey) {
        if let Some(due) = self.names.get_mut(key).and_then(|name| name.due.take()) {
            self.schedules[usize::from(key.1 > 0)].remove(&(due, key.clone()));
        }
    }

    /// Polls the name after `pause` at the latest. Returns whether no other name is due before it.
    fn poll_within(&mut self, key: &PolledKey, pause: Duration) -> bool {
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

    fn next_due(&self) -> Option<Instant> {
        self.schedules
            .iter()
            .filter_map(|schedule| Some(schedule.first()?.0))
            .min()
    }

    fn interval(&self, key: &PolledKey) -> Duration {
        let Some(name) = self.names.get(key).filter(|_| key.1 == 0) else {
            return HOLDER_INTERVAL;
        };
        let is_only_observed = name.watches.range((1, 0)..).next().is_none();
        let least = INTERVAL_PER_OBSERVER * if is_only_observed { self.observers } else { 0 };
        if self.is_listening {
            return WAITER_INTERVAL.max(least);
        }
        let ahead = name.watches.values().next().and_then(|watch| watch.entries.first());
        let is_next = name
            .holder
            .zip(ahead)
            .is_none_or(|(holder, ahead)| holder == ahead.numbers());
        let shortest = if is_next { NEXT_INTERVAL } else { MOVING_INTERVAL };
        (name.moved.elapsed() / 8).clamp(shortest, WAITER_INTERVAL).max(least)
    }

    /// Ends those of the name's first watches that have an event. Returns whether there were any.
    fn end_watches(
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
    /// The watches without entries, which have position 0, and the first of the others.
    fn first_watches(&self) -> impl Iterator<Item = (&WatchKey, &PolledWatch)> {
        let with_entries = self.watches.range((1, 0)..).take(POLLED_PER_NAME);
        self.watches.range(..(1, 0)).chain(with_entries)
    }
}

impl PolledWatch {
    fn own_entry(&self) -> Option<&RowKey> {
        self.entries.last().filter(|_| self.is_waiting)
    }
}

impl PolledWatches {
    pub(super) fn new(session: i64) -> Self {
        Self {
            session,
            table: Mutex::default(),
            rescheduled: Notify::new(),
            waiters: watch::Sender::new(0),
        }
    }

    pub(super) async fn watch(
        self: Arc<Self>,
        name: String,
        revision: u64,
        entries: Vec<Entry>,
    ) -> Result<WatchEvent, StepError> {
        let is_waiting = match &entries[..] {
            [] => true,
            [_, own] => own.role != Role::Permit,
            _ => false,
        };
        let ((event, ended), position) = (oneshot::channel(), entries.last().map_or(0, |own| own.position));
        let (registration, overtaken) = {
            let mut table = lock(&self.table);
            table.last_number += 1;
            table.observers += u32::from(position == 0);
            let (number, moved) = (table.last_number, Instant::now());
            let key = (name, if is_waiting { 0 } else { number });
            let polled = table.names.entry(key.clone()).or_insert_with(|| PolledName {
                watches: BTreeMap::new(),
                due: None,
                holder: None,
                moved,
            });
            let watch = PolledWatch {
                entries: entries.iter().map(RowKey::of).collect(),
                revision,
                is_waiting,
                event,
            };
            polled.watches.insert((position, number), watch);
            polled.moved = moved;
            let interval = table.interval(&key);
            self.poll_within(&mut table, &key, interval);
            let is_about_name = |message: &String| is_waiting && message.split('\n').next() == Some(&key.0);
            let overtaken = table.unclaimed.iter().position(is_about_name);
            let overtaken = overtaken.and_then(|index| table.unclaimed.remove(index));
            (WatchRegistration(&self, key, (position, number)), overtaken)
        };
        self.change_waiters(&registration.1, usize::saturating_add);
        overtaken.inspect(|message| _ = self.apply_message(message));
        reply_of(ended).await
    }

    fn change_waiters(&self, key: &PolledKey, change: fn(usize, usize) -> usize) {
        if key.1 == 0 {
            self.waiters.send_modify(|count| *count = change(*count, 1));
        }
    }

    fn poll_within(&self, table: &mut WatchTable, key: &PolledKey, pause: Duration) {
        if table.poll_within(key, pause) {
            self.rescheduled.notify_one();
        }
    }

    /// Handles a notification: a name, and for a grant the id and the owner of the entry.
    ///
    /// Any role may send one, but only those that may read the tables know the owner id.
    pub(super) fn deliver(&self, message: &str) {
        if !self.apply_message(message) {
            let unclaimed = &mut lock(&self.table).unclaimed;
            unclaimed.truncate(KEPT_MESSAGES - 1);
            unclaimed.push_front(message.to_owned());
        }
    }

    /// Returns whether the message has granted a lock.
    fn apply_message(&self, message: &str) -> bool {
        let (name, grant) = message.split_once('\n').unwrap_or((message, ""));
        let (id, owner) = grant.split_once('\n').unwrap_or_default();
        let (key, mut table) = ((name.to_owned(), 0), lock(&self.table));
        let is_granted = |own: &&RowKey| own.session == self.session && id.parse() == Ok(own.id) && own.owner == owner;
        if grant.is_empty() {
            self.poll_within(&mut table, &key, Duration::ZERO);
        }
        table.end_watches(&key, |watch| watch.own_entry().filter(is_granted).map(|_| Ok(GRANTED)))
    }

    /// Without notifications, this lets the session's waiters notice its own releases at once.
    pub(super) fn after_own_change(&self, name: &str) {
        let mut table = lock(&self.table);
        if !table.is_listening && !table.names.is_empty() {
            self.poll_within(&mut table, &(name.to_owned(), 0), Duration::ZERO);
        }
    }

    /// Polls all waiters, because notifications may have been missed.
    pub(super) fn set_listening(&self, is_listening: bool) {
        let mut table = lock(&self.table);
        if std::mem::replace(&mut table.is_listening, is_listening) != is_listening {
            for key in Vec::from_iter(table.names.keys().filter(|key| key.1 == 0).cloned()) {
                self.poll_within(&mut table, &key, Duration::ZERO);
            }
        }
    }

    pub(super) async fn keep_polling(self: Arc<Self>, database: Arc<PostgresDatabase>) {
        loop {
            let (started, (keys, entries)) = (Instant::now(), self.take_due());
            if keys.is_empty() {
                let due = lock(&self.table).next_due();
                match due {
                    Some(due) => drop(timeout_at(due, self.rescheduled.notified()).await),
                    None => self.rescheduled.notified().await,
                }
                continue;
            }
            let names = Vec::from_iter(keys.iter().map(|key| &key.0));
            let reply = database
                .quick
                .step("poll", json!({ "names": names, "entries": entries }))
                .await;
            self.apply(&keys, &reply);
            // However many watches there are, they take at most a quarter of the connection's time.
            if keys.len() + entries.len() >= ROWS_PER_POLL {
                sleep(3 * started.elapsed()).await;
            }
        }
    }

    /// Once a name is due, its poll includes those that would be due soon, so that one request serves many.
    fn take_due(&self) -> (Vec<PolledKey>, Vec<RowKey>) {
        let (mut keys, mut entries, table, now) = (Vec::new(), Vec::new(), &mut *lock(&self.table), Instant::now());
        // The holders get a share first, so that no number of waiters keeps them from learning of a loss.
        for (schedule, rows) in [(1, ROWS_PER_POLL / 4), (0, ROWS_PER_POLL), (1, ROWS_PER_POLL)] {
            while let Some((due, key)) = table.schedules[schedule].first().cloned()
                && keys.len() + entries.len() < rows
                && due
                    <= now
                        + if keys.is_empty() {
                            Duration::ZERO
                        } else {
                            table.interval(&key).min([WAITER_INTERVAL, HOLDER_INTERVAL][schedule]) / 2
                        }
            {
                table.unschedule(&key);
                let watches = table.names[&key].first_watches();
                entries.extend(watches.flat_map(|(_, watch)| &watch.entries).cloned());
                keys.push(key);
            }
        }
        (keys, entries)
    }

    /// Ends the watches that a poll has decided.
    ///
    /// A watch may be newer than the poll. That can end it needlessly, but a grant stays true.
    fn apply(&self, keys: &[PolledKey], reply: &Result<PollReply, StepError>) {
        let mut table = lock(&self.table);
        for (index, key) in keys.iter().enumerate() {
            let found = reply.as_ref().ok().and_then(|(names, ..)| names.get(index));
            let (revision, holder) = found.copied().unwrap_or_default();
            let has_ended = table.end_watches(key, |watch| match reply {
                Err(error) => Some(Err(StepError::none(error.cause.clone()))),
                Ok(_) if watch.own_entry().is_some_and(|own| Some(own.numbers()) == holder) => Some(Ok(GRANTED)),
                Ok((_, gone)) => {
                    let has_changed = watch.entries.is_empty() && watch.revision != revision.unwrap_or(0);
                    let has_lost = watch.entries.iter().any(|entry| gone.contains(&entry.numbers()));
                    (has_changed || has_lost).then_some(Ok(WatchEvent::Changed))
                }
            });
            let Some(name) = table.names.get_mut(key) else { continue };
            if std::mem::replace(&mut name.holder, holder) != holder {
                name.moved = Instant::now();
            }
            // The same change may concern the watches that were not polled.
            let has_more = has_ended && reply.is_ok() && !name.watches.is_empty();
            let pause = if has_more { Duration::ZERO } else { table.interval(key) };
            table.poll_within(key, pause);
        }
    }
}
