//! The pub/sub connection, which receives the signals for all waiters of one engine.
//!
//! Waiters subscribe and unsubscribe in a [`SignalTable`] in memory, without any request. Two tasks do the rest:
//!
//! - The *subscriber task* in this file runs on the keeper's runtime. It compares the channels in use with the
//!   subscriptions that the server has confirmed, and sends the differences in one pipeline. After a lost connection,
//!   it reconnects and subscribes to all channels again.
//! - The *driver* is the `redis` crate's task that reads the connection. It calls `PushState::handle` for each *push*,
//!   which is RESP3's word for a pub/sub message or a confirmation. Messages thus go straight to their `Channel` in the
//!   table, without passing through the subscriber task.
//!
//! The subscriber task marks a channel as *live* while its subscription is confirmed. That tells the waiters that they
//! can expect its signals.
//!
//! The connection carries nothing but subscriptions and pings. While any channel is in use, a periodic check, the
//! *heartbeat*, sends a `PING` if the connection has been silent.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use redis::{PushInfo, PushKind, ServerError, Value};
use tokio::runtime::Handle;
use tokio::sync::mpsc::{self, UnboundedReceiver};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::connection::Connection;
use super::refusal::server_refused;
use super::reply::text;
use super::server::Server;
use super::warnings::Warning;
use crate::backend::recipes::message::Message;
use crate::backend::recipes::script::PubSubKind;
use crate::base::random::{HashMap, HashSet};
use crate::base::task::spawn;
use crate::base::timeouts::{Backoff, PING_INTERVAL};
use crate::connect::{ConnectPace, ConnectUrgency};
use crate::engine::{Cause, Channel, SignalChange, SignalTable, StepError};
use crate::error::Refusal;

/// The maximum number of subscription changes in one pipeline.
const MAX_BATCH: usize = 500;

/// Starts the subscriber task, and returns the table in which waiters subscribe.
///
/// The task connects when the first channel is used, and ends when the table is dropped.
pub(super) fn start(server: &Arc<Server>, pace: &Arc<ConnectPace>, keeper: &Handle) -> Arc<SignalTable> {
    let (sender, changes) = mpsc::unbounded_channel();
    // The table reports its changes to the task. Sending fails only after the keeper's runtime has shut down. That
    // error can be ignored: the affected subscription just never becomes live.
    let table = Arc::new(SignalTable::new(move |change| drop(sender.send(change))));

    let subscriber = Subscriber {
        server: Arc::clone(server),
        changes,
        pace: Arc::clone(pace),
        wanted: HashMap::default(),
        dirty: HashSet::default(),
        subscribed: HashSet::default(),
        refused: HashMap::default(),
    };
    spawn(keeper, subscriber.run(Arc::downgrade(&table)));
    table
}

/// The state of the subscriber task.
struct Subscriber {
    server: Arc<Server>,
    changes: UnboundedReceiver<SignalChange>,
    pace: Arc<ConnectPace>,
    /// The channels in use, which are those with at least one subscription in the table.
    wanted: HashMap<Arc<str>, Arc<Channel>>,
    /// The channels for which `wanted` and `subscribed` may differ.
    dirty: HashSet<Arc<str>>,
    /// The subscriptions that the server confirmed on the current connection.
    subscribed: HashSet<Arc<str>>,
    /// The subscriptions that the server refused on the current connection.
    refused: HashMap<Arc<str>, RefusedSubscription>,
}

struct RefusedSubscription {
    retry_at: Instant,
    backoff: Backoff,
}

impl Subscriber {
    /// Connects whenever a channel is in use, and reconnects after a failure.
    async fn run(mut self, table: Weak<SignalTable>) {
        loop {
            self.apply_pending_changes();

            // Wait until a channel is in use. `recv` returns `None` once the table is dropped, which ends the task.
            // `wanted` is always empty by then, because each subscription keeps the table alive.
            while self.wanted.is_empty() {
                let Some(change) = self.changes.recv().await else {
                    return;
                };
                self.apply(change);
            }

            let mut resets = self.pace.last_error();
            match self.pace.try_begin(ConnectUrgency::Signals, None) {
                // The attempt lasts as long as its connection, so a server that closes each one also gets a backoff.
                Ok(attempt) => attempt.fail(self.connect_and_serve(table.clone()).await),
                Err(due) => drop(timeout_at(due, resets.changed()).await),
            }
        }
    }

