//! Forced releases, for operators who know that a holder is no longer working.

use std::sync::Arc;

use super::Core;
use super::operation::ask_once;
use crate::base::owner::Owner;
use crate::engine::{ForceRelease, Release, Released, Target};
use crate::error::Error;

pub(crate) const DOING: &str = "freeing by force";

/// Logs that an operator ends all holds of an object.
pub(crate) fn log_all_ended(target: &Target) {
    tracing::warn!(name = %target.name, kind = %target.spec.kind, "freeing an object by force");
}

/// Releases an object regardless of its holders. Returns whether it was held.
pub(crate) async fn force_release(core: &Core, target: &Arc<Target>) -> Result<bool, Error> {
    core.check(target)?;
    log_all_ended(target);
    let step = ForceRelease(Arc::clone(target));
    ask_once(core, step, DOING, &target.name, target.spec.kind).await
}

/// Ends the hold of one owner id. Returns whether that hold existed.
pub(crate) async fn force_release_from(core: &Core, target: &Arc<Target>, owner: &Owner) -> Result<bool, Error> {
    tracing::warn!(name = %target.name, kind = %target.spec.kind, %owner, "ending a hold by force");
    end_hold(core, target, owner).await
}

/// Like [`force_release_from`] without the log event, for ending several holds at once.
pub(crate) async fn end_hold(core: &Core, target: &Arc<Target>, owner: &Owner) -> Result<bool, Error> {
    core.check(target)?;
    let step = Release {
        is_contended: true,
        ..Release::new(target, owner)
    };
    match ask_once(core, step, DOING, &target.name, target.spec.kind).await? {
        Released::Unclear => Err(Error::OutcomeUnknown {
            detail: "the hold has ended, but a reply was lost, so this call may not be the cause".to_owned(),
        }),
        released => Ok(matches!(released, Released::Freed { .. })),
    }
}
