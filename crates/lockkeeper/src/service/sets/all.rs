//! Acquires all of several objects, or none of them. This implements the multi lock (`object/multi.rs`).
//!
//! The objects are the *members* of the set, and may belong to different keepers. A member that the caller has already
//! acquired is *kept*. The danger is a deadlock: process A keeps `x` and waits for `y`, while B keeps `y` and waits for
//! `x`. Two rules deal with that.
//!
//! **Wait in order.** All processes sort the members in the same [order](SetMember::rank). The caller *attempts* the
//! missing members concurrently: it asks for each one without waiting for it. If one is busy, the caller releases the
//! members that sort after it, and waits in the busy member's ordinary queue. In the example, B releases `y` before it
//! waits for `x`. Callers that follow this rule cannot deadlock.
//!
//! **Give way.** Other code may lock in a different order. So a waiting caller keeps its members only for a limited
//! time, its *hold time*, to which it adds a random amount. Then it *gives way*: it releases all its members, but stays
//! in the queue. Once it gets the busy member, it attempts the others again, which begins a new *round*.
//!
//! A long wait may also be due to a slow queue, and not to a deadlock. A caller that gave way in every round would then
//! never finish. So after giving way, its next hold time is twice as long as its whole wait for the busy member, which
//! is enough to get through such a queue.
//!
//! The order is not reliable for *namesakes*: members with the same name on different servers. They are sorted by their
//! servers' addresses. One process may write a host name where another writes an IP address, and the two may then sort
//! them differently. `keep_for_hold_time` handles that case.
//!
//! A kept member may have a lease that is not renewed, or a `max_hold` that limits its total time. Both run down while
//! the caller waits for the others. So the caller *refreshes* such a member now and then, with a request that starts
//! them again.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use super::SetTimeout;
use super::member::{KeptMember, SetMember};
use crate::base::task::join_all;
use crate::error::{BusyCause, Error, InvalidInput};
use crate::service::attempt::WaitTimeout;
use crate::service::wait_queue::GuardInner;

/// The hold time of a caller that has not yet given way.
///
/// Each wait uses a random time between the hold time and twice that, so that two deadlocked callers rarely give way at
/// the same moment.
const FIRST_HOLD_TIME: Duration = Duration::from_millis(50);

/// The most members that are attempted at once. If one is busy, the members that sort after it were acquired in vain,
/// and this limit bounds that waste.
const MAX_ATTEMPTS: usize = 32;

/// Acquires all members, and returns their guards in the order of `members`.
///
/// There must be at least one member, and no duplicates.
pub(crate) async fn acquire_all(
    members: &[SetMember],
    wait_timeout: WaitTimeout,
) -> Result<Vec<Arc<GuardInner>>, Error> {
    for SetMember { queue, .. } in members {
        queue.core.check(&queue.target)?;
    }

    let mut order: Vec<_> = (0..members.len()).collect();
    order.sort_by_cached_key(|index| members[*index].rank());
    let timeout = SetTimeout::start(&members[0].queue.core, wait_timeout);
    let mut set = PartialSet {
        timeout: &timeout,
        members: order.iter().map(|index| &members[*index]).collect(),
        kept: order.iter().map(|_| None).collect(),
        was_refresh_too_slow: false,
    };
    let result = set.complete().await;

    // Put the acquired guards back into the caller's order.
    let mut guards: Vec<_> = order.into_iter().zip(set.kept).collect();
    guards.sort_by_key(|(index, _)| *index);
    let guards: Vec<_> = guards.into_iter().filter_map(|(_, kept)| Some(kept?.guard)).collect();

    if let Err(error) = result {
        // Release the members that were acquired. Dropping their guards does that in the background. But the process
        // may exit right after a failed try, so a try waits for the releases.
        if wait_timeout == WaitTimeout::Try && !guards.is_empty() {
            let until = timeout.after(timeout.core.settings.response_timeout);
            let releases = join_all(guards.into_iter().map(GuardInner::unlock));
            timeout.core.timeout_at(until, releases).await;
        }

        members[0]
            .queue
            .report_call(members[0].request.label, wait_timeout, timeout.waited(), Err(&error));
        return Err(error);
    }

    for guard in &guards {
        guard
            .queue
            .report_call(guard.label, wait_timeout, timeout.waited(), Ok(guard));
    }
    Ok(guards)
}

/// How a wait for a busy member went.
#[derive(PartialEq, Eq)]
enum MemberWait {
    KeptOthers,
    GaveWay,
}

/// The progress of one call: its members, and those that it has acquired so far.
struct PartialSet<'a> {
    timeout: &'a SetTimeout<'a>,
    /// The members, sorted by rank. All indices in this file's methods refer to this order.
    members: Vec<&'a SetMember>,
    /// For each member, its guard if the caller has it.
    kept: Vec<Option<KeptMember>>,
    /// Whether a member's hold was lost during the last refresh. `refresh` uses this to avoid an endless loop.
    was_refresh_too_slow: bool,
}

