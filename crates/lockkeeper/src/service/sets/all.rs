//! Acquires several objects of any keepers, all or none.
//!
//! The caller tries the missing members at once. If one is busy, it releases those that come after it in an
//! [order](SetMember::rank) which all processes follow, and waits in that member's ordinary queue. Such callers cannot
//! deadlock, and each is served if the queues move. Other code may lock in another order, though. So the caller keeps
//! its members only for a random time, its *hold time*. Then it *gives way*: it releases them all, and stays in the queue.
//! Its next hold time is twice that whole wait, so that it outlasts a queue which is merely slow.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use super::SetTimeout;
use super::member::{KeptMember, SetMember};
use crate::base::task::join_all;
use crate::error::{Error, InvalidInput};
use crate::service::attempt::WaitTimeout;
use crate::service::wait_queue::GuardInner;

/// Each wait uses a random time between the hold time and twice that.
const FIRST_HOLD_TIME: Duration = Duration::from_millis(50);

/// The most members that are tried at once. One busy member wastes the attempts on those after it.
const MAX_ATTEMPTS: usize = 32;

/// Returns the guards in the order of the members. There must be at least one member, and no duplicates.
pub(crate) async fn acquire_all(members: &[SetMember], wait_timeout: WaitTimeout) -> Result<Vec<Arc<GuardInner>>, Error> {
    for SetMember { queue, .. } in members {
        queue.core.check(&queue.target)?;
    }
    let mut order = Vec::from_iter(0..members.len());
    order.sort_by_cached_key(|index| members[*index].rank());
    let timeout = SetTimeout::start(&members[0].queue.core, wait_timeout);
    let mut set = PartialSet {
        timeout: &timeout,
        members: order.iter().map(|index| &members[*index]).collect(),
        kept: order.iter().map(|_| None).collect(),
        was_refresh_too_slow: false,
    };
    let result = set.complete().await;
    let mut guards = Vec::from_iter(order.into_iter().zip(set.kept));
    guards.sort_by_key(|(index, _)| *index);
    let guards = Vec::from_iter(guards.into_iter().filter_map(|(_, kept)| Some(kept?.guard)));
    if let Err(error) = result {
        // A caller that has only tried may exit next. In other cases, dropping the guards releases them.
        if wait_timeout == WaitTimeout::Try && !guards.is_empty() {
            let until = timeout.after(timeout.core.settings.response_timeout);
            let releases = join_all(guards.into_iter().map(GuardInner::unlock));
            timeout.core.timeout_at(until, releases).await;
        }
        members[0].queue.record(wait_timeout, timeout.waited(), Err(&error));
        return Err(error);
    }
    for guard in &guards {
        guard.queue.record(wait_timeout, timeout.waited(), Ok(guard));
    }
    Ok(guards)
}

/// The members of one call in their order, and those that the caller has so far.
struct PartialSet<'a> {
    timeout: &'a SetTimeout<'a>,
    members: Vec<&'a SetMember>,
    kept: Vec<Option<KeptMember>>,
    /// Whether a member was lost during the last refresh.
    was_refresh_too_slow: bool,
}

