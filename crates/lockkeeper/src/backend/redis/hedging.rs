//! Hedged requests: a step is repeated on another connection if its first connection stays silent.
//!
//! A firewall can drop a connection without a reset, and the client cannot distinguish that from a slow server. So it
//! does not give up on the first request:
//!
//! 1. The client sends the step, and waits for as long as any replies arrive on that connection.
//! 2. Once the connection has been silent for the *hedge delay*, the client also repeats the step on a new one. It does
//!    so again after pauses that double.
//! 3. The first reply to any of these requests is the result.
//!
//! A single lost packet can also stall an attempt to connect for longer than a lease. So after each hedge delay without
//! a connection, the step asks for another attempt.
//!
//! A repeat is harmless, because each request carries an owner id or an idempotency key.

use std::ops::Deref;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::ready;
use futures_util::stream::BoxStream;
use futures_util::{FutureExt, Stream, StreamExt, stream};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout_at};

use super::confirming::{ConfirmingPool, PoolCheckout};
use super::connection::Connection;
use super::reconnecting::{Checkout, ConnectPace, ReconnectingConnection};
use super::{inspect, renewal, steps};
use crate::base::limits::NO_REPLY_AFTER;
use crate::engine::{Action, Answer, BarrierAction, Cause, ForceRelease, Inspect, Released, Reply, Step, StepError};

/// The shortest silence after which another connection is tried. Replies are often this late on a busy machine.
const MIN_HEDGE_DELAY: Duration = Duration::from_millis(20);

type HedgeResult = Result<Answer, StepError>;

/// Performs one step within `limit`.
pub(super) async fn perform(
    reconnecting: &Arc<ReconnectingConnection>,
    confirming: Option<&ConfirmingPool>,
    step: &Step,
    limit: Duration,
) -> HedgeResult {
    let hedge = HedgedStep {
        step,
        reconnecting,
        confirming: confirming.and_then(|pool| Some((pool, pool.slots_for(step)?))),
        until: Instant::now() + limit,
    };
    let delay = hedge.delay(limit);
    let connection = hedge.first_connection(delay).await?;
    let (id, shared, sent) = (connection.id, connection.shared(), Instant::now());
    let replies = || shared.as_ref().map(|connection| connection.replies());
    let mut first = pin!(hedge.request(connection));
    let mut now = sent;
    while now < hedge.until {
        let replies_before = replies();
        if let Ok(result) = timeout_at(hedge.until.min(now + delay), &mut first).await {
            return result;
        }
        now = Instant::now();
        if now < hedge.until && replies() == replies_before {
            match hedge.race(first, id, delay).boxed().await {
                Some(result) => return result,
                None => break,
            }
        }
    }
    // Measured up to the limit rather than now, because a busy client notices the timeout late.
    let silence = hedge.until - sent;
    Err(StepError::possible(Cause::no_reply(
        "answer",
        reconnecting.server.config.server(),
        silence,
    )))
}

/// A step, and where it gets its connections from.
struct HedgedStep<'a> {
    step: &'a Step,
    reconnecting: &'a Arc<ReconnectingConnection>,
    /// Set if replicas must confirm the step.
    confirming: Option<(&'a ConfirmingPool, &'a Semaphore)>,
    until: Instant,
}

impl<'a> HedgedStep<'a> {
    /// How long the first connection may be silent. Another one must still fit into the limit, and into the lease.
    fn delay(&self, limit: Duration) -> Duration {
        let useful = match self.step {
            Step::Acquire(acquire) => limit.min(Duration::from_millis(acquire.lease)),
            // A second request could release a lock that another owner acquired in between.
            Step::ForceRelease(_) => return limit,
            // A second request would report that another participant broke the round.
            Step::Operate(operation) if matches!(operation.action, Action::Barrier(BarrierAction::Leave { .. })) => {
                return limit;
            }
            _ => limit,
        };
        match self.confirming {
            // The reply waits for the replicas, and nothing else uses the connection meanwhile.
            Some(_) => useful * 2 / 3,
            None => (useful / 4).clamp(MIN_HEDGE_DELAY, NO_REPLY_AFTER),
        }
    }

    /// Sends the step once. A connection whose request is never answered gets probed or closed when it is dropped.
    async fn request(&self, connection: StepConnection<'a>) -> HedgeResult {
        let result = send(&connection, self.step, self.until).await;
        if !is_unanswered(&result) {
            connection.check_in();
        }
        result
    }