impl PartialSet<'_> {
    /// Alternates between trying the missing members and waiting for a busy one, until the caller has them all.
    async fn complete(&mut self) -> Result<(), Error> {
        let mut hold_time = FIRST_HOLD_TIME;
        // The member that the caller got in the previous round, if it had to give way once more while waiting for it.
        let mut won = None;
        let mut has_given_way = false;

        while let Some(busy) = self.try_missing().await? {
            // Release the members that sort after the busy one, except for `won`. Without that exception, a caller of
            // the set `x`, `y` could repeat these steps forever:
            //
            // 1. It keeps `x`, and waits for `y`.
            // 2. It gives way by releasing `x`, and later gets `y`.
            // 3. It finds `x` busy, and releases `y` as the order demands. It has thus waited for `y` in vain.
            //
            // So in step 3 it keeps `y`, for this one round. That breaks the order, and can deadlock with a rival that
            // keeps `x` and waits for `y`. The round therefore has a short hold time. Twice `FIRST_HOLD_TIME` is just
            // enough that a rival in its first round gives way first.
            let exception = won.take().filter(|won| *won > busy);
            for later in (busy..self.kept.len()).filter(|later| Some(*later) != exception) {
                self.kept[later] = None;
            }

            let began = self.timeout.waited();
            let has_namesake = self.has_namesake(busy);
            let allowed = exception.map_or(hold_time, |_| FIRST_HOLD_TIME * 2);
            let wait = self.wait_for(busy, allowed.mul_f64(1.0 + fastrand::f64())).await?;

            // In a round with the exception, the hold time was short on purpose.
            if wait == MemberWait::GaveWay && exception.is_none() {
                // The first time is nearly always due to a slow queue. If all its callers then broke the order, they
                // would deadlock with each other.
                won = has_given_way.then_some(busy);
                has_given_way = true;

                // The next hold time depends on what it must outlast:
                //
                // - Normally that is the whole queue, so it is twice this wait.
                // - For a namesake of a kept member, it is only one holder, because `keep_for_hold_time` restarts the
                //   hold time with each new holder. So the hold time just doubles.
                hold_time = 2 * if has_namesake {
                    hold_time
                } else {
                    self.timeout.waited().saturating_sub(began)
                };
            }
        }
        Ok(())
    }

    /// Attempts the missing members without waiting for them.
    ///
    /// Returns the index of the first member that the caller must wait for, or `None` once the caller has all members.
    async fn try_missing(&mut self) -> Result<Option<usize>, Error> {
        let timeout = self.timeout;
        loop {
            self.refresh().await?;

            // Suppose that two callers make a try for the same set. If both attempted all members at once, each could
            // get some, and both would fail. So a try attempts the first member alone, and only the caller that wins
            // this contest continues.
            let is_contest = timeout.wait_timeout == WaitTimeout::Try && self.kept[0].is_none();
            let missing = (0..self.kept.len()).filter(|index| self.kept[*index].is_none());
            let missing: Vec<_> = missing.take(if is_contest { 1 } else { MAX_ATTEMPTS }).collect();
            if missing.is_empty() {
                return Ok(None);
            } else if self.members.len() == 1 && timeout.wait_timeout != WaitTimeout::Try {
                // A set of one member can go straight to `wait_for`, which begins with an attempt anyway.
                return Ok(Some(0));
            }

            let members = missing.iter().map(|index| self.members[*index]);
            let attempts = join_all(members.map(|member| timeout.try_for(&member.queue, &member.request))).await;
            let mut errors = Vec::new();
            for (index, attempt) in missing.into_iter().zip(attempts) {
                match attempt {
                    Ok(guard) => self.kept[index] = Some(KeptMember::new(guard)),
                    Err(error) => errors.push((index, error)),
                }
            }

            // Of several errors that end the call, report a real failure rather than a busy member.
            let final_errors = errors.iter().filter(|(_, error)| !timeout.outlasts(error));
            let is_no_failure = |error: &Error| error.is_busy() || matches!(error, Error::TimedOut { .. });
            if let Some((index, error)) = final_errors.min_by_key(|(_, error)| is_no_failure(error)) {
                // The member may be busy because the caller itself holds it through another keeper.
                // `holders_of_namesake` then fails with a more helpful error. Its list is not needed here.
                if error.is_busy() {
                    self.holders_of_namesake(*index).await?;
                }
                return Err(match error {
                    // For a caller that was willing to wait, a busy reply is final only because its time has run out.
                    Error::Busy { cause, .. } if timeout.wait_timeout != WaitTimeout::Try => {
                        timeout.timed_out(&self.members[*index].queue, *cause)
                    }
                    _ => error.clone(),
                });
            } else if let Some((first, _)) = errors.first() {
                return Ok(Some(*first));
            }
        }
    }

    /// Waits in the queue of a member until it is acquired.
    ///
    /// After `hold_time`, the caller releases the members that it keeps, and continues to wait.
    async fn wait_for(&mut self, index: usize, hold_time: Duration) -> Result<MemberWait, Error> {
        let timeout = self.timeout;
        let SetMember { queue, request } = self.members[index];
        let mut wait = MemberWait::KeptOthers;

        let giving_way = async {
            if self.kept.iter().any(Option::is_some) {
                self.keep_for_hold_time(index, hold_time).await?;
                self.kept.fill_with(|| None);
                wait = MemberWait::GaveWay;
            }
            // Giving way does not end the wait. This future finishes only with an error.
            pending().await
        };

        let guard = tokio::select! {
            biased;
            result = timeout.wait_for(queue, request) => result?,
            failure = giving_way => return failure,
        };

        self.kept[index] = Some(KeptMember::new(guard));
        Ok(wait)
    }

    /// Returns when the caller should give way in its wait for the member `busy`. Until then, it refreshes the kept
    /// members as needed.
    ///
    /// It normally returns after `hold_time`. But if `busy` is a namesake of a kept member, the hold time starts again
    /// whenever `busy` has a new holder.
    ///
    /// The reason is that processes may sort namesakes differently:
    ///
    /// 1. Group A locks `x` on server 1 first, and group B locks `x` on server 2 first.
    /// 2. A caller of A gets server 1, and waits on server 2 behind the callers of B. The same happens in reverse.
    /// 3. With a fixed hold time, each caller gives way before it reaches the head of that queue, so none finishes.
    ///
    /// With the restart, a caller keeps its members as long as that queue moves, which lets one group win.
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

            // Without a namesake both lists are empty, so the loop ends after one hold time.
            let before = std::mem::replace(&mut holders, self.holders_of_namesake(busy).await?);
            if before == holders {
                return Ok(());
            }
        }
    }

    /// Whether the caller keeps a namesake of the member `index`.
    fn has_namesake(&self, index: usize) -> bool {
        let is_namesake = |other: usize| other != index && self.members[other].is_namesake_of(self.members[index]);
        (0..self.kept.len()).any(|other| self.kept[other].is_some() && is_namesake(other))
    }

    /// Reads the owner ids that hold the member `busy`, if the caller keeps a namesake of it. Otherwise the list is
    /// empty.
    ///
    /// Fails if the caller itself is a holder. The two namesakes are then one lock, which the caller reaches through
    /// two keepers, and it would wait for itself.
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

    /// The time until some kept member needs a refresh. `None` if none ever does.
    fn fresh_for(&self) -> Option<Duration> {
        self.kept.iter().flatten().filter_map(KeptMember::fresh_for).min()
    }

    /// Refreshes all kept members if any of them needs it (see [`KeptMember`]). A lost member counts as missing again.
    async fn refresh(&mut self) -> Result<(), Error> {
        let timeout = self.timeout;
        self.drop_lost()?;

        // A lease may be shorter than a refresh takes. Each refresh would then lose a member, the caller would acquire
        // it again, and the call would never end. So if the last refresh lost a member, and the caller has all members
        // again, it skips the refresh and finishes.
        let is_futile = self.was_refresh_too_slow && self.kept.iter().all(Option::is_some);
        if is_futile || self.fresh_for() != Some(Duration::ZERO) {
            return Ok(());
        }

        let before = self.kept.iter().flatten().count();
        let results = join_all(self.kept.iter_mut().map(|slot| refresh_or_release(slot, timeout))).await;

        // Any error ends a try. A caller that waits continues after a lost hold or a retryable error, and acquires that
        // member again.
        let is_final =
            |error: &Error| timeout.wait_timeout == WaitTimeout::Try || !(error.is_lost() || timeout.outlasts(error));
        if let Some(error) = results.into_iter().filter_map(Result::err).find(is_final) {
            return Err(error);
        }

        // A member may have expired while another one was refreshed.
        self.drop_lost()?;
        self.was_refresh_too_slow = self.kept.iter().flatten().count() < before;
        Ok(())
    }

    /// Drops the kept members whose holds are lost, so that they are acquired again. A try fails instead.
    fn drop_lost(&mut self) -> Result<(), Error> {
        for slot in &mut self.kept {
            if let Some(lost) = slot.as_ref().and_then(|kept| kept.guard.check().err()) {
                *slot = None;
                if self.timeout.wait_timeout == WaitTimeout::Try {
                    return Err(lost);
                }
            }
        }
        Ok(())
    }
}

/// Refreshes the member in `slot`, if there is one. If that fails, it drops the member, which releases it.
async fn refresh_or_release(slot: &mut Option<KeptMember>, timeout: &SetTimeout<'_>) -> Result<(), Error> {
    let Some(kept) = slot else { return Ok(()) };

    let refreshed = timeout.core.timeout_at(timeout.deadline, kept.refresh()).await;
    let result = refreshed.unwrap_or_else(|| Err(timeout.timed_out(&kept.guard.queue, BusyCause::InUse)));
    if result.is_err() {
        *slot = None;
    }
    result
}
