//! What a guard claims about its holds, so that a test can compare it with what a model has stored.

use std::time::Duration;

use crate::HoldView;
use crate::engine::SEMAPHORE;
use crate::service::hold::Hold;

/// A hold that its keeper still keeps, also for work that was told to stop.
#[derive(Debug)]
pub struct ValidHold {
    pub(super) name: String,
    /// The ids under which the hold is stored: its owner id, or one for each permit.
    pub ids: Vec<String>,
    /// The time until its deadline, on the holder's clock.
    pub remaining: Duration,
}

/// The valid holds of a view.
///
/// The view's own methods mark a hold as lost once its deadline has passed. This function does not, so a test that
/// calls it still shows what happens to a holder that never looks at its guard.
pub fn valid_holds<T>(view: &HoldView<T>) -> Vec<ValidHold> {
    let holds = view.holds().filter(|(hold, _)| hold.is_kept());
    let holds = holds.map(|(hold, now)| ValidHold {
        name: hold.target().name.as_str().to_owned(),
        ids: ids_of(hold),
        remaining: hold.deadline().since(now),
    });
    holds.filter(|hold| !hold.remaining.is_zero()).collect()
}

fn ids_of(hold: &Hold) -> Vec<String> {
    if hold.target().spec == &SEMAPHORE {
        hold.owner().permits().map(str::to_owned).collect()
    } else {
        vec![hold.owner().as_str().to_owned()]
    }
}
