//! Acquires several objects of any keepers, all or none.
//!
//! A caller that holds nothing waits for one member in its ordinary queue, and then tries the others. If one of them
//! is busy, the caller releases everything and waits for that member instead. Two rules refine this:
//!
//! - Members with long queues are never free at the same time. So the caller keeps what it has for a short time, its
//!   *patience*, which doubles with each round. It does so only for a member that is later in an order which all
//!   processes agree on. Otherwise two crowds could each fill the queue that the other one needs, and never advance.
//!   That order says nothing of one name on two servers, or of interleaved names. If pauses have not helped there, the
//!   caller uses its own order, in every second round on average.
//! - In all other cases it pauses first, for a random and growing time. That empties the queues of such crowds.
//!
//! Other libraries know nothing of that order. The end of the patience resolves a deadlock with them.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use super::TimeLimit;
use crate::base::backoff::Backoff;
use crate::engine::{Inspect, Lane, MULTI_MUTEX, MUTEX, Target};
use crate::error::Error;
use crate::service::attempt::{Budget, Request};
use crate::service::wait_queue::{GuardInner, WaitQueue};

const MIN_PATIENCE: Duration = Duration::from_millis(50);
const MAX_PATIENCE: Duration = Duration::from_secs(2);

const MIN_PAUSE: Duration = Duration::from_millis(2);
/// Long enough for thousands of processes to take turns. A caller gets there after losing a dozen rounds.
const MAX_PAUSE: Duration = Duration::from_secs(8);

/// After this many rounds, the pauses have dispersed a crowd. The obstacle is then a queue that never empties.
const ROUNDS_BEFORE_OWN_ORDER: u64 = 12;

/// One object of a set. The set's budget replaces that of the request.
#[derive(Clone, Debug)]
pub(crate) struct SetMember {
    pub(crate) queue: Arc<WaitQueue>,
    pub(crate) request: Request,
}

impl SetMember {
    /// Whether one multi mutex can stand for both.
    fn shares_request_with(&self, other: &Self) -> bool {
        let is_mutex = |member: &Self| [&MUTEX, &MULTI_MUTEX].contains(&member.queue.target.spec);
        is_mutex(self)
            && is_mutex(other)
            && Arc::ptr_eq(&self.queue.core, &other.queue.core)
            && (&self.request.spec, self.request.polling) == (&other.request.spec, other.request.polling)
    }

    /// How long the member may be held unused. Its holder relies on most of a time that is not renewed.
    fn max_patience(&self) -> Duration {
        let spec = &self.request.spec;
        let fixed = Some(spec.terms.lease.duration()).filter(|_| !spec.terms.lease.is_renewed());
        let lifetimes = fixed.into_iter().chain(spec.max_hold);
        lifetimes.map(|lifetime| lifetime / 10).fold(MAX_PATIENCE, Ord::min)
    }
}

/// Returns one guard for each request that the members need. There must be at least one member, and no duplicates.
pub(crate) async fn acquire_all(members: &[SetMember], budget: Budget) -> Result<Vec<Arc<GuardInner>>, Error> {
    let members = merged(members);
    for SetMember { queue, .. } in &members {
        queue.core.check(&queue.target)?;
    }
    let (limit, mut held) = (TimeLimit::start(&members[0].queue.core, budget), Vec::new());
    if let Err(error) = collect(&limit, &members, &mut held).await {
        // A caller that has only tried may exit next. In other cases, dropping the guards releases them.
        if budget == Budget::Try && !held.is_empty() {
            let until = limit.after(limit.core.settings.response_limit);
            let releases = join_all(held.into_iter().map(GuardInner::unlock));
            limit.core.timeout_at(until, releases).await;
        }
        members[0].queue.record(budget, limit.waited(), Err(&error));
        return Err(error);
    }
    for guard in &held {
        guard.queue.record(budget, limit.waited(), Ok(guard));
    }
    Ok(held)
}

/// Joins the mutexes that one request can acquire, and sorts the result.
fn merged(members: &[SetMember]) -> Vec<SetMember> {
    let (mut merged, mut rest) = (Vec::new(), Vec::from_iter(members));
    while let Some(mut member) = rest.pop().cloned() {
        let others = Vec::from_iter(rest.extract_if(.., |other| member.shares_request_with(other)));
        if !others.is_empty() {
            let all = others.into_iter().chain([&member]);
            let parts = all.flat_map(|member| member.queue.target.parts());
            let names = parts.map(|part| part.name.clone()).collect();
            member.queue = member.queue.core.queue_of_all(names);
        }
        merged.push(member);
    }
    merged.sort_by(|one, other| {
        // Hosts have aliases, so the addresses only make conflicts rarer.
        let [one, other] = [one, other].map(|member| &member.queue);
        let by_rank = ranks(&one.target).cmp(ranks(&other.target));
        by_rank.then(one.core.settings.servers.cmp(&other.core.settings.servers))
    });
    merged
}

