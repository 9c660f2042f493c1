//! The script call for several uncontended steps of mutexes. Each connection collects them.

use crate::backend::recipes::calls::Window;
use crate::backend::recipes::keys::record_ttl;
use crate::backend::recipes::script::ScriptCall;
use crate::backend::recipes::{mutex, plain_mutex};
use crate::engine::{Acquire, Layout, Release, Step};

/// Builds the call for acquires with this `lease`, or without one for releases.
pub(crate) fn batch_call(layout: Layout, lease: Option<u64>, steps: &[&Step], window: Window) -> ScriptCall {
    let (mut keys, mut owners) = (Vec::with_capacity(5 * steps.len()), Vec::with_capacity(steps.len()));
    let mut later_keys = Vec::new();
    for step in steps {
        match step {
            Step::Acquire(Acquire { target, owner, .. }) => {
                keys.extend([target.key(), target.peer_token_key(), target.yield_key()]);
                later_keys.push(target.token_key());
                owners.push(owner.as_str());
            }
            Step::Release(Release { target, owner, .. }) => {
                keys.extend([target.key(), target.channel()]);
                owners.push(owner.as_str());
                later_keys.push(target.yield_key());
                if layout == Layout::Redisson {
                    later_keys.extend([target.queue_key(), target.fair_queue_key()]);
                }
            }
            _ => {}
        }
    }
    let (acquire, release) = match layout {
        Layout::Redisson => (&mutex::ACQUIRE_BATCH, &mutex::RELEASE_BATCH),
        Layout::Plain => (&plain_mutex::redis::ACQUIRE_BATCH, &plain_mutex::redis::RELEASE_BATCH),
    };
    match lease {
        Some(lease) => acquire.call_joined(&keys, &later_keys, &[&window, &lease, &record_ttl(lease), &owners]),
        None => release.call_joined(&keys, &later_keys, &[&owners]),
    }
}
