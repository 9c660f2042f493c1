//! How the endless loops of leaders and jobs end.

use std::sync::Arc;

use super::options::QueueRef;
use crate::error::Error;
use crate::service::loop_retries::MAX_PAUSE;

/// Runs the loop of `lead` or `repeat`, and turns the error that ends it into the result of that call.
///
/// - If the keeper is closed after the call, the result is `Ok`. That is the ordinary way to end a loop.
/// - If it was closed before the call, the result is [`Error::Closed`], after a pause.
/// - Any other error is returned at once.
///
/// This is not an `async fn`, because it must look at the keeper at the call, and not at the first poll. Otherwise a
/// loop that is spawned just before `close` would fail or not, depending on the scheduler.
pub(super) fn run_until_closed<E: From<Error>>(
    queue: QueueRef,
    looping: impl Future<Output = Result<(), Error>>,
) -> impl Future<Output = Result<(), E>> {
    let core = queue.get().map(|queue| Arc::clone(&queue.core));
    let was_open_at_call = core.as_ref().is_ok_and(|core| core.drain.check_not_begun().is_ok());

    async move {
        let core = core?;
        let Err(error) = looping.await else { return Ok(()) };
        if !matches!(error, Error::Closed) {
            return Err(error.into());
        }

        // The process may exit as soon as this returns, which would cut off the work that is draining. So wait for the
        // end of the closing, unless the caller is itself part of that work.
        if !core.drain.waits_for_caller() {
            core.shut_down.wait().await;
        }

        if was_open_at_call {
            return Ok(());
        }

        // The caller may have a loop of its own, which must not spin.
        core.executor.sleep(MAX_PAUSE).await;
        Err(Error::Closed.into())
    }
}
