//! Hedged requests: a step is repeated on another connection if its first connection stays silent.
//!
//! A firewall can drop a connection without a reset, and the client cannot distinguish that from a slow server. So it
//! does not give up on the first request:
//!
//! 1. The client sends the step, and waits for as long as any replies arrive on that connection.
//! 2. Once the connection has been silent for the *hedge delay*, the client also repeats the step on a new one. It does
//!    so again after each quarter of the time limit.
//! 3. The first reply to any of these requests is the result.
//!
//! A repeat is harmless, because each request carries an owner id or an idempotency key.

use std::future::pending;
use std::ops::Deref;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout_at};

use super::confirming::{ConfirmingPool, PoolCheckout};
use super::connection::Connection;
use super::reconnecting::{Checkout, ConnectPace, ReconnectingConnection};
use super::{inspect, renewal, steps};
use crate::base::timeouts::{NO_REPLY_AFTER, hedge_delay};
use crate::connect::Race;
use crate::engine::{Action, Answer, BarrierAction, Cause, ForceRelease, Inspect, Released, Reply, Step, StepError};

type HedgeResult = Result<Answer, StepError>;

/// Performs one step within `limit`.
pub(super) async fn perform(
    reconnecting: &Arc<ReconnectingConnection>,
    confirming: Option<&ConfirmingPool>,
    step: &Step,
    timeout: Duration,
) -> HedgeResult {
    let confirming = confirming.and_then(|pool| Some((pool, pool.slots_for(step)?)));
    let mut sent = Instant::now();
    let hedge = HedgedStep {
        step,
        reconnecting,
        confirming,
        delay: delay_of(step, timeout, confirming.is_some()),
        until: sent + timeout,
    };
    let connection = if let (None, Some(connection)) = (confirming, reconnecting.current()) {
        StepConnection::Shared(Checkout::new(reconnecting, connection))
    } else {
        let connection = hedge.connect(None).boxed().await?;
        sent = Instant::now();
        connection
    };
    let before = (connection.id, connection.replies());
    let mut first = pin!(hedge.request(connection));
    if let Ok(result) = timeout_at(hedge.until.min(sent + hedge.delay), &mut first).await {
        return result;
    }
    hedge.race(first, before, sent).boxed().await
}

/// How long the first connection may be silent. Another one must still fit into the limit, and into the lease.
fn delay_of(step: &Step, timeout: Duration, is_confirmed: bool) -> Duration {
    let useful = match step {
        Step::Acquire(acquire) => timeout.min(Duration::from_millis(acquire.lease)),
        // A second request could release a lock that another owner acquired in between.
        Step::ForceRelease(_) => return timeout,
        // A second request would report that another participant broke the round.
        Step::Operate(step) if matches!(step.action, Action::Barrier(BarrierAction::Leave { .. })) => return timeout,
        _ => timeout,
    };
    // A confirmed reply waits for the replicas, and nothing else uses its connection meanwhile.
    if is_confirmed {
        useful * 2 / 3
    } else {
        hedge_delay(useful)
    }
}

/// The id of a connection, and its count of replies before a request.
type ReplyCount = (u64, u64);

/// A step, and where it gets its connections from.
struct HedgedStep<'a> {
    step: &'a Step,
    reconnecting: &'a Arc<ReconnectingConnection>,
    /// Set if replicas must confirm the step.
    confirming: Option<(&'a ConfirmingPool, &'a Semaphore)>,
    delay: Duration,
    until: Instant,
}

impl<'a> HedgedStep<'a> {
    /// Sends the step once. A connection whose request is never answered gets probed or closed when it is dropped.
    async fn request(&self, connection: StepConnection<'a>) -> HedgeResult {
        let result = send(&connection, self.step, self.until).await;
        if let StepConnection::Pooled(checkout) = connection
            && !is_unanswered(&result)
        {
            checkout.check_in();
        }
        result
    }

