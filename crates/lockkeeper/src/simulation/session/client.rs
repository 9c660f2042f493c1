//! The client side of the session model, which takes the place of a real store's driver.
//!
//! The session engine reaches a store through the traits `Ensemble`, `Session` and `NameAccess`. This file implements
//! them by sending each request over the simulated network, to run on the model's `ServerState`.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;

use super::calls::{call_about, call_for, call_of};
use super::flavour::EntryMove;
use super::flavour::SessionDefect;
use super::server::ServerState;
use super::watch::Watched;
use super::write::{Rejection, parts_of, writes};
use super::{NODE, SessionModel, SessionOptions};
use crate::backend::session::snapshot::{Entry, Snapshot, TokenBlock};
use crate::backend::session::store::{Committed, Ensemble, NameAccess, NameChange, Session, SessionFuture, WatchEvent};
use crate::base::clock::{Clock, Moment};
use crate::base::lease::DEFAULT_LEASE;
use crate::base::lock;
use crate::base::name::Name;
use crate::base::timeouts::ReplyPace;
use crate::engine::{Cursor, Freshness, Page, SessionProof, StepError};
use crate::simulation::{Call, CallKind, Link};

/// One keeper's client of the server. It opens sessions, and sends the requests that need no session.
#[derive(Clone, Debug)]
pub(crate) struct ModelClient {
    pub(super) model: SessionModel,
    pub(super) link: Link,
    pub(super) options: SessionOptions,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) round_trips: Arc<AtomicU64>,
    pub(super) pace: Arc<ReplyPace>,
}

/// The client's side of one session.
#[derive(Debug)]
pub(super) struct ModelSession {
    pub(super) client: ModelClient,
    pub(super) id: u64,
    proof: Arc<SessionProof>,
    /// When the last answered heartbeat was sent.
    last_heartbeat: Mutex<Moment>,
    /// The generation that new commits carry. `settle` raises it, and the server then refuses commits with a lower one.
    generation: AtomicU64,
    /// The keys of the entries that this session has removed, but that a crash of the server could still restore.
    released: Mutex<BTreeSet<String>>,
}

pub(super) fn session_gone() -> StepError {
    StepError::not_sent("the session has expired")
}

impl ModelClient {
    pub(super) fn request_timeout(&self) -> Duration {
        self.pace.timeout(
            self.options.response_timeout,
            DEFAULT_LEASE.min(self.options.session_limits.1),
        )
    }

    /// Sends a request, which runs `run` on the server. If a request that only reads fails, its error reports no
    /// effect.
    pub(super) fn call<T: Send + 'static>(
        &self,
        call: Call,
        mut run: impl FnMut(&mut ServerState) -> Result<T, StepError> + Send + 'static,
    ) -> SessionFuture<'static, T> {
        use CallKind::{Entries, Heartbeat, Inspect, List, Open, Read, Watch};

        let is_counted = !matches!(call.kind, Heartbeat | Entries | Watch | Open);
        self.round_trips.fetch_add(is_counted.into(), Ordering::Relaxed);

        let only_reads = matches!(call.kind, Read | Inspect | List | Entries | Watch);
        let model = self.model.clone();
        let request_timeout = self.request_timeout();
        let reply = self.link.call(call, request_timeout, move || model.serve(&mut run));

        let pace = Arc::clone(&self.pace);
        let sent = tokio::time::Instant::now();
        Box::pin(async move {
            let result = reply.await;
            pace.note(sent.elapsed());
            match result {
                Err(error) if only_reads => Err(StepError::none(error.cause)),
                result => result,
            }
        })
    }

    fn close_session(&self, id: u64) -> SessionFuture<'static, ()> {
        self.call(Call::new(CallKind::Close, NODE), move |state| {
            state.end_sessions(|other, _| other == id);
            Ok(())
        })
    }

    /// The moment at which a reply proves the session to have been alive: when its request was sent.
    ///
    /// With the planted defect `ProofCountsFromTheReply`, this is wrongly the current time.
    fn proven_by(&self, sent: Moment) -> Moment {
        if self
            .model
            .with(|state| state.has(SessionDefect::ProofCountsFromTheReply))
        {
            Moment::of(&*self.clock)
        } else {
            sent
        }
    }
}

