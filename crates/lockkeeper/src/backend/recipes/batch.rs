//! The script call for several uncontended steps of mutexes. Each connection collects them.

use crate::backend::recipes::calls::Window;
use crate::backend::recipes::script::ScriptCall;
use crate::backend::recipes::{mutex, plain_mutex};
use crate::engine::{Acquire, Layout, Release, Step};

/// Builds the call for acquires with this `lease`, or without one for releases. All names have the same prefix.
pub(crate) fn batch_call(layout: Layout, lease: Option<u64>, steps: &[&Step], window: Window) -> ScriptCall {
    let holds = steps.iter().filter_map(|step| match step {
        Step::Acquire(Acquire { target, owner, .. }) | Step::Release(Release { target, owner, .. }) => {
            Some((&**target, owner.as_str()))
        }
        _ => None,
    });
    let (targets, owners): (Vec<_>, Vec<_>) = holds.unzip();
    let (targets, mut keys) = (targets.iter(), Vec::with_capacity(5 * steps.len()));
    let records = targets.clone().filter_map(|target| target.grant_key());
    let (acquire, release) = match layout {
        Layout::Redisson => (&mutex::ACQUIRE_BATCH, &mutex::RELEASE_BATCH),
        Layout::Plain => (&plain_mutex::redis::ACQUIRE_BATCH, &plain_mutex::redis::RELEASE_BATCH),
    };
    if let Some(lease) = lease {
        keys.extend(targets.clone().map(|target| target.key()));
        keys.extend(
            targets
                .clone()
                .flat_map(|target| [target.peer_token_key(), target.yield_key()]),
        );
        keys.extend(records.chain(targets.take(1).map(|target| target.clock_key())));
        return acquire.call(&keys, &[&window, &lease, &owners]);
    }
    keys.extend(targets.clone().flat_map(|target| [target.key(), target.channel()]));
    for target in targets {
        keys.push(target.yield_key());
        if layout == Layout::Redisson {
            keys.extend([target.queue_key(), target.fair_queue_key()]);
        }
    }
    keys.extend(records);
    release.call(&keys, &[&owners])
}
