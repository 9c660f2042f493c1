//! The request that starts a run.

use crate::problem::{Kind, Problem};
use crate::sale::Strategy;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

const MAX_TICKETS: u64 = 100_000;
const MAX_REQUESTS: u64 = 200_000;
const MAX_CONCURRENCY: u32 = 1_000;

/// The parameters of a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct RunOrder {
    /// Tickets for sale. The stock is reset for each strategy.
    #[schema(minimum = 1, maximum = 100_000)]
    pub(crate) stock: u64,
    /// Requests for each strategy.
    #[schema(minimum = 1, maximum = 200_000)]
    pub(crate) requests: u64,
    /// Concurrent requests.
    #[schema(minimum = 1, maximum = 1_000)]
    pub(crate) concurrency: u32,
    /// The strategies to run, in order and without duplicates.
    #[schema(min_items = 1, max_items = 8)]
    pub(crate) strategies: Vec<Strategy>,
}

impl RunOrder {
    /// Validates the parameters.
    pub(super) fn check(&self) -> Result<(), Problem> {
        let reject = |detail: String| Err(Problem::new(Kind::BadRequest, detail));
        if !(1..=MAX_TICKETS).contains(&self.stock) {
            return reject(format!("stock must be from 1 to {MAX_TICKETS}"));
        }
        if !(1..=MAX_REQUESTS).contains(&self.requests) {
            return reject(format!("requests must be from 1 to {MAX_REQUESTS}"));
        }
        if !(1..=MAX_CONCURRENCY).contains(&self.concurrency) {
            return reject(format!("concurrency must be from 1 to {MAX_CONCURRENCY}"));
        }

        let mut once = self.strategies.clone();
        once.sort_unstable();
        once.dedup();
        if once.is_empty() || once.len() != self.strategies.len() {
            return reject("strategies must not be empty or contain duplicates".to_owned());
        }
        Ok(())
    }
}
