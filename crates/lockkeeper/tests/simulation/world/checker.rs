//! Checks each grant against the current holders and the last token, and each deadline against the servers.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use lockkeeper::simulation::{Link, valid_holds};
use lockkeeper::{DetachedHold, HoldState, HoldView, LossReason};

use super::guard::NAMES;
use super::scenario::{EXTENDED_LEASE, PERMITS};
use super::stores::Servers;

/// A broken guarantee.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Violation {
    TwoHolders,
    /// Also a writer during an upgrade or a downgrade.
    WriterBesideReader,
    TooManyPermits,
    TokenFell,
    /// The servers would end a valid hold before its deadline, unless another request arrives.
    EndsBeforeDeadline,
    /// A hold was valid again after its deadline had passed.
    Revived,
    /// The error of an upgrade and its guard disagree on whether the read lock is still held.
    UpgradeMisreported,
    LatchOpenedEarly,
    BarrierOpenedShort,
    /// An operation was lost or counted twice.
    Miscounted,
    /// A caller was not served in time after the last fault.
    StillWaiting,
    /// The server or a keeper has kept something of an owner that is gone.
    Leaked,
    /// A call failed, or a hold was lost, although no fault explains it.
    FailedWithoutFault,
    Panicked,
}

/// A violation, and what exactly happened.
pub(crate) type Finding = (Violation, String);

/// How much of a name a guard has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Share {
    Exclusive,
    Read,
    Permits(u32),
}

#[derive(Clone, Debug)]
pub(crate) struct HeldName {
    pub(crate) name: String,
    pub(crate) share: Share,
    pub(crate) token: u64,
}

/// A guard that a caller relies on.
#[derive(Debug)]
struct Holding {
    link: Link,
    names: Vec<HeldName>,
    /// The permits of a counting semaphore have no view, and are never lost.
    view: Option<HoldView<()>>,
    /// Whether a fault has made the promise of exclusion no longer apply.
    is_excused: bool,
    /// Whether the deadline has passed during a suspend.
    has_expired: bool,
    /// Whether the work relies on its view alone, which reports a loss from then on.
    has_dropped_guard: bool,
}

impl Holding {
    fn is_valid(&self) -> bool {
        let is_lost = |view: &HoldView<()>| match view.state() {
            HoldState::Lost(LossReason::Released) => !self.has_dropped_guard,
            state => matches!(state, HoldState::Lost(_)),
        };
        !self.link.is_crashed() && !self.view.as_ref().is_some_and(is_lost)
    }
}

#[derive(Debug, Default)]
struct CheckerState {
    grants: u64,
    holdings: BTreeMap<u64, Holding>,
    last_tokens: BTreeMap<String, u64>,
    /// The token of the latest detached hold, and until when it excludes others.
    detached: Option<(u64, Duration)>,
    /// Until when the grants of one client, or with `None` of all, are excused.
    excuses: BTreeMap<Option<usize>, Duration>,
}

/// Clones are the same checker.
#[derive(Clone, Debug, Default)]
pub(crate) struct Checker(Arc<Mutex<CheckerState>>);

/// Counts a guard as relied on until it is dropped.
#[derive(Debug)]
pub(crate) struct Reliance<'a> {
    checker: &'a Checker,
    grant: u64,
}

impl Reliance<'_> {
    pub(crate) fn go_on_without_guard(&self) {
        self.checker
            .state()
            .holdings
            .get_mut(&self.grant)
            .unwrap()
            .has_dropped_guard = true;
    }

    /// Checks that a hold which has expired is lost.
    pub(crate) fn check_loss(&self) -> Result<(), Finding> {
        let holding = &self.checker.state().holdings[&self.grant];
        if holding.has_expired && holding.is_valid() {
            return Err((Violation::Revived, format!("{:?}", holding.names)));
        }
        Ok(())
    }
}

impl Drop for Reliance<'_> {
    fn drop(&mut self) {
        self.checker.state().holdings.remove(&self.grant);
    }
}

