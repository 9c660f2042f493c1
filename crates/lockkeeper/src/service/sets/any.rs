//! Acquires any one of several mutexes. This implements the handle in `object/any.rs`.
//!
//! A call first tries one of the names, chosen at random. If that name is busy, the rest depends on the call:
//!
//! - A call that may wait (`wait_for_any`) joins that name's ordinary wait queue, so hand-offs and errors work as for a
//!   single mutex. Meanwhile a background [search](super::search) watches all the names, and *offers* the caller those
//!   that it finds free. The caller tries each offer while it stays in the queue. The first grant, from the queue or
//!   from an offer, ends the call and cancels the other.
//! - A call that does not wait (`try_others`) reads a sample of the other names, and if necessary all of them. It
//!   tries those that are free.

use std::future::{pending, ready};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use tokio::sync::mpsc;

use super::search::Search;
use super::{GuardResult, SetTimeout, sample_len};
use crate::base::name::Name;
use crate::base::timeouts::NO_REPLY_AFTER;
use crate::engine::{Freshness, StepOrigin};
use crate::error::{Error, TimeoutCause};
use crate::service::attempt::Request;
use crate::service::wait_queue::WaitQueue;

/// How long a caller waits in its first queue before it may change to a faster one. Each change doubles this time.
///
/// The caller changes only from a queue that has not moved to one that has. A queue *moves* when its mutex becomes free
/// or gets a new holder.
const FIRST_STAY: Duration = Duration::from_secs(1);

/// Acquires one of the mutexes, and returns its guard.
///
/// The queues must be those of different mutexes of one keeper, and there must be at least one.
pub(crate) async fn acquire_any(queues: &[Arc<WaitQueue>], request: &Request) -> GuardResult {
    // The server sometimes keeps a free mutex for other waiters, as during the yield, and then gives a busy reply to
    // requests with `will_wait`. The search offers a mutex only once each time that it finds it free, so a try with
    // that flag would waste the offer. The flag is therefore cleared.
    let request = &Request {
        will_wait: false,
        ..request.clone()
    };
    let first = &queues[0];
    first.core.check(&first.target)?;

    let timeout = SetTimeout::start(&first.core, request.wait_timeout);
    let chosen = &queues[fastrand::usize(..queues.len())];
    let mut result = match timeout.try_for(chosen, request).await {
        Err(error) if timeout.outlasts(&error) => wait_for_any(&timeout, queues, chosen, request).await,
        Err(Error::Busy { .. }) => try_others(&timeout, queues, chosen, request).await,
        result => result,
    };

    // With several names, the error is about all of them, as in "a or 2 others".
    let others = queues.len() - 1;
    if others > 0
        && let Err(Error::Busy { name, .. } | Error::TimedOut { name, .. }) = &mut result
    {
        let plural = if others == 1 { "" } else { "s" };
        *name = format!("{} or {others} other{plural}", first.target.name);
    }

    // The error is about all the names, so the holder of just one of them would mislead.
    if others > 0
        && let Err(Error::TimedOut { held_by, cause, .. }) = &mut result
    {
        if let TimeoutCause::Busy(_) = cause {
            *cause = TimeoutCause::IN_USE;
        }
        *held_by = None;
    }

    let queue = result.as_ref().map_or(first, |guard| &guard.queue);
    queue.report_call(request.label, request.wait_timeout, timeout.waited(), result.as_deref());
    result
}

