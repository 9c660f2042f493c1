use super::Keeper;
use crate::base::kind::ObjectKind;
use crate::base::name::Name;
use crate::base::pattern::Pattern;
use crate::engine::{Cursor, Inspect, Inspection, Page};
use crate::error::Error;
use crate::service::operation::ask_once;

impl Keeper {
    /// Asks the server what it knows of a name, of whatever kind it is. Changes nothing.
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
        let wanted = ObjectKind::Other("name");
        let found = ask_once(&self.core, Inspect(name.clone()), "inspecting", &name, wanted).await?;
        let name = name.as_str().to_owned();
        Ok(Inspection { name, ..found })
    }

    /// One step through the keys.
    pub(super) async fn list(&self, cursor: Cursor, pattern: &Pattern) -> Result<Page, Error> {
        self.core.check_open()?;
        self.core.engine.settle();
        let limit = self.core.settings.response_limit;
        match self.core.engine.list(cursor, pattern.as_str(), limit).await {
            Ok(page) => Ok(page),
            Err(error) => Err(error.into_nameless_error("listing")),
        }
    }
}
