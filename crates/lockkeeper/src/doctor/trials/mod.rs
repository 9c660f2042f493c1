//! Tries on a deployment what the library promises.
//!
//! [`objects`] tries each object, [`services`] tries what all objects share, and [`bench`] has their common parts.
//! [`verdicts`] turns their results into findings.

mod bench;
mod objects;
mod services;
mod verdicts;

use futures_util::future::{BoxFuture, join, join_all};

use self::bench::Bench;
pub(super) use self::bench::{Access, TrialPlan, lacks_command};
pub(super) use self::objects::LEAVING_KEYS;
pub(super) use self::verdicts::judge;
use super::report::Trial;
use crate::error::Error;

impl TrialPlan {
    /// Runs all trials concurrently, and cleans up. `sweep` removes what no keeper can.
    pub(super) async fn run(self, access: &Access, sweep: BoxFuture<'_, Result<(), Error>>) -> Vec<Trial> {
        let bench = match Bench::connect(self, access).await {
            Ok(bench) => bench,
            Err(error) => return vec![access.judged("connecting", Err(error.into()))],
        };
        let (mut trials, shared) = join(join_all(objects::trials(&bench)), services::trials(&bench)).await;
        let cleaned = services::clean_up(&bench, &trials, sweep).await;
        trials.extend(shared);
        trials.push(access.judged(services::CLEAN_UP, cleaned));
        trials
    }
}
