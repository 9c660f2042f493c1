//! Which steps of a mutex can share a script, and the call of that script. Each connection collects them.

use crate::backend::recipes::calls::Window;
use crate::backend::recipes::script::ScriptCall;
use crate::backend::recipes::store::token::record_ttl;
use crate::backend::recipes::{mutex, plain_mutex};
use crate::engine::{Acquire, Layout, MUTEX, PLAIN_MUTEX, Release, Step};

/// What the steps of a batch have in common.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct BatchKind {
    layout: Layout,
    /// The lease of acquires in milliseconds; `None` for releases.
    lease: Option<u64>,
}

impl BatchKind {
    /// The kind of batch that suits a step. There is none if the client already knows of contention.
    pub(crate) fn of(step: &Step) -> Option<Self> {
        let (spec, lease) = match step {
            Step::Acquire(step) if step.block <= 1 && step.waiting.is_none() && step.polls_for == 0 => {
                (step.target.spec, Some(step.lease))
            }
            Step::Release(step) if step.is_uncontended() => (step.target.spec, None),
            _ => return None,
        };
        let layout = spec.layout;
        (spec == &MUTEX || spec == &PLAIN_MUTEX).then_some(Self { layout, lease })
    }

    /// Builds the call for steps of this kind.
    pub(crate) fn call(self, steps: &[&Step], window: Window) -> ScriptCall {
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
                    if self.layout == Layout::Redisson {
                        later_keys.extend([target.queue_key(), target.fair_queue_key()]);
                    }
                }
                _ => {}
            }
        }
        let (acquire, release) = match self.layout {
            Layout::Redisson => (&mutex::ACQUIRE_BATCH, &mutex::RELEASE_BATCH),
            Layout::Plain => (&plain_mutex::redis::ACQUIRE_BATCH, &plain_mutex::redis::RELEASE_BATCH),
        };
        match self.lease {
            Some(lease) => acquire.call_joined(&keys, &later_keys, &[&window, &lease, &record_ttl(lease), &owners]),
            None => release.call_joined(&keys, &later_keys, &[&owners]),
        }
    }
}
