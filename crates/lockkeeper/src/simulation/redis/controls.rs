//! The methods with which a test reads, changes or breaks a simulated Redis server.
//!
//! They act directly on the server, without crossing the simulated network. Tests use them to check what a keeper has
//! stored, to act as another client, and to cause restarts or jumps of the clock.

use std::collections::BTreeMap;
use std::time::Duration;

use super::server::ModelServer;
use crate::backend::embedded::dispatch;
use crate::backend::recipes::keys::CLOCK_KEY;
use crate::backend::recipes::message::Message;
use crate::backend::recipes::store::keyspace::Keyspace;
use crate::backend::recipes::store::{Value, signed};
use crate::base::lease::whole_milliseconds;
use crate::base::name::Name;
use crate::engine::{Inspect, Inspection, Layout, TypedStep};
use crate::simulation::ValidHold;

/// Reading.
impl ModelServer {
    /// All keys in order, except the clock key, which never expires.
    pub fn keys(&self) -> Vec<String> {
        let now = self.now();
        let mut keys = self.state().keyspace.keys(now.at);
        keys.retain(|key| key != CLOCK_KEY);
        keys.sort_unstable();
        keys
    }

    /// Whether a key exists.
    pub fn exists(&self, key: &str) -> bool {
        self.with_store(|store| store.get(key).is_some())
    }

    /// The TTL of a key. `None` if it does not exist or has no expiry.
    pub fn ttl(&self, key: &str) -> Option<Duration> {
        self.with_store(|store| store.ttl(key)).map(Duration::from_millis)
    }

    /// The string under a key.
    pub fn text(&self, key: &str) -> Option<String> {
        self.with_store(|store| store.text(key).cloned())
    }

    /// The fields of a hash.
    pub fn fields(&self, key: &str) -> BTreeMap<String, String> {
        self.with_store(|store| store.hash(key).cloned()).unwrap_or_default()
    }

    /// The items of a list, or the members of a sorted set by their scores.
    pub fn members(&self, key: &str) -> Vec<String> {
        self.with_store(|store| match store.list(key) {
            Some(items) => items.iter().cloned().collect(),
            None => store.sorted(key).map(|(_, member)| member.to_owned()).collect(),
        })
    }

    /// The score of a member of a sorted set.
    pub fn score(&self, key: &str, member: &str) -> Option<i64> {
        self.with_store(|store| store.score(key, member))
    }

    /// Returns everything that is stored for a name.
    ///
    /// # Panics
    /// If the name is invalid.
    pub fn inspect(&self, name: &str) -> Inspection {
        let step = Inspect::of(Name::new(name).expect("a valid name"));
        let reply = self.with_store(|store| dispatch(step.into(), store));
        *reply.and_then(Inspect::reply).expect("an inspection cannot fail")
    }

    /// The owner id of the first holder of a name.
    pub fn holder(&self, name: &str) -> Option<String> {
        self.inspect(name).holders.into_iter().next().map(|holder| holder.owner)
    }

    /// For how long the server keeps a hold if no further request arrives. Zero if it does not have the hold.
    pub fn time_left(&self, hold: &ValidHold) -> Duration {
        let holders = self.inspect(&hold.name).holders;
        let of_id = |id: &String| holders.iter().find(|holder| holder.owner == *id)?.time_left;
        let of_ids = hold.ids.iter().map(of_id).min().flatten().unwrap_or_default();

        // A reader has a key of its own, but its hold also ends with the lock's hash.
        of_ids.min(self.ttl(&hold.name).unwrap_or(Duration::MAX))
    }

    /// The channels that have subscribers, in order.
    pub fn channels(&self) -> Vec<String> {
        self.state().subscribers.keys().map(ToString::to_string).collect()
    }

    /// How many processes subscribe to a channel.
    pub fn subscribers(&self, channel: &str) -> usize {
        self.state().subscribers.get(channel).map_or(0, BTreeMap::len)
    }

    /// The time on the server's clock, since 1970.
    pub fn time(&self) -> Duration {
        Duration::from_micros(self.now().server_time)
    }
}

/// Writing, as another client would.
impl ModelServer {
    /// Deletes a key without a signal.
    pub fn remove(&self, key: &str) {
        self.with_store(|store| store.remove(key));
    }

    /// Writes a string.
    pub fn set_text(&self, key: &str, text: &str, ttl: Option<Duration>) {
        self.with_store(|store| store.put(key, Value::Text(text.to_owned()), ttl.map(whole_milliseconds)));
    }

