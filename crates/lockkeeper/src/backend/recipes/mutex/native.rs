//! The Rust model of the *native release*, which releases an uncontended mutex without a script.
//!
//! On Redis, that release is a pipeline of `HDEL`, `PUBLISH` and `EXISTS`. If `EXISTS` finds a sign of waiters, a
//! script serves them in a second request (see `backend/redis/uncontended.rs`). The embedded engine does not need this
//! shortcut. Only the differential test and the simulation use this model, to behave as the Redis engine does.

use super::hand_off::hand_off_or_signal;
use super::key::end_hold;
use crate::backend::recipes::message::RELEASED;
use crate::backend::recipes::store::Store;
use crate::engine::{Layout, Release, Target};

/// The replies to a native release that has ended a hold.
pub(crate) struct NativeReplies {
    /// The number of subscribers that `PUBLISH` has reached.
    pub(crate) receivers: u64,
    /// Whether `EXISTS` has found a sign of waiters, so that the client continues with [`serve_waiters`].
    pub(crate) shows_waiters: bool,
}

/// Whether the Redis engine would send this release natively, unless it has recently found the name busy.
pub(crate) fn is_native(step: &Release) -> bool {
    step.may_skip_general_script() && step.target.spec.layout == Layout::Redisson
}

/// Runs the commands of a native release. Returns `None` if they ended no hold, so that the general release must
/// follow.
pub(crate) fn release(store: &mut Store<'_>, step: &Release) -> Option<NativeReplies> {
    let target = &*step.target;
    let was_held = end_hold(store, target, &step.owner) == Ok(true);

    // A pipeline has no conditions, so the message is published even if no hold has ended.
    let receivers = store.publish(target.channel(), RELEASED);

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

/// Hands the released lock off or wakes its waiters, and returns the number of receivers.
///
/// Returns `None` if another owner has acquired the lock since the native release.
pub(crate) fn serve_waiters(store: &mut Store<'_>, target: &Target) -> Option<u64> {
    if store.get(target.key()).is_some() {
        return None;
    }
    Some(hand_off_or_signal(store, target))
}
