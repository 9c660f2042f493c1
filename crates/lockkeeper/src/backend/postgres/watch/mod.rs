//! Implements watches on PostgreSQL, by polling.
//!
//! A *watch* is a wait for a change under one name. One task for each keeper polls the watched names, many of them in
//! one request. `table.rs` decides when each name is due. There are three kinds of watch:
//!
//! - A *waiter* watches two entries: the one ahead of its own, and its own. The watch ends when the waiter has the
//!   lock, or when either entry is gone.
//! - A *holder* watches its own entries, to notice a forced release.
//! - An *observer* is any caller that watches no entries, such as one that follows an election or waits for a latch.
//!   Its watch ends when the name's revision changes.
//!
//! A queue *moves* when its holder changes. A name is polled often just after a move, and then less and less often.
//!
//! A notification (`listen.rs`) never ends a watch, because any role can send one, so it could be forged. It only makes
//! its name due for a poll at once.

mod table;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde::Deserialize;
use serde_json::json;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::{Instant, sleep, timeout_at};

use self::table::{
    ChangeNotice, InterruptedWatch, PollSchedule, PolledGroup, PolledKey, PolledWatch, QUIET_INTERVAL, WatchKey,
    WatchRole, WatchTable,
};
use super::calls::CallQueue;
use super::rows::{EntryNumbers, RowKey};
use crate::backend::session::reply_of;
use crate::backend::session::snapshot::{Entry, Role, SHORT_QUEUE, Snapshot};
use crate::backend::session::store::WatchEvent;
use crate::base::lock;
use crate::base::random::HashSet;
use crate::engine::StepError;

/// The size of a *full* poll, counted as its names plus its entries. Further names wait for the next poll.
const ROWS_PER_POLL: usize = 1_200;

/// How many recent notifications are kept.
///
/// A waiter starts its watch only after the reply to the request that added its entry. A notification for it can arrive
/// before that reply, so each new watch checks the recent ones.
const KEPT_MESSAGES: usize = 256;

/// The shortest timeout of a watch. If a session ahead has run out of time but could not be expired, the timeout would
/// otherwise be zero, and the waiter would retry without a pause.
const MIN_WATCH: Duration = Duration::from_millis(50);

/// Lengthens the shortest timeout of a watch in a long queue for a semaphore (see `watch_timeout`).
///
/// Each applicant ahead, beyond the first `SHORT_QUEUE`, adds this time.
const WATCH_PER_APPLICANT: Duration = Duration::from_millis(100);

/// The event for a waiter whose entry has become the holder of a mutex or an election.
const GRANTED: WatchEvent = WatchEvent::FirstRemoved {
    revision: None,
    none_ahead: true,
};

/// The reply of the SQL function `poll`, which sends it and its parts as JSON arrays.
#[derive(Debug, Deserialize)]
struct PollReply {
    names: Vec<PolledState>,
    /// The polled entries that are gone, as indices into the request's list, counted from 1.
    gone: HashSet<usize>,
}

#[derive(Clone, Copy, Debug, Default, Deserialize)]
struct PolledState {
    revision: Option<u64>,
    /// Only a mutex or an election has one.
    holder: Option<EntryNumbers>,
}

impl PolledState {
    /// The event, if any, with which this state of a name ends a watch. `gone` has the polled entries that are gone.
    fn event_for(self, role: &WatchRole, gone: &HashSet<EntryNumbers>) -> Option<WatchEvent> {
        let has_changed = match role {
            WatchRole::Observer { seen_revision } => *seen_revision != self.revision.unwrap_or(0),
            WatchRole::Waiter { own, .. } if self.holder == Some(own.numbers()) => return Some(GRANTED),
            WatchRole::Waiter { ahead, own } => gone.contains(&ahead.numbers()) || gone.contains(&own.numbers()),
            WatchRole::Holder { entries } => entries.iter().any(|entry| gone.contains(&entry.numbers())),
        };
        has_changed.then_some(WatchEvent::Changed)
    }
}

/// All watches of one keeper.
#[derive(Debug)]
pub(super) struct PolledWatches {
    /// The number of the keeper's notification channel.
    pub(super) channel: i64,
    table: Mutex<WatchTable>,
    /// Wakes the polling task when a name becomes due before the time until which the task sleeps.
    rescheduled: Notify,
    /// The number of waiters and observers. The keeper listens for notifications only while there are any.
    pub(super) waiters: watch::Sender<usize>,
}

/// Removes a watch when its future ends or is dropped.
struct WatchRegistration<'a> {
    watches: &'a PolledWatches,
    key: PolledKey,
    watch: WatchKey,
}