impl PartialSet<'_> {
    /// Acquires until the caller has all members.
    async fn complete(&mut self) -> Result<(), Error> {
        let mut hold_time = FIRST_HOLD_TIME;
        // The member for which the caller has just given way.
        let mut won = None;
        while let Some(busy) = self.try_missing().await? {
            // The callers in the other order may fill the won member's queue again. So the caller keeps it although it
            // is out of order, but only for long enough that a new caller gives way.
            let exception = won.take().filter(|won| *won > busy);
            for later in (busy..self.kept.len()).filter(|later| Some(*later) != exception) {
                self.kept[later] = None;
            }
            let began = self.timeout.waited();
            let has_namesake = self.has_namesake(busy);
            let allowed = exception.map_or(hold_time, |_| FIRST_HOLD_TIME * 2);
            if self.wait_for(busy, allowed.mul_f64(1.0 + fastrand::f64())).await? && exception.is_none() {
                won = Some(busy);
                // The hold time for a namesake has to outlast only one holder.
                hold_time = 2 * if has_namesake {
                    hold_time
                } else {
                    self.timeout.waited().saturating_sub(began)
                };
            }
        }
        Ok(())
    }

    /// Acquires members without waiting. Returns the first that the caller must wait for, or `None` once it has all.
    async fn try_missing(&mut self) -> Result<Option<usize>, Error> {
        let timeout = self.timeout;
        loop {
            self.refresh().await?;
            // Callers that do not wait could each get a part. So the first member decides between them.
            let is_contest = timeout.wait_timeout == WaitTimeout::Try && self.kept[0].is_none();
            let missing = (0..self.kept.len()).filter(|index| self.kept[*index].is_none());
            let missing = Vec::from_iter(missing.take(if is_contest { 1 } else { MAX_ATTEMPTS }));
            if missing.is_empty() {
                return Ok(None);
            } else if self.members.len() == 1 && timeout.wait_timeout != WaitTimeout::Try {
                return Ok(Some(0));
            }
            let members = missing.iter().map(|index| self.members[*index]);
            let attempts = join_all(members.map(|member| timeout.try_for(&member.queue, &member.request))).await;
            let mut refusals = Vec::new();
            for (index, attempt) in missing.into_iter().zip(attempts) {
                match attempt {
                    Ok(guard) => self.kept[index] = Some(KeptMember::new(guard)),
                    Err(error) => refusals.push((index, error)),
                }
            }
            // A busy member must not hide the failure of another.
            let final_errors = refusals.iter().filter(|(_, error)| !timeout.outlasts(error));
            let is_no_failure = |error: &Error| error.is_busy() || matches!(error, Error::TimedOut { .. });
            if let Some((index, error)) = final_errors.min_by_key(|(_, error)| is_no_failure(error)) {
                if error.is_busy() {
                    self.holders_of_namesake(*index).await?;
                }
                return Err(match error {
                    Error::Busy { is_unset, .. } if timeout.wait_timeout != WaitTimeout::Try => {
                        timeout.timed_out(&self.members[*index].queue).with_unset(*is_unset)
                    }
                    _ => error.clone(),
                });
            } else if let Some((first, _)) = refusals.first() {
                return Ok(Some(*first));
            }
        }
    }

    /// Waits for a member in its queue. Returns whether the caller had to give way.
    async fn wait_for(&mut self, index: usize, hold_time: Duration) -> Result<bool, Error> {
        let timeout = self.timeout;
        let SetMember { queue, request } = self.members[index];
        let mut has_given_way = false;
        let giving_way = async {
            if self.kept.iter().any(Option::is_some) {
                self.keep_for_hold_time(index, hold_time).await?;
                self.kept.fill_with(|| None);
                has_given_way = true;
            }
            pending().await
        };
        let guard = tokio::select! {
            biased;
            result = timeout.wait_for(queue, request) => result?,
            failure = giving_way => return failure,
        };
        self.kept[index] = Some(KeptMember::new(guard));
        Ok(has_given_way)
    }

    /// Keeps the members fresh until the hold time for the member `busy` ends.
    ///
    /// Two crowds may have opposite orders of namesakes. Each then fills the queue that the other one needs, and all
    /// would give way for ever. So the hold time starts again if a namesake has changed hands, which lets one crowd win.
    async fn keep_for_hold_time(&mut self, busy: usize, hold_time: Duration) -> Result<(), Error> {
        let core = self.timeout.core;
        let mut holders = self.holders_of_namesake(busy).await?;
        loop {
            let end = core.clock_now().plus(hold_time);
            while let Some(stale) = self
                .fresh_for()
                .map(|left| core.clock_now().plus(left))
                .filter(|at| *at < end)
            {
                core.sleep_until(stale).await;
                self.refresh().await?;
            }
            core.sleep_until(end).await;
            let before = std::mem::replace(&mut holders, self.holders_of_namesake(busy).await?);
            if before == holders {
                return Ok(());
            }
        }
    }

    fn has_namesake(&self, index: usize) -> bool {
        let is_namesake = |other: usize| other != index && self.members[other].is_namesake_of(self.members[index]);
        (0..self.kept.len()).any(|other| self.kept[other].is_some() && is_namesake(other))
    }

    /// The holders of a busy member, if the caller has a namesake of it.
    ///
    /// Fails if the caller is one of them, through another keeper. It would otherwise wait for itself.
    async fn holders_of_namesake(&self, busy: usize) -> Result<Vec<String>, Error> {
        if !self.has_namesake(busy) {
            return Ok(Vec::new());
        }
        let holders = self.members[busy].holders(self.timeout).await;
        let is_holder = |kept: &KeptMember| holders.iter().any(|holder| holder == kept.guard.hold.owner().as_str());
        if self.kept.iter().flatten().any(is_holder) {
            let name = &self.members[busy].queue.target.name;
            let detail = format!("two keepers lead to the same lock \"{name}\"; add it to a multi lock only once");
            return Err(Error::invalid(InvalidInput::Name, detail));
        }
        Ok(holders)
    }

    /// The time until the first member needs to be refreshed.
    fn fresh_for(&self) -> Option<Duration> {
        self.kept.iter().flatten().filter_map(KeptMember::fresh_for).min()
    }

    /// Refreshes the members if one needs it. A member that is lost counts as missing again.
    async fn refresh(&mut self) -> Result<(), Error> {
        let timeout = self.timeout;
        self.drop_lost()?;
        // A lease may be too short to outlast any refresh. The set would then never be complete.
        let is_futile = self.was_refresh_too_slow && self.kept.iter().all(Option::is_some);
        if is_futile || self.fresh_for() != Some(Duration::ZERO) {
            return Ok(());
        }
        let refresh = async |slot: &mut Option<KeptMember>| {
            let Some(kept) = slot else { return Ok(()) };
            let refreshed = timeout.core.timeout_at(timeout.deadline, kept.refresh()).await;
            let result = refreshed.unwrap_or_else(|| Err(timeout.timed_out(&kept.guard.queue)));
            result.inspect_err(|_| *slot = None)
        };
        let before = self.kept.iter().flatten().count();
        let results = join_all(self.kept.iter_mut().map(refresh)).await;
        let is_final = |error: &Error| timeout.wait_timeout == WaitTimeout::Try || !(error.is_lost() || timeout.outlasts(error));
        if let Some(error) = results.into_iter().filter_map(Result::err).find(is_final) {
            return Err(error);
        }
        // A member may have expired while another one was refreshed.
        self.drop_lost()?;
        self.was_refresh_too_slow = self.kept.iter().flatten().count() < before;
        Ok(())
    }

    /// Releases the members that are lost. A caller that only tries fails instead.
    fn drop_lost(&mut self) -> Result<(), Error> {
        for slot in &mut self.kept {
            if let Some(reason) = slot.as_ref().and_then(|kept| kept.guard.loss()) {
                *slot = None;
                if self.timeout.wait_timeout == WaitTimeout::Try {
                    return Err(Error::Lost(reason));
                }
            }
        }
        Ok(())
    }
}
