//! One turn of a caller: how it waits, how long it holds, and how it releases.

use std::time::Duration;

use lockkeeper::{Lease, Polling};

use super::scenario::{LEASE, ms, one_of};

const POLLING: Polling = Polling::every(ms(2)).growing(2.0, ms(128));

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wait {
    Unlimited,
    /// Without a timeout, but the future is not polled for this long after its first poll.
    Stalled(Duration),
    Try,
    Within(Duration),
    /// The future is dropped after this time.
    Cancelled(Duration),
}

impl Wait {
    /// Whether the call must end with a grant.
    pub(crate) const fn is_unbounded(self) -> bool {
        matches!(self, Self::Unlimited | Self::Stalled(_))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    Unlock,
    Drop,
    /// The guard is dropped, and the work goes on under a view for this long.
    LeftToView(Duration),
    /// The future of `unlock` is dropped after its first poll.
    CancelledUnlock,
    /// A reader upgrades and a writer downgrades, to work again. Others unlock.
    Convert,
    /// The future of an upgrade or downgrade is dropped after this time.
    CancelledConvert(Duration),
    /// A mutex is detached, if its store can do that. Others unlock.
    Detach,
    /// The future of that is dropped after this time.
    CancelledDetach(Duration),
}

/// How a holder extends its lease during its work.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Extension {
    /// After it has worked for this long.
    After(Duration),
    /// At once, but behind a call for a shorter lease, whose future it drops after the first poll.
    BehindCancelledCall,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Turn {
    /// The time before the call.
    pub(crate) pause: Duration,
    pub(crate) wait: Wait,
    pub(crate) polling: Option<Polling>,
    pub(crate) lease: Lease,
    /// Whether a read-write lock is acquired for reading.
    pub(crate) reads: bool,
    pub(crate) work: Duration,
    pub(crate) extension: Option<Extension>,
    pub(crate) end: End,
}

impl Turn {
    pub(crate) const fn working(work: Duration) -> Self {
        Self {
            pause: Duration::ZERO,
            wait: Wait::Unlimited,
            polling: None,
            lease: Lease::renewed(LEASE),
            reads: false,
            work,
            extension: None,
            end: End::Unlock,
        }
    }

    /// A long enough turn to keep the object busy at little cost, while nothing else happens.
    pub(crate) fn slow() -> Self {
        let turn = Self::short();
        Self {
            work: ms(fastrand::u64(20..100)),
            pause: turn.pause * if turn.wait.is_unbounded() { 1 } else { 8 },
            ..turn
        }
    }

    /// A turn for the time of the faults. Now and then it needs renewals, or its caller is not polled.
    pub(crate) fn random() -> Self {
        let mut turn = Self::short();
        match fastrand::u8(..100) {
            0..=2 => turn.work = ms(one_of([1_100, 2_500, 6_000])),
            3 => turn.wait = Wait::Stalled(ms(one_of([700, 1_500, 4_000]))),
            4 => turn = Self::extending(),
            5 | 6 if turn.lease.is_renewed() => turn.end = End::LeftToView(ms(one_of([5, 1_100, 6_000]))),
            7 | 8 => turn = Self::detaching(),
            _ => {}
        }
        turn
    }

    pub(crate) fn detaching() -> Self {
        let cancelled = End::CancelledDetach(ms(fastrand::u64(..12)));
        Self {
            end: one_of([End::Detach, End::Detach, End::Detach, cancelled, End::Unlock]),
            ..Self::short()
        }
    }

    /// A turn that leaves the object free for about half of the time. It mostly ends in a step of several requests.
    pub(crate) fn occasional() -> Self {
        let turn = Self::short();
        Self {
            pause: ms(fastrand::u64(..100)),
            reads: fastrand::u8(..5) > 0,
            work: ms(fastrand::u64(..70)),
            end: one_of([End::Convert, End::Convert, turn.end]),
            ..turn
        }
    }

    /// A turn whose extension may overtake another request for its hold: the first renewal, or a cancelled extension.
    pub(crate) fn extending() -> Self {
        let turn = Self::short();
        let first_renewal = turn.lease.duration() / 3;
        let near_renewal = first_renewal - ms(fastrand::u64(..40));
        Self {
            work: first_renewal + ms(50),
            extension: Some(one_of([Extension::After(near_renewal), Extension::BehindCancelledCall])),
            ..turn
        }
    }

    fn short() -> Self {
        let soon = || ms(one_of([fastrand::u64(..4), fastrand::u64(..30)]));
        let way_of_waiting = fastrand::u8(..20);
        let wait = match way_of_waiting {
            0..=1 => Wait::Try,
            2..=3 => Wait::Within(one_of([soon(), soon(), ms(700)])),
            4..=6 => Wait::Cancelled(one_of([soon(), soon(), ms(700)])),
            _ => Wait::Unlimited,
        };

        Self {
            pause: one_of([Duration::ZERO, soon()]),
            wait,
            polling: (way_of_waiting == 7).then_some(POLLING),
            lease: match fastrand::u8(..8) {
                0 => Lease::fixed(LEASE),
                // Such a hold has another session than the others of its keeper.
                1 => Lease::renewed(LEASE * 2 / 3),
                _ => Lease::renewed(LEASE),
            },
            reads: fastrand::bool(),
            work: ms(one_of([0, 1, 1, fastrand::u64(..10)])),
            extension: (fastrand::u8(..16) == 0).then_some(Extension::After(Duration::ZERO)),
            end: match fastrand::u8(..16) {
                0..=3 => End::Drop,
                4 => End::CancelledUnlock,
                6..=8 => End::Convert,
                9 => End::CancelledConvert(soon()),
                _ => End::Unlock,
            },
        }
    }
}
