//! The connection that receives a session's notifications.
//!
//! Each listening connection makes every `NOTIFY` on the server slower, so it is open only while callers wait.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use serde_json::json;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::calls::random_id;
use super::connection::{NotificationSink, PostgresConnection};
use super::database::PostgresDatabase;
use super::watch::PolledWatches;
use crate::base::backoff::Backoff;
use crate::engine::StepError;

/// How long the connection stays after the last waiter.
const IDLE_LIMIT: Duration = Duration::from_secs(5);

pub(super) async fn keep_listening(database: Arc<PostgresDatabase>, watches: Arc<PolledWatches>, session: i64) {
    let mut waiters = watches.waiters.subscribe();
    let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(30));
    // Each probe can leave one of a pooler's server connections listening.
    let mut probes = Backoff::new(Duration::from_secs(60), Duration::from_secs(24 * 60 * 60));
    loop {
        drop(waiters.wait_for(|count| *count > 0).await);
        let (mut current, receiver) = (database.search.current.subscribe(), Arc::clone(&watches));
        match listen(&database, session, Arc::new(move |message| receiver.deliver(message))).await {
            Ok(Some(mut connection)) => {
                backoff.reset();
                watches.set_listening(true);
                let idle =
                    async { while timeout(IDLE_LIMIT, waiters.changed()).await.is_ok() || *waiters.borrow() > 0 {} };
                let moved = current.wait_for(|current| *current != connection.started).map(drop);
                tokio::select! { () = idle => {}, () = connection.driver.closed() => {}, () = moved => {} }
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

/// Listens on a session's channel. Returns `None` if a message from another connection does not arrive.
///
/// Through a pooler `LISTEN` succeeds, and delivers nothing.
pub(super) async fn listen(
    database: &PostgresDatabase,
    session: i64,
    sink: NotificationSink,
) -> Result<Option<PostgresConnection>, StepError> {
    let (probe, arrived) = (random_id(), Arc::new(Notify::new()));
    let notify = Arc::clone(&arrived);
    let receive = move |message: &str| {
        if message.is_empty() {
            notify.notify_one();
        } else {
            sink(message);
        }
    };
    let connection = database.search.connect(Some(Arc::new(receive))).await?;
    // The probe has its own channel. Otherwise a pooler could pass the session's messages to its other clients.
    connection.execute(&format!("LISTEN lockkeeper_{probe}")).await?;
    let sent = database.quick.step::<()>("probe", json!({ "session": probe })).await;
    let limit = database.search.config.session.options.response_limit;
    let has_arrived = sent.is_ok() && timeout(limit, arrived.notified()).await.is_ok();
    connection.execute(&format!("UNLISTEN lockkeeper_{probe}")).await?;
    sent?;
    if has_arrived {
        connection.execute(&format!("LISTEN lockkeeper_{session}")).await?;
    }
    Ok(has_arrived.then_some(connection))
}