    /// Races the first request against repeats.
    async fn race(
        &self,
        first: impl Future<Output = HedgeResult> + Send,
        before: ReplyCount,
        sent: Instant,
    ) -> HedgeResult {
        let timeout = self.until.saturating_duration_since(Instant::now());
        let race = Race {
            stagger: Duration::ZERO,
            repeat_after: self.delay.max(timeout / 4),
            timeout,
        };
        let latest_id = AtomicU64::new(before.0);
        let mut first = Some(first.map(Ok).boxed());
        let attempt = |candidate| match candidate {
            0 => first.take().unwrap_or_else(|| pending().boxed()),
            _ => self.repeat(before, &latest_id).boxed(),
        };
        // Measured up to the limit rather than now, because a busy client notices the timeout late.
        let silence = Cause::no_reply("answer", self.reconnecting.server.config.server(), self.until - sent);
        match race.run(2, attempt).await {
            Ok(result) if latest_id.load(Ordering::Relaxed) == before.0 => result,
            Ok(result) => after_unanswered(result),
            Err(_) => Err(StepError::possible(silence)),
        }
    }

    /// Sends the step on a new connection, once the first one is silent. The outer error decides nothing.
    async fn repeat(&self, (id, mut replies): ReplyCount, latest_id: &AtomicU64) -> Result<HedgeResult, StepError> {
        while let Some(first) = self.reconnecting.current()
            && first.id == id
            && first.replies() != replies
        {
            replies = first.replies();
            sleep(self.delay).await;
        }
        let connection = self.connect(Some(latest_id.load(Ordering::Relaxed))).await?;
        if latest_id.swap(connection.id, Ordering::Relaxed) == connection.id {
            return Err(StepError::not_sent("this connection has the request already"));
        }
        match self.request(connection).await {
            result if is_unanswered(&result) => Err(StepError::not_sent("the new connection broke")),
            result => Ok(result),
        }
    }

    /// Waits for a connection. It is the one with the id `silent` only if that has replied meanwhile.
    async fn connect(&self, silent: Option<u64>) -> Result<StepConnection<'a>, StepError> {
        if let Some((pool, slots)) = self.confirming {
            return Ok(StepConnection::Pooled(Box::new(match silent {
                None => pool.checkout(slots, self.until).await?,
                Some(_) => pool.checkout_new().await?,
            })));
        }
        let pace = ConnectPace {
            stalled_after: self.delay.min(NO_REPLY_AFTER),
            // Only a renewal shortens the backoff, so that a flood of short calls causes no flood of connections.
            max_pause: match self.step {
                Step::Renew(_) => self.delay,
                _ => Duration::MAX,
            },
            until: self.until,
        };
        let connection = self.reconnecting.reconnect(silent, pace).await?;
        Ok(StepConnection::Shared(Checkout::new(self.reconnecting, connection)))
    }
}

/// What the result of one request says about its step, if another request may have run before it.
pub(super) fn after_unanswered(result: HedgeResult) -> HedgeResult {
    let mut answer = result.map_err(|error| StepError::possible(error.cause))?;
    if let Reply::Released(released @ Released::NotThere) = &mut answer.reply {
        *released = Released::Unclear;
    }
    Ok(answer)
}

/// Sends a step once. The rarer steps are boxed, because each request copies a future of the largest size.
async fn send(connection: &Connection, step: &Step, until: Instant) -> HedgeResult {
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

/// A connection that carries one request of a step.
enum StepConnection<'a> {
    Shared(Checkout<'a>),
    Pooled(Box<PoolCheckout<'a>>),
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::clock::Moment;

    #[test]
    fn a_release_that_finds_nothing_may_follow_its_own_success() {
        let answer = after_unanswered(Ok(Answer::new(Reply::Released(Released::NotThere), Moment::ZERO, 1)));
        assert!(matches!(answer.unwrap().reply, Reply::Released(Released::Unclear)));
    }
}
