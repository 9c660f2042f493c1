//! Hedged requests: a step is sent again on another connection if its first connection stays silent.
//!
//! A firewall can drop a connection without a reset, and the client cannot distinguish that from a slow server. So the
//! client keeps waiting for the first reply while it sends the same request on another connection. It uses whichever
//! reply arrives first. The repeat is harmless, because each request carries an owner id or an idempotency key.

use std::ops::Deref;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Either, select};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::confirming::{ConfirmingPool, PoolCheckout};
use super::connection::Connection;
use super::connection::batching::BatchCandidate;
use super::reconnecting::{Checkout, MIN_HEDGE_DELAY, ReconnectingConnection, Urgency};
use super::{inspect, renewal, steps};
use crate::engine::{
    Action, Answer, BarrierAction, Cause, ForceRelease, Inspect, NO_REPLY_AFTER, Released, Reply, Step, StepError,
};

type HedgeResult = Result<Answer, StepError>;

type PendingReply<'a> = Pin<&'a mut (dyn Future<Output = HedgeResult> + Send + 'a)>;

/// Performs one step within `limit`.
pub(super) async fn perform(
    reconnecting: &Arc<ReconnectingConnection>,
    confirming: Option<&ConfirmingPool>,
    step: &Step,
    limit: Duration,
) -> HedgeResult {
    let until = Instant::now() + limit;
    let confirming = confirming.and_then(|pool| Some((pool, pool.slots_for(step)?)));
    let route = StepRoute {
        reconnecting,
        confirming,
        urgency: match step {
            Step::Renew(_) => Urgency::Renewal,
            _ => Urgency::Ordinary,
        },
    };
    let connection = route.connection(until).await?;
    request(route, connection, step, route.hedge_delay(step, limit), until).await
}

/// Sends a step and waits for the reply. If the connection is silent for `delay`, also sends it on others.
async fn request(
    route: StepRoute<'_>,
    connection: StepConnection<'_>,
    step: &Step,
    delay: Duration,
    until: Instant,
) -> HedgeResult {
    let sent = Instant::now();
    let replied = {
        let mut reply = pin!(send(&connection, step, until));
        let mut now = sent;
        loop {
            let replies = connection.replies();
            if let Ok(outcome) = timeout_at(until.min(now + delay), &mut reply).await {
                break Some((outcome, true));
            }
            now = Instant::now();
            if now >= until {
                break None;
            }
            if connection.replies() == replies {
                let is_repeated = AtomicBool::new(false);
                let others = request_elsewhere(route, connection.id, step, delay, until, &is_repeated);
                break timeout_at(until, first_reply(reply, others, &is_repeated).boxed())
                    .await
                    .ok();
            }
        }
    };
    let (outcome, is_own_reply) = replied.unwrap_or_else(|| {
        // Measured up to the limit rather than now, because a busy client notices the timeout late.
        let silence = connection.server.silence(until - sent);
        (Err(StepError::possible(Cause::NoReply("answer", silence))), false)
    });
    if is_own_reply && !is_unanswered(&outcome) {
        connection.check_in();
    }
    outcome
}

/// Sends the step on other connections until one replies. The caller cancels it at `until`.
///
/// The future is boxed because each of these requests is hedged in turn.
fn request_elsewhere<'a>(
    route: StepRoute<'a>,
    silent: u64,
    step: &'a Step,
    delay: Duration,
    until: Instant,
    is_repeated: &'a AtomicBool,
) -> BoxFuture<'a, HedgeResult> {
    Box::pin(async move {
        loop {
            if let Some(connection) = route.another(silent, until).await {
                is_repeated.store(true, Ordering::Relaxed);
                let outcome = request(route, connection, step, delay * 2, until).await;
                if !is_unanswered(&outcome) {
                    return outcome;
                }
            }
            sleep(delay).await;
        }
    })
}

/// Returns the first reply, and whether it belongs to the first request.
async fn first_reply(
    first: PendingReply<'_>,
    mut others: BoxFuture<'_, HedgeResult>,
    is_repeated: &AtomicBool,
) -> (HedgeResult, bool) {
    match select(first, others.as_mut()).await {
        Either::Left((outcome, others)) if is_repeated.load(Ordering::Relaxed) => {
            (resolve_release(outcome, others).await, true)
        }
        Either::Left((outcome, _)) => (outcome, true),
        Either::Right((outcome, first)) => (resolve_release(outcome, first).await, false),
    }
}

