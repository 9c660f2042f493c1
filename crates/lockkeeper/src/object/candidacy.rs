//! A standing candidacy: a task that keeps campaigning, and the handle that says whether it leads.

use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{Notify, SetOnce, oneshot};

use super::hold_handle::HoldHandle;
use crate::base::timeouts::Backoff;
use crate::base::lock;
use crate::base::token::Token;
use crate::error::{Error, LossReason};
use crate::service::OnDrop;
use crate::service::attempt::Request;
use crate::service::flush::Unflushed;
use crate::service::hold::HoldState;
use crate::service::wait_queue::{GuardInner, WaitQueue};

/// The longest pause after a lost term or a failed campaign. It lets the other candidates go first.
const CAMPAIGN_PAUSE: Duration = Duration::from_secs(1);

/// A candidate that keeps campaigning in the background, created by [`Election::stand`](crate::Election::stand).
///
/// It suits a service that keeps running, and asks [`is_leader`](Self::is_leader) before each piece of the leader's
/// work. It campaigns again after each lost term and after each error, however long an outage lasts. It logs errors as
/// warnings, and [`next_error`](Self::next_error) returns them.
///
/// All clones are the same candidate. It resigns when the last clone is dropped, when any clone calls
/// [`resign`](Self::resign), or when the keeper is closed.
///
/// ```
/// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
/// let keeper = lockkeeper::Keeper::embedded();
/// let mut candidacy = keeper.election("lock:scheduler").stand()?;
/// let term = candidacy.changed().await?;
/// assert!(candidacy.is_leader());
/// assert_eq!(candidacy.term(), term);
///
/// candidacy.resign().await?;
/// assert!(!candidacy.is_leader());
/// # Ok::<(), lockkeeper::Error>(()) }).unwrap();
/// ```
#[derive(Clone)]
#[must_use = "the candidate resigns at once if the candidacy is unused"]
pub struct Candidacy {
    campaign: Arc<Campaign>,
    _resignation: Arc<ResignOnDrop>,
    /// What this clone's `changed` has returned last.
    reported_term: Option<Token>,
}

impl Candidacy {
    #[inline]
    pub(super) fn start(queue: &Arc<WaitQueue>, request: Request) -> Self {
        let campaign = Arc::new(Campaign {
            queue: Arc::clone(queue),
            state: Mutex::default(),
            changed: Notify::new(),
            withdrawn: SetOnce::new(),
        });
        let (running, dropped) = (Arc::clone(&campaign), Arc::clone(&campaign));
        // The runtime of an embedded keeper may end before the task does.
        let ended = OnDrop::new(move || {
            dropped.end();
            drop(dropped.update(|state| (state.term.take(), state.unflushed.take())));
            drop(dropped.withdrawn.set(Err(Error::Closed)));
        });
        queue.core.executor.spawn(async move {
            let result = running.run(&request).await;
            drop(running.withdrawn.set(result));
            drop(ended);
        });
        Self {
            _resignation: Arc::new(ResignOnDrop(Arc::clone(&campaign))),
            campaign,
            reported_term: None,
        }
    }

