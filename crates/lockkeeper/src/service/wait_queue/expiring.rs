//! Ends a guard without a release, so that its hold lasts until its fixed lease expires.
//!
//! The wait queue forgets the hold. Local callers then find the lock busy on the server, as if another process held it.

use std::sync::Arc;

use super::{GuardInner, HoldEnding};
use crate::base::kind::ObjectKind;
use crate::error::{Error, InvalidInput};

impl GuardInner {
    /// Leaves the hold to expire, or gives the guard back with the error.
    pub(crate) fn leave_to_expire(self: Arc<Self>) -> Result<(), (Arc<Self>, Error)> {
        if let Err(error) = self.check_may_expire() {
            return Err((self, error));
        }

        // From here on, no scope can re-enter the hold.
        let guard = Arc::try_unwrap(self).map_err(|shared| {
            let error = shared.cannot_expire(InvalidInput::Call, "other guards share its hold; drop them first");
            (shared, error)
        })?;

        let now = guard.core().now();
        if let Err(reason) = guard.queue.end_hold(&guard.hold, HoldEnding::Abandon, now) {
            let error = guard.lost_error(reason);
            return Err((Arc::new(guard), error));
        }

        guard.mark_ended();
        guard.report_end();
        guard.keep_session_open();
        Ok(())
    }

    fn check_may_expire(&self) -> Result<(), Error> {
        if self.queue.target.spec.kind == ObjectKind::Election {
            return Err(self.cannot_expire(InvalidInput::Call, "it is an election; unlock the guard instead"));
        }
        if self.hold.is_renewed() {
            return Err(self.cannot_expire(InvalidInput::Lease, "its lease is renewed; lock it with Lease::fixed"));
        }
        self.check()
    }

    fn cannot_expire(&self, what: InvalidInput, why: &str) -> Error {
        let name = &self.queue.target.name;
        Error::invalid(what, format!("\"{name}\" cannot be left to expire, because {why}"))
    }

    /// Keeps the keeper alive until the lease has expired. Dropping it would end its sessions, and so the lock.
    fn keep_session_open(&self) {
        if self.hold.grant.session.is_none() {
            return;
        }

        let core = Arc::clone(self.core());
        let expiry = core.latest_expiry(self.hold.longest_lease_ms());
        self.core().executor.spawn(async move {
            core.timeout_at(expiry, core.closes()).await;
        });
    }
}
