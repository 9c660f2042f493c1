//! The model of the native release, for the differential test and the simulation.

use super::hand_off::hand_off;
use super::key::{end_hold, signal};
use crate::backend::recipes::store::Store;
use crate::engine::{Layout, Release, Target};

/// The replies to a native release that has ended a hold.
pub(crate) struct NativeReplies {
    pub(crate) receivers: u64,
    /// Whether the client goes on with [`serve_waiters`].
    pub(crate) shows_waiters: bool,
}

/// Whether Redis gets this release as native commands, if its name is not known to be contended.
pub(crate) fn is_native(step: &Release) -> bool {
    step.may_skip_general_script() && step.target.spec.layout == Layout::Redisson
}

/// Runs the commands of a native release. Returns `None` if the general release must follow.
pub(crate) fn release(store: &mut Store<'_>, step: &Release) -> Option<NativeReplies> {
    let target = &*step.target;
    let was_held = end_hold(store, target, &step.owner) == Ok(true);
    let receivers = store.publish(target.channel(), 0);
    let keys = [
        target.key(),
        target.queue_key(),
        target.yield_key(),
        target.fair_queue_key(),
    ];
    was_held.then(|| NativeReplies {
        receivers,
        shows_waiters: keys.iter().any(|key| store.get(key).is_some()),
    })
}

/// Serves the waiters of a lock that is still free, and returns the number of receivers.
pub(crate) fn serve_waiters(store: &mut Store<'_>, target: &Target) -> Option<u64> {
    let is_free = store.get(target.key()).is_none();
    is_free.then(|| hand_off(store, target).map_or(0, |message| signal(store, target, message)))
}