    /// Whether this candidate leads now. It sends no request.
    ///
    /// Each call compares the term's deadline with the local clock. So the answer is right even if the runtime was
    /// blocked or the process was paused. The term can still end right after the call, so send the
    /// [`term`](Self::term) with each write.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.hold().is_some()
    }

    /// The number of the current term, which is a fencing token. `None` unless this candidate leads now.
    #[must_use]
    pub fn term(&self) -> Option<Token> {
        self.hold().map(|hold| hold.token())
    }

    /// A view of the current term, for work that must stop with it. `None` unless this candidate leads now.
    ///
    /// Its [`lost`](HoldHandle::lost) completes however the term ends, also by a resignation. Keep the view until
    /// the work has stopped, because a [resignation](Self::resign) waits for that.
    #[must_use]
    pub fn hold(&self) -> Option<HoldHandle> {
        let hold = {
            let state = lock(&self.campaign.state);
            state.term.as_ref().filter(|_| !state.has_ended)?.hold.clone()
        };
        (!matches!(hold.state(), HoldState::Lost(_))).then_some(hold)
    }

    /// The owner id of `term`, unless that term has been released. It is enough to end the term, so keep it out of logs.
    #[must_use]
    pub fn owner(&self, term: Token) -> Option<String> {
        let state = lock(&self.campaign.state);
        let guard = &state.term.as_ref()?.guard;
        (guard.token == term).then(|| guard.hold.owner().as_str().to_owned())
    }

    /// Waits until [`term`](Self::term) differs from what this clone has returned last, and returns it.
    ///
    /// The first call waits until the candidate leads. A clone starts from what its original has returned last.
    ///
    /// Like a watch channel, it yields only the latest state, so one term may follow another without a `None`.
    ///
    /// # Errors
    /// Only if the candidacy has ended, and after the end of its last term was reported. An outage is no error.
    /// - [`Error::Closed`] if the keeper is closed.
    /// - [`Error::Lost`] with [`LossReason::Resigned`] if a clone has resigned.
    ///
    /// # Cancelling
    /// Nothing is missed. The next call reports the change.
    pub async fn changed(&mut self) -> Result<Option<Token>, Error> {
        let change = || Some(self.term()).filter(|term| *term != self.reported_term);
        self.reported_term = self.campaign.wait_for(change).await?;
        Ok(self.reported_term)
    }

    /// Waits until a campaign fails, and returns the error. The candidacy goes on.
    ///
    /// An error that is not [retryable](Error::is_retryable), such as a missing permission, repeats until its cause is
    /// repaired. If the candidacy has ended, the result is the error of [`changed`](Self::changed).
    ///
    /// # Cancelling
    /// Nothing is missed. The latest error is kept until one clone takes it, or until a term begins.
    #[must_use = "this is the error of a campaign"]
    pub async fn next_error(&self) -> Error {
        let (Ok(error) | Err(error)) = self.campaign.wait_for(|| lock(&self.campaign.state).error.take()).await;
        error
    }

    /// Ends the candidacy of all clones for good, and waits until the next candidate can take over.
    ///
    /// [`is_leader`](Self::is_leader) is false at once. The leader's work then gets time to stop: the term is released
    /// when all views from [`hold`](Self::hold) are dropped, or after the [margin](crate::Election::margin) at the
    /// latest. The candidacy does not know of work without such a view, so stop that before you resign.
    ///
    /// # Errors
    /// The candidacy has ended anyway.
    /// - If the candidate leads, the errors of [`MutexGuard::unlock`](crate::MutexGuard::unlock).
    /// - Otherwise [`Error::OutcomeUnknown`] if it has not left the server's queue within the response limit.
    ///
    /// # Cancelling
    /// The resignation continues in the background.
    pub async fn resign(&self) -> Result<(), Error> {
        if self.campaign.queue.core.flush.is_inherited() {
            return Err(Error::Lost(LossReason::Forked));
        }
        self.campaign.end();
        self.campaign.withdrawn.wait().await.clone()
    }
}

impl fmt::Debug for Candidacy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Candidacy")
            .field("name", &self.campaign.queue.target.name)
            .field("term", &self.term())
            .finish_non_exhaustive()
    }
}

struct ResignOnDrop(Arc<Campaign>);

impl Drop for ResignOnDrop {
    fn drop(&mut self) {
        self.0.end();
    }
}

/// What the handles share with the task.
struct Campaign {
    queue: Arc<WaitQueue>,
    state: Mutex<CampaignState>,
    changed: Notify,
    /// The result of the resignation.
    withdrawn: SetOnce<Result<(), Error>>,
}

/// Dropping a guard or reading its state can wake other tasks, so neither happens while this is locked.
#[derive(Default)]
struct CampaignState {
    term: Option<OwnTerm>,
    error: Option<Error>,
    has_ended: bool,
    /// Keeps the process from exiting before the task has withdrawn.
    unflushed: Option<Unflushed>,
}

struct OwnTerm {
    guard: Arc<GuardInner>,
    hold: HoldHandle,
    /// Completes when `hold` and all its clones are dropped.
    unused: oneshot::Receiver<()>,
}

