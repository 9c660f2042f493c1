//! Runs a library call that waits for locks: within `--wait`, with reports meanwhile, and with an explanation if it fails.

use std::future::pending;
use std::time::Duration;

use futures_util::FutureExt;
use lockkeeper::{Effect, Error, Keeper};
use tokio::time::{Instant, sleep, sleep_until};

use super::contention::{AcquireError, confirm_server, explain, with_reports};
use super::login::Refusals;
use super::request::LockRequest;
use super::server::CONFIRMATION_TIMEOUT;
use super::timeouts::{no_reply, with_deadline};
use crate::arguments::Server;

/// How far a library call may overrun its own timeout, as on a busy machine, before the server counts as unreachable.
const MAX_OVERRUN: Duration = Duration::from_secs(1);

/// `call` gets the request with what is left of its wait timeout.
pub(super) async fn wait_for<T>(
    keeper: &Keeper,
    server: &Server,
    request: &LockRequest,
    deadline: Option<Instant>,
    call: impl AsyncFn(&LockRequest) -> Result<T, Error>,
) -> Result<T, AcquireError> {
    let acquisition = Box::pin(acquire_with_retries(keeper, server, request, deadline, call));
    let confirmation = Box::pin(confirm_server(keeper, server, request, deadline)).shared();
    let acquired = tokio::select! {
        biased;
        acquired = acquisition => acquired,
        () = overruns(keeper, request, deadline) => {
            Err(no_reply(server, "acquiring", request.reported_names(), Effect::Possible))
        }
        Err(error) = confirmation.clone() => Err(error),
    };

    match acquired {
        Ok(acquired) => Ok(acquired),
        Err(error) if !error.is_busy() && !matches!(error, Error::TimedOut { .. }) => Err(error.into()),
        Err(busy) => {
            confirmation.await?;
            Err(explain(keeper, server, request, busy, deadline).await)
        }
    }
}

/// Waits until the library's call is overdue. Most enforce the wait timeout themselves, but `--wait 0` gives them none.
async fn overruns(keeper: &Keeper, request: &LockRequest, deadline: Option<Instant>) {
    let Some(deadline) = deadline else {
        return pending().await;
    };
    sleep_until(deadline + MAX_OVERRUN).await;

    // `--wait 0` is about a busy lock, and this one is granted.
    if request.is_single_attempt() && matches!(keeper.take_last_failure("acquiring"), Some(Error::Unconfirmed { .. })) {
        sleep(CONFIRMATION_TIMEOUT).await;
    }
}

/// Acquires the locks, and retries while the server refuses a login that it has accepted before.
///
/// That happens while the password is being changed. `login.rs` decides whether an error is of this kind.
async fn acquire_with_retries<T>(
    keeper: &Keeper,
    server: &Server,
    request: &LockRequest,
    deadline: Option<Instant>,
    call: impl AsyncFn(&LockRequest) -> Result<T, Error>,
) -> Result<T, Error> {
    let mut rest = request.clone();
    let mut refusals = Refusals::default();
    loop {
        let error = match with_reports(keeper, server, request, Box::pin(call(&rest))).await {
            // A job is not retried. It connects lazily, so its login may never have worked, and a second call could
            // belong to another scheduled time.
            Err(error) if !request.is_single_attempt() && !request.is_job() => error,
            outcome => return outcome,
        };

        if with_deadline(deadline, refusals.pause_for_retry(server, &error)).await != Some(true) {
            return Err(error);
        }
        request.outage.note_failure();
        rest.wait = deadline.map(|deadline| deadline - Instant::now());
    }
}
