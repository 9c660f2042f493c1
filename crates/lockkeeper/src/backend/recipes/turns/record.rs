//! The *yield record*: the helper key that stores the state of an object's yield and of its priority.
//!
//! The key's value is a string of numbers, which are the fields of `YieldRecord` and `Priority`. It is `<ends>
//! <polled>`, or `<ends> <polled> <id> <since> <expires> <turn_ends>` while a process has the priority. A missing
//! time is stored as 0.
//!
//! This file is the Rust model for the embedded engine. `record.lua` reads and writes the same format on Redis.

use crate::backend::recipes::library::{LuaLibrary, library};
use crate::backend::recipes::store::Store;
use crate::engine::{MAX_YIELD_US, Target};

/// The longest time for which a polling client counts as waiting after one request, in milliseconds.
///
/// A client *polls* if it retries on a timer because no signal wakes it. It has no queue entry, so its acquire stores
/// in the yield record that it is waiting. Releases yield now and then during that time, so that it can find the lock
/// free.
pub(super) const MAX_POLLS_FOR: u64 = 60_000;

/// The length of a turn: how long a free object is kept for the process with the priority, in microseconds.
///
/// That is enough for a round trip to another continent.
pub(super) const TURN_US: u64 = 250_000;

/// How long a priority lasts, in milliseconds.
///
/// While the process waits, each of its requests restarts this time. Once its turn has started, the time counts from
/// that start.
pub(super) const PRIORITY_TTL: u64 = 2_000;

pub(crate) const YIELD_RECORD_LUA: LuaLibrary =
    library!("record.lua", MAX_YIELD_US, MAX_POLLS_FOR, TURN_US, PRIORITY_TTL);

/// The yield record. All times are microseconds of server time.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct YieldRecord {
    /// When the latest yield ends or has ended.
    pub(super) ends: Option<u64>,
    /// Until when a client that polls counts as waiting.
    pub(super) polled: u64,
    pub(super) priority: Option<Priority>,
}

impl YieldRecord {
    /// Reads the yield record. The result is empty if the key is missing or invalid.
    ///
    /// Each stored time is at most a known duration ahead when it is written. A time further ahead shows that the
    /// server's clock has stepped back since. Such a yield record counts as empty too. Otherwise, after a step of one
    /// hour, a yield of a few milliseconds would block the waiters for that hour.
    pub(super) fn read(store: &mut Store<'_>, target: &Target) -> Self {
        let now = store.now.server_time;
        let text = store.text(target.yield_key()).map_or("", |text| text);
        let numbers: Vec<u64> = text.split(' ').map_while(|word| word.parse().ok()).collect();
        let [ends, polled, ref rest @ ..] = numbers[..] else {
            return Self::default();
        };
        if ends > now + MAX_YIELD_US || polled > now + MAX_POLLS_FOR * 1_000 {
            return Self::default();
        }
        let priority = <[u64; 4]>::try_from(rest)
            .ok()
            .map(|[id, since, expires, turn_ends]| Priority {
                id,
                since,
                expires,
                turn_ends: (turn_ends > 0).then_some(turn_ends),
            });
        let priority = priority.filter(|priority| priority.is_current(now));
        let ends = (ends > 0).then_some(ends);
        Self { ends, polled, priority }
    }

    /// Writes the yield record with a TTL of `ttl` milliseconds, or until its priority expires if that is later.
    pub(super) fn write(&self, store: &mut Store<'_>, target: &Target, mut ttl: u64) {
        let mut text = format!("{} {}", self.ends.unwrap_or(0), self.polled);
        if let Some(Priority {
            id,
            since,
            expires,
            turn_ends,
        }) = self.priority
        {
            text = format!("{text} {id} {since} {expires} {}", turn_ends.unwrap_or(0));
            ttl = ttl.max((expires - store.now.server_time).div_ceil(1_000));
        }
        store.put_text(target.yield_key(), &text, ttl);
    }

    /// Like [`write`](Self::write), but never shortens the TTL that the key already has.
    pub(super) fn extend(&self, store: &mut Store<'_>, target: &Target, ttl: u64) {
        let ttl = store.ttl(target.yield_key()).unwrap_or(0).max(ttl);
        self.write(store, target, ttl);
    }

    /// Writes the yield record with the TTL that its key has.
    pub(super) fn update(&self, store: &mut Store<'_>, target: &Target) {
        const SHORTEST_TTL: u64 = 1;
        self.extend(store, target, SHORTEST_TTL);
    }
}

/// The priority of one process. All times are microseconds of server time.
#[derive(Clone, Copy, Debug)]
pub(super) struct Priority {
    /// The random number by which the process identifies itself.
    pub(super) id: u64,
    /// When the process first found the object busy.
    pub(super) since: u64,
    /// When the priority lapses, unless it is renewed.
    pub(super) expires: u64,
    /// When the turn of the process ends, once it has started.
    pub(super) turn_ends: Option<u64>,
}

impl Priority {
    /// Whether the priority is valid: it has not expired, and its times are not too far ahead.
    ///
    /// A time beyond the maximum duration can only have been written before the server's clock stepped back.
    fn is_current(&self, now: u64) -> bool {
        now < self.expires
            && self.expires <= now + PRIORITY_TTL * 1_000
            && self.turn_ends.is_none_or(|ends| ends <= now + TURN_US)
    }
}