impl Campaign {
    fn update<T>(&self, change: impl FnOnce(&mut CampaignState) -> T) -> T {
        let result = change(&mut lock(&self.state));
        self.changed.notify_waiters();
        result
    }

    /// Waits until `check` has a result. Fails if the candidacy has ended without one.
    async fn wait_for<T>(&self, check: impl Fn() -> Option<T>) -> Result<T, Error> {
        loop {
            let changed = self.changed.notified();
            let has_ended = lock(&self.state).has_ended;
            match check() {
                Some(result) => return Ok(result),
                None if has_ended => return self.queue.core.check_open().and(Err(Error::Lost(LossReason::Resigned))),
                None => changed.await,
            }
        }
    }

    /// Ends the current term for its work, and makes the task resign.
    fn end(&self) {
        let hold = {
            let mut state = lock(&self.state);
            if !std::mem::replace(&mut state.has_ended, true) {
                let margin = state.term.as_ref().map_or(Duration::ZERO, |term| term.hold.margin());
                state.unflushed = self.queue.core.flush.begin_within(margin);
            }
            state.term.as_ref().map(|term| term.hold.clone())
        };
        hold.iter().for_each(HoldHandle::mark_resigned);
        self.changed.notify_waiters();
    }

    async fn run(&self, request: &Request) -> Result<(), Error> {
        let (core, name) = (&self.queue.core, &self.queue.target.name);
        tokio::select! {
            biased;
            _ = self.wait_for(|| None::<()>) => {}
            () = self.keep_campaigning(request) => {}
        }
        self.end();
        let term = self.update(|state| state.term.take());
        if let Some(OwnTerm { guard, hold, unused }) = term {
            let end_of_margin = core.clock_now().plus(hold.margin());
            drop(hold);
            let _ = core.timeout_at(end_of_margin, unused).await;
            match guard.loss() {
                None => return guard.unlock().await.map(drop),
                // The keeper releases the hold, and reports that. A second release could overtake it.
                Some(LossReason::KeeperClosed) => drop(guard.forget()),
                Some(_) => drop(guard),
            }
        }
        let timeout = core.clock_now().plus(core.settings.response_timeout);
        let withdrawn = core.timeout_at(timeout, self.queue.withdrawn()).await;
        withdrawn
            .ok_or_else(|| Error::outcome_unknown(format!("the withdrawal from \"{name}\" was not confirmed in time")))
    }

    /// Returns when the keeper is closed.
    async fn keep_campaigning(&self, request: &Request) {
        let name = &self.queue.target.name;
        let mut pauses = Backoff::between(CAMPAIGN_PAUSE, CAMPAIGN_PAUSE);
        let mut logged = None;
        loop {
            match self.queue.acquire(request).await {
                Ok(guard) => {
                    logged = None;
                    self.lead(guard).await;
                }
                Err(Error::Closed) => return,
                Err(error) => {
                    if logged.replace(error.clone()).as_ref() != Some(&error) {
                        tracing::warn!(%name, %error, "campaign failed; retrying");
                    }
                    self.update(|state| state.error = Some(error));
                }
            }
            let core = &self.queue.core;
            core.timeout_at(core.clock_now().plus(pauses.next()), core.closes())
                .await;
        }
    }

    async fn lead(&self, guard: Arc<GuardInner>) {
        let core = &self.queue.core;
        let (in_use, unused) = oneshot::channel();
        let hold = HoldHandle::of_term(&guard, in_use);
        let mut term = Some(OwnTerm {
            guard,
            hold: hold.clone(),
            unused,
        });
        self.update(|state| {
            if !state.has_ended {
                (state.term, state.error) = (term.take(), None);
            }
        });
        drop(term);
        let reason = hold.lost().await;
        self.changed.notify_waiters();
        if !matches!(reason, LossReason::KeeperClosed | LossReason::Resigned) {
            // The key may still exist, and must stay while the leader's work stops.
            core.timeout_at(core.clock_now().plus(hold.margin()), core.closes())
                .await;
            drop(self.update(|state| state.term.take()));
        }
    }
}