impl Checker {
    fn state(&self) -> MutexGuard<'_, CheckerState> {
        self.0.lock().unwrap()
    }

    /// Checks a grant. A loss is final, so two holds that overlap at all overlap at the later grant.
    pub(crate) fn granted(
        &self,
        link: &Link,
        names: Vec<HeldName>,
        view: Option<HoldView<()>>,
    ) -> Result<Reliance<'_>, Finding> {
        let mut state = self.state();
        let holding = Holding {
            is_excused: view.is_some() && state.excuses_now(link),
            has_expired: false,
            has_dropped_guard: false,
            link: link.clone(),
            names,
            view,
        };

        if holding.is_valid() {
            for held in &holding.names {
                if !holding.is_excused {
                    state.check(held)?;
                    state.check_detached(held, link.network().now())?;
                }
                let last = state.last_tokens.entry(held.name.clone()).or_default();
                *last = held.token.max(*last);
            }
        }

        state.grants += 1;
        let grant = state.grants;
        state.holdings.insert(grant, holding);
        Ok(Reliance { checker: self, grant })
    }

    /// Like [`granted`](Self::granted), for a hold that keeps the token of the latest grant.
    pub(crate) fn resumed(
        &self,
        link: &Link,
        names: Vec<HeldName>,
        view: Option<HoldView<()>>,
    ) -> Result<Reliance<'_>, Finding> {
        let HeldName { name, token, .. } = &names[0];
        if self.last_token(name) == *token {
            self.state().last_tokens.insert(name.clone(), token - 1);
        }
        self.granted(link, names, view)
    }

    /// From now on, any grant before `until` is a violation. So is one that has come since the hold's own.
    pub(crate) fn rely_on_detached(&self, hold: &DetachedHold, now: Duration, until: Duration) -> Result<(), Finding> {
        let token = hold.token().get();
        if now >= until {
            return Ok(());
        }
        if !self.has_excuses() && self.last_token(NAMES[0]) > token {
            return Err((Violation::TwoHolders, format!("{hold:?} after a later grant")));
        }
        self.state().detached = Some((token, until));
        Ok(())
    }

    pub(crate) fn stop_relying_on_detached(&self, hold: &DetachedHold) {
        self.state().detached.take_if(|(token, _)| *token == hold.token().get());
    }

    /// Checks that the servers keep each valid hold until its deadline.
    ///
    /// Otherwise an outage that began now would give two holders, which few runs would show.
    pub(crate) fn check_stored_holds(&self, servers: &Servers) -> Result<(), Finding> {
        let state = self.state();
        let holdings = state.holdings.values();

        for holding in holdings.filter(|holding| !holding.is_excused && !holding.link.is_crashed()) {
            for hold in holding.view.iter().flat_map(valid_holds) {
                let stored = servers.time_left(&hold);
                if stored < hold.remaining {
                    let client = holding.link.number();
                    let detail = format!("the servers keep {hold:?} of client {client} only for {stored:?}");
                    return Err((Violation::EndsBeforeDeadline, detail));
                }
            }
        }
        Ok(())
    }

    /// Notes which holds a suspend will outlast. Asking them afterwards would itself mark them as lost.
    pub(crate) fn before_suspend(&self, link: &Link, length: Duration) {
        for holding in self.state().holdings.values_mut() {
            if let Some(view) = &holding.view
                && holding.link.number() == link.number()
            {
                holding.has_expired |= !holding.has_dropped_guard && view.remaining() <= length;
            }
        }
    }

    pub(crate) fn last_token(&self, name: &str) -> u64 {
        self.state().last_tokens.get(name).copied().unwrap_or_default()
    }

    /// Whether a server has ever ended holds before their deadlines.
    pub(crate) fn has_excuses(&self) -> bool {
        !self.state().excuses.is_empty()
    }

    /// The server has ended the holds of one client, or of all, before their deadlines.
    ///
    /// No client can know that at once. So those holds are excused, and so are the grants that may be on their way.
    pub(crate) fn excuse(&self, client: Option<usize>, now: Duration) {
        let mut state = self.state();
        state.excuses.insert(client, now + EXTENDED_LEASE);
        for holding in state.holdings.values_mut() {
            holding.is_excused |= holding.view.is_some() && client.is_none_or(|link| link == holding.link.number());
        }
    }
}

impl CheckerState {
    fn excuses_now(&self, link: &Link) -> bool {
        let ends = [None, Some(link.number())].map(|client| self.excuses.get(&client));
        ends.into_iter().flatten().any(|end| link.network().now() <= *end)
    }

    fn check_detached(&self, new: &HeldName, now: Duration) -> Result<(), Finding> {
        match self.detached {
            Some((token, until)) if now < until && self.excuses.is_empty() => Err((
                Violation::TwoHolders,
                format!("{new:?} beside the detached token {token}"),
            )),
            _ => Ok(()),
        }
    }

    fn check(&self, new: &HeldName) -> Result<(), Finding> {
        let others = self
            .holdings
            .values()
            .filter(|other| !other.is_excused && other.is_valid());

        let mut permits = 0;
        for other in others {
            for held in other.names.iter().filter(|held| held.name == new.name) {
                let violation = match (held.share, new.share) {
                    (Share::Read, Share::Read) => continue,
                    (Share::Permits(held), Share::Permits(wanted)) => {
                        permits += held;
                        if permits + wanted <= PERMITS {
                            continue;
                        }
                        Violation::TooManyPermits
                    }
                    (Share::Read, _) | (_, Share::Read) => Violation::WriterBesideReader,
                    _ => Violation::TwoHolders,
                };

                return Err((
                    violation,
                    format!("{new:?} beside {held:?} of client {}", other.link.number()),
                ));
            }
        }

        let last = self.last_tokens.get(&new.name).copied().unwrap_or_default();
        if new.share == Share::Exclusive && new.token <= last {
            return Err((Violation::TokenFell, format!("{new:?} after {last}")));
        }
        Ok(())
    }
}