impl Drop for WatchRegistration<'_> {
    fn drop(&mut self) {
        let Self { watches, key, watch } = self;
        watches.change_waiters(key, usize::saturating_sub);

        let table = &mut *lock(&watches.table);
        table.observers -= u32::from(watch.position.is_none());
        let Some(group) = table.groups.get_mut(key) else { return };

        // The watch is still in the table only if it was dropped without an event, as after a timeout. The waiter will
        // then start a new one, so save when the queue last moved (see `watch`).
        if let Some(watch) = group.watches.remove(watch)
            && key.schedule() == PollSchedule::Waiters
        {
            let ahead = watch.role.ahead();
            let holder = group.holder;
            let moved = group.moved;

            // Bound the memory. Forgetting these timings only causes some extra polls.
            if table.interrupted.len() >= ROWS_PER_POLL {
                table.interrupted.clear();
            }
            table
                .interrupted
                .insert(key.name().to_owned(), InterruptedWatch { ahead, holder, moved });
        }

        if group.watches.is_empty() {
            table.unschedule(key);
            table.groups.remove(key);
        }
    }
}

impl PolledWatches {
    pub(super) fn new(channel: i64) -> Self {
        Self {
            channel,
            table: Mutex::default(),
            rescheduled: Notify::new(),
            waiters: watch::Sender::new(0),
        }
    }

    /// Registers a watch on an escaped name, and waits until a poll ends it. `revision` is the one that the caller has
    /// seen.
    pub(super) async fn watch(
        self: Arc<Self>,
        name: String,
        revision: u64,
        entries: Vec<Entry>,
    ) -> Result<WatchEvent, StepError> {
        let role = WatchRole::of(&entries, revision);
        let (event, ended) = oneshot::channel();
        let position = entries.last().map(|own| own.position);

        let registration = {
            let mut table = lock(&self.table);
            table.last_number += 1;
            table.observers += u32::from(position.is_none());
            let number = table.last_number;
            let key = match role {
                WatchRole::Observer { .. } | WatchRole::Waiter { .. } => PolledKey::Waiters(name),
                WatchRole::Holder { .. } => PolledKey::Holder { name, number },
            };

            let ahead = role.ahead();
            let earlier = table
                .interrupted
                .remove(key.name())
                .filter(|earlier| earlier.ahead == ahead);
            let (holder, moved) = earlier.map_or((None, Instant::now()), |earlier| (earlier.holder, earlier.moved));
            let polled = table.groups.entry(key.clone()).or_insert_with(|| PolledGroup {
                watches: BTreeMap::new(),
                due: None,
                holder,
                moved,
            });
            let watch = PolledWatch { role, event };
            polled.watches.insert(WatchKey { position, number }, watch);
            polled.moved = moved;

            let is_overtaken = key.schedule() == PollSchedule::Waiters
                && table
                    .messages
                    .iter()
                    .any(|notice| notice.revision > revision && notice.name == key.name());
            let pause = if is_overtaken {
                Duration::ZERO
            } else {
                table.interval(&key)
            };
            self.poll_within(&mut table, &key, pause);

            WatchRegistration {
                watches: &self,
                key,
                watch: WatchKey { position, number },
            }
        };

        self.change_waiters(&registration.key, usize::saturating_add);
        reply_of(ended).await
    }

    /// Raises or lowers the count of waiters and observers by one.
    fn change_waiters(&self, key: &PolledKey, change: fn(usize, usize) -> usize) {
        if key.schedule() == PollSchedule::Waiters {
            self.waiters.send_modify(|count| *count = change(*count, 1));
        }
    }

    fn poll_within(&self, table: &mut WatchTable, key: &PolledKey, pause: Duration) {
        if table.poll_within(key, pause) {
            self.rescheduled.notify_one();
        }
    }

    /// Handles a notification, which has a revision, a space, and the name that has changed.
    pub(super) fn deliver(&self, message: &str) {
        let (revision, name) = message.split_once(' ').unwrap_or_default();
        let mut table = lock(&self.table);
        table.messages.truncate(KEPT_MESSAGES - 1);
        table.messages.push_front(ChangeNotice {
            revision: revision.parse().unwrap_or(0),
            name: name.to_owned(),
        });
        self.poll_within(&mut table, &PolledKey::Waiters(name.to_owned()), Duration::ZERO);
    }

    /// Reports that this keeper has changed a name. Without notifications, local waiters thus still notice the change
    /// at once.
    pub(super) fn after_own_change(&self, name: &str) {
        let mut table = lock(&self.table);
        if !table.is_listening && !table.groups.is_empty() {
            self.poll_within(&mut table, &PolledKey::Waiters(name.to_owned()), Duration::ZERO);
        }
    }

    /// Notes whether notifications arrive. At each change it polls all waiters, because a notification may have been
    /// missed.
    pub(super) fn set_listening(&self, is_listening: bool) {
        let mut table = lock(&self.table);
        if std::mem::replace(&mut table.is_listening, is_listening) != is_listening {
            let awaited: Vec<_> = table
                .groups
                .keys()
                .filter(|key| key.schedule() == PollSchedule::Waiters)
                .cloned()
                .collect();
            for key in awaited {
                self.poll_within(&mut table, &key, Duration::ZERO);
            }
        }
    }

