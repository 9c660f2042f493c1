//! Releases an object of any kind by force.

use futures_util::future::BoxFuture;

use crate::base::name::Name;
use crate::engine::{Inspection, OwnerIds, all_specs, mutex_in};
use crate::error::Error;
use crate::keeper::Keeper;
use crate::service::force::force_release;

impl Keeper {
    /// Ends all holds of an [inspected](Self::inspect) object, and wakes its waiters.
    ///
    /// Returns whether it was held. This is for operators who know that the holders are no longer working. It also ends
    /// holds that began after the inspection. A live holder finds out only at its next renewal.
    ///
    /// # Errors
    /// - [`Error::WrongKind`] if the key is not an object [with holders](crate::ObjectKind::has_holders). It is unchanged.
    /// - [`Error::Unreachable`] or [`Error::Refused`] if a request failed.
    ///
    /// # Cancelling
    /// Some or all of the holds may have ended.
    ///
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// let keeper = lockkeeper::Keeper::embedded();
    /// let stuck = keeper.rwlock("prices").read().await?;
    /// let found = keeper.inspect("prices").await?;
    /// assert!(keeper.force_unlock(&found).await?);
    /// assert!(!keeper.inspect("prices").await?.is_held());
    /// # drop(stuck); Ok::<(), lockkeeper::Error>(()) }).unwrap();
    /// ```
    pub async fn force_unlock(&self, found: &Inspection) -> Result<bool, Error> {
        self.end_holds_of(found).await
    }

    fn end_holds_of<'a>(&'a self, found: &'a Inspection) -> BoxFuture<'a, Result<bool, Error>> {
        Box::pin(async move {
            let (name, layout) = (Name::new(&found.name)?, found.layout.unwrap_or_default());
            let kind = found.kind.filter(|kind| kind.has_holders());
            let mut specs: Vec<_> = all_specs()
                .filter(|spec| Some(spec.kind) == kind && spec.layout == layout)
                .collect();
            if specs.is_empty() {
                // The mutex's step reports a missing key as free, and any other key as the wrong kind.
                specs.push(mutex_in(layout));
            }
            let mut was_held = false;
            // A read-write lock has two specs. The writer goes first, because it may downgrade meanwhile.
            for spec in specs.into_iter().rev() {
                was_held |= match spec.owner_ids {
                    OwnerIds::Permits => self.semaphore(&found.name).force_release_all().await? > 0,
                    _ => force_release(&self.core, &self.core.queue(spec, name.clone()).target).await?,
                };
                // On etcd and ZooKeeper, the readers that waited for this writer are holders by now.
                if was_held && self.core.engine.has_sessions() && found.holders.iter().all(|holder| holder.writes) {
                    break;
                }
            }
            Ok(was_held)
        })
    }
}
