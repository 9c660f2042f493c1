use futures_util::future::{BoxFuture, try_join_all};

use super::Semaphore;
use crate::base::owner::Owner;
use crate::engine::Inspect;
use crate::error::{Error, PermitsError};
use crate::service::force::{end_hold, log_all_ended};
use crate::service::operation::ask_once;

/// How many permits are given back at once: each by a step of its own.
const MAX_CONCURRENT_RELEASES: usize = 100;

impl Semaphore {
    /// Gives one permit back whoever holds it, by its id as [`Keeper::inspect`](crate::Keeper::inspect) tells it, and wakes who can go now. Tells whether
    /// it was held; a permit whose lease is over is available without that.
    ///
    /// The holder learns of it at its next renewal, at the latest at its deadline; until then one more may be at work than there
    /// are permits. For an operator, not for a program.
    ///
    /// # Errors
    /// [`Error::Permits`] for what is no id, before anything is sent; [`Error::WrongKind`] if the key is something else, which is
    /// left alone; [`Error::Name`], [`Error::Unreachable`], [`Error::Refused`]; [`Error::OutcomeUnknown`] if it is not held any more and
    /// a reply was lost, so that it is not known whether this call gave it back.
    ///
    /// # Cancelling
    /// It may or may not have been given back.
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
        let id = Owner::of_permit(id).ok_or(PermitsError::Id)?;
        self.queue.force_release(Some(id)).await
    }

    /// Gives all permits back that are held now, whoever holds them, and tells how many. What
    /// [`force_release`](Self::force_release) says of holders holds for all of them.
    ///
    /// # Errors
    /// Those of [`force_release`](Self::force_release); some may have been given back then.
    ///
    /// # Cancelling
    /// Some may have been given back.
    pub async fn force_release_all(&self) -> Result<u64, Error> {
        self.end_all_holds().await
    }

    fn end_all_holds(&self) -> BoxFuture<'_, Result<u64, Error>> {
        Box::pin(async move {
            let queue = self.queue.get()?;
            let (core, target) = (&queue.core, &queue.target);
            log_all_ended(target);
            // Also where nobody holds any: what is no such semaphore is told as such.
            self.available_permits().await?;
            let inspect = Inspect(target.name.clone());
            let found = ask_once(core, inspect, "inspecting", &target.name, target.spec.kind).await?;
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
