//! The ways in which a hold ends in this process, and what each of them means.

use crate::error::LossReason;

/// Why the users of a hold must no longer rely on it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum HoldEnd {
    /// Its holder is done, or nothing is left of its work.
    Released,
    /// Its work has failed, and has left a `lost` future, but no view.
    ReleasedAfterError,
    /// Its guard was dropped or its work has failed, as the reason says, and a view is left.
    LeftToViews(LossReason),
    /// Its leader has resigned, or its work was cut short.
    Resigned,
    KeeperClosed,
    /// Its deadline has passed, for the given reason.
    Expired(LossReason),
    GoneOnServer,
    /// A conversion with an unknown outcome may have replaced it on the server.
    Replaced,
}

/// How the end of a hold appears in the log. Unless it is silent, it also counts as a loss in the metrics.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Report {
    Silent,
    Info,
    Warning,
}

/// For how long the server is known to keep a hold that has ended, and so how long its work has to stop.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TimeLeft {
    /// The hold was healthy. So local waiters wait for its release, and it is a loss if that release finds nothing.
    RestOfLease,
    Margin,
    Nothing,
}

pub(super) struct EndRules {
    pub(super) report: Report,
    pub(super) time_left: TimeLeft,
}

impl HoldEnd {
    /// Whether this only tells the work to stop. The hold stays, and is renewed, while it winds down.
    pub(super) const fn is_interruption(&self) -> bool {
        matches!(self, Self::LeftToViews(_) | Self::Resigned | Self::KeeperClosed)
    }

    /// Whether the holder has ended the hold, and releases it at once.
    pub(super) const fn is_release(&self) -> bool {
        matches!(self, Self::Released | Self::ReleasedAfterError)
    }

    pub(super) const fn rules(&self) -> EndRules {
        let (report, time_left) = match self {
            Self::Released | Self::ReleasedAfterError | Self::LeftToViews(_) | Self::Resigned => {
                (Report::Silent, TimeLeft::RestOfLease)
            }
            Self::KeeperClosed => (Report::Info, TimeLeft::RestOfLease),
            Self::Expired(_) => (Report::Warning, TimeLeft::Margin),
            Self::GoneOnServer => (Report::Warning, TimeLeft::Nothing),
            Self::Replaced => (Report::Silent, TimeLeft::Nothing),
        };
        EndRules { report, time_left }
    }

    /// What the guard and its views report.
    pub(super) fn reason(&self) -> LossReason {
        match self {
            Self::Released => LossReason::Released,
            Self::ReleasedAfterError => LossReason::WorkFailed,
            Self::Resigned => LossReason::Resigned,
            Self::KeeperClosed => LossReason::KeeperClosed,
            Self::LeftToViews(reason) | Self::Expired(reason) => reason.clone(),
            Self::GoneOnServer | Self::Replaced => LossReason::GoneOnServer,
        }
    }
}
