//! The reasons for losing a hold.

/// Why a hold ended although its holder did not release it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
#[non_exhaustive]
pub enum LossReason {
    /// The deadline passed: a fixed lease expired, or no renewal was confirmed in time.
    #[error("its deadline passed")]
    DeadlinePassed,
    /// The server has no record of the hold: it expired, it was released by force, or the server lost its data.
    #[error("the server has no record of it")]
    GoneOnServer,
    /// The hold reached its [maximum hold time](crate::Mutex::max_hold).
    #[error("its maximum hold time was reached")]
    MaxHoldReached,
    /// This process was forked from the holder.
    #[error("it belongs to the parent process")]
    Forked,
    /// The keeper was closed.
    #[error("the keeper was closed")]
    KeeperClosed,
}

impl LossReason {
    /// A short label for metrics and logs.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::DeadlinePassed => "deadline",
            Self::GoneOnServer => "gone",
            Self::MaxHoldReached => "max_hold",
            Self::Forked => "forked",
            Self::KeeperClosed => "closed",
        }
    }
}
