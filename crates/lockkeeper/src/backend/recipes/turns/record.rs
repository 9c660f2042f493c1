//! The *yield record*: the helper key that stores the state of a mutex's yield.
//!
//! The key's value is `<ends> <polled>`, the fields of `YieldRecord`. A missing time is stored as 0.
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

pub(crate) const YIELD_RECORD_LUA: LuaLibrary = library!("record.lua", MAX_YIELD_US, MAX_POLLS_FOR);

/// The yield record. All times are microseconds of server time.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct YieldRecord {
    /// When the latest yield ends or has ended.
    pub(super) ends: Option<u64>,
    /// Until when a client that polls counts as waiting.
    pub(super) polled: u64,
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
        let [ends, polled, ..] = numbers[..] else {
            return Self::default();
        };
        if ends > now + MAX_YIELD_US || polled > now + MAX_POLLS_FOR * 1_000 {
            return Self::default();
        }

        let ends = (ends > 0).then_some(ends);
        Self { ends, polled }
    }

    /// Writes the yield record with a TTL of `ttl` milliseconds.
    pub(super) fn write(&self, store: &mut Store<'_>, target: &Target, ttl: u64) {
        let text = format!("{} {}", self.ends.unwrap_or(0), self.polled);
        store.put_text(target.yield_key(), &text, ttl);
    }

    /// Like [`write`](Self::write), but never shortens the TTL that the key already has.
    pub(super) fn extend(&self, store: &mut Store<'_>, target: &Target, ttl: u64) {
        let ttl = store.ttl(target.yield_key()).unwrap_or(0).max(ttl);
        self.write(store, target, ttl);
    }
}
