//! The loop of a leader: campaign, work for one term, and campaign again.

use std::sync::Arc;

use futures_util::future::BoxFuture;

use super::election::Election;
use super::hold_handle::HoldHandle;
use super::retries::{Retries, loop_result};
use super::work::{WorkEnd, until_lost};
use crate::error::Error;
use crate::service::attempt::Request;
use crate::service::wait_queue::{GuardInner, WaitQueue};

impl Election {
    /// Campaigns, and runs `work` in each term that this candidate wins.
    ///
    /// A lost term cancels the work at its current `.await`, is logged as a warning, and starts a new campaign. The
    /// call ends in one of two ways:
    ///
    /// - The work returns. The candidate resigns, and the call returns the work's result. An `Ok` counts only if the
    ///   term was still valid, so work may also return because it has noticed the loss.
    /// - The keeper is [closed](crate::Keeper::close). The work is cancelled, and the call returns `Ok(())`.
    ///
    /// The [wait timeout](Self::max_wait) does not apply. The [guide](crate::guide::fleets) shows how to spawn the
    /// call, and work that needs time to stop.
    ///
    /// # Errors
    /// - The work's own error.
    /// - A mistake in the set-up, such as an invalid name or a missing permission, but only until the candidate has
    ///   won a term or found another leader.
    ///
    /// Every other error is logged with `tracing`, once for each cause, and the campaign starts again within a second.
    /// So the call outlasts any outage, also one at its start.
    ///
    /// # Cancelling
    /// The work is dropped, and the candidate resigns in the background.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), lockkeeper::Error> {
    /// let keeper = lockkeeper::Keeper::embedded();
    /// keeper.election("lock:janitor").lead(async |hold| {
    ///     println!("cleaning up in term {}", hold.token()); // usually an endless loop
    ///     Ok(())
    /// }).await
    /// # }
    /// ```
    pub async fn lead<E: From<Error>>(self, mut work: impl AsyncFnMut(HoldHandle) -> Result<(), E>) -> Result<(), E> {
        let (queue, request) = match self.endless_campaign() {
            Ok(campaign) => campaign,
            Err(error) => return loop_result(error),
        };
        let mut retries = Retries::new(queue);
        loop {
            let term = match Term::win(queue, &request, &mut retries).await {
                Ok(term) => term,
                Err(error) => return loop_result(error),
            };
            let working = async { work(HoldHandle::of(&term.0)).await };
            // A closing keeper can fail the work's own calls just before it cancels the work.
            if let (Some(result), end) = until_lost(&term.0, || working).await
                && queue.core.check_open().is_ok()
                && (result.is_err() || matches!(end, WorkEnd::Succeeded))
            {
                term.resign().await;
                return result;
            }
            drop(term);
            retries.pause().await;
        }
    }
}

/// A term that resigns when it is dropped, so that tasks which the work has started learn of its end.
struct Term(Arc<GuardInner>);

impl Term {
    #[inline]
    fn win<'a>(
        queue: &'a Arc<WaitQueue>,
        request: &'a Request,
        retries: &'a mut Retries<'_>,
    ) -> BoxFuture<'a, Result<Self, Error>> {
        Box::pin(async move {
            loop {
                match queue.acquire(request).await {
                    Ok(guard) => {
                        retries.served();
                        return Ok(Self(guard));
                    }
                    Err(error) => retries.retry_after(error).await?,
                }
            }
        })
    }

    /// Resigns. If the server does not reply, the release continues in the background.
    #[inline]
    fn resign(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let core = self.0.core();
            let timeout = self.0.hold.margin() + core.settings.response_timeout;
            core.timeout_at(core.clock_now().plus(timeout), self.0.resign()).await;
        })
    }
}

impl Drop for Term {
    fn drop(&mut self) {
        self.0.mark_resigned();
    }
}
