//! Leases, and the durations that follow from them.
//!
//! The user chooses a [`Lease`]. Validating it gives [`Terms`], which say how long the holder may rely on a grant. That
//! is less than the whole lease, because two parts are reserved at its end:
//!
//! - The *drift allowance* covers a server whose clock runs faster than the holder's.
//! - The *margin* gives the holder's work time to stop after it is cancelled at the deadline.

use std::time::Duration;

use crate::error::{InputError, InvalidInput};

/// The lower bound for every lease. A lease must also be more than twice the sum of its drift allowance and its margin.
const MIN_LEASE: Duration = Duration::from_millis(10);

/// The smallest default margin. It applies to all leases up to 200 ms.
const MIN_DEFAULT_MARGIN: Duration = Duration::from_millis(20);

/// The longest lease accepted. It bounds how long a crashed holder can block a name.
pub(crate) const MAX_LEASE: Duration = Duration::from_hours(24);

/// The default lease. A request's timeout is capped at a fraction of its lease, and calls that hold nothing use this
/// lease for that cap.
pub(crate) const DEFAULT_LEASE: Duration = Duration::from_secs(30);

/// How long a hold lives on the server unless it is renewed.
///
/// A *renewed* lease is extended in the background for as long as the guard lives, each time a third of it has passed.
/// This lets the lease be short, so that a crash frees the lock soon, while the work takes as long as it needs. A
/// *fixed* lease is never renewed, so the work must finish within it.
///
/// On PostgreSQL, etcd and ZooKeeper, each hold belongs to a [session](crate::guide::etcd_and_zookeeper#sessions) whose
/// timeout follows from the lease, and can differ from it. After a crash, the lock is released when that session
/// expires.
///
/// A lease must be between 10 milliseconds and 24 hours. It must also be more than twice the time reserved for clock
/// drift and the [margin](crate::Mutex::margin), so with the default margin it must be at least 45 milliseconds. On
/// Kubernetes, it must be at least 3 seconds. Otherwise the call fails with [`Error::Invalid`].
///
/// # Examples
/// ```
/// use lockkeeper::Lease;
/// use std::time::Duration;
///
/// assert_eq!(Lease::default(), Lease::renewed(Duration::from_secs(30)));
/// let job = Lease::fixed(Duration::from_secs(10));
/// assert_eq!(job.duration(), Duration::from_secs(10));
/// ```
///
/// [`Error::Invalid`]: crate::Error::Invalid
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Lease {
    duration: Duration,
    renewed: bool,
}

impl Lease {
    /// A lease that expires after `duration` and is not renewed.
    #[must_use]
    #[doc(alias("leaseTime"))]
    pub const fn fixed(duration: Duration) -> Self {
        Self {
            duration,
            renewed: false,
        }
    }

    /// A lease of `duration`, renewed every `duration / 3` while the guard lives.
    #[must_use]
    #[doc(alias("watchdog"))]
    pub const fn renewed(duration: Duration) -> Self {
        Self {
            duration,
            renewed: true,
        }
    }

    /// The length of the lease.
    #[must_use]
    pub const fn duration(self) -> Duration {
        self.duration
    }

    /// Whether the lease is renewed in the background.
    #[must_use]
    pub const fn is_renewed(self) -> bool {
        self.renewed
    }

    /// Validates the lease, and computes how much of it is reserved. `margin` is the user's margin, if one was set.
    pub(crate) fn terms(self, margin: Option<Duration>) -> Result<Terms, InputError> {
        if self.duration > MAX_LEASE {
            let detail = format!("{:?} is too long, the maximum is {MAX_LEASE:?}", self.duration);
            return Err(InputError(InvalidInput::Lease, detail));
        }

        let reserved = drift(self.duration).saturating_add(margin.unwrap_or_else(|| default_margin(self.duration)));
        if self.duration < MIN_LEASE || self.duration <= reserved.saturating_mul(2) {
            let shortest = shortest_lease(margin.unwrap_or(MIN_DEFAULT_MARGIN));
            let advice = match margin {
                Some(margin) => format!(" for a margin of {margin:?}; use at least {shortest:?}, or a smaller margin"),
                None => format!("; use at least {shortest:?}"),
            };
            let detail = format!("{:?} is too short{advice}", self.duration);
            return Err(InputError(InvalidInput::Lease, detail));
        }

        Ok(Terms {
            lease: self,
            milliseconds: whole_milliseconds(self.duration),
            margin,
            reserved,
        })
    }
}