impl Ensemble for ModelClient {
    fn open(self: Arc<Self>, timeout: Duration) -> SessionFuture<'static, Arc<dyn Session>> {
        Box::pin(async move {
            let sent = Moment::of(&*self.clock);
            let link = self.link.number();
            let (shortest, longest) = self.options.session_limits;
            let opening = self.call(Call::new(CallKind::Open, NODE), move |state| {
                Ok(state.open(link, timeout.clamp(shortest, longest)))
            });
            let (id, timeout) = opening.await?;
            let since = self.proven_by(sent);

            Ok(Arc::new(ModelSession {
                client: Self::clone(&self),
                id,
                proof: Arc::new(SessionProof::new(timeout, since)),
                last_heartbeat: Mutex::new(since),
                generation: AtomicU64::new(0),
                released: Mutex::default(),
            }) as _)
        })
    }

    fn without_session(&self) -> SessionFuture<'_, Option<Arc<dyn NameAccess>>> {
        let is_offered = !self.model.freedoms.needs_session;
        Box::pin(async move { Ok(is_offered.then(|| Arc::new(self.clone()) as _)) })
    }

    fn max_waiting_timeout(&self) -> Option<Duration> {
        (self.model.freedoms.entry_move != EntryMove::Impossible).then_some(self.options.max_waiting_timeout)
    }

    fn close_session_of<'a>(&'a self, entry: &'a Entry) -> SessionFuture<'a, ()> {
        self.close_session(parts_of(entry).0)
    }

    fn round_trips(&self) -> u64 {
        self.round_trips.load(Ordering::Relaxed)
    }
}

impl NameAccess for ModelClient {
    fn look<'a>(&'a self, names: &'a [Name], freshness: Freshness) -> SessionFuture<'a, Vec<Snapshot>> {
        let reads = NameChange::reads(names, freshness);
        self.call(call_of(&reads), move |state| {
            Ok(reads
                .iter()
                .map(|read| state.snapshot_for(read, state.revision, u64::MAX))
                .collect())
        })
    }

    fn watch_name(self: Arc<Self>, seen: &Snapshot) -> SessionFuture<'static, WatchEvent> {
        let watched = Watched {
            name: seen.name.clone(),
            seen: seen.revision,
            entries: Vec::new(),
        };
        Box::pin(async move { self.wait_for(None, watched).await })
    }

    fn read<'a>(&'a self, name: &'a Name) -> SessionFuture<'a, Snapshot> {
        let call = call_about(CallKind::Read, name);
        let read = NameChange::of(name);
        self.call(call, move |state| {
            Ok(state.snapshot_for(&read, state.revision, u64::MAX))
        })
    }

    fn inspect<'a>(&'a self, name: &'a Name) -> SessionFuture<'a, Snapshot> {
        let call = call_about(CallKind::Inspect, name);
        let name = name.clone();
        self.call(call, move |state| Ok(state.inspect(&name)))
    }

    fn list<'a>(&'a self, prefix: &'a str, cursor: Cursor) -> SessionFuture<'a, Page> {
        let call = Call::new(CallKind::List, NODE);
        let prefix = prefix.to_owned();
        self.call(call, move |state| Ok(state.list(&prefix, &cursor)))
    }

    fn remove<'a>(&'a self, entries: &'a [Entry]) -> SessionFuture<'a, usize> {
        let call = call_for(CallKind::Remove, entries);
        let entries = entries.to_vec();
        self.call(call, move |state| Ok(state.remove(None, &entries)))
    }

    fn unix_time(&self) -> Duration {
        self.model.unix_time()
    }
}