    /// Opens one connection, and serves it until it fails or the table is dropped.
    async fn connect_and_serve(&mut self, table: Weak<SignalTable>) -> StepError {
        let pushes = Arc::new(PushState::default());
        let handler = Arc::clone(&pushes);
        let server = Arc::clone(&self.server);
        let on_push = Box::new(move |push| handler.handle(&push, &table, &server));
        let opened = Connection::open_with_pushes(&self.server, &self.pace, on_push).await;

        // A replica relays most messages, but the master does not see its subscribers. The master would take this
        // process for crashed, and skip it in remote hand-offs.
        let connection = match opened.and_then(|connection| connection.require_master().map(|()| connection)) {
            Ok(connection) => connection,
            Err(error) => {
                tracing::debug!(server = %self.server.config.server(), "no signal connection");
                return error;
            }
        };

        tokio::select! {
            biased;
            () = pushes.broken.notified() => {}
            _ = connection.master.retired.wait() => {}
            _ = self.serve(&connection, &pushes) => {}
        }

        for channel in self.wanted.values() {
            channel.set_live(false);
        }
        if !self.changes.is_closed() {
            tracing::debug!(server = %self.server.config.server(), "the signal connection was lost");
        }
        StepError::not_sent("the signal connection has ended")
    }

    fn apply_pending_changes(&mut self) {
        while let Ok(change) = self.changes.try_recv() {
            self.apply(change);
        }
    }

    fn apply(&mut self, change: SignalChange) {
        let (SignalChange::First(channel) | SignalChange::Last(channel)) = &change;
        self.dirty.insert(Arc::clone(channel.name()));
        match change {
            SignalChange::First(channel) => self.wanted.insert(Arc::clone(channel.name()), channel),
            SignalChange::Last(channel) => self.wanted.remove(channel.name()),
        };
    }

    /// Keeps the subscriptions of one connection up to date. It returns only when the connection must be replaced, or
    /// when the table is dropped.
    async fn serve(&mut self, connection: &Connection, pushes: &PushState) -> Option<!> {
        let alerts = Arc::clone(&self.server.master.alerts);
        let interruptions = alerts.interruptions.load(Ordering::Relaxed);
        let mut next_heartbeat = Instant::now() + PING_INTERVAL;
        self.subscribed.clear();
        self.refused.clear();
        self.dirty = self.wanted.keys().cloned().collect();

        loop {
            self.apply_pending_changes();
            let batch = self.next_batch();
            if !batch.is_empty() {
                self.send_batch(connection, pushes, batch).await?;
                self.pace.reset_backoff();
                continue;
            }

            let retry = self.refused.values().map(|refused| refused.retry_at).min();
            tokio::select! {
                // The timers come first, so that a stream of changes cannot starve them.
                biased;
                () = sleep_until(next_heartbeat), if !self.wanted.is_empty() => {
                    next_heartbeat = Instant::now() + PING_INTERVAL;
                    // A demoted master may have closed the other connections by `CLIENT KILL TYPE normal`, which spares
                    // subscribers. In a cluster, the slot map says where to subscribe.
                    let is_interrupted = alerts.interruptions.load(Ordering::Relaxed) > interruptions;
                    if connection.is_closed() || (is_interrupted && !self.server.config.of_cluster) {
                        return None;
                    }
                    if !pushes.had_traffic.swap(false, Ordering::AcqRel) {
                        ping(connection, next_heartbeat).await?;
                    }
                }
                () = sleep_until(retry.unwrap_or(next_heartbeat)), if retry.is_some() => {
                    self.dirty.extend(self.refused.keys().cloned());
                }
                change = self.changes.recv() => self.apply(change?),
            }
        }
    }

    /// Takes the dirty channels that need a `SUBSCRIBE` or an `UNSUBSCRIBE`.
    fn next_batch(&mut self) -> Vec<Arc<str>> {
        let now = Instant::now();
        let mut batch = Vec::new();
        self.dirty.retain(|name| {
            if batch.len() == MAX_BATCH {
                return true;
            }

            match (self.wanted.get(name), self.subscribed.contains(name)) {
                // The last waiter left and a new one came before any `UNSUBSCRIBE` was sent. The old subscription
                // serves the new waiter.
                (Some(channel), true) => channel.set_live(true),
                (Some(_), false) if self.refused.get(name).is_some_and(|refused| refused.retry_at > now) => {}
                (Some(_), false) | (None, true) => batch.push(Arc::clone(name)),
                (None, false) => drop(self.refused.remove(name)),
            }
            false
        });
        batch
    }