/// Rejects a maximum hold time that may pass before a grant arrives. The caller would then acquire again without end.
pub(crate) fn checked_max_hold(max_hold: Duration) -> Result<Duration, InputError> {
    if max_hold < MIN_LEASE {
        let detail = format!("a maximum hold time of {max_hold:?} is too short; use at least {MIN_LEASE:?}");
        return Err(InputError(InvalidInput::Lease, detail));
    }
    Ok(max_hold)
}

impl Default for Lease {
    /// A renewed lease of 30 seconds, regardless of the [keeper's default](crate::KeeperBuilder::default_lease).
    fn default() -> Self {
        Self::renewed(DEFAULT_LEASE)
    }
}

/// A validated lease, with the time that is reserved at its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Terms {
    pub(crate) lease: Lease,
    /// The lease as sent to the server, rounded up.
    pub(crate) milliseconds: u64,
    /// The margin, if the user set one.
    pub(crate) margin: Option<Duration>,
    /// Drift allowance plus margin: the end of the lease, which the holder must not use.
    pub(crate) reserved: Duration,
}

impl Terms {
    /// How long the holder may rely on a grant or renewal, counted from when its request was sent.
    pub(crate) fn trusted(&self) -> Duration {
        self.lease.duration.saturating_sub(self.reserved)
    }

    pub(crate) fn effective_margin(&self) -> Duration {
        self.reserved.saturating_sub(drift(self.lease.duration))
    }

    pub(crate) fn renewal_period(&self) -> Duration {
        self.lease.duration / 3
    }
}

/// The drift allowance: 1% for different clock rates, plus 2 ms for the server's rounding.
fn drift(lease: Duration) -> Duration {
    lease / 100 + Duration::from_millis(2)
}

fn default_margin(lease: Duration) -> Duration {
    (lease / 10).clamp(MIN_DEFAULT_MARGIN, Duration::from_secs(1))
}

/// The shortest lease in whole milliseconds that is more than twice the sum of its drift allowance and `margin`.
fn shortest_lease(margin: Duration) -> Duration {
    // Solving `lease > 2 * (lease / 100 + constant)` gives `lease > constant * 200 / 98`. The added microsecond makes
    // the result exceed that bound even if the bound is a whole number of milliseconds.
    let constant = drift(Duration::ZERO).saturating_add(margin);
    let too_short = constant.saturating_mul(200) / 98;
    Duration::from_millis(whole_milliseconds(too_short.saturating_add(Duration::from_micros(1)))).max(MIN_LEASE)
}

/// Converts a duration to milliseconds, rounding up.
pub(crate) fn whole_milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use lockkeeper_testkit::assert_invalid;
    use proptest::prelude::*;

    #[test]
    fn edges_are_rejected_with_their_reason() {
        let terms = |duration| Lease::fixed(duration).terms(None);
        assert_invalid(terms(Duration::ZERO), "lease: 0ns is too short");
        assert_invalid(terms(Duration::from_micros(400)), "lease: 400µs is too short");
        assert_invalid(terms(Duration::from_millis(10)), "10ms is too short; use at least 45ms");
        assert_invalid(terms(Duration::MAX), "is too long");
        let second = Lease::fixed(Duration::from_secs(1));
        assert_invalid(second.terms(Some(Duration::MAX)), "or a smaller margin");
    }

    #[test]
    fn the_advised_lease_is_the_shortest_that_works() {
        for margin in (0..2_000).map(Duration::from_millis) {
            let works = |duration| Lease::fixed(duration).terms(Some(margin)).is_ok();
            let shortest = shortest_lease(margin);
            assert!(
                works(shortest) && !works(shortest - Duration::from_millis(1)),
                "{margin:?}"
            );
        }
        assert!(Lease::fixed(Duration::from_millis(45)).terms(None).is_ok());
    }

    #[test]
    fn the_default_reserves_a_second_and_the_drift() {
        let terms = Lease::default().terms(None).unwrap();
        assert_eq!(terms.reserved, Duration::from_millis(1302));
        assert_eq!(terms.milliseconds, 30_000);
        assert_eq!(terms.renewal_period(), Duration::from_secs(10));
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: proptest::test_runner::RngSeed::Fixed(lockkeeper_testkit::first_seed()),
            ..ProptestConfig::default()
        })]

        #[test]
        fn the_key_lives_at_least_the_lease_and_the_holder_trusts_less(nanos in 0_u64..100_000_000_000_000) {
            let lease = Lease::renewed(Duration::from_nanos(nanos));
            if let Ok(terms) = lease.terms(None) {
                prop_assert!(Duration::from_millis(terms.milliseconds) >= lease.duration());
                prop_assert!(terms.milliseconds >= 1);
                prop_assert!(terms.trusted() * 2 > lease.duration());
                prop_assert!(terms.trusted() < lease.duration());
            }
        }
    }
}
