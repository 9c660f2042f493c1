//! Further connections for writes that replicas must confirm, while callers would otherwise queue behind a `WAIT`.
//!
//! A spare is opened in the background, so no caller waits for it. It closes once it has been unused for a while.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::reconnecting::ReconnectingConnection;
use crate::base::lock;
use crate::base::task::spawn;

/// The most spares of one master, on all runtimes together.
const MAX_SPARES: usize = 3;

/// A spare is opened once this number of batches have been delayed on the last connection.
///
/// A few overlapping calls are not worth a handshake. Nor does a silent server get one, because it confirms no batch.
const DELAYS_PER_SPARE: u64 = 16;

const CLOSE_UNUSED_AFTER: Duration = Duration::from_secs(10);

/// The spare connections to one master.
///
/// Each is owned by the task that closes it, which ends with its runtime.
#[derive(Default)]
pub(super) struct Spares(Mutex<Vec<Weak<Spare>>>);

struct Spare {
    reconnecting: Arc<ReconnectingConnection>,
    was_used: AtomicBool,
}

impl Spares {
    /// Chooses between `first` and the spares of its runtime: a free one, or else the one that will be free first.
    pub(super) fn choose(&self, first: Arc<ReconnectingConnection>) -> Arc<ReconnectingConnection> {
        let Some(mut last) = first.current() else { return first };
        let Some(mut earliest) = last.batch_in_flight() else {
            return first;
        };

        let mut all = lock(&self.0);
        let mut chosen = None;
        let spares = all.iter().filter_map(Weak::upgrade);
        for spare in spares.filter(|spare| spare.reconnecting.runtime.id() == first.runtime.id()) {
            // The spare is still connecting, or has broken. Until it has closed, no other spare is opened.
            let Some(connection) = spare.reconnecting.current() else {
                return chosen.map_or(first, Spare::checkout);
            };
            let Some(sent) = connection.batch_in_flight() else {
                return spare.checkout();
            };

            last = connection;
            if sent < earliest {
                earliest = sent;
                chosen = Some(spare);
            }
        }

        all.retain(|spare| spare.strong_count() > 0);
        if all.len() < MAX_SPARES && last.take_delays(DELAYS_PER_SPARE) {
            let spare = Arc::new(Spare {
                reconnecting: ReconnectingConnection::new(&first.server, first.runtime.clone()),
                was_used: AtomicBool::new(false),
            });
            all.push(Arc::downgrade(&spare));
            spawn(&first.runtime, spare.live());
        }
        chosen.map_or(first, Spare::checkout)
    }
}

impl Spare {
    fn checkout(self: Arc<Self>) -> Arc<ReconnectingConnection> {
        self.was_used.store(true, Ordering::Relaxed);
        Arc::clone(&self.reconnecting)
    }

    async fn live(self: Arc<Self>) {
        let until = Instant::now() + self.reconnecting.server.config.options.round_trip_timeout();
        drop(self.reconnecting.connection(until).await);
        loop {
            sleep(CLOSE_UNUSED_AFTER).await;
            if !self.was_used.swap(false, Ordering::Relaxed) {
                return;
            }
        }
    }
}