/// Interprets [`Released::NotThere`] for a release that was sent twice.
///
/// The other request may have released the lock, and its reply may still be in flight.
async fn resolve_release(outcome: HedgeResult, other: PendingReply<'_>) -> HedgeResult {
    let mut answer = outcome?;
    if let Reply::Released(released @ Released::NotThere) = &mut answer.reply {
        match timeout(MIN_HEDGE_DELAY, other).await {
            Ok(Ok(other)) => return Ok(other),
            _ => *released = Released::Unclear,
        }
    }
    Ok(answer)
}

/// Sends a step once. The rarer steps are boxed, because each request copies a future of the largest size.
async fn send(connection: &StepConnection<'_>, step: &Step, until: Instant) -> HedgeResult {
    let candidate = match connection {
        StepConnection::Shared(connection) => BatchCandidate::of(connection, step),
        StepConnection::Pooled(_) => None,
    };
    if let Some(candidate) = &candidate
        && let Some(answer) = candidate.perform(step, until).await?
    {
        return Ok(answer);
    }
    match step {
        Step::Acquire(acquire) => steps::acquire(connection, acquire, until).await,
        Step::Renew(entries) => renewal::renew(connection, entries, until).boxed().await,
        Step::Release(release) => steps::release(connection, release).await,
        Step::ForceRelease(ForceRelease(target)) => steps::force_release(connection, target).boxed().await,
        Step::Operate(operation) => steps::operate(connection, operation, until).boxed().await,
        Step::Inspect(Inspect(name)) => inspect::inspect(connection, name).boxed().await,
    }
}

fn is_unanswered(outcome: &HedgeResult) -> bool {
    match outcome.as_ref().map(|answer| &answer.reply) {
        Ok(Reply::Renewed(results)) => results
            .iter()
            .any(|result| result.as_ref().is_err_and(StepError::is_unanswered)),
        reply => reply.is_err_and(StepError::is_unanswered),
    }
}

/// Where one step gets its connections from.
#[derive(Clone, Copy)]
struct StepRoute<'a> {
    reconnecting: &'a Arc<ReconnectingConnection>,
    /// Set if replicas must confirm the step.
    confirming: Option<(&'a ConfirmingPool, &'a Semaphore)>,
    urgency: Urgency,
}

impl<'a> StepRoute<'a> {
    /// How long the first connection may be silent. Another one must still fit into the limit, and into the lease.
    fn hedge_delay(self, step: &Step, limit: Duration) -> Duration {
        let useful = match step {
            Step::Acquire(acquire) => limit.min(Duration::from_millis(acquire.lease)),
            // A second request could release a lock that another owner acquired in between.
            Step::ForceRelease(_) => return limit,
            // A second request would report that another participant broke the round.
            Step::Operate(operation) if operation.action == Action::Barrier(BarrierAction::Leave) => return limit,
            _ => limit,
        };
        match self.confirming {
            // The reply waits for the replicas, and nothing else uses the connection meanwhile.
            Some(_) => useful * 2 / 3,
            None => (useful / 4).clamp(MIN_HEDGE_DELAY, NO_REPLY_AFTER),
        }
    }

    async fn connection(self, until: Instant) -> Result<StepConnection<'a>, StepError> {
        match self.confirming {
            Some((pool, slots)) => pool
                .checkout(slots, until)
                .boxed()
                .await
                .map(Box::new)
                .map(StepConnection::Pooled),
            None => {
                let connection = self.reconnecting.connection_with(self.urgency, until).await?;
                Ok(StepConnection::Shared(Checkout::new(self.reconnecting, connection)))
            }
        }
    }

    /// Returns another connection, or `None` if connecting failed or the silent one replied after all.
    async fn another(self, silent: u64, until: Instant) -> Option<StepConnection<'a>> {
        if let Some((pool, _)) = self.confirming {
            return pool.checkout_new().await.ok().map(Box::new).map(StepConnection::Pooled);
        }
        let connection = self
            .reconnecting
            .reconnect(Some(silent), self.urgency, until)
            .await
            .ok()?;
        (connection.id != silent).then(|| StepConnection::Shared(Checkout::new(self.reconnecting, connection)))
    }
}

/// A connection that carries one request of a step.
enum StepConnection<'a> {
    Shared(Checkout<'a>),
    Pooled(Box<PoolCheckout<'a>>),
}

impl StepConnection<'_> {
    fn check_in(self) {
        match self {
            Self::Shared(checkout) => checkout.check_in(),
            Self::Pooled(checkout) => checkout.check_in(),
        }
    }
}

impl Deref for StepConnection<'_> {
    type Target = Connection;

    fn deref(&self) -> &Connection {
        match self {
            Self::Shared(checkout) => checkout,
            Self::Pooled(checkout) => &checkout.connection,
        }
    }
}
