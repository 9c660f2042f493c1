//! The results of a sale.

use crate::sale::Strategy;
use crate::stock::Books;
use serde::Serialize;
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// The results of one sale under one strategy, as shown by the page and the API.
#[derive(Clone, Debug, PartialEq, Serialize, ToSchema)]
pub struct Figures {
    /// The strategy used.
    pub strategy: Strategy,
    /// Requests to be sent.
    pub requests: u64,
    /// Finished requests, including failed ones.
    pub answered: u64,
    /// Buyers who got a ticket.
    pub bought: u64,
    /// Buyers who got "sold out".
    pub sold_out: u64,
    /// Buyers who were rejected with status 429.
    pub turned_away: u64,
    /// Requests with any other status, or with no response.
    pub failed: u64,
    /// The number of those failures for each cause.
    pub failures: BTreeMap<String, u64>,
    /// The stock, as counted in the database.
    #[serde(flatten)]
    pub books: Books,
    /// Time from the first request to the latest response.
    pub seconds: f64,
    /// Responses per second.
    pub per_second: f64,
    /// Response times.
    pub wait: Waits,
}

/// Response times in microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
pub struct Waits {
    /// The median.
    pub p50: u64,
    /// The 90th percentile.
    pub p90: u64,
    /// The 99th percentile.
    pub p99: u64,
    /// The maximum.
    pub max: u64,
}

impl Figures {
    /// The results before the first request.
    #[must_use]
    pub fn none_yet(strategy: Strategy, requests: u64, stock: u64) -> Self {
        Self {
            strategy,
            requests,
            answered: 0,
            bought: 0,
            sold_out: 0,
            turned_away: 0,
            failed: 0,
            failures: BTreeMap::new(),
            books: Books::new(stock, stock, 0),
            seconds: 0.0,
            per_second: 0.0,
            wait: Waits::default(),
        }
    }

    /// Whether a protected strategy oversold or lost an update.
    #[must_use]
    pub const fn broke_a_promise(&self) -> bool {
        self.strategy.prevents_overselling() && !self.books.add_up()
    }
}
