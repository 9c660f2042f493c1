//! Acquires any one of several mutexes.
//!
//! The caller tries a random name. If that is busy, it waits there like any other caller, which gives it the usual
//! hand-offs and errors. Meanwhile it tries each name that the [search](super::search) finds free, one at a time. The
//! first grant ends the call, and cancels the other attempt.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use tokio::sync::mpsc;

use super::search::Search;
use super::{GuardResult, SetTimeout};
use crate::engine::ConnectionKind;
use crate::error::Error;
use crate::service::attempt::Request;
use crate::service::wait_queue::WaitQueue;

/// How long a caller stays at first in a queue that does not move, while another does.
const FIRST_STAY: Duration = Duration::from_secs(1);

/// The queues must be those of different mutexes of one keeper, and there must be at least one.
pub(crate) async fn acquire_any(queues: &[Arc<WaitQueue>], request: &Request) -> GuardResult {
    // A name that was found free is offered only once, so an attempt must not yield it.
    let (first, request) = (
        &queues[0],
        &Request {
            will_wait: false,
            ..request.clone()
        },
    );
    first.core.check(&first.target)?;
    let timeout = SetTimeout::start(&first.core, request.wait_timeout);
    let chosen = &queues[fastrand::usize(..queues.len())];
    let mut result = match timeout.try_for(chosen, request).await {
        Err(error) if timeout.outlasts(&error) => wait_for_any(&timeout, queues, chosen, request).await,
        Err(Error::Busy { .. }) => try_others(&timeout, queues, chosen, request).await,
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
    queue.record(request.wait_timeout, timeout.waited(), result.as_deref());
    result
}

/// Reads all names but `tried`, and tries those that are free. Those that could not be read come last.
async fn try_others(
    timeout: &SetTimeout<'_>,
    queues: &[Arc<WaitQueue>],
    tried: &Arc<WaitQueue>,
    request: &Request,
) -> GuardResult {
    let (core, response_timeout) = (timeout.core, timeout.core.settings.response_timeout);
    let mut others = Vec::from_iter(queues.iter().filter(|queue| !Arc::ptr_eq(queue, tried)));
    fastrand::shuffle(&mut others);
    // The reads must not overtake the releases of this process.
    let released = async {
        for queue in &others {
            core.releases_settled(&queue.target).await;
        }
    };
    core.timeout_at(timeout.after(response_timeout), released).await;
    let names = Vec::from_iter(others.iter().map(|queue| queue.target.name.clone()));
    let (sender, mut candidates) = mpsc::unbounded_channel();
    let reading = async move {
        let (mut peeks, mut unread) = (core.engine.peek(ConnectionKind::Foreground, &names, response_timeout), Vec::new());
        while let Some((index, found)) = peeks.next().await {
            match found {
                Ok(Some(_)) => {}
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

async fn wait_for_any(
    timeout: &SetTimeout<'_>,
    queues: &[Arc<WaitQueue>],
    chosen: &Arc<WaitQueue>,
    request: &Request,
) -> GuardResult {
    let search = Search::join(queues);
    let (mut chosen, mut stay) = (chosen, FIRST_STAY);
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
        // The chosen name may never be released, while other callers get each name that is. So the caller moves to the
        // queue of such a name. It stays twice as long each time, so that it reaches the head in the end.
        if let Some(faster) = search.faster_than(chosen, since) {
            (chosen, stay) = (faster, stay.saturating_mul(2));
            waiting.set(timeout.wait_for(chosen, request));
        }
    };
    match result {
        Err(late @ Error::TimedOut { .. }) => Err(search.failure().unwrap_or(late)),
        result => result,
    }
}