impl ModelSession {
    /// Sends a request of this session. On a store where every request needs a session, it fails once the session ends.
    pub(super) fn call<T: Send + 'static>(
        &self,
        call: Call,
        mut run: impl FnMut(&mut ServerState) -> Result<T, StepError> + Send + 'static,
    ) -> SessionFuture<'_, T> {
        let id = self.id;
        let reply = self.client.call(call, move |state| {
            if state.freedoms.needs_session && !state.sessions.contains_key(&id) {
                return Err(session_gone());
            }
            run(state)
        });
        reply.map(|result| self.checked(result)).boxed()
    }

    /// Passes a result through, and notes in the session's proof if the result says that the session has expired.
    pub(super) fn checked<T>(&self, result: Result<T, StepError>) -> Result<T, StepError> {
        if result.as_ref().is_err_and(|error| *error == session_gone()) {
            self.proof.mark_gone();
        }
        result
    }

    fn note_released(&self, entries: &[Entry]) {
        if self.client.model.freedoms.loses_releases {
            let own = entries.iter().filter(|entry| parts_of(entry).0 == self.id);
            lock(&self.released).extend(own.map(|entry| entry.key.clone()));
        }
    }

    /// Sends a commit once. Returns `None` if the server refused it because another caller's `settle` arrived first.
    async fn send_commit(&self, changes: &[NameChange]) -> Result<Option<Committed>, StepError> {
        let id = self.id;
        let generation = self.generation.load(Ordering::Relaxed);
        let call = call_of(changes);
        let changes = changes.to_vec();
        let mut has_run = false;

        let run = move |state: &mut ServerState| {
            // The network may duplicate a request, but no real driver sends a writing transaction twice.
            if std::mem::replace(&mut has_run, changes.iter().any(writes)) {
                return Err(StepError::not_sent("a transaction is never repeated"));
            }
            match state.commit(id, generation, &changes) {
                Ok(committed) => Ok(Some(committed)),
                Err(Rejection::Settled) => Ok(None),
                Err(Rejection::SessionGone) => Err(session_gone()),
            }
        };
        self.call(call, run).await
    }
}

impl NameAccess for ModelSession {
    fn look<'a>(&'a self, names: &'a [Name], freshness: Freshness) -> SessionFuture<'a, Vec<Snapshot>> {
        Box::pin(async move { Ok(self.commit(&NameChange::reads(names, freshness)).await?.snapshots) })
    }

    fn watch_name(self: Arc<Self>, seen: &Snapshot) -> SessionFuture<'static, WatchEvent> {
        self.watch(seen, Vec::new())
    }

    fn read<'a>(&'a self, name: &'a Name) -> SessionFuture<'a, Snapshot> {
        self.commit_one(NameChange::of(name))
    }

    fn inspect<'a>(&'a self, name: &'a Name) -> SessionFuture<'a, Snapshot> {
        let call = call_about(CallKind::Inspect, name);
        let id = self.id;
        let name = name.clone();
        self.call(call, move |state| {
            state.note_seen(Some(id), state.revision);
            Ok(state.inspect(&name))
        })
    }

    fn list<'a>(&'a self, prefix: &'a str, cursor: Cursor) -> SessionFuture<'a, Page> {
        let call = Call::new(CallKind::List, NODE);
        let prefix = prefix.to_owned();
        self.call(call, move |state| Ok(state.list(&prefix, &cursor)))
    }

    fn remove<'a>(&'a self, entries: &'a [Entry]) -> SessionFuture<'a, usize> {
        let call = call_for(CallKind::Remove, entries);
        let id = self.id;
        let sent = entries.to_vec();
        let removed = self.call(call, move |state| Ok(state.remove(Some(id), &sent)));

        Box::pin(async move {
            let count = removed.await?;
            self.note_released(entries);
            Ok(count)
        })
    }

    fn unix_time(&self) -> Duration {
        self.client.unix_time()
    }
}

impl Session for ModelSession {
    fn proof(&self) -> &Arc<SessionProof> {
        &self.proof
    }

    fn has_added(&self, entry: &Entry) -> bool {
        parts_of(entry).0 == self.id && !lock(&self.released).contains(&entry.key)
    }

    fn tokens_at(&self, revision: u64) -> TokenBlock {
        self.client.model.with(|state| state.tokens_at(revision))
    }

