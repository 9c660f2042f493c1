//! Ends a guard without a release, so that its hold lasts until its fixed lease expires.
//!
//! The wait queue forgets the hold. Local callers then find the lock busy on the server, as if another process held it.

use std::sync::{Arc, Weak};

use super::{AfterEnd, GuardInner};
use crate::base::clock::Moment;
use crate::base::kind::ObjectKind;
use crate::engine::{READER, Release, StepOrigin};
use crate::error::{Error, InvalidInput};
use crate::service::Core;
use crate::service::traffic::RequestClass;

impl GuardInner {
    /// Leaves the hold to expire. An error drops the guard.
    pub(crate) fn leave_to_expire(self: Arc<Self>) -> Result<(), Error> {
        self.check_may_expire()?;

        // From here on, no scope can re-enter the hold.
        let guard = Arc::try_unwrap(self).map_err(|shared| {
            shared.cannot_expire(InvalidInput::Call, "other guards share its hold; drop them first")
        })?;

        let now = guard.core().now();
        let ended = guard.queue.end_hold(&guard.hold, AfterEnd::Abandon, now);
        ended.map_err(|reason| guard.lost_error(reason))?;

        guard.mark_ended();
        guard.report_end();
        guard.keep_session_open();
        guard.remove_reader_after_expiry();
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

    /// Keeps the hold's session until the lease has expired, even if the keeper is dropped or closed.
    fn keep_session_open(&self) {
        let Some((session, _)) = &self.hold.grant.session else {
            return;
        };

        let core = Arc::clone(self.core());
        let end = self.hold.end_of_lease();
        session.needed_until.raise(end);
        if end.since(core.clock_now()) > session.timeout {
            core.short_session_warning.call_once(|| {
                let (name, timeout) = (&self.queue.target.name, session.timeout);
                tracing::warn!(%name, ?timeout, "a hold that is left to expire ends with its shorter session if this process exits");
            });
        }

        let expiry = core.latest_expiry(self.hold.longest_lease_ms());
        self.core().executor.spawn(async move {
            core.timeout_at(expiry, core.closes()).await;
        });
    }

    /// Releases a read hold once its lease has certainly expired.
    ///
    /// On Redis, an expired reader's field stays in the lock's hash for as long as other readers keep that hash alive.
    /// This only tidies up, so it sends one request. A revocation would delay `close` in an outage, and keep a dropped
    /// keeper alive.
    fn remove_reader_after_expiry(&self) {
        if self.hold.grant.session.is_some() || self.queue.target.spec != &READER {
            return;
        }

        let core = self.core();
        let expiry = core.latest_expiry(self.hold.longest_lease_ms());
        let release = Release::new(&self.queue.target, self.hold.owner());
        let weak = Arc::downgrade(core);
        core.executor.spawn(async move {
            if let Some(core) = sleep_while_open(&weak, expiry).await {
                // Boxed, so that the sleeping task stays small.
                Box::pin(release_once(&core, release)).await;
            }
        });
    }
}

/// Sleeps until `moment` without keeping the keeper alive. Returns `None` if the keeper was closed or dropped.
async fn sleep_while_open(core: &Weak<Core>, moment: Moment) -> Option<Arc<Core>> {
    loop {
        let core = core.upgrade()?;
        core.check_open().ok()?;
        if core.clock_now() >= moment {
            return Some(core);
        }

        let time = Arc::clone(&core.time);
        let timer = time.timer(moment, &core.executor);
        drop(core);
        timer.await;
    }
}

/// Sends a release without retries, and ignores its outcome.
async fn release_once(core: &Core, release: Release) {
    let name = release.target.name.clone();
    let server = core.server_of(&name);
    let _slot = server.slot(RequestClass::Call).await;

    if core.check_open().is_ok() {
        let timeout = core.settings.response_timeout;
        let reply = core.send::<Release>(StepOrigin::Background, &name, release.into(), timeout);
        drop(reply.await);
    }
}
