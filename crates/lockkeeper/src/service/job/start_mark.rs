//! A job's *start mark*: the first scheduled time that it owes a run since a loop has first seen its schedule.
//!
//! A loop that starts catches up if it finds an older mark. Before the first successful run there is none, so the start
//! mark shows that a run is missing. It never counts as a run itself.
//!
//! It is stored as the mark of a reserved name, so every store has it, and it expires as a mark does.

use std::sync::Arc;
use std::time::SystemTime;

use super::call::JobCall;
use crate::engine::{Action, ForceRelease, Freshness, JOB, Operation, Outcome, Target};
use crate::error::Error;
use crate::service::attempt::WaitTimeout;
use crate::service::operation::{ask_once, operate_in_class};
use crate::service::traffic::RequestClass;

impl JobCall {
    /// Whether a loop has seen the schedule before the call's time. If none has seen it yet, this records it.
    ///
    /// `mark` is the job's mark, which is missing or belongs to another schedule.
    pub(super) async fn was_deployed_in_time(&self, mark: Option<SystemTime>) -> Result<bool, Error> {
        let next = self.gap.end;

        match self.read_start_mark().await? {
            // It comes from another schedule or a wrong clock, and a write could not lower it.
            Some(start) if start > next => self.clear_start_mark().await?,
            Some(start) if self.job.schedule.includes(start) && Some(start) > mark => return Ok(start < next),
            _ => {}
        }

        self.on_start_mark(self.raising_to(next), "writing the start mark of")
            .await?;
        Ok(false)
    }

    /// Whether the start mark says that the job is first due at the time after the call's.
    pub(super) async fn is_first_due_next(&self) -> Result<bool, Error> {
        Ok(self.read_start_mark().await? == Some(self.gap.end))
    }

    async fn read_start_mark(&self) -> Result<Option<SystemTime>, Error> {
        let read = self.on_start_mark(Action::ReadMark(Freshness::MayLag), "reading the start mark of");
        Ok(read.await?.mark())
    }

    /// Makes one attempt to delete the start mark.
    pub(super) async fn clear_start_mark(&self) -> Result<(), Error> {
        const CLEARING: &str = "clearing the start mark of";
        let call = self.clone();
        let clearing = async move {
            let (core, name) = (call.core(), &call.mark.name);
            let server = core.server_of(name);
            let mut silence = core.settings.retry_deadline(WaitTimeout::Unlimited, core.now());
            let _slot = core.turn(&server, name, RequestClass::StartedJob, &mut silence).await?;
            Ok(ask_once(core, ForceRelease(call.start_mark()), CLEARING, name, JOB.kind).await)
        };

        match self.core().overflow(clearing, drop).await.flatten() {
            Ok(cleared) => cleared.map(drop),
            Err(failures) => Err(failures.error.into_error(CLEARING, &self.mark)),
        }
    }

    fn start_mark(&self) -> Arc<Target> {
        self.core()
            .adapted(Target::new(&JOB, self.mark.name.with_mark_suffix()))
    }

    /// Performs the action, and retries as a call without a wait timeout does.
    async fn on_start_mark(&self, action: Action, doing: &'static str) -> Result<Outcome, Error> {
        let core = self.core();
        let step = Operation::new(&self.start_mark(), action, &core.owners.next());
        let retry_deadline = core.settings.retry_deadline(WaitTimeout::Unlimited, core.now());

        let result = tokio::select! {
            biased;
            () = self.stops() => return Err(Error::Closed),
            result = operate_in_class(core, RequestClass::NewJob, step, retry_deadline) => result,
        };
        match result {
            Ok(answer) => Ok(answer.reply),
            Err(failures) => Err(failures.error_at(core.now()).into_error(doing, &self.mark)),
        }
    }
}
