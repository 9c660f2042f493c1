use std::sync::Arc;
use std::time::Duration;

use super::core::Core;
use super::retry::ask_until;
use crate::base::clock::Moment;
use crate::base::kind::ObjectKind;
use crate::base::name::Name;
use crate::engine::{
    Action, Answer, IDEMPOTENCY_TTL, InFlightRequests, Lane, Operation, Outcome, StepError, Target, TypedStep,
};
use crate::error::Error;

/// Performs one operation, and repeats it under the same mark while the server does not answer: a repeat of what was done
/// changes nothing, and gets the same answer.
///
/// It takes no longer than the keeper puts up with an unreachable server. Dropping the future leaves it open whether the
/// operation was done.
pub(crate) async fn operate(
    core: &Core,
    target: &Arc<Target>,
    action: Action,
    doing: &'static str,
) -> Result<Outcome, Error> {
    match operate_within(core, target, action, core.settings.unreachable_after).await? {
        Ok(answer) => Ok(answer.reply),
        Err(error) => Err(error.into_error(doing, target)),
    }
}

/// As [`operate`], within `limit`, with the whole answer or the reason why there is none.
pub(crate) async fn operate_within(
    core: &Core,
    target: &Arc<Target>,
    action: Action,
    limit: Duration,
) -> Result<Result<Answer<Outcome>, StepError>, Error> {
    core.check(target)?;
    core.engine.settle();
    // No longer than half the life of a kept answer: a repeat must find it.
    let patience = limit.min(Duration::from_millis(IDEMPOTENCY_TTL / 2));
    let until = core.clock_now().plus(patience);
    let operation = Operation {
        target: Arc::clone(target),
        action,
        mark: core.owners.next(),
        requests: Arc::new(InFlightRequests::new()),
    };
    Ok(repeat(core, Lane::Foreground, &operation, until).await)
}

/// Performs a step once, for an operator who looks at the result.
pub(crate) async fn ask_once<S: TypedStep>(
    core: &Core,
    step: S,
    doing: &'static str,
    name: &Name,
    wanted: ObjectKind,
) -> Result<S::Reply, Error> {
    core.check_open()?;
    core.engine.settle();
    match core
        .engine
        .ask(Lane::Foreground, step, core.settings.response_limit)
        .await
    {
        Ok(answer) => Ok(answer.reply),
        Err(error) => Err(error.into_error_of(doing, name, wanted)),
    }
}

/// Performs one operation until it is answered, fails for good, or `until` has come. At least one request is sent.
pub(crate) async fn repeat(
    core: &Core,
    lane: Lane,
    operation: &Operation,
    until: Moment,
) -> Result<Answer<Outcome>, StepError> {
    ask_until(
        core,
        lane,
        &operation.target.name,
        until,
        |_| false,
        || operation.clone(),
    )
    .await
}