    /// Sends one command for each channel and notes the replies. Returns `None` if the connection is unusable.
    ///
    /// The driver passes the confirmation of `SUNSUBSCRIBE` to the push handler, but does not count it as a reply. So
    /// unsubscribes go last, and only the handler expects their confirmations. If the server refuses one, the wait
    /// times out, and closing the connection ends that subscription.
    async fn send_batch(&mut self, connection: &Connection, pushes: &PushState, batch: Vec<Arc<str>>) -> Option<()> {
        let (subscribe, confirmation, unsubscribe) = match self.server.config.pub_sub {
            PubSubKind::Ordinary => ("SUBSCRIBE", PushKind::Subscribe, "UNSUBSCRIBE"),
            PubSubKind::Sharded => ("SSUBSCRIBE", PushKind::SSubscribe, "SUNSUBSCRIBE"),
        };
        let (added, removed): (Vec<_>, Vec<_>) = batch.into_iter().partition(|name| self.wanted.contains_key(name));

        let mut commands = redis::pipe();
        for name in &added {
            commands.cmd(subscribe).arg(&**name);
        }
        if added.is_empty() {
            // The driver awaits at least one reply to each pipeline. An error will do.
            commands.cmd("PING");
        }
        let reply_count = commands.len();

        for name in &removed {
            commands.cmd(unsubscribe).arg(&**name);
            self.subscribed.remove(name);
        }
        pushes.unsubscribing.send_replace(removed.into_iter().collect());

        let until = Instant::now() + PING_INTERVAL;
        let replies = connection.request_first(reply_count, &commands, until).await.ok()?;
        pushes.had_traffic.store(true, Ordering::Release);

        for (name, reply) in added.into_iter().zip(replies) {
            match reply {
                Value::Push { kind, data } if kind == confirmation && data.first().and_then(text) == Some(&name) => {
                    self.note_subscribed(name);
                }
                Value::ServerError(error) => self.note_refused(name, &error),
                _ => return None,
            }
        }

        timeout_at(until, pushes.wait_for_unsubscribes()).await.ok()
    }

    fn note_subscribed(&mut self, name: Arc<str>) {
        self.wanted[&name].set_live(true);
        self.refused.remove(&name);
        self.subscribed.insert(name);
    }

    fn note_refused(&mut self, name: Arc<str>, error: &ServerError) {
        let now = Instant::now();
        let refused = self.refused.entry(name).or_insert(RefusedSubscription {
            retry_at: now,
            backoff: Backoff::after_denial(),
        });
        refused.retry_at = now + refused.backoff.next();

        // A redirect, or a server that is still loading, is no reason to use up the only warning.
        let cause = server_refused(&self.server.config, error).cause;
        if !matches!(cause, Cause::Refused(Refusal::Slot | Refusal::NotReady, _)) {
            let error = format!("{} {}", error.code(), error.details().unwrap_or_default());
            self.server.warn(Warning::SubscriptionRefused(error));
        }
    }
}

/// Returns `None` if the connection is unusable. A server that forbids or lacks `PING` has still replied.
async fn ping(connection: &Connection, until: Instant) -> Option<()> {
    let reply = connection.request(&redis::cmd("PING"), until).await;
    match reply.map_err(|error| error.cause) {
        Ok(_) | Err(Cause::Refused(Refusal::Permission | Refusal::Unsupported, _)) => Some(()),
        Err(_) => None,
    }
}

/// The state of one connection that its push handler shares with the subscriber task.
#[derive(Default)]
struct PushState {
    /// Whether the server sent anything since the last heartbeat.
    had_traffic: AtomicBool,
    /// The channels whose `UNSUBSCRIBE` is sent and not yet confirmed.
    unsubscribing: watch::Sender<HashSet<Arc<str>>>,
    /// Notified when the connection must be replaced.
    broken: Notify,
}

impl PushState {
    /// Handles a push message. This runs in the driver's task and must not block.
    fn handle(&self, push: &PushInfo, table: &Weak<SignalTable>, server: &Server) {
        self.had_traffic.store(true, Ordering::Release);

        let part = |index| push.data.get(index).and_then(text);
        match push.kind {
            PushKind::Message | PushKind::SMessage => {
                if let (Some(table), Some(name)) = (table.upgrade(), part(0)) {
                    let message = Message::parse(part(1).unwrap_or_default());
                    message
                        .unless_untrusted(|| server.has_replicas() || server.master.is_restricted())
                        .deliver(&table, name);
                }
            }
            PushKind::Unsubscribe | PushKind::SUnsubscribe | PushKind::PUnsubscribe => {
                let name = part(0).unwrap_or_default();
                let was_requested = self.unsubscribing.send_if_modified(|names| names.remove(name));

                // The server ends a subscription by itself when its slot moves. Some versions of the driver take that
                // push for a reply, and would match all later replies to the wrong requests.
                if !was_requested {
                    self.broken.notify_one();
                }
            }
            PushKind::Disconnection => self.broken.notify_one(),
            _ => {}
        }
    }

    async fn wait_for_unsubscribes(&self) {
        // This cannot fail, because `self` owns the sender.
        let _ = self.unsubscribing.subscribe().wait_for(HashSet::is_empty).await;
    }
}