    /// Races the first request against repeats. Returns `None` at the time limit.
    async fn race(
        &self,
        first: impl Future<Output = HedgeResult>,
        silent_id: u64,
        delay: Duration,
    ) -> Option<HedgeResult> {
        let outstanding = AtomicUsize::new(1);
        let repeats = self.repeats(silent_id, delay, &outstanding);
        let mut results = pin!(stream::select(stream::once(first), repeats));
        let mut result = timeout_at(self.until, results.next()).await.ok()??;
        // A release that finds nothing proves nothing while another request may have released the lock.
        while let Ok(Answer {
            reply: Reply::Released(released @ Released::NotThere),
            ..
        }) = &mut result
            && outstanding.fetch_sub(1, Ordering::Relaxed) > 1
        {
            match timeout_at(self.until.min(Instant::now() + MIN_HEDGE_DELAY), results.next()).await {
                Ok(Some(Ok(next))) => result = Ok(next),
                _ => *released = Released::Unclear,
            }
        }
        if outstanding.load(Ordering::Relaxed) > 1 {
            result = after_unanswered(result);
        }
        Some(result)
    }

    /// Sends the repeats, and counts them in `sent`. Yields their replies.
    fn repeats<'b>(&'b self, silent_id: u64, delay: Duration, sent: &'b AtomicUsize) -> BoxStream<'b, HedgeResult> {
        let requests = self.other_connections(silent_id, delay).map(|connection| {
            sent.fetch_add(1, Ordering::Relaxed);
            self.request(connection)
        });
        // A broken connection decides nothing while the first request is pending.
        let results = requests.buffer_unordered(usize::MAX);
        results.filter(|result| ready(!is_unanswered(result))).boxed()
    }

    /// Yields a connection for each repeat: the first at once, the others after pauses that double.
    fn other_connections(&self, silent_id: u64, delay: Duration) -> impl Stream<Item = StepConnection<'a>> {
        stream::unfold((silent_id, Duration::ZERO), move |(last_id, pause)| async move {
            sleep(pause).await;
            loop {
                match self.connection_instead_of(last_id, delay).await {
                    Some(connection) => {
                        let next = (connection.id, delay.max(pause * 2));
                        return Some((connection, next));
                    }
                    None => sleep(delay).await,
                }
            }
        })
    }

    async fn first_connection(&self, delay: Duration) -> Result<StepConnection<'a>, StepError> {
        if let Some((pool, slots)) = self.confirming {
            return Ok(StepConnection::Pooled(Box::new(
                pool.checkout(slots, self.until).boxed().await?,
            )));
        }
        let connection = match self.reconnecting.current() {
            Some(connection) => connection,
            None => self.connect(None, delay).boxed().await?,
        };
        Ok(StepConnection::Shared(Checkout::new(self.reconnecting, connection)))
    }

    /// Returns a new connection, or `None` if connecting failed or the silent one replied to a ping.
    async fn connection_instead_of(&self, silent_id: u64, delay: Duration) -> Option<StepConnection<'a>> {
        if let Some((pool, _)) = self.confirming {
            return Some(StepConnection::Pooled(Box::new(pool.checkout_new().await.ok()?)));
        }
        let reconnect = self.connect(Some(silent_id), delay);
        let connection = reconnect.await.ok().filter(|connection| connection.id != silent_id)?;
        Some(StepConnection::Shared(Checkout::new(self.reconnecting, connection)))
    }

    /// Waits for a shared connection, and asks for another attempt to connect after each `delay`.
    async fn connect(&self, silent_id: Option<u64>, delay: Duration) -> Result<Arc<Connection>, StepError> {
        let (began, delay) = (Instant::now(), delay.min(NO_REPLY_AFTER));
        let pace = ConnectPace {
            // The attempt from the previous round is a little younger than the delay.
            stalled_after: delay * 3 / 4,
            // Only a renewal shortens the backoff, so that a flood of short calls causes no flood of connections.
            max_pause: match self.step {
                Step::Renew(_) => delay,
                _ => Duration::MAX,
            },
            until: self.until,
        };
        loop {
            let connecting = self.reconnecting.reconnect(silent_id, pace);
            match timeout_at(self.until.min(Instant::now() + delay), connecting).await {
                Ok(result) => return result,
                Err(_) if Instant::now() >= self.until => return Err(self.reconnecting.timed_out(self.until - began)),
                Err(_) => {}
            }
        }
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

impl StepConnection<'_> {
    /// The connection, if other requests use it too and their replies show that it is alive.
    fn shared(&self) -> Option<Arc<Connection>> {
        match self {
            Self::Shared(checkout) => Some(Arc::clone(checkout)),
            Self::Pooled(_) => None,
        }
    }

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

#[cfg(all(test, repository))]
mod tests {
    use super::*;
    use crate::base::clock::Moment;

    #[test]
    fn a_release_that_finds_nothing_may_follow_its_own_success() {
        let answer = after_unanswered(Ok(Answer::new(Reply::Released(Released::NotThere), Moment::ZERO, 1)));
        assert!(matches!(answer.unwrap().reply, Reply::Released(Released::Unclear)));
    }
}
