//! Warns of a caller that may be waiting for its own guard, because it has locked again without a `Scope`.
//!
//! Such a call never returns, and renewal keeps the lock from every other process. The keeper cannot tell it from a
//! healthy wait behind another task, so it only logs.

use std::future::pending;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::WaitQueue;
use crate::base::kind::ObjectKind;
use crate::service::lock;

/// The pause between two checks. The hold may be in another queue of the name, whose changes do not wake this one.
const OWN_HOLD_CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl WaitQueue {
    /// Checks the waiters until the future is dropped. It runs beside the dispatcher, so waiters need no timers for it.
    pub(super) async fn warn_of_own_holds(&self) {
        use ObjectKind::{FairMutex, Mutex, RedissonFencedMutex, RwLock};

        if !matches!(self.target.spec.kind, Mutex | FairMutex | RedissonFencedMutex | RwLock) {
            return pending().await;
        }

        loop {
            let next_check = self.core.clock_now().plus(OWN_HOLD_CHECK_INTERVAL);
            self.core.sleep_until(next_check).await;
            self.check_own_hold();
        }
    }

    /// Warns if a caller has waited behind one hold of this keeper for that hold's whole lease.
    ///
    /// Of several read holds, only one is checked. The others end sooner or later, which leaves the one that hangs.
    fn check_own_hold(&self) {
        let name = &self.target.name;
        let now = self.core.clock_now();
        let Some(waits_since) = lock(&self.state).first_lock_call_since() else {
            return;
        };
        let Some(hold) = self.core.queues.valid_hold(name, now) else {
            return;
        };

        let waited = now.since(waits_since.max(hold.grant.since));
        if hold.spec().is_for_job || waited < hold.spec().terms.lease.duration() {
            return;
        }

        if !hold.has_warned_of_waiter.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                %name,
                ?waited,
                "waiting for a lock that this process holds; if this caller already holds it, use a Scope"
            );
        }
    }
}
