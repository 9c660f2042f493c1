//! Steps that acquire nothing, such as counting down a latch or inspecting a name.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;

use super::Core;
use super::retry::ask_until;
use crate::base::clock::Moment;
use crate::base::kind::ObjectKind;
use crate::base::name::Name;
use crate::engine::{Action, Answer, IDEMPOTENCY_TTL, Lane, Operation, Outcome, StepError, Target, TypedStep};
use crate::error::Error;

/// Performs an operation, retrying for up to `unreachable_after`.
///
/// All retries carry the same idempotency key, so the operation takes effect at most once. If the future is dropped,
/// it is unknown whether the operation ran.
pub(crate) async fn operate(
    core: &Core,
    target: &Arc<Target>,
    action: Action,
    doing: &'static str,
) -> Result<Outcome, Error> {
    core.check(target)?;
    let answer = operate_within(core, target, action, core.settings.unreachable_after).await;
    Ok(answer.map_err(|error| error.into_error(doing, target))?.reply)
}

/// A running operation. It is boxed so that its code is compiled once, not in each crate that awaits it.
type OperationFuture<'a> = BoxFuture<'a, Result<Answer<Outcome>, StepError>>;

/// Performs an operation under a new idempotency key, retrying for up to `limit`.
pub(super) fn operate_within<'a>(
    core: &'a Core,
    target: &Arc<Target>,
    action: Action,
    limit: Duration,
) -> OperationFuture<'a> {
    // A retry must arrive while the server still stores the result.
    let until = core.now().plus(limit.min(Duration::from_millis(IDEMPOTENCY_TTL / 2)));
    let operation = Operation::new(target, action, &core.owners.next());
    operate_until(core, Lane::Foreground, operation, until)
}

/// Sends an operation, and retries transient failures up to `until`.
pub(super) fn operate_until(core: &Core, lane: Lane, operation: Operation, until: Moment) -> OperationFuture<'_> {
    Box::pin(async move {
        let answer = ask_until(core, lane, &operation.target.name, until, || operation.clone()).await;
        answer.map_err(|failed| failed.error)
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
    let answer = core.engine.ask(Lane::Foreground, step, limit).await;
    Ok(answer.map_err(|error| error.into_error_of(doing, name, wanted))?.reply)
}
