//! The lanes, and how the tests of each are run.

use std::fmt;
use std::num::NonZero;
use std::thread::available_parallelism;
use std::time::Duration;

use crate::setting;

/// The most tests that run at once. Open files and the connections of a shared server do not grow with the cores.
const MAX_WIDTH: usize = 16;

/// A group of tests that need the same things and run at the same occasions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lane {
    /// Needs no server. Time is tested here, in virtual time.
    Model,
    /// The most telling tests on real servers. None depends on how long anything takes.
    Wire,
    /// Like [`Wire`](Self::Wire), for the other cases and deployments.
    Stores,
    /// Needs a real clock, and so a machine whose other work has a lower priority.
    Timed,
    /// Load, chaos, browsers, and every case on every deployment.
    Long,
    /// Chaos in which the kernel drops packets. It needs the [`Network`](crate::Network) of `.ci/packets`.
    Packets,
}

impl Lane {
    /// The lanes that `all` stands for. [`Packets`](Self::Packets) needs root, so it runs only if it is named.
    pub(super) const ALL: [Self; 5] = [Self::Model, Self::Wire, Self::Stores, Self::Timed, Self::Long];

    /// How many tests run at once.
    pub(super) fn width(self) -> usize {
        self.width_on(available_parallelism().map_or(1, NonZero::get))
    }

    fn width_on(self, cores: usize) -> usize {
        let per_core = match self {
            Self::Model => 2,
            // These wait for a server more than they compute.
            Self::Wire | Self::Stores => 3,
            // These sleep for most of their time, so three of them still leave a core half idle.
            Self::Timed => 3,
            Self::Long | Self::Packets => 1,
        };
        MAX_WIDTH.min(per_core * cores)
    }

    /// The real time after which a test of the usual [length](crate::run_length) counts as hung.
    pub(super) fn watchdog(self) -> Duration {
        let seconds = match self {
            Self::Wire | Self::Stores | Self::Timed => 120,
            Self::Model => 300,
            Self::Long | Self::Packets => 600,
        };
        Duration::from_secs(setting("LOCKKEEPER_WATCHDOG_SECONDS").unwrap_or(seconds))
    }
}

impl fmt::Display for Lane {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&super::label(self))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_width_grows_with_the_cores_up_to_a_limit() {
        assert_eq!([2, 4, 16, 128].map(|cores| Lane::Wire.width_on(cores)), [6, 12, 16, 16]);
    }
}
