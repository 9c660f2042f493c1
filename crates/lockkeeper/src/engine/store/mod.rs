pub(crate) mod keyspace;
pub(crate) mod token;

use std::sync::Arc;
use std::time::Duration;

use self::keyspace::{Entry, Keyspace, Now, Value};
use crate::base::clock::Moment;
use crate::engine::{HandoffMessage, Message, SignalTable};

/// What one step works on: the keys at one moment, and the messages that it publishes.
pub(crate) struct Store<'a> {
    keyspace: &'a mut Keyspace,
    pub(crate) now: Now,
    signals: &'a SignalTable,
    outbox: Outbox,
}

/// The messages of one step. They are published after the state is unlocked, since a subscriber may perform a step at once.
#[derive(Default)]
pub(crate) struct Outbox(Vec<(Arc<str>, Message)>);

impl Outbox {
    pub(crate) fn publish(self, signals: &SignalTable) {
        for (channel, message) in self.0 {
            signals.publish(&channel, &message);
        }
    }
}

impl<'a> Store<'a> {
    pub(crate) fn new(keyspace: &'a mut Keyspace, now: Now, signals: &'a SignalTable) -> Self {
        Self {
            keyspace,
            now,
            signals,
            outbox: Outbox::default(),
        }
    }

    pub(crate) fn into_outbox(self) -> Outbox {
        self.outbox
    }

    pub(crate) fn get(&mut self, key: &str) -> Option<&mut Entry> {
        self.keyspace.get(key, self.now)
    }

    /// How many milliseconds a key has left; `None` if it does not exist or has no expiry.
    pub(crate) fn left(&mut self, key: &str) -> Option<u64> {
        let now = self.now;
        self.get(key)?.time_left(now)
    }

    pub(crate) fn put(&mut self, key: &str, value: Value, expiry: Option<Moment>) {
        self.keyspace.put(key, value, expiry, self.now);
    }

    /// Writes a key that expires after `life` milliseconds.
    pub(crate) fn put_for(&mut self, key: &str, value: Value, life: u64) {
        self.put(key, value, Some(self.now.at.plus(Duration::from_millis(life))));
    }

    /// Lets a key, if it exists, live for at least `life` milliseconds from now.
    pub(crate) fn live_for(&mut self, key: &str, life: u64) {
        let now = self.now;
        if let Some(entry) = self.get(key) {
            entry.live_for(now, life);
        }
    }

    pub(crate) fn remove(&mut self, key: &str) {
        self.keyspace.remove(key);
    }

    /// Publishes a message after the step, and returns the number of its subscribers, as `PUBLISH` does.
    pub(crate) fn publish(&mut self, channel: &Arc<str>, message: impl Into<Message>) -> u64 {
        self.outbox.0.push((Arc::clone(channel), message.into()));
        self.subscribers(channel)
    }

    /// Publishes a hand-off message after the step.
    pub(crate) fn hand_off(&mut self, channel: &Arc<str>, message: HandoffMessage) {
        self.outbox.0.push((Arc::clone(channel), Message::Handoff(message)));
    }

    pub(crate) fn subscribers(&self, channel: &str) -> u64 {
        self.signals.listeners(channel)
    }
}
