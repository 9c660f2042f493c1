//! Watches in the session model: requests that wait until a name changes, or until one of some entries is removed.
//!
//! The request that starts a watch and the event that ends it each cross the simulated network. If either is lost, the
//! watch fails.

use std::future::pending;
use std::time::Duration;

use futures_util::TryFutureExt;
use futures_util::future::select_all;
use tokio::sync::oneshot;
use tokio::time::{self, sleep};

use super::calls::call_for;
use super::client::{ModelClient, session_gone};
use super::flavour::RemovalReport;
use super::history::LATEST;
use super::server::{ServerState, WakerKey};
use super::{ADDRESS, NODE};
use crate::backend::session::snapshot::{Entry, Role};
use crate::backend::session::store::WatchEvent;
use crate::base::name::Name;
use crate::engine::{Cause, StepError};
use crate::simulation::{Call, CallKind};

/// One in this many watches ends without a change, and one in this many reports a removal only as a change.
///
/// The trait `Session` allows both, so the engine must cope with them. Such a random choice is called a *whim* here.
const WATCHES_PER_WHIM: u32 = 8;

/// The longest time until a watch ends without a change.
const MAX_SPURIOUS_DELAY_MS: u64 = 2_000;

/// What a watch waits for.
pub(super) struct Watched {
    pub(super) name: Name,
    /// The revision of the snapshot that the caller has seen.
    pub(super) seen: u64,
    /// The entries whose removal ends the watch. If there are none, any change of the name after `seen` ends it.
    pub(super) entries: Vec<Entry>,
}

enum WatchState {
    Ended(WatchEvent),
    /// Nothing has happened yet. The watch must be polled again when one of these receivers completes.
    Waiting(Vec<oneshot::Receiver<()>>),
    Broken,
    SessionGone,
}

impl ServerState {
    fn has_whim(&self) -> bool {
        !self.is_steady && fastrand::u32(..WATCHES_PER_WHIM) == 0
    }

    fn poll_watch(&mut self, session: Option<u64>, epoch: u64, watched: &Watched) -> WatchState {
        if epoch != self.watch_epoch {
            return WatchState::Broken;
        }
        if self.freedoms.needs_session && !session.is_some_and(|id| self.sessions.contains_key(&id)) {
            return WatchState::SessionGone;
        }
        if let Some(event) = self.event(watched) {
            self.note_seen(session, self.revision);
            return WatchState::Ended(event);
        }

        let name = (watched.entries.is_empty()).then(|| WakerKey::Name(watched.name.as_str().to_owned()));
        let entries = watched.entries.iter().map(|entry| WakerKey::Entry(entry.key.clone()));
        let mut receivers = Vec::new();
        for key in entries.chain(name) {
            let (sender, receiver) = oneshot::channel();
            let wakers = self.wakers.entry(key).or_default();
            wakers.retain(|waker| !waker.is_closed());
            wakers.push(sender);
            receivers.push(receiver);
        }
        WatchState::Waiting(receivers)
    }

    /// The event that ends a watch, or `None` if the watch must go on waiting.
    fn event(&self, watched: &Watched) -> Option<WatchEvent> {
        let history = self.names.get(watched.name.as_str())?;
        let revision = history.changed_at(LATEST);
        let Some(own) = watched.entries.last() else {
            return (revision > watched.seen).then_some(WatchEvent::Changed);
        };
        if watched.entries.iter().rposition(|entry| !self.exists(entry))? > 0 || self.has_whim() {
            return Some(WatchEvent::Changed);
        }

        let first = history.entries_at(LATEST).next();
        let is_first = watched.entries.len() == 2 && first.is_some_and(|it| it.value.entry.position == own.position);
        let is_exclusive = matches!(own.role, Role::Mutex | Role::Candidate);
        let (revision, none_ahead) = match self.freedoms.removal_report {
            RemovalReport::Full => (Some(revision), is_first && is_exclusive),
            RemovalReport::Bare => (None, false),
            RemovalReport::OnlyGrants if is_first && is_exclusive => (None, true),
            RemovalReport::OnlyGrants => return Some(WatchEvent::Changed),
        };
        Some(WatchEvent::FirstRemoved { revision, none_ahead })
    }
}

impl ModelClient {
    /// Starts a watch on the server, and waits for its event.
    pub(super) async fn wait_for(&self, session: Option<u64>, watched: Watched) -> Result<WatchEvent, StepError> {
        let describe = |kind| Call {
            names: vec![watched.name.as_str().to_owned()],
            ..call_for(kind, &watched.entries)
        };
        let register = || self.call(describe(CallKind::Watch), |state| Ok(state.watch_epoch));
        let epoch = register().await?;

        let ending = async {
            loop {
                match self.model.with(|state| state.poll_watch(session, epoch, &watched)) {
                    WatchState::Ended(event) => return Ok(event),
                    WatchState::Waiting(wakers) => drop(select_all(wakers).await),
                    WatchState::Broken => return Err(StepError::not_sent("the watch broke")),
                    WatchState::SessionGone => return Err(session_gone()),
                }
            }
        };

        let spurious = async {
            let is_spurious = self.model.with(|state| state.has_whim());
            if is_spurious {
                sleep(Duration::from_millis(fastrand::u64(1..=MAX_SPURIOUS_DELAY_MS))).await;
            } else {
                pending::<()>().await;
            }
        };

        // A real driver detects a dead connection by sending a request. So while the link is disconnected, the model
        // sends one too, and the watch fails if that request does.
        let silence = async {
            loop {
                self.link.disconnected(NODE).await;
                if let Err(error) = register().await {
                    return error;
                }
            }
        };

        let event = tokio::select! {
            biased;
            error = silence => return Err(error),
            event = ending => event,
            () = spurious => Ok(WatchEvent::Changed),
        };

        let (arrival, arrived) = oneshot::channel();
        let mut arrival = Some(arrival);
        let timeout = self.request_timeout();
        let signal = describe(CallKind::Signal);
        self.link.signal(signal, move || {
            if let Some(arrival) = arrival.take() {
                let _ = arrival.send(());
            }
        });

        // The client cannot tell a lost event from a late one.
        let arrived = arrived.or_else(|_| pending::<Result<(), ()>>());
        match time::timeout(timeout, arrived).await {
            Ok(_) => event,
            Err(_) => Err(StepError::none(Cause::no_reply("watch event", ADDRESS, timeout))),
        }
    }
}
