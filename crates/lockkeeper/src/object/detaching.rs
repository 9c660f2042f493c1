//! The methods that detach the hold of a mutex, and that extend, release or resume it in any process.

use std::sync::Arc;
use std::time::Duration;

use super::detached_hold::DetachedHold;
use super::mutex::{Mutex, MutexGuard};
use crate::base::owner::Owner;
use crate::error::Error;
use crate::service::attempt::WaitTimeout;
use crate::service::hold::Unlocked;
use crate::service::wait_queue::WaitQueue;

impl MutexGuard {
    /// Consumes the guard, and keeps the lock for `time` from now, whatever becomes of this process.
    ///
    /// The keeper no longer renews or releases the hold, and [`max_hold`](Mutex::max_hold) no longer applies. The lock
    /// is busy for every caller, including this one, and the guard's [views](crate::HoldView) report it as released.
    /// On PostgreSQL and etcd, `time` is rounded up to whole seconds, and to at least two.
    ///
    /// # Errors
    /// After any error, the keeper releases the lock in the background, unless other guards share it. If it ends before
    /// it reaches the server again, the lock may stay for `time`, and [`close`](crate::Keeper::close) reports its name.
    ///
    /// - [`Error::Invalid`] if `time` is no valid [lease](crate::Lease), or exceeds the quarantine of a quorum. Also if
    ///   re-entrant guards share the hold, or if this is a leader's guard.
    /// - [`Error::Unsupported`] on ZooKeeper.
    /// - [`Error::Lost`] if the hold is lost.
    /// - [`Error::Unreachable`], [`Error::NoQuorum`], [`Error::Refused`], [`Error::Tls`] or [`Error::Unconfirmed`] if
    ///   the server has not confirmed the change.
    ///
    /// # Cancel safety
    /// The lock is released in the background.
    ///
    /// # Examples
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), lockkeeper::Error> {
    /// let mutex = lockkeeper::Keeper::embedded().mutex("lock:document:7");
    /// let detached = mutex.try_lock().await?.detach(std::time::Duration::from_mins(10)).await?;
    /// assert!(mutex.try_lock().await.unwrap_err().is_busy());
    /// mutex.release(&detached).await?;
    /// # Ok(()) }
    /// ```
    pub async fn detach(self, time: Duration) -> Result<DetachedHold, Error> {
        self.detach_with_note(time, "").await
    }

    /// Like [`detach`](Self::detach), with a note of up to 200 bytes that says who has the lock, or why.
    ///
    /// Inspections, the CLI and the error of a wait that times out show the note in place of a process. Everybody who
    /// may inspect the lock can read it.
    ///
    /// # Errors
    /// The errors of `detach`, and [`Error::Invalid`] if the note is too long.
    ///
    /// # Cancel safety
    /// The lock is released in the background.
    ///
    /// # Examples
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), lockkeeper::Error> {
    /// let keeper = lockkeeper::Keeper::embedded();
    /// let guard = keeper.mutex("lock:document:7").try_lock().await?;
    /// guard.detach_with_note(std::time::Duration::from_mins(10), "Alice is editing").await?;
    ///
    /// let found = keeper.inspect_holders("lock:document:7").await?;
    /// assert_eq!(found.holders[0].note.as_deref(), Some("Alice is editing"));
    /// # Ok(()) }
    /// ```
    pub async fn detach_with_note(self, time: Duration, note: &str) -> Result<DetachedHold, Error> {
        let (name, token) = (self.0.queue.target.name.clone(), self.0.token);
        let (owner, valid_until) = Box::pin(self.0.detach(time, note)).await?;
        Ok(DetachedHold::new(&name, owner, token, valid_until))
    }
}

