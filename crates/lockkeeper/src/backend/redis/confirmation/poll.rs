//! What the polls of the sentinels and of a cluster's masters have in common.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::SetOnce;

use super::verdict::Question;
use crate::base::clock::Moment;
use crate::base::lock;
use crate::base::task::spawn;

/// The pause between two polls of the voters, and the time that each voter has to reply.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// When a poll began, and the cell for its result.
type StartedPoll<T> = (Moment, Arc<SetOnce<T>>);

/// A poll that all callers within one [`POLL_INTERVAL`] share.
pub(crate) struct SharedPoll<T>(Mutex<Option<StartedPoll<T>>>);

impl<T: Send + Sync + 'static> SharedPoll<T> {
    pub(crate) const fn new() -> Self {
        Self(Mutex::new(None))
    }

    /// Runs `poll` in a task, unless a recent one exists. Returns the one that the caller is to use.
    pub(crate) fn start(
        &self,
        now: Moment,
        runtime: &Handle,
        poll: impl Future<Output = T> + Send + 'static,
    ) -> StartedPoll<T> {
        let mut latest = lock(&self.0);
        if let Some(recent) = latest.as_ref().filter(|(began, _)| now.since(*began) < POLL_INTERVAL) {
            return recent.clone();
        }

        let started = latest.insert((now, Arc::default())).clone();
        drop(latest);

        let result = Arc::clone(&started.1);
        spawn(runtime, async move {
            let _ = result.set(poll.await);
        });
        started
    }
}

/// The views of the voters that have replied. Fails if `too_many` have refused, so that the others cannot vouch.
pub(crate) fn unless_refused_by<V>(
    too_many: usize,
    replies: impl IntoIterator<Item = Option<Result<V, Question>>>,
) -> Result<Vec<V>, Question> {
    let mut views = Vec::new();
    let mut refusals = 0;
    for reply in replies.into_iter().flatten() {
        match reply {
            Ok(view) => views.push(view),
            Err(refusal) if refusals + 1 >= too_many => return Err(refusal),
            Err(_) => refusals += 1,
        }
    }
    Ok(views)
}
