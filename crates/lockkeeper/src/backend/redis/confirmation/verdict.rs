//! What the voters say about a master. `sentinel/vouching.rs` and `cluster/vouching.rs` work it out.

use std::time::Duration;

/// How long a voter may have been without a reply from the master, and still be in touch with it.
pub(crate) const IN_TOUCH_WITHIN: Duration = Duration::from_secs(2);

/// The result of one poll of the voters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Verdict {
    /// Whether enough voters to prevent a failover are in touch with the master, and none has a veto.
    pub(crate) is_in_touch: bool,
    /// How long before the poll that many voters had last heard from the master.
    pub(crate) heard: Option<Duration>,
    /// The most replicas that any sentinel shows as up and linked.
    pub(crate) linked: u32,
}

impl Verdict {
    /// The verdict after a veto, or if too few voters have replied.
    pub(crate) const AGAINST: Self = Self {
        is_in_touch: false,
        heard: None,
        linked: 0,
    };

    /// The verdict on a master whose voters the keeper does not know, as with a plain `redis://`.
    pub(crate) const UNOPPOSED: Self = Self {
        is_in_touch: true,
        heard: Some(Duration::ZERO),
        linked: 0,
    };
}

/// The time within which `needed` voters have heard from the master, given that time for each of them.
pub(crate) fn heard_by(needed: usize, ages: impl IntoIterator<Item = Duration>) -> Option<Duration> {
    let mut ages: Vec<_> = ages.into_iter().collect();
    ages.sort_unstable();
    ages.get(needed.checked_sub(1)?).copied()
}
