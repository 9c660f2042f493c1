//! How a purchase can end.

use crate::stock::StockError;
use lockkeeper::Token;
use serde::Serialize;
use std::time::{Duration, Instant};
use utoipa::ToSchema;

/// The result of a completed purchase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Sold(Receipt),
    SoldOut,
}

/// The buyer's receipt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub(crate) struct Receipt {
    /// Tickets left after this one, based on the stock that this sale read.
    pub(crate) left: u64,
    /// The sale's fencing token; absent if the strategy has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u64>)]
    pub(crate) token: Option<Token>,
    /// Time from the request until the final read of the stock, in microseconds.
    pub(crate) waited_us: u64,
}

/// Why a purchase failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SaleError {
    #[error("too many buyers are in the shop")]
    Crowded,
    #[error(transparent)]
    Lock(#[from] lockkeeper::Error),
    #[error(transparent)]
    Stock(StockError),
    #[error("all {attempts} attempts conflicted with other buyers")]
    Contended { attempts: u32 },
    #[error("the database refused the write of a former holder")]
    FencedOff,
    #[error("the sale held the lock for longer than {0:?}")]
    MaxHoldExceeded(Duration),
}

impl From<StockError> for SaleError {
    fn from(error: StockError) -> Self {
        if error.is_fenced_off() {
            Self::FencedOff
        } else {
            Self::Stock(error)
        }
    }
}

/// When a buyer asked for a ticket.
#[derive(Clone, Copy, Debug)]
pub(super) struct RequestTime(Instant);

impl RequestTime {
    pub(super) fn now() -> Self {
        Self(Instant::now())
    }

    pub(super) fn elapsed(self) -> Duration {
        self.0.elapsed()
    }

    pub(super) fn receipt(self, left: u64, token: Option<Token>, waited: Duration) -> Outcome {
        Outcome::Sold(Receipt {
            left,
            token,
            waited_us: u64::try_from(waited.as_micros()).unwrap_or(u64::MAX),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::Token;

    #[test]
    fn a_token_is_a_number_in_json() {
        let token: Token = serde_json::from_str("9007199254740991").expect("the highest token");
        assert_eq!(serde_json::json!(token), i64::from(token));
        for invalid in ["9007199254740992", "-1", "1.5", "\"7\""] {
            serde_json::from_str::<Token>(invalid).expect_err(invalid);
        }
    }
}
