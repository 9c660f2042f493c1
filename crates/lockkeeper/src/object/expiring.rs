//! Leaves a hold to expire: its guard ends without a release, as when Java code locks with a lease and never unlocks.

use super::mutex::MutexGuard;
use super::rwlock::{RwLockReadGuard, RwLockWriteGuard};
use super::semaphore::SemaphorePermit;
use crate::error::Error;

/// Gives each of these guards the method `leave_to_expire`.
macro_rules! leave_to_expire_method {
    ($($guard:ident),+) => {$(
        impl $guard {
            /// Consumes the guard, and leaves its hold in place until its fixed lease expires.
            ///
            /// Use it to allow something once per lease, such as submitting a form. The lease is measured from the
            /// grant, or from an [extension](Self::extend). The call sends no request and never blocks.
            ///
            /// The hold then counts as another holder's for every caller, including this one and its
            /// [`Scope`](crate::Scope). The keeper no longer counts it as held, and reports no loss. Its
            /// [views](crate::HoldView) report it as released.
            ///
            /// The hold outlives [`Keeper::close`](crate::Keeper::close) and the process. On **PostgreSQL, etcd and
            /// ZooKeeper**, it then ends when its [session](crate::guide::etcd_and_zookeeper#sessions) expires. That
            /// can double its time, and after a crash it can cut a sixth off. The session is shorter than the lease
            /// after an extension, and on ZooKeeper usually above 40 seconds. The keeper then logs one warning.
            ///
            /// On Redis, an inspection names the hold's process only until that process calls `close`.
            ///
            /// # Errors
            /// An error drops the guard, which releases the hold unless other guards share it.
            ///
            /// - [`Error::Invalid`] if the lease is renewed, if re-entrant guards share the hold, or if this is a
            ///   leader's guard.
            /// - [`Error::Lost`] if the hold is lost.
            ///
            /// # Examples
            /// ```
            /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            /// use lockkeeper::{Keeper, Lease};
            /// use std::time::Duration;
            ///
            /// let keeper = Keeper::embedded();
            /// let lease = Lease::fixed(Duration::from_mins(1));
            ///
            /// let form = keeper.mutex("lock:form:1").lease(lease);
            /// form.try_lock().await?.leave_to_expire()?;
            /// assert!(form.try_lock().await.unwrap_err().is_busy());
            ///
            /// let prices = keeper.rwlock("lock:prices").lease(lease);
            /// prices.read().await?.leave_to_expire()?;
            /// assert!(prices.try_write().await.unwrap_err().is_busy());
            /// # Ok::<(), lockkeeper::Error>(()) }).unwrap();
            /// ```
            #[doc(alias("forget", "leak"))]
            pub fn leave_to_expire(self) -> Result<(), Error> {
                self.0.leave_to_expire()
            }
        }
    )+};
}

leave_to_expire_method!(MutexGuard, RwLockReadGuard, RwLockWriteGuard, SemaphorePermit);