impl Mutex {
    /// Keeps a detached hold for at least `time` from now. This never shortens it, and never revives one that has ended.
    ///
    /// On PostgreSQL and etcd, the hold can last up to three seconds longer. A call whose time is covered already only
    /// confirms the hold there, which is cheap.
    ///
    /// Returns the same hold with its new [validity](DetachedHold::valid_until). The old value keeps working too.
    ///
    /// # Errors
    /// - [`Error::Lost`] if the hold has ended. Its reason is
    ///   [`HeldByAnother`](crate::LossReason::HeldByAnother) if the lock is held, and
    ///   [`GoneOnServer`](crate::LossReason::GoneOnServer) if it is free.
    /// - [`Error::Invalid`] if the hold belongs to another name, or if [`detach`](MutexGuard::detach) would reject
    ///   `time`.
    /// - [`Error::Unreachable`], [`Error::NoQuorum`], [`Error::Refused`], [`Error::Tls`] or [`Error::Unconfirmed`] if
    ///   the server has not confirmed the extension. The old validity then applies.
    /// - [`Error::WrongKind`] if the handle has another layout than the hold, [`Error::Unsupported`] or
    ///   [`Error::Closed`].
    ///
    /// # Cancel safety
    /// The hold may or may not have been extended.
    ///
    /// # Examples
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), lockkeeper::Error> {
    /// use std::time::Duration;
    ///
    /// let mutex = lockkeeper::Keeper::embedded().mutex("lock:document:7");
    /// let detached = mutex.try_lock().await?.detach(Duration::from_mins(1)).await?;
    /// let extended = mutex.extend(&detached, Duration::from_mins(10)).await?;
    /// assert!(extended.valid_until() > detached.valid_until());
    /// # Ok(()) }
    /// ```
    pub async fn extend(&self, detached: &DetachedHold, time: Duration) -> Result<DetachedHold, Error> {
        let (queue, owner) = self.queue_of(detached)?;
        let wait_timeout = WaitTimeout::of_wait(self.options.wait);
        let valid_until = Box::pin(queue.extend_detached(owner, time, wait_timeout)).await?;

        let valid_until = valid_until.max(detached.valid_until());
        Ok(DetachedHold::new(
            &queue.target.name,
            owner.clone(),
            detached.token(),
            valid_until,
        ))
    }

    /// Releases a detached hold. It never touches a later hold of the lock.
    ///
    /// The result is [`Unlocked::Freed`], or [`Unlocked::Ended`] if a reply was lost.
    ///
    /// # Errors
    /// - [`Error::Lost`] if the hold had already expired, or was released or resumed.
    /// - [`Error::Invalid`] if the hold belongs to another name.
    /// - [`Error::Unreachable`], [`Error::NoQuorum`], [`Error::Refused`] or [`Error::Tls`] if the server has not
    ///   confirmed the release, or [`Error::Unconfirmed`] if Redis's replicas have not. Nothing retries it in the
    ///   background, so call again or let the hold expire.
    /// - [`Error::WrongKind`] if the handle has another layout than the hold, or [`Error::Closed`].
    ///
    /// # Cancel safety
    /// The hold may or may not have been released.
    ///
    /// # Examples
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), lockkeeper::Error> {
    /// let mutex = lockkeeper::Keeper::embedded().mutex("lock:document:7");
    /// let detached = mutex.try_lock().await?.detach(std::time::Duration::from_mins(10)).await?;
    /// mutex.release(&detached).await?;
    /// assert!(mutex.release(&detached).await.unwrap_err().is_lost());
    /// # Ok(()) }
    /// ```
    pub async fn release(&self, detached: &DetachedHold) -> Result<Unlocked, Error> {
        let (queue, owner) = self.queue_of(detached)?;
        Box::pin(queue.release_detached(owner, WaitTimeout::of_wait(self.options.wait))).await
    }

    /// Turns a detached hold into an ordinary guard with this handle's lease. The lock is never free in between.
    ///
    /// **Only one call succeeds**, in any process, and the detached hold is void afterwards. The guard has a new owner
    /// id, and the same fencing token.
    ///
    /// # Errors
    /// - [`Error::Lost`] if the hold has ended. Its reason is
    ///   [`HeldByAnother`](crate::LossReason::HeldByAnother) if the lock is held, as by the caller that has resumed it
    ///   first, and [`GoneOnServer`](crate::LossReason::GoneOnServer) if it is free.
    /// - [`Error::Invalid`] if the hold belongs to another name, or if the lease is invalid.
    /// - [`Error::Unsupported`] on a quorum.
    /// - [`Error::Unreachable`], [`Error::Refused`], [`Error::Tls`], [`Error::Unconfirmed`] or [`Error::Closed`]. If the
    ///   error's [effect](Error::effect) is possible, the call counts as cancelled.
    /// - [`Error::WrongKind`] if the handle has another layout than the hold.
    ///
    /// # Cancel safety
    /// Either the detached hold stays as it was, or the lock is released in the background.
    ///
    /// # Examples
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), lockkeeper::Error> {
    /// let mutex = lockkeeper::Keeper::embedded().mutex("lock:export:7");
    /// let detached = mutex.try_lock().await?.detach(std::time::Duration::from_mins(10)).await?;
    ///
    /// let guard = mutex.resume(&detached).await?;
    /// assert!(mutex.resume(&detached).await.unwrap_err().is_lost());
    /// guard.unlock().await?;
    /// # Ok(()) }
    /// ```
    pub async fn resume(&self, detached: &DetachedHold) -> Result<MutexGuard, Error> {
        let (queue, owner) = self.queue_of(detached)?;
        let request = self.options.waiting()?;
        Ok(MutexGuard(
            Box::pin(queue.resume(owner, detached.token(), &request)).await?,
        ))
    }

    /// Checks that a hold could be detached for `time`, without a request.
    ///
    /// **Unstable:** public only for the CLI.
    ///
    /// # Errors
    /// [`Error::Invalid`] or [`Error::Unsupported`], as for [`MutexGuard::detach`].
    #[doc(hidden)]
    pub fn check_detachable(&self, time: Duration) -> Result<(), Error> {
        self.queue.get()?.for_transfers().check_detachable(time)
    }

    fn queue_of<'a>(&self, detached: &'a DetachedHold) -> Result<(Arc<WaitQueue>, &'a Owner), Error> {
        let queue = self.queue.get()?;
        Ok((queue.for_transfers(), detached.owner_for(&queue.target.name)?))
    }
}
