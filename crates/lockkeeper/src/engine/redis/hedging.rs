//! Hedged requests: a step is sent again on another connection if its first connection stays silent.
//!
//! A firewall can drop a connection without a reset, and the client cannot tell such a connection from a slow server. So the client keeps
//! waiting for the first reply while it sends the same request elsewhere, and uses whichever reply comes first. A repeat changes nothing:
//! each request carries an owner id or an idempotency key.

use std::ops::Deref;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::{BoxFuture, Either, select};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::confirming::{Confirming, ConfirmingCheckout, Purpose};
use super::connection::Connection;
use super::reconnecting::{Checkout, ReconnectingConnection};
use super::{hold, inspect, operation, renewal};
use crate::engine::{
    Action, Answer, BarrierAction, Cause, ForceRelease, Inspect, NO_REPLY_AFTER, Released, Reply, Step, StepError,
};

/// The shortest silence after which another connection is tried. Replies are often this late on a busy machine.
pub(super) const MIN_PATIENCE: Duration = Duration::from_millis(20);

type Outcome = Result<Answer, StepError>;

/// Performs one step within `limit`.
pub(super) async fn perform(
    reconnecting: &Arc<ReconnectingConnection>,
    confirming: Option<&Arc<Confirming>>,
    step: Step,
    limit: Duration,
) -> Outcome {
    let until = Instant::now() + limit;
    let route = Route::of(reconnecting, confirming, &step);
    let connection = route.connection(until).await?;
    request(route, connection, &step, route.patience(&step, limit), until).await
}

/// Sends a step and waits for the reply. If the connection is silent for as long as `patience`, the step is also sent on others.
async fn request(
    route: Route<'_>,
    connection: StepConnection<'_>,
    step: &Step,
    patience: Duration,
    until: Instant,
) -> Outcome {
    let sent = Instant::now();
    let replied = {
        let mut reply = pin!(send(&connection, step, until));
        let mut now = sent;
        loop {
            let replies = connection.replies();
            tokio::select! {
                biased;
                outcome = &mut reply => break Some((outcome, true)),
                () = sleep_until(until.min(now + patience)) => now = Instant::now(),
            }
            if now >= until {
                break None;
            }
            if connection.replies() == replies {
                let is_repeated = AtomicBool::new(false);
                let others = request_elsewhere(route, connection.id(), step, patience, until, &is_repeated);
                break timeout_at(until, first_reply(reply, others, &is_repeated)).await.ok();
            }
        }
    };
    let (outcome, is_own_reply) = replied.unwrap_or_else(|| {
        // A busy client notices the end of the limit late.
        let silence = route.reconnecting.server().silence(until - sent);
        (Err(StepError::possible(Cause::NoReply("answer", silence))), false)
    });
    connection.give_back(!is_own_reply || is_unanswered(&outcome));
    outcome
}

/// Sends the step on other connections until one of them replies. Boxed, since each may need others in turn.
fn request_elsewhere<'a>(
    route: Route<'a>,
    silent: u64,
    step: &'a Step,
    patience: Duration,
    until: Instant,
    is_repeated: &'a AtomicBool,
) -> BoxFuture<'a, Outcome> {
    Box::pin(async move {
        loop {
            if let Some(connection) = route.another(silent, until).await {
                is_repeated.store(true, Ordering::Relaxed);
                let outcome = request(route, connection, step, patience * 2, until).await;
                if !is_unanswered(&outcome) {
                    return outcome;
                }
            }
            sleep(patience).await;
        }
    })
}

/// The first reply, and whether it belongs to the first request.
async fn first_reply(
    first: Pin<&mut (impl Future<Output = Outcome> + Send)>,
    others: BoxFuture<'_, Outcome>,
    is_repeated: &AtomicBool,
) -> (Outcome, bool) {
    match select(first, others).await {
        Either::Left((outcome, others)) if is_repeated.load(Ordering::Relaxed) => {
            (resolve_release(outcome, others).await, true)
        }
        Either::Left((outcome, _)) => (outcome, true),
        Either::Right((outcome, first)) => (resolve_release(outcome, first).await, false),
    }
}

/// Finds out what "not there" means for a release that was sent twice: the other request may have ended the hold, and its reply may still
/// be on its way.
async fn resolve_release(outcome: Outcome, other: impl Future<Output = Outcome>) -> Outcome {
    let Ok(Answer {
        reply: Reply::Released(Released::NotThere),
        sent,
        server_time,
    }) = outcome
    else {
        return outcome;
    };
    match timeout(MIN_PATIENCE, other).await {
        Ok(Ok(answer)) => Ok(answer),
        _ => Ok(Answer {
            reply: Reply::Released(Released::Unclear),
            sent,
            server_time,
        }),
    }
}