/// The positions of a target's names in the common order, ascending. They do not depend on how a store is reached.
fn ranks(target: &Target) -> impl Iterator<Item = (bool, &str)> {
    let parts = target.parts().iter();
    parts.map(|part| (target.is_in_session(), part.name.stored()))
}

/// Whether all names of `one` are earlier in the common order than all names of `other`.
fn precedes(one: &WaitQueue, other: &WaitQueue) -> bool {
    ranks(&one.target).last() < ranks(&other.target).next()
}

/// Acquires until `held` has a guard for each member.
async fn collect(limit: &TimeLimit<'_>, members: &[SetMember], held: &mut Vec<Arc<GuardInner>>) -> Result<(), Error> {
    let max_patience = members.iter().map(SetMember::max_patience).min().unwrap_or_default();
    let mut patience = Backoff::new(MIN_PATIENCE.min(max_patience), max_patience);
    let mut pauses = Backoff::new(MIN_PAUSE, MAX_PAUSE);
    let is_ordered = members.is_sorted_by(|one, other| precedes(&one.queue, &other.queue));
    let (mut next, mut release_at) = (0, None);
    let (mut rounds, mut round_started, mut trusts_own_order) = (0, Duration::ZERO, false);
    loop {
        let SetMember { queue, request } = &members[next];
        let attempt = if held.is_empty() {
            (release_at, rounds, round_started) = (None, rounds + 1, limit.waited());
            trusts_own_order = rounds > ROUNDS_BEFORE_OWN_ORDER && fastrand::bool();
            Ok(limit.wait_for(queue, request).await?)
        } else {
            limit.try_for(queue, request).await
        };
        if let Err(Error::Busy { .. }) = attempt {
            check_distinct(limit, held, queue).await?;
        }
        let is_later = |guard: &Arc<GuardInner>| {
            let is_held = |member: &SetMember| guard.queue.is_for_same(&member.queue);
            precedes(&guard.queue, queue) || (trusts_own_order && members[..next].iter().any(is_held))
        };
        match attempt {
            Ok(guard) => held.push(guard),
            Err(error) if !limit.outlasts(&error) => return Err(error),
            Err(error) if error.is_contention() && held.iter().all(is_later) => {
                let until = *release_at.get_or_insert_with(|| limit.after(patience.next()));
                let mut waiting = pin!(limit.wait_for(queue, request));
                let mut result = limit.core.timeout_at(until, &mut waiting).await;
                if result.is_none() {
                    // The caller keeps its position in this queue.
                    held.clear();
                    (release_at, result) = (None, Some(waiting.await));
                }
                held.extend(result.transpose()?);
            }
            Err(_) => held.clear(),
        }
        if let Some(reason) = held.iter().find_map(|guard| guard.loss()) {
            if limit.budget == Budget::Try {
                return Err(Error::Lost(reason));
            }
            held.clear();
        }
        if held.is_empty() {
            // The time in a queue counts towards the pause, but only a little if crowds can block each other there.
            let queued = limit.waited().saturating_sub(round_started) / if is_ordered { 1 } else { 8 };
            // The next wait gets at least half of the time that is left.
            let until = limit.after(pauses.next().saturating_sub(queued).min(limit.left() / 2));
            limit.core.timeout_at(until, queue.core.closes()).await;
            continue;
        }
        let is_missing = |member: &SetMember| !held.iter().any(|guard| guard.queue.is_for_same(&member.queue));
        match members.iter().position(is_missing) {
            Some(missing) => next = missing,
            None => return Ok(()),
        }
    }
}

/// Fails if the caller itself holds the busy object through another keeper. It would otherwise retry forever.
async fn check_distinct(limit: &TimeLimit<'_>, held: &[Arc<GuardInner>], busy: &WaitQueue) -> Result<(), Error> {
    let response_limit = busy.core.settings.response_limit;
    for guard in held {
        let is_held = |part: &&Target| ranks(&guard.queue.target).any(|(_, name)| name == part.name.stored());
        let Some(Target { name, .. }) = busy.target.parts().iter().find(is_held) else {
            continue;
        };
        let inspection = (busy.core.engine).ask(Lane::Foreground, Inspect(name.clone()), response_limit);
        if let Some(Ok(found)) = limit.core.timeout_at(limit.deadline, inspection).await
            && (found.reply.holders.iter()).any(|holder| holder.owner == guard.hold.owner().as_str())
        {
            let detail = format!("two keepers lead to the same lock \"{name}\"; add it to a multi lock only once");
            return Err(Error::invalid("name", detail));
        }
    }
    Ok(())
}
