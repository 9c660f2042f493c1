//! Tests of the embedded engine, and their access to its clock and keys.

mod hand_off;
mod steps;
mod virtual_time;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::{EmbeddedEngine, EmbeddedState};
use crate::backend::recipes::store::Store;
use crate::backend::recipes::store::keyspace::{Now, Value};
use crate::base::clock::{Clock, Moment};

/// A clock that moves only when the test sets it.
#[derive(Debug, Default)]
pub(crate) struct HandClock(AtomicU64);

impl HandClock {
    pub(crate) fn advance(&self, span: Duration) {
        let span = u64::try_from(span.as_micros()).unwrap();
        self.0.fetch_add(span, Ordering::Relaxed);
    }
}

impl Clock for HandClock {
    fn now(&self) -> Duration {
        Duration::from_micros(self.0.load(Ordering::Relaxed))
    }
}

/// A value that another client wrote.
#[derive(Clone, Debug)]
pub(crate) enum Foreign {
    Text(String),
    List,
    Queue(Vec<String>),
    Scores(Vec<(String, i64)>),
    /// Permit ids in hex digits. Redis stores them as bytes.
    Permits(Vec<(String, i64)>),
    Hash(Vec<(String, String)>),
}

impl Foreign {
    pub(crate) fn text(text: &str) -> Self {
        Self::Text(text.to_owned())
    }

    pub(crate) fn hash(fields: &[(&str, &str)]) -> Self {
        let fields = fields
            .iter()
            .map(|&(field, value)| (field.to_owned(), value.to_owned()));
        Self::Hash(fields.collect())
    }
}

/// Direct access to the keys, as another client would have.
impl EmbeddedEngine {
    /// An engine on a manual clock, whose server time starts at `epoch` microseconds since 1970.
    pub(crate) fn by_hand(epoch: u64) -> (Self, Arc<HandClock>) {
        let clock = Arc::new(HandClock::default());
        (Self::on_since(clock.clone(), epoch), clock)
    }

    fn with_state<T>(&self, work: impl FnOnce(&mut EmbeddedState, Now) -> T) -> T {
        let mut state = self.state();
        let at = state.reached.max(Moment::of(&*self.clock));
        let now = Now {
            at,
            server_time: self.server_time(at),
        };
        work(&mut state, now)
    }

    /// Runs `work` on the keys, and delivers the messages that it has published.
    pub(crate) fn with_store<T>(&self, work: impl FnOnce(&mut Store<'_>) -> T) -> T {
        let (output, outbox) = self.with_state(|state, now| {
            let mut store = Store::new(
                &mut state.keyspace,
                now,
                std::slice::from_ref(&self.signals),
                state.has_timed_turns,
            );
            (work(&mut store), store.outbox)
        });

        for (channel, message) in outbox {
            message.deliver(&self.signals, &channel);
        }
        output
    }

    /// Sets the server's clock back. Keys still expire when they would have.
    pub(crate) fn step_back(&self, span: Duration) {
        let span = u64::try_from(span.as_micros()).unwrap();
        self.epoch.fetch_sub(span, Ordering::Relaxed);
    }

    /// The members of a sorted set with their scores.
    pub(crate) fn scores(&self, key: &str) -> Option<BTreeMap<String, i64>> {
        self.with_state(|state, now| match &state.keyspace.get(key, now)?.value {
            Value::Scores(scores) => Some(
                scores
                    .iter()
                    .map(|(score, member)| (member.to_owned(), score))
                    .collect(),
            ),
            _ => None,
        })
    }

    /// Writes a key, with an optional TTL in milliseconds.
    pub(crate) fn put_foreign(&self, key: &str, value: Foreign, life: Option<u64>) {
        let value = match value {
            Foreign::Text(text) => Value::Text(text),
            Foreign::List => Value::List(["x".to_owned()].into()),
            Foreign::Queue(members) => Value::List(members.into()),
            Foreign::Scores(scores) | Foreign::Permits(scores) => Value::Scores(scores.into_iter().collect()),
            Foreign::Hash(fields) => Value::Hash(fields.into_iter().collect()),
        };

        self.with_state(|state, now| {
            let expiry = life.map(|life| now.at.plus(Duration::from_millis(life)));
            state.keyspace.put(key, value, expiry, now);
        });
    }

    pub(crate) fn remove_key(&self, key: &str) {
        self.with_state(|state, _| state.keyspace.remove(key));
    }

    /// The string under a key.
    pub(crate) fn text(&self, key: &str) -> Option<String> {
        self.with_state(|state, now| match &state.keyspace.get(key, now)?.value {
            Value::Text(text) => Some(text.clone()),
            _ => None,
        })
    }

    /// Whether a live key has exactly this TTL in milliseconds.
    pub(crate) fn has_ttl(&self, ttl: u64) -> bool {
        self.with_state(|state, now| {
            let mut entries = state.keyspace.entries();
            ttl > 0 && entries.any(|(_, entry)| entry.expiry == Some(now.after(ttl)))
        })
    }

    /// The TTL of each live key in milliseconds; `None` if it has no expiry.
    pub(crate) fn ttls(&self) -> BTreeMap<String, Option<u64>> {
        self.with_state(|state, now| {
            let entries = state.keyspace.entries();
            entries
                .filter(|(_, entry)| entry.time_left(now) != Some(0))
                .map(|(key, entry)| (key.clone(), entry.time_left(now)))
                .collect()
        })
    }
}