    /// Lists the session's entries.
    ///
    /// A crash of the server may have restored entries that this session had released. Those are removed again instead
    /// of being listed. The listing flushes the earlier releases, so the session can forget the ones that took effect.
    fn entries(&self) -> SessionFuture<'_, Vec<(Name, Entry)>> {
        Box::pin(async move {
            let id = self.id;
            let mut flushed = lock(&self.released).clone();
            let call = Call::new(CallKind::Entries, NODE);
            let must_be_durable = !flushed.is_empty();
            let listing = self.call(call, move |state| Ok(state.entries_of(id, must_be_durable)));
            let mut entries = listing.await?;

            let restored = entries.extract_if(.., |(_, entry)| flushed.remove(&entry.key));
            let restored: Vec<_> = restored.map(|(_, entry)| entry).collect();
            lock(&self.released).retain(|key| !flushed.contains(key));
            if !restored.is_empty() {
                self.remove(&restored).await?;
            }
            Ok(entries)
        })
    }

    fn heartbeat(&self) -> SessionFuture<'_, ()> {
        Box::pin(async move {
            let id = self.id;
            let sent = Moment::of(&*self.client.clock);
            let previous = *lock(&self.last_heartbeat);
            let call = Call::new(CallKind::Heartbeat, NODE);
            self.call(call, move |state| state.heartbeat(id).ok_or_else(session_gone))
                .await?;

            let proven = self.client.proven_by(sent);
            *lock(&self.last_heartbeat) = proven;
            let proves_previous = self.client.model.freedoms.proves_previous_heartbeat;
            self.proof.confirm(if proves_previous { previous } else { proven });
            Ok(())
        })
    }

    /// On ZooKeeper, only the next heartbeat shows that the leader has learnt of this one.
    fn touch(&self) -> SessionFuture<'_, ()> {
        Box::pin(async move {
            if self.client.model.freedoms.proves_previous_heartbeat {
                self.heartbeat().await?;
            }
            self.heartbeat().await
        })
    }

    fn commit<'a>(&'a self, changes: &'a [NameChange]) -> SessionFuture<'a, Committed> {
        Box::pin(async move {
            loop {
                if let Some(committed) = self.send_commit(changes).await? {
                    if committed.is_applied {
                        for change in changes {
                            self.note_released(&change.remove);
                        }
                    }
                    return Ok(committed);
                }
            }
        })
    }

    fn settle(&self) -> SessionFuture<'_, ()> {
        let id = self.id;
        let generation = self.generation.fetch_add(1, Ordering::Relaxed) + 1;
        let call = Call::new(CallKind::Settle, NODE);
        self.call(call, move |state| state.settle(id, generation).ok_or_else(session_gone))
    }

    fn add_mark<'a>(&'a self, name: &'a Name, start: i64, ttl: Duration) -> SessionFuture<'a, ()> {
        let id = self.id;
        let call = call_about(CallKind::Mark, name);
        let name = name.clone();
        self.call(call, move |state| {
            state.add_mark(id, name.as_str(), start, ttl);
            Ok(())
        })
    }

    fn may_have_restarted<'a>(&'a self, entry: &'a Entry) -> SessionFuture<'a, bool> {
        if !self.client.model.freedoms.restarts_timeouts {
            return Box::pin(async { Ok(false) });
        }
        let id = parts_of(entry).0;
        self.call(Call::new(CallKind::Read, NODE), move |state| {
            Ok(state.sessions.get(&id).is_none_or(|session| session.was_restarted))
        })
    }

    fn is_crowded<'a>(&'a self, name: &'a Name) -> SessionFuture<'a, bool> {
        let call = call_about(CallKind::List, name);
        let name = name.clone();
        self.call(call, move |state| Ok(state.is_crowded(&name)))
    }

    fn delete_empty_parents<'a>(&'a self, name: &'a Name) -> SessionFuture<'a, bool> {
        if !self.client.model.freedoms.keeps_parents {
            return Box::pin(async { Ok(false) });
        }

        let call = call_about(CallKind::DeleteParents, name);
        let name = name.clone();
        self.call(call, move |state| Ok(state.delete_empty_parent(name.as_str())))
    }

    fn watch(self: Arc<Self>, seen: &Snapshot, entries: Vec<Entry>) -> SessionFuture<'static, WatchEvent> {
        let watched = Watched {
            name: seen.name.clone(),
            seen: seen.revision,
            entries,
        };
        Box::pin(async move { self.checked(self.client.wait_for(Some(self.id), watched).await) })
    }

    fn close(&self) -> SessionFuture<'_, ()> {
        let closed = self.client.close_session(self.id);
        Box::pin(async move {
            closed.await?;
            self.proof.mark_gone();
            Ok(())
        })
    }
}