async fn send(connection: &StepConnection<'_>, step: &Step, until: Instant) -> Outcome {
    let (connection, checkout) = (&**connection, connection.checkout());
    match step {
        Step::Acquire(acquire) => hold::acquire(connection, checkout, acquire, until).await,
        Step::Renew(entries) => renewal::renew(connection, checkout, entries, until).await,
        Step::Release(release) => hold::release(connection, release).await,
        Step::ForceRelease(ForceRelease(target)) => hold::force_release(connection, target).await,
        Step::Operate(operation) => operation::operate(connection, operation, until).await,
        Step::Inspect(Inspect(name)) => inspect::inspect(connection, name).await,
    }
}

fn is_unanswered(outcome: &Outcome) -> bool {
    match outcome {
        Ok(Answer {
            reply: Reply::Renewed(results),
            ..
        }) => results
            .iter()
            .any(|result| result.as_ref().is_err_and(StepError::is_unanswered)),
        outcome => outcome.as_ref().is_err_and(StepError::is_unanswered),
    }
}

/// Where one step gets its connections from.
#[derive(Clone, Copy)]
struct Route<'a> {
    reconnecting: &'a Arc<ReconnectingConnection>,
    /// Set if replicas must confirm the step.
    confirming: Option<(&'a Arc<Confirming>, Purpose)>,
}

impl<'a> Route<'a> {
    fn of(reconnecting: &'a Arc<ReconnectingConnection>, confirming: Option<&'a Arc<Confirming>>, step: &Step) -> Self {
        let purpose = match step {
            Step::Acquire(_) => Some(Purpose::Acquire),
            Step::Renew(_) => Some(Purpose::Renewal),
            _ => None,
        };
        Self {
            reconnecting,
            confirming: confirming.zip(purpose),
        }
    }

    /// How long the first connection may be silent. Another one must still fit into the limit, and into the lease.
    fn patience(self, step: &Step, limit: Duration) -> Duration {
        let useful = match step {
            Step::Acquire(acquire) => limit.min(Duration::from_millis(acquire.lease)),
            // A second request could free a lock that somebody else acquired in between.
            Step::ForceRelease(_) => return limit,
            // The reply to a second request would blame others for the round that the first one broke.
            Step::Operate(operation) if operation.action == Action::Barrier(BarrierAction::Leave) => return limit,
            _ => limit,
        };
        match self.confirming {
            // The reply waits for the replicas, and nothing else uses the connection meanwhile.
            Some(_) => useful * 2 / 3,
            None => (useful / 4).clamp(MIN_PATIENCE, NO_REPLY_AFTER),
        }
    }

    async fn connection(self, until: Instant) -> Result<StepConnection<'a>, StepError> {
        match self.confirming {
            Some((confirming, purpose)) => confirming.lend(purpose, until).await.map(StepConnection::Confirming),
            None => self.reconnecting.checkout(until).await.map(StepConnection::Shared),
        }
    }

    /// Another connection than the silent one; `None` if there is none yet, or the silent one replied after all.
    async fn another(self, silent: u64, until: Instant) -> Option<StepConnection<'a>> {
        let connection = match self.confirming {
            Some((confirming, _)) => confirming.lend_another(until).await.map(StepConnection::Confirming),
            None => self
                .reconnecting
                .checkout_beside(silent, until)
                .await
                .map(StepConnection::Shared),
        };
        let connection = connection.ok()?;
        if connection.id() == silent {
            connection.give_back(false);
            return None;
        }
        Some(connection)
    }
}

/// A connection that carries one request of a step.
enum StepConnection<'a> {
    Shared(Checkout<'a>),
    Confirming(ConfirmingCheckout),
}

impl StepConnection<'_> {
    const fn checkout(&self) -> Option<&ConfirmingCheckout> {
        match self {
            Self::Shared(_) => None,
            Self::Confirming(checkout) => Some(checkout),
        }
    }

    fn give_back(self, unanswered: bool) {
        match self {
            Self::Shared(checkout) => checkout.give_back(unanswered),
            Self::Confirming(checkout) => checkout.give_back(unanswered),
        }
    }
}

impl Deref for StepConnection<'_> {
    type Target = Connection;

    fn deref(&self) -> &Connection {
        match self {
            Self::Shared(checkout) => checkout,
            Self::Confirming(checkout) => checkout,
        }
    }
}
