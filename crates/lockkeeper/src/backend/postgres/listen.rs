//! Receives a keeper's notifications with `LISTEN`, on one of its pooled connections.
//!
//! A waiter learns that it may go on from its *watch* (`watch/`), which polls the state of the name. When that state
//! changes, the server also notifies the keeper's own channel, `lockkeeper_<number>`, and the watch polls at once.
//! Without notifications, watches still work, by polling more often.
//!
//! The *listener* is the connection that receives the notifications. Each listening connection makes every `NOTIFY` on
//! the server slower, so the keeper listens only while callers wait.
//!
//! Through a pooler such as PgBouncer, `LISTEN` succeeds but may deliver nothing. So each new listener is first tested
//! with a *probe*, a notification that the keeper sends to itself from another connection.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{self, sleep};

use super::connection::{NotificationSink, PostgresConnection};
use super::error::within;
use super::pool::{ConnectionPool, random_id};
use super::watch::PolledWatches;
use crate::base::timeouts::{Backoff, MAX_REQUEST_TIMEOUT, NO_REPLY_AFTER};
use crate::engine::StepError;

/// How long the connection listens after the last waiter.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// Opens a listener when callers wait, and opens a new one after it has closed. It runs until the future is dropped.
pub(super) async fn keep_listening(pool: &Arc<ConnectionPool>, watches: &Arc<PolledWatches>) {
    let mut backoff = Backoff::after_denial();

    // The pause after a probe that did not arrive, which usually means that there is a pooler. The pause is long,
    // because probes are costly in two ways:
    // - Each needs a second connection, to send the notification.
    // - A pooler may run the probe's `LISTEN` and `UNLISTEN` on different server connections. The first of them then
    //   keeps listening, and slows down every `NOTIFY`.
    let mut probes = Backoff::between(Duration::from_mins(4), Duration::from_hours(24));

    loop {
        drop(watches.waiters.subscribe().wait_for(|count| *count > 0).await);

        let receiver = Arc::clone(watches);
        match open_listener(pool, Arc::new(move |message| receiver.deliver(message))).await {
            Ok(Some(connection)) => {
                backoff.reset();
                let closed = connection.closed();
                pool.put_listener(connection);
                tokio::select! { () = closed => {}, _ = follow_waiters(pool, watches) => {} }
            }
            Ok(None) => {
                tracing::debug!("polling, because notifications do not arrive through this connection");
                sleep(probes.next()).await;
            }
            Err(error) => tracing::debug!(?error, "cannot listen for notifications"),
        }

        watches.set_listening(false);
        sleep(backoff.next()).await;
    }
}

/// Runs `LISTEN` when callers begin to wait, and `UNLISTEN` after they have left. Returns only if one of these fails.
async fn follow_waiters(pool: &Arc<ConnectionPool>, watches: &PolledWatches) -> Result<(), StepError> {
    let mut waiters = watches.waiters.subscribe();
    loop {
        drop(waiters.wait_for(|count| *count > 0).await);
        run_on_listener(pool, &format!("LISTEN lockkeeper_{}", watches.channel)).await?;
        watches.set_listening(true);

        // Keep listening until there has been no waiter for `IDLE_TIMEOUT`.
        while time::timeout(IDLE_TIMEOUT, waiters.changed()).await.is_ok() || *waiters.borrow() > 0 {}
        watches.set_listening(false);
        run_on_listener(pool, &format!("UNLISTEN lockkeeper_{}", watches.channel)).await?;
    }
}

/// Runs a statement on the listener. The pool also lends that connection to other calls, so this waits until it is
/// free.
async fn run_on_listener(pool: &Arc<ConnectionPool>, statement: &str) -> Result<(), StepError> {
    let (listener, _checkout) = loop {
        if let Some(taken) = pool.take_listener().await {
            break taken;
        }
        sleep(NO_REPLY_AFTER).await;
    };

    execute(&listener.connection, statement).await?;
    pool.put(listener);
    Ok(())
}

async fn execute(connection: &PostgresConnection, statement: &str) -> Result<(), StepError> {
    within(MAX_REQUEST_TIMEOUT, &connection.server, connection.execute(statement)).await
}

/// Opens a connection that passes its notifications to `sink`. Returns `None` if the probe does not arrive there.
pub(super) async fn open_listener(
    pool: &Arc<ConnectionPool>,
    sink: NotificationSink,
) -> Result<Option<PostgresConnection>, StepError> {
    let probe = random_id();
    let arrived = Arc::new(Notify::new());
    let notify = Arc::clone(&arrived);
    let receive = move |message: &str| {
        // Only the probe has no payload.
        if message.is_empty() {
            notify.notify_one();
        } else {
            sink(message);
        }
    };
    let connection = pool.search.connect(Some(Arc::new(receive))).await?;

    // The probe uses a random channel, and not the keeper's. Behind a pooler, the server connection that runs this
    // `LISTEN` may keep listening, and later serve other clients. On the keeper's channel, those clients would then
    // receive the keeper's notifications.
    execute(&connection, &format!("LISTEN lockkeeper_{probe}")).await?;
    let sent = send_probe(pool, probe).await;
    let timeout = connection.config.session.options.response_timeout;
    let has_arrived = sent.is_ok() && time::timeout(timeout, arrived.notified()).await.is_ok();
    execute(&connection, &format!("UNLISTEN lockkeeper_{probe}")).await?;
    sent.map(|()| has_arrived.then_some(connection))
}

async fn send_probe(pool: &Arc<ConnectionPool>, channel: i64) -> Result<(), StepError> {
    let (sender, _checkout) = pool.take().await?;

    // A transaction with `NOTIFY` holds a server-wide lock until its commit has ended. `lock_timeout` keeps the probe
    // from waiting long for that lock. `synchronous_commit = off` keeps the probe from holding the lock, and blocking
    // all other notifications, while its commit waits for the disk.
    let statement =
        format!("SET LOCAL lock_timeout = '1500ms'; SET LOCAL synchronous_commit = off; NOTIFY lockkeeper_{channel}");
    execute(&sender.connection, &statement).await?;
    pool.put(sender);
    Ok(())
}
