//! Inspecting one name.

use futures_util::future::BoxFuture;

use super::Keeper;
use crate::base::kind::ObjectKind;
use crate::base::name::Name;
use crate::engine::{Inspect, Inspection};
use crate::error::Error;
use crate::service::operation::ask_once;

impl Keeper {
    /// Reads the state of any kind of object, without changing it.
    ///
    /// # Errors
    /// [`Error::Name`], [`Error::Unreachable`], [`Error::Refused`].
    ///
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// let keeper = lockkeeper::Keeper::embedded();
    /// let guard = keeper.mutex("job").lock().await?;
    /// let found = keeper.inspect("job").await?;
    /// assert_eq!(found.holders[0].owner, guard.owner());
    /// # Ok::<(), lockkeeper::Error>(()) }).unwrap();
    /// ```
    pub async fn inspect(&self, name: impl AsRef<str>) -> Result<Inspection, Error> {
        let name = Name::new(name.as_ref())?;
        self.inspect_name(name).await
    }

    pub(super) fn inspect_name(&self, name: Name) -> BoxFuture<'_, Result<Inspection, Error>> {
        Box::pin(async move {
            let wanted = ObjectKind::Other("name");
            let found = ask_once(&self.core, Inspect(name.clone()), "inspecting", &name, wanted).await?;
            let name = name.as_str().to_owned();
            Ok(Inspection { name, ..found })
        })
    }
}
