//! Finds out who holds a lock, so that the error of a timed-out wait can name the holder.
//!
//! A request after the timeout would make the call return late. So the lookup runs in the background shortly before the
//! timeout, and the error includes the result only if it has arrived by then.
//!
//! Behind a stuck holder, every keeper of a fleet looks up the same name. If each lookup read the whole crowd at a fixed
//! rate, the server's work would grow with the square of the fleet. So a lookup pauses longer the more it has read.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use super::{Core, lock};
use crate::base::clock::Moment;
use crate::base::name::Name;
use crate::engine::{Inspect, StepOrigin, Target};

/// Shorter waits get no lookup. They are typical of retry loops, and leave little time for a reply.
const MIN_WAIT: Duration = Duration::from_millis(100);

/// How long before the wait's deadline the lookup starts, at most.
const MAX_LEAD: Duration = Duration::from_millis(250);

/// How long the result of a lookup is reported. The waiters for one name share it.
const RESULT_TTL: Duration = Duration::from_secs(1);

/// The most lookups that a keeper starts within [`RESULT_TTL`]. Mass timeouts must not add to the server's load.
const MAX_LOOKUPS: usize = 10;

/// How long each holder or waiter that a lookup has read delays the next lookup of that name.
const PAUSE_PER_ENTRY: Duration = Duration::from_millis(30);

/// The shortest time between two lookups of a name. An older result could expire before the caller's wait times out.
const MIN_PAUSE: Duration = RESULT_TTL.checked_div(2).unwrap();

/// The longest time between two lookups of a name. It also follows a lookup that has failed or got no reply.
const MAX_PAUSE: Duration = Duration::from_secs(10);

/// A lookup whose result is still reported, or which still delays the next one.
#[derive(Debug)]
pub(super) struct HolderLookup {
    name: Name,
    started: Moment,
    result: Arc<OnceLock<LookupResult>>,
}

#[derive(Clone, Debug)]
struct LookupResult {
    /// The description of the holders, unless the object was free.
    held_by: Option<String>,
    /// How many holders and waiters the store has listed.
    entries: usize,
}

impl HolderLookup {
    fn is_recent(&self, now: Moment) -> bool {
        now.since(self.started) < RESULT_TTL
    }

    /// Whether the next lookup of this name must still wait.
    fn is_pausing(&self, now: Moment) -> bool {
        let pause = self.result.get().map_or(MAX_PAUSE, |result| {
            let entries = u32::try_from(result.entries).unwrap_or(u32::MAX);
            PAUSE_PER_ENTRY.saturating_mul(entries).clamp(MIN_PAUSE, MAX_PAUSE)
        });
        now.since(self.started) < pause
    }
}

/// When a wait from `started` to `deadline` should look up the holder. Returns `deadline` if it is too short for that.
pub(super) fn lookup_time(started: Moment, deadline: Moment) -> Moment {
    match deadline.since(started) {
        timeout if timeout < MIN_WAIT => deadline,
        timeout => started.plus(timeout.saturating_sub((timeout / 4).min(MAX_LEAD))),
    }
}

impl Core {
    /// Starts a lookup, unless the name's last one is still pausing or there have been too many.
    pub(super) fn look_up_holder(self: &Arc<Self>, name: &Name) {
        let now = self.clock_now();
        let mut lookups = lock(&self.holder_lookups);
        lookups.retain(|lookup| lookup.is_recent(now) || lookup.is_pausing(now));

        // Only recent lookups count towards the limit, so that one name's long pause does not block other names.
        let recent = lookups.iter().filter(|lookup| lookup.is_recent(now)).count();
        let must_wait = lookups
            .iter()
            .any(|lookup| lookup.name == *name && lookup.is_pausing(now));
        if recent >= MAX_LOOKUPS || must_wait {
            return;
        }

        let result = Arc::new(OnceLock::new());
        lookups.push(HolderLookup {
            name: name.clone(),
            started: now,
            result: Arc::clone(&result),
        });
        drop(lookups);

        let core = Arc::clone(self);
        let step = Inspect::holders_of(name.clone());
        self.executor.spawn(async move {
            let timeout = core.settings.response_timeout;
            if let Ok(mut answer) = core.engine.ask(StepOrigin::Background, step, timeout).await {
                let found = &mut answer.reply;
                core.describe(found.named_holders()).await;
                let _ = result.set(LookupResult {
                    held_by: found.held_by(),
                    entries: found.holders.len() + found.waiting.len(),
                });
            }
        });
    }

    /// The holders that the latest finished lookup found. `None` if the object was free, or no recent lookup has
    /// finished.
    pub(super) fn last_seen_holder(&self, target: &Target) -> Option<String> {
        self.latest_lookup(&target.name)?.held_by
    }

    /// Whether a recent lookup of this name has finished.
    pub(super) fn has_looked_up(&self, name: &Name) -> bool {
        self.latest_lookup(name).is_some()
    }

    fn latest_lookup(&self, name: &Name) -> Option<LookupResult> {
        let now = self.clock_now();
        let lookups = lock(&self.holder_lookups);
        let relevant = lookups
            .iter()
            .filter(|lookup| lookup.name == *name && lookup.is_recent(now));
        relevant.rev().find_map(|lookup| lookup.result.get()).cloned()
    }
}
