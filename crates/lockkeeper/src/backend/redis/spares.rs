//! Further connections for writes that replicas must confirm, while callers would otherwise queue behind a `WAIT`.
//!
//! A spare is opened in the background, so no caller waits for it. It closes once it has been unused for a while.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::connection::Connection;
use super::reconnecting::ReconnectingConnection;
use crate::base::lock;
use crate::base::task::spawn;

/// The most spares of one master, on all runtimes together.
const MAX_SPARES: usize = 3;

/// A spare is opened once so many batches have been delayed on the last connection.
///
/// A few overlapping calls are not worth a handshake. Nor does a silent server get one, because it confirms no batch.
const DELAYS_PER_SPARE: u64 = 16;

const CLOSE_UNUSED_AFTER: Duration = Duration::from_secs(10);

/// The spare connections to one master.
#[derive(Default)]
pub(super) struct Spares(Mutex<SpareList>);

#[derive(Default)]
struct SpareList {
    /// Each is owned by the task that closes it, which ends with its runtime.
    spares: Vec<Weak<Spare>>,
    /// The connection whose delays are being counted, and their number at the start.
    counting: Option<(u64, u64)>,
}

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

        let mut list = lock(&self.0);
        let mut chosen = None;
        let spares = list.spares.iter().filter_map(Weak::upgrade);
        for spare in spares.filter(|spare| spare.reconnecting.runtime.id() == first.runtime.id()) {
            // It is still connecting, or has broken. Until it has closed, no other is opened.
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

        list.grow_if_delayed(&last, &first);
        chosen.map_or(first, Spare::checkout)
    }
}

impl SpareList {
    fn grow_if_delayed(&mut self, last: &Connection, first: &ReconnectingConnection) {
        self.spares.retain(|spare| spare.strong_count() > 0);
        let delayed = last.delayed_batches();
        self.counting.take_if(|(id, _)| *id != last.id);
        let (_, at_start) = *self.counting.get_or_insert((last.id, delayed));
        if self.spares.len() >= MAX_SPARES || delayed < at_start + DELAYS_PER_SPARE {
            return;
        }

        let spare = Arc::new(Spare {
            reconnecting: ReconnectingConnection::new(&first.server, first.runtime.clone()),
            was_used: AtomicBool::new(false),
        });
        self.spares.push(Arc::downgrade(&spare));
        self.counting = None;
        spawn(&first.runtime, spare.live());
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
