//! Steps that acquire nothing, such as counting down a latch or inspecting a name.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;

use super::Core;
use super::outage::Patience;
use super::retry::ask_until;
use super::traffic::RequestClass;
use crate::base::kind::ObjectKind;
use crate::base::name::Name;
use crate::engine::{Action, Answer, IDEMPOTENCY_TTL, Lane, Operation, Outcome, StepError, Target, TypedStep};
use crate::error::Error;

/// How long a change is retried. A retry must arrive while the server still stores the result.
pub(super) const RETRY_WINDOW: Duration = Duration::from_millis(IDEMPOTENCY_TTL / 2);

/// Performs an operation, retrying through `unreachable_after` of an outage.
///
/// All retries carry the same idempotency key, so the operation takes effect at most once. If the future is dropped,
/// it is unknown whether the operation ran.
pub(crate) async fn operate(
    core: &Arc<Core>,
    target: &Arc<Target>,
    action: Action,
    doing: &'static str,
) -> Result<Outcome, Error> {
    core.check(target)?;
    let now = core.now();
    let patience = Patience::for_silence(core.settings.unreachable_after, now).at_most(now.plus(RETRY_WINDOW));
    let operation = Operation::new(target, action, &core.owners.next());
    let answer = operate_in_turn(core, operation, patience).await;
    Ok(answer.map_err(|error| error.into_error(doing, target))?.reply)
}

/// A running operation. It is boxed so that its code is compiled once, not in each crate that awaits it.
type OperationFuture<'a> = BoxFuture<'a, Result<Answer<Outcome>, StepError>>;

/// Like [`operate_until`] for a caller's operation, which queues in the client if too many are in flight.
pub(super) fn operate_in_turn(core: &Arc<Core>, operation: Operation, patience: Patience) -> OperationFuture<'_> {
    Box::pin(async move {
        let server = core.server_of(&operation.target.name);
        if let Some(_slot) = server.free_slot(RequestClass::Operation) {
            return operate_until(core, Lane::Foreground, operation, patience).await;
        }
        let (own, class) = (Arc::clone(core), RequestClass::OperationOverflow);
        let work = async move {
            let _slot = own.turn(&server, &operation.target.name, class, patience).await?;
            let patience = patience.after_answer(own.last_answer(&server));
            operate_until(&own, Lane::Background, operation, patience).await
        };
        core.overflow(work, drop).await?
    })
}

/// Sends an operation, and retries transient failures for as long as the `patience` lasts.
pub(super) fn operate_until(core: &Core, lane: Lane, operation: Operation, patience: Patience) -> OperationFuture<'_> {
    Box::pin(async move {
        let answer = ask_until(core, lane, &operation.target.name, patience, || operation.clone()).await;
        answer.map_err(|failed| failed.error_at(core.clock_now()))
    })
}

/// Performs a step without retries, for an operator who checks the result.
pub(crate) async fn ask_once<S: TypedStep>(
    core: &Core,
    step: S,
    doing: &'static str,
    name: &Name,
    wanted: ObjectKind,
) -> Result<S::Reply, Error> {
    core.check_open()?;
    let limit = core.settings.response_limit;
    let answer = core.send::<S>(Lane::Foreground, name, step.into(), limit).await;
    Ok(answer.map_err(|error| error.into_error_of(doing, name, wanted))?.reply)
}
