//! The holds that a thread has acquired with the `blocking_` methods, and what happens if it asks for one again.
//!
//! A thread is not always one caller: while it waits for a nested `par_iter`, rayon lets it run other jobs. So an
//! exclusive hold is re-entered only if both calls ask for that. Otherwise the second call fails, since it would wait
//! for its own thread.

use std::sync::Arc;

use super::scope::{MakeRequest, Scope, WantedLock};
use crate::engine::READER;
use crate::error::{Error, InvalidInput};
use crate::service::attempt::WaitTimeout;
use crate::service::parking::block_on;
use crate::service::wait_queue::GuardInner;

thread_local! {
    static HOLDS: ThreadHolds = const {
        ThreadHolds {
            reentrant: Scope::new(),
            others: Scope::new(),
        }
    };
}

struct ThreadHolds {
    /// The read locks, and the holds of handles that are re-entrant per thread.
    reentrant: Scope,
    others: Scope,
}

impl ThreadHolds {
    const fn scope(&self, is_reentrant: bool) -> &Scope {
        if is_reentrant { &self.reentrant } else { &self.others }
    }
}

/// Re-enters this thread's hold if that is allowed, and otherwise blocks on an acquire.
pub(super) fn enter(wanted: WantedLock<'_>, request: MakeRequest) -> Result<Arc<GuardInner>, Error> {
    let asks_to_reenter = wanted.options().is_reentrant_per_thread;
    HOLDS.with(|holds| {
        if let Some(held) = holds.others.excluding(wanted)? {
            return refuse(wanted, request, &held);
        }
        if !asks_to_reenter && let Some(held) = holds.reentrant.excluding(wanted)? {
            return refuse(wanted, request, &held);
        }
        if let Some(inner) = holds.reentrant.reenter(wanted)? {
            return Ok(inner);
        }

        let scope = holds.scope(asks_to_reenter || matches!(wanted, WantedLock::Read(_)));
        block_on(&wanted.queue().get()?.core, scope.acquire(wanted, request))?
    })
}

/// Fails a call that a hold of its own thread excludes.
fn refuse(wanted: WantedLock<'_>, request: MakeRequest, held: &GuardInner) -> Result<Arc<GuardInner>, Error> {
    if let Some(reason) = held.loss() {
        return Err(held.lost_error(reason));
    }

    let queue = wanted.queue().get()?;
    let name = &queue.target.name;
    let is_reader = held.queue.target.spec == &READER;

    if request(wanted.options())?.wait_timeout == WaitTimeout::Try {
        if !is_reader {
            queue.core.reentry_advice.call_once(|| {
                tracing::warn!(
                    %name,
                    "a thread has tried a lock that it holds; to re-enter, set reentrant_per_thread on both handles"
                );
            });
        }
        return Err(queue.note_own_hold(Error::busy(name, None)));
    }

    let advice = if is_reader {
        "call try_upgrade on the read lock"
    } else {
        "set reentrant_per_thread on both handles"
    };
    let detail = format!(
        "locking \"{name}\" would deadlock, because this thread holds it; release it first, or {advice}. Under rayon, \
         keep parallel calls out of the locked section instead"
    );
    Err(Error::invalid(InvalidInput::Call, detail))
}

/// Registers the hold that an upgrade or a downgrade has returned.
pub(super) fn remember(inner: &Arc<GuardInner>, is_reentrant: bool) {
    HOLDS.with(|holds| holds.scope(is_reentrant).remember(inner));
}

/// Makes this thread a stranger to a hold.
pub(super) fn forget(inner: &Arc<GuardInner>) {
    HOLDS.with(|holds| {
        holds.reentrant.forget(inner);
        holds.others.forget(inner);
    });
}