/// Continues a call that does not wait, after its first name was busy. Reads the other names, and tries those that are
/// free, one at a time.
///
/// Names that could not be read are tried last.
async fn try_others(
    timeout: &SetTimeout<'_>,
    queues: &[Arc<WaitQueue>],
    tried: &Arc<WaitQueue>,
    request: &Request,
) -> GuardResult {
    let core = timeout.core;
    let response_timeout = timeout.core.settings.response_timeout;
    let mut others: Vec<_> = queues.iter().filter(|queue| !Arc::ptr_eq(queue, tried)).collect();
    fastrand::shuffle(&mut others);

    // Wait for this process's pending releases. A read that overtook one would find the name busy. Unlike in
    // `let_releases_pass`, all names share one timeout, which ends with the call's own at the latest.
    let released = async {
        for queue in &others {
            core.wait_for_releases(&queue.target.name).await;
        }
    };
    core.timeout_at(timeout.after(response_timeout), released).await;
    let names: Vec<_> = others.iter().map(|queue| queue.target.name.clone()).collect();

    if let Some(index) = free_in_sample(timeout, &names).await {
        match timeout.try_for(others[index], request).await {
            Err(Error::Busy { .. }) => {}
            result => return result,
        }
    }

    // Two futures run side by side. `reading` sends the index of each name that is worth a try, and `trying` tries
    // those names as they arrive. Only `trying` can finish.
    let (sender, mut candidates) = mpsc::unbounded_channel();
    let reading = async move {
        let mut peeks = core
            .engine
            .peek(StepOrigin::Caller, Freshness::Current, &names, response_timeout);
        let mut unread = Vec::new();
        while let Some((index, found)) = peeks.next().await {
            match found {
                Ok(Some(_occupied)) => {}
                Ok(None) => _ = sender.send(index),
                Err(_) => unread.push(index),
            }
        }

        for index in unread {
            _ = sender.send(index);
        }
        drop(sender);
        pending().await
    };

    let trying = async {
        while let Some(index) = candidates.recv().await {
            match timeout.try_for(others[index], request).await {
                Err(Error::Busy { .. }) => {}
                result => return result,
            }
        }
        Err(Error::busy(&tried.target.name, None))
    };

    tokio::select! {
        biased;
        never = reading => never,
        result = trying => result,
    }
}

/// The index of a free name among the first few. A silent shard delays this only briefly.
async fn free_in_sample(timeout: &SetTimeout<'_>, names: &[Name]) -> Option<usize> {
    let core = timeout.core;
    let sample = &names[..sample_len(names.len())];
    sample.first()?;

    let peeks = (core.engine).peek(
        StepOrigin::Caller,
        Freshness::Current,
        sample,
        core.settings.response_timeout,
    );
    let mut free = peeks.filter_map(|(index, found)| ready(matches!(found, Ok(None)).then_some(index)));
    core.timeout_at(timeout.after(NO_REPLY_AFTER), free.next()).await?
}

/// Waits in the queue `chosen`, and at the same time tries the names that the search finds free.
async fn wait_for_any(
    timeout: &SetTimeout<'_>,
    queues: &[Arc<WaitQueue>],
    chosen: &Arc<WaitQueue>,
    request: &Request,
) -> GuardResult {
    let search = Search::join(queues);
    let mut chosen = chosen;
    let mut stay = FIRST_STAY;
    let mut waiting = Box::pin(timeout.wait_for(chosen, request));
    let mut offered = pin!(search.try_offers(timeout, request));

    let result = loop {
        let since = timeout.core.clock_now();
        tokio::select! {
            biased;
            result = &mut waiting => break result,
            result = &mut offered => break result,
            () = timeout.core.sleep_until(since.plus(stay)) => {}
        }

        // Staying in one queue could starve the caller. Its name may never be released, while the other names pass
        // straight from one queued waiter to the next, so that the search never finds them free. So if the caller's
        // queue has not moved during this stay, it changes to one that has. There it starts at the back, and needs time
        // to reach the front. Each stay is therefore twice as long as the one before.
        if let Some(faster) = search.faster_than(chosen, since) {
            chosen = faster;
            stay = stay.saturating_mul(2);
            waiting.set(timeout.wait_for(chosen, request));
        }
    };

    match result {
        // If the search could not read some name, that name may have been free. So report that failure, and not a
        // timeout.
        Err(late @ Error::TimedOut { .. }) => Err(search.failure().unwrap_or(late)),
        result => result,
    }
}
