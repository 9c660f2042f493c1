//! The strategies for handling concurrent buyers.

use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The concurrency control of a sale.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, ValueEnum, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Strategy {
    /// No protection; oversells
    None,
    /// The write checks the row's version and is retried on a conflict
    Optimistic,
    /// A mutex that waits by polling
    Spin,
    /// Lockkeeper's mutex, with local hand-off
    Mutex,
    /// A mutex whose token the database checks: safe even against a holder that was paused
    Fenced,
    /// A read lock to check the stock, and the write lock to buy
    ReadWrite,
    /// A mutex that serves the buyers of all processes in arrival order
    Fair,
    /// A limit on concurrent buyers, and a conditional write
    Semaphore,
}

impl Strategy {
    /// All strategies, in display order.
    pub const ALL: [Self; 8] = [
        Self::None,
        Self::Optimistic,
        Self::Spin,
        Self::Mutex,
        Self::Fenced,
        Self::ReadWrite,
        Self::Fair,
        Self::Semaphore,
    ];

    /// The name on the command line and in the API.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Optimistic => "optimistic",
            Self::Spin => "spin",
            Self::Mutex => "mutex",
            Self::Fenced => "fenced",
            Self::ReadWrite => "read-write",
            Self::Fair => "fair",
            Self::Semaphore => "semaphore",
        }
    }

    /// The name of the strategy's lock, if it has one. The names differ because a key can be only one kind of object.
    #[must_use]
    pub const fn lock_name(self) -> Option<&'static str> {
        match self {
            Self::None | Self::Optimistic => None,
            Self::Spin => Some("lock:ticket:spin"),
            Self::Mutex => Some("lock:ticket:mutex"),
            Self::Fenced => Some("lock:ticket:fenced"),
            Self::ReadWrite => Some("lock:ticket:read-write"),
            Self::Fair => Some("lock:ticket:fair"),
            Self::Semaphore => Some("lock:ticket:semaphore"),
        }
    }

    /// Whether it promises that no ticket is sold twice.
    #[must_use]
    pub const fn prevents_overselling(self) -> bool {
        !matches!(self, Self::None)
    }
}

#[cfg(test)]
mod tests {
    use super::Strategy;
    use clap::ValueEnum;

    #[test]
    fn a_strategy_has_one_name_everywhere() {
        for strategy in Strategy::ALL {
            assert_eq!(Strategy::from_str(strategy.name(), false), Ok(strategy));
            assert_eq!(serde_json::to_value(strategy).expect("text"), strategy.name());
        }
        assert_eq!(Strategy::value_variants(), Strategy::ALL);
    }
}
