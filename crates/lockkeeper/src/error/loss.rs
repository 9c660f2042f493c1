//! The reasons why a hold can be lost, and their labels in metrics and logs.

use std::mem::discriminant;

use super::Error;

/// Why a hold ended.
///
/// Reasons are equal if their variants are. So `==` ignores the error inside [`RenewalFailed`](Self::RenewalFailed).
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LossReason {
    /// The deadline passed: a lease that is not renewed expired, or this process was paused and sent no renewal in
    /// time.
    #[error("its deadline passed")]
    DeadlinePassed,
    /// The deadline passed because renewals failed. Contains the error from the last failed renewal.
    #[error("its renewal failed: {0}")]
    RenewalFailed(Box<Error>),
    /// The server no longer has the hold: it expired, it was released by force, or the server lost its data. A read
    /// hold also ends this way if the outcome of its upgrade is unknown.
    #[error("the server has no record of it")]
    GoneOnServer,
    /// The hold has ended, and another holds the lock now. Only the calls of a [`DetachedHold`](crate::DetachedHold)
    /// report this.
    #[error("another holder has the lock")]
    HeldByAnother,
    /// The hold reached its [maximum hold time](crate::Mutex::max_hold), or a [view](crate::HoldView) has kept it for
    /// five minutes after its work was told to stop.
    #[error("its maximum hold time was reached")]
    MaxHoldReached,
    /// This process is a forked child of the holder. The hold stays with the parent.
    #[error("it belongs to the parent process")]
    Forked,
    /// The keeper was closed.
    #[error("the keeper was closed")]
    KeeperClosed,
    /// The leader of an election resigned, or work under the lock was cancelled or panicked.
    #[error("its holder has resigned")]
    Resigned,
    /// The work of `run`, `carry` or a job has returned an error. The lock itself was not lost.
    #[error("its work has failed")]
    WorkFailed,
    /// The guard was unlocked, dropped, upgraded, downgraded, detached or left to expire, or its work has returned `Ok`.
    /// Only what outlives its guard reports this, such as a [view](crate::HoldView).
    #[error("it was released")]
    Released,
}

impl PartialEq for LossReason {
    fn eq(&self, other: &Self) -> bool {
        discriminant(self) == discriminant(other)
    }
}

impl Eq for LossReason {}

/// Defines each reason's label and the list of counted labels from one table, so that the two cannot disagree.
macro_rules! labels {
    (counted { $($reason:ident => $label:literal,)* } uncounted { $($other:ident => $other_label:literal,)* }) => {
        impl LossReason {
            /// The values of [`as_str`](Self::as_str) that occur in the metric of lost holds.
            pub(crate) const COUNTED_LABELS: &[&str] = &[$($label),*];

            /// A short label for metrics and logs.
            #[must_use]
            pub const fn as_str(&self) -> &'static str {
                match self {
                    $(Self::$reason { .. } => $label,)*
                    $(Self::$other { .. } => $other_label,)*
                }
            }
        }
    };
}

labels! {
    counted {
        DeadlinePassed => "deadline",
        RenewalFailed => "renewal_failed",
        GoneOnServer => "gone",
        MaxHoldReached => "max_hold",
        KeeperClosed => "closed",
    }
    uncounted {
        HeldByAnother => "held_by_another",
        Forked => "forked",
        Resigned => "resigned",
        WorkFailed => "work_failed",
        Released => "released",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equality_ignores_the_error_of_a_renewal() {
        let failed = |error| LossReason::RenewalFailed(Box::new(error));
        assert_eq!(
            failed(Error::Closed),
            failed(Error::release_unconfirmed("a", "no reply"))
        );
        assert_ne!(failed(Error::Closed), LossReason::DeadlinePassed);
    }
}