    /// Polls each name when it is due, until the future is dropped.
    pub(super) async fn keep_polling(&self, calls: &CallQueue) {
        loop {
            let started = Instant::now();
            let (keys, entries) = self.take_due();
            if keys.is_empty() {
                let due = lock(&self.table).next_due();
                match due {
                    Some(due) => drop(timeout_at(due, self.rescheduled.notified()).await),
                    None => self.rescheduled.notified().await,
                }
                continue;
            }

            let names: Vec<_> = keys.iter().map(PolledKey::name).collect();
            let observed = lock(&self.table).observed(&keys);
            let request = json!({ "names": names, "entries": entries, "observed": observed, "channel": self.channel });
            self.apply(&keys, &entries, &calls.step(None, "poll", request).await);

            // After a full poll, pause for three times as long as it took. However many watches there are, they then
            // take at most a quarter of the connection's time.
            if keys.len() + entries.len() >= ROWS_PER_POLL {
                sleep(3 * started.elapsed()).await;
            }
        }
    }

    /// Takes the names for the next poll off the schedule, and returns them with their watched entries.
    ///
    /// Once one name is due, the poll also includes those that would be due soon, so that one request serves many.
    fn take_due(&self) -> (Vec<PolledKey>, Vec<RowKey>) {
        let mut keys = Vec::new();
        let mut entries = Vec::new();
        let table = &mut *lock(&self.table);
        let now = Instant::now();

        // Holders get the first quarter of the poll, so even very many waiters cannot keep one from learning of a loss.
        for (schedule, rows) in [
            (PollSchedule::Holders, ROWS_PER_POLL / 4),
            (PollSchedule::Waiters, ROWS_PER_POLL),
            (PollSchedule::Holders, ROWS_PER_POLL),
        ] {
            while let Some((due, key)) = table.schedule(schedule).first().cloned()
                && keys.len() + entries.len() < rows
            {
                let lead = if keys.is_empty() {
                    Duration::ZERO
                } else {
                    table.interval(&key).min(QUIET_INTERVAL) / 2
                };
                if due > now + lead {
                    break;
                }

                table.unschedule(&key);
                for (_, watch) in table.groups[&key].polled_watches() {
                    watch.role.add_entries_to(&mut entries);
                }
                keys.push(key);
            }
        }
        (keys, entries)
    }

    /// Applies the reply to a poll: ends the watches that have an event, and schedules the next poll of each name.
    ///
    /// A watch may have started after the poll was sent. The older reply can then end it needlessly, which only costs a
    /// read. It cannot grant wrongly, because an entry that was the holder stays the holder until it is removed.
    fn apply(&self, keys: &[PolledKey], entries: &[RowKey], reply: &Result<PollReply, StepError>) {
        let gone: HashSet<_> = entries
            .iter()
            .zip(1..)
            .filter(|(_, number)| reply.as_ref().is_ok_and(|reply| reply.gone.contains(number)))
            .map(|(entry, _)| entry.numbers())
            .collect();

        let mut table = lock(&self.table);
        for (index, key) in keys.iter().enumerate() {
            let found = reply.as_ref().ok().and_then(|reply| reply.names.get(index));
            let state = found.copied().unwrap_or_default();
            let has_ended = table.end_watches(key, |role| match reply {
                Err(error) => Some(Err(StepError::none(error.cause.clone()))),
                Ok(_) => state.event_for(role, &gone).map(Ok),
            });

            let Some(group) = table.groups.get_mut(key) else {
                continue;
            };
            if std::mem::replace(&mut group.holder, state.holder) != state.holder {
                group.moved = Instant::now();
            }

            // In a long queue, a poll covers only the waiters nearest to the head. If some of their watches have ended,
            // poll again at once for the waiters behind them.
            let has_more = has_ended && reply.is_ok() && !group.watches.is_empty();
            let pause = if has_more { Duration::ZERO } else { table.interval(key) };
            table.poll_within(key, pause);
        }
    }
}

/// The timeout of a watch: the time until the first of the watched entries' sessions may have expired.
///
/// PostgreSQL does not expire sessions by itself. So the waiter must wake up then, and its next read expires the
/// session if it is overdue.
///
/// For a semaphore, that read returns all waiters, which is expensive. So waiters far from the head of the queue get a
/// longer timeout. An expired session is still found in time, because keepers also look for those with their
/// heartbeats.
pub(super) fn watch_timeout(seen: &Snapshot, entries: &[Entry]) -> Option<Duration> {
    let awaited = if entries.is_empty() { &seen.entries } else { entries };
    let time_left = awaited.iter().filter_map(|entry| entry.time_left).min();

    let far_ahead = seen
        .entries
        .iter()
        .filter(|entry| matches!(entry.role, Role::Applicant(_)))
        .filter(|entry| entries.first().is_some_and(|ahead| entry.position < ahead.position))
        .skip(SHORT_QUEUE);
    let shortest = MIN_WATCH + far_ahead.map(|_| WATCH_PER_APPLICANT).sum::<Duration>();
    time_left.map(|left| left.max(shortest))
}
