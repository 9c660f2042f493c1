//! Releasing leased permits by force.

use std::sync::Arc;

use futures_util::future::{BoxFuture, try_join_all};

use super::Semaphore;
use crate::base::owner::Owner;
use crate::engine::{ForceRelease, Inspect};
use crate::error::Error;
use crate::service::force::{DOING, end_hold, log_all_ended};
use crate::service::operation::ask_once;

/// The number of permits that are released concurrently, each by its own request.
const MAX_CONCURRENT_RELEASES: usize = 100;

impl Semaphore {
    /// Releases the permit `id` regardless of its holder, and wakes the waiters.
    ///
    /// Take the id from [`Keeper::inspect`](crate::Keeper::inspect). Returns whether the permit was held. An expired
    /// permit becomes available without this call.
    ///
    /// The holder notices at its next renewal, or at its deadline at the latest. Until then there may be one more
    /// active holder than there are permits. This method is meant for operators, not for application logic.
    ///
    /// # Errors
    /// - [`Error::Invalid`] if `id` is malformed. No request is sent.
    /// - [`Error::WrongKind`] if the key holds another kind of object, which stays unchanged.
    /// - [`Error::OutcomeUnknown`] if the permit is no longer held, but a lost reply leaves open whether this call
    ///   released it.
    /// - [`Error::Invalid`], [`Error::Unreachable`] or [`Error::Refused`].
    ///
    /// # Cancelling
    /// The permit may or may not have been released.
    ///
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// let keeper = lockkeeper::Keeper::embedded();
    /// let semaphore = keeper.semaphore("workers");
    /// semaphore.set_permits(1).await?;
    /// let permit = semaphore.acquire().await?;
    /// let stuck = &keeper.inspect("workers").await?.holders[0].owner;
    /// assert!(semaphore.force_release(stuck).await?);
    /// assert_eq!(semaphore.available_permits().await?, 1);
    /// # drop(permit);
    /// # Ok::<(), lockkeeper::Error>(()) }).unwrap();
    /// ```
    pub async fn force_release(&self, id: &str) -> Result<bool, Error> {
        // The id of a Curator client's permit is the name of its node.
        let is_foreign = id.contains("lease-") && self.queue.get()?.target.in_session;
        let foreign = is_foreign.then(|| Owner::from_text(id));
        let id = Owner::of_permit(id).or(foreign).ok_or_else(|| {
            super::operations::invalid(
                "a permit id is 32 lowercase hexadecimal digits, as shown by inspecting the semaphore",
            )
        })?;
        self.queue.force_release(Some(id)).await
    }

    /// Releases all held permits by force, and returns their number.
    ///
    /// The warning at [`force_release`](Self::force_release) applies to each holder.
    ///
    /// # Errors
    /// The errors of [`force_release`](Self::force_release). Some permits may have been released before the error.
    ///
    /// # Cancelling
    /// Some permits may have been released.
    pub async fn force_release_all(&self) -> Result<u64, Error> {
        self.end_all_holds().await
    }

    fn end_all_holds(&self) -> BoxFuture<'_, Result<u64, Error>> {
        Box::pin(async move {
            let queue = self.queue.get()?;
            let (core, target) = (&queue.core, &queue.target);
            log_all_ended(target);
            // Reports a key of the wrong kind, even if it has no holders. This step would need a session.
            if !target.in_session {
                self.available_permits().await?;
            }
            let inspect = Inspect(target.name.clone());
            let found = ask_once(core, inspect, "inspecting", &target.name, target.spec.kind).await?;
            if target.in_session && (found.is_held() || found.kind.is_some_and(|kind| kind != target.spec.kind)) {
                // One step for all, because a holder that loses one permit releases its others itself.
                let step = ForceRelease(Arc::clone(target));
                let was_held = ask_once(core, step, DOING, &target.name, target.spec.kind).await?;
                return Ok(if was_held { found.holders.len() as u64 } else { 0 });
            }
            let holders = found.holders.iter();
            let ids: Vec<Owner> = holders.filter_map(|holder| Owner::of_permit(&holder.owner)).collect();
            let mut released = 0;
            for batch in ids.chunks(MAX_CONCURRENT_RELEASES) {
                let steps = batch.iter().map(|id| end_hold(core, target, id));
                let freed = try_join_all(steps).await?;
                released += freed.into_iter().filter(|freed| *freed).count() as u64;
            }
            Ok(released)
        })
    }
}
