//! Finds out who holds a lock, so that the error of a timed-out wait can name the holder.
//!
//! A request after the timeout would make the call return late. So the lookup runs in the background shortly before the
//! timeout, and the error includes the result only if it has arrived by then.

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

/// A recent lookup.
#[derive(Debug)]
pub(super) struct HolderLookup {
    name: Name,
    started: Moment,
    /// The description of the holders, once the reply has arrived. The inner `None` means that the object was free.
    held_by: Arc<OnceLock<Option<String>>>,
}

/// When a wait from `started` to `deadline` should look up the holder. Returns `deadline` if it is too short for that.
pub(super) fn lookup_time(started: Moment, deadline: Moment) -> Moment {
    match deadline.since(started) {
        timeout if timeout < MIN_WAIT => deadline,
        timeout => started.plus(timeout.saturating_sub((timeout / 4).min(MAX_LEAD))),
    }
}

impl Core {
    /// Starts a lookup, unless the name has a recent one or there have been too many.
    pub(super) fn look_up_holder(self: &Arc<Self>, name: &Name) {
        let now = self.clock_now();
        let mut lookups = lock(&self.holder_lookups);
        lookups.retain(|lookup| now.since(lookup.started) < RESULT_TTL);

        // Share only a young lookup. The result of an older one could expire before this caller's wait times out.
        let is_shared = |lookup: &HolderLookup| lookup.name == *name && now.since(lookup.started) < RESULT_TTL / 2;
        if lookups.len() >= MAX_LOOKUPS || lookups.iter().any(is_shared) {
            return;
        }

        let held_by = Arc::new(OnceLock::new());
        lookups.push(HolderLookup {
            name: name.clone(),
            started: now,
            held_by: Arc::clone(&held_by),
        });
        drop(lookups);

        let core = Arc::clone(self);
        let step = Inspect::of(name.clone());
        self.executor.spawn(async move {
            let timeout = core.settings.response_timeout;
            if let Ok(mut answer) = core.engine.ask(StepOrigin::Background, step, timeout).await {
                core.describe(answer.reply.named_holders()).await;
                let _ = held_by.set(answer.reply.held_by());
            }
        });
    }

    /// The holders that the latest finished lookup found. `None` if the object was free, or no recent lookup has
    /// finished.
    pub(super) fn last_seen_holder(&self, target: &Target) -> Option<String> {
        let now = self.clock_now();
        let lookups = lock(&self.holder_lookups);
        let recent = lookups.iter().filter(|lookup| now.since(lookup.started) < RESULT_TTL);
        let relevant = recent.filter(|lookup| lookup.name == target.name);
        relevant.rev().find_map(|lookup| lookup.held_by.get())?.clone()
    }
}