    /// Writes a field of a hash, and keeps the key's expiry.
    pub fn set_field(&self, key: &str, field: &str, value: &str) {
        let mut fields = self.fields(key);
        fields.insert(field.to_owned(), value.to_owned());
        self.with_store(|store| store.update(key, Value::Hash(fields)));
    }

    /// Writes a member of a sorted set, and keeps the key's expiry.
    pub fn set_score(&self, key: &str, member: &str, score: i64) {
        self.with_store(|store| store.add_score(key, member.to_owned(), score, |_, new| new));
    }

    /// Writes the items of a list, and keeps the key's expiry.
    pub fn set_items(&self, key: &str, items: Vec<String>) {
        self.with_store(|store| store.update(key, Value::List(items.into())));
    }

    /// Removes a member of a sorted set.
    pub fn remove_score(&self, key: &str, member: &str) {
        self.with_store(|store| store.remove_score(key, member));
    }

    /// Adds a subscriber that never reacts, like a frozen process, until the result is dropped.
    ///
    /// Steps count this subscriber, but [`subscribers`](Self::subscribers) and [`channels`](Self::channels) do not.
    pub fn idle_subscriber(&self, channel: &str) -> impl Send + use<> {
        self.0.counted.subscribe(channel)
    }

    /// Sets the TTL of a key, or removes its expiry.
    pub fn expire(&self, key: &str, ttl: Option<Duration>) {
        self.with_store(|store| {
            let expiry = ttl.map(|ttl| store.now.at.plus(ttl));
            if let Some(entry) = store.get(key) {
                entry.expiry = expiry;
            }
        });
    }

    /// Writes the lock of another library, which neither renews nor signals.
    pub fn occupy(&self, name: &str, layout: Layout, ttl: Option<Duration>) {
        let value = match layout {
            Layout::Plain => Value::Text("a peer".to_owned()),
            Layout::Redisson => Value::hash(&[("a-java-service:17", "1")]),
        };
        self.with_store(|store| store.put(name, value, ttl.map(whole_milliseconds)));
    }

    /// Makes the next token of a name higher than `last`, as if a keeper had reserved a block of tokens up to `last`.
    pub fn reserve_tokens(&self, name: &str, last: u64) {
        self.set_score(CLOCK_KEY, name, signed(last));
    }

    /// Publishes a message, and returns the number of its subscribers.
    pub fn publish(&self, channel: &str, payload: &str) -> u64 {
        self.with_store(|store| store.publish(channel, Message::parse(payload)))
    }
}

/// Faults of the server itself. The [network](crate::simulation::Network) can freeze, stop or isolate it.
impl ModelServer {
    /// Deletes all keys and process records.
    pub fn flush(&self) {
        let mut state = self.state();
        state.keyspace = Keyspace::default();
        for client in &mut state.clients {
            client.process_record_expires = Duration::ZERO;
        }
    }

    /// Restarts the server without its data. Requests on their way to it fail with a reset.
    pub fn restart(&self) {
        self.flush();
        self.restart_with_data();
    }

    /// Like [`restart`](Self::restart), for a server that has persisted every write.
    pub fn restart_with_data(&self) {
        let next = (self.run() + 1, Some(self.network().now()));
        self.state().restarts = next;
        for client in &self.state().clients {
            client.disconnections.notify_one();
        }
        self.drop_subscribers();
    }

    /// Closes the connections of all subscribers. They notice that at once, and subscribe again.
    pub fn drop_subscribers(&self) {
        let channels = std::mem::take(&mut self.state().subscribers);
        for (subscriber, _) in channels.into_values().flat_map(BTreeMap::into_values) {
            subscriber.disconnect();
        }
    }

    /// Reports a failover to the keepers that [have sentinels](super::ModelOptions::has_sentinels). The data stays.
    pub fn announce_failover(&self) {
        for client in &self.state().clients {
            client.failovers.send_modify(|count| *count += 1);
        }
    }

    /// Sets the server's clock back. As in Redis, every TTL grows by as much.
    pub fn step_clock_back(&self, by: Duration) {
        let now = self.now();
        let mut state = self.state();
        state.keyspace.remove_expired(now);
        state.epoch -= by;
    }

    /// Sets the server's clock forward. As in Redis, every TTL shrinks by as much.
    pub fn step_clock_forward(&self, by: Duration) {
        self.state().epoch += by;
    }
}
