//! Acquires any one of several mutexes.
//!
//! The caller tries a random name. If that is busy, it waits there like any other caller, which gives it the usual
//! hand-offs and errors. Meanwhile it tries each name that the [search](super::search) finds free, one at a time. The
//! first grant ends the call, and cancels the other attempt.

use std::sync::Arc;

use super::search::Search;
use super::{GuardResult, TimeLimit};
use crate::engine::{Lane, MAX_PEEKED_NAMES};
use crate::error::Error;
use crate::service::attempt::Request;
use crate::service::wait_queue::WaitQueue;

/// The queues must be those of different mutexes of one keeper, and there must be at least one.
pub(crate) async fn acquire_any(queues: &[Arc<WaitQueue>], request: &Request) -> GuardResult {
    let first = &queues[0];
    first.core.check(&first.target)?;
    let limit = TimeLimit::start(&first.core, request.budget);
    let chosen = &queues[fastrand::usize(..queues.len())];
    let mut result = match limit.try_for(chosen, request).await {
        Err(error) if limit.outlasts(&error) => wait_for_any(&limit, queues, chosen, request).await,
        Err(Error::Busy { .. }) => try_others(&limit, queues, chosen, request).await,
        result => result,
    };
    if let (Err(Error::Busy { name, .. } | Error::TimedOut { name, .. }), others @ 1..) =
        (&mut result, queues.len() - 1)
    {
        let plural = if others == 1 { "" } else { "s" };
        *name = format!("{} or {others} other{plural}", first.target.name);
    }
    // That is the holder of only one name.
    if let (Err(Error::TimedOut { held_by, .. }), 2..) = (&mut result, queues.len()) {
        *held_by = None;
    }
    let queue = result.as_ref().map_or(first, |guard| &guard.queue);
    queue.record(request.budget, limit.waited(), result.as_deref());
    result
}

/// Reads all names but `tried`, and tries those that are not known to be busy.
async fn try_others(
    limit: &TimeLimit<'_>,
    queues: &[Arc<WaitQueue>],
    tried: &Arc<WaitQueue>,
    request: &Request,
) -> GuardResult {
    let (core, response_limit) = (limit.core, limit.core.settings.response_limit);
    let mut others = Vec::from_iter(queues.iter().filter(|queue| !Arc::ptr_eq(queue, tried)));
    fastrand::shuffle(&mut others);
    // The reads must not overtake the releases of this process.
    let released = async {
        for queue in &others {
            core.releases.settled(&queue.target).await;
        }
    };
    core.timeout_at(limit.after(response_limit), released).await;
    for batch in others.chunks(MAX_PEEKED_NAMES) {
        let names = Vec::from_iter(batch.iter().map(|queue| queue.target.name.clone()));
        let found = core.engine.peek(Lane::Foreground, &names, response_limit).await;
        for (queue, found) in batch.iter().zip(found) {
            if !matches!(found, Ok(Some(_))) {
                match limit.try_for(queue, request).await {
                    Err(Error::Busy { .. }) => {}
                    result => return result,
                }
            }
        }
    }
    let (name, time_left) = (tried.target.name.to_string(), None);
    Err(Error::Busy { name, time_left })
}

async fn wait_for_any(
    limit: &TimeLimit<'_>,
    queues: &[Arc<WaitQueue>],
    chosen: &Arc<WaitQueue>,
    request: &Request,
) -> GuardResult {
    let search = Search::join(queues);
    let (mut chosen, mut lost_races) = (chosen, 0_u32);
    let mut waiting = Box::pin(limit.wait_for(chosen, request));
    loop {
        let (queue, result) = tokio::select! {
            biased;
            result = &mut waiting => return result,
            tried = search.try_next(limit, request) => tried,
        };
        match result {
            // The chosen name may never be released, while faster callers get each name that is. So the caller moves
            // to the queue of such a name. It stays twice as long each time, so that it reaches the head in the end.
            Err(Error::Busy { .. }) => {
                lost_races = lost_races.saturating_add(1);
                if lost_races.is_power_of_two() && !Arc::ptr_eq(queue, chosen) {
                    chosen = queue;
                    waiting.set(limit.wait_for(chosen, request));
                }
            }
            // The wait reports an outage that lasts.
            Err(error) if error.is_retryable() => {}
            result => return result,
        }
    }
}
