//! Watches the Lease of an election while callers in this process wait for its leader to change.
//!
//! The watch wakes the waiters when the holder changes.
//!
//! The watch also notes each of the leader's renewals, without waking anybody. A candidate may take over once a whole
//! lease has passed since this process *saw* the last renewal. With a watch, the process sees each renewal at once. So
//! if the leader crashes, it is replaced one lease after its last renewal, although the candidates seldom send a
//! request.
//!
//! A watch is only an optimisation, and needs a permission that a Role may lack. While no watch is running, the Lease's
//! signal channel is marked as not *live*, which makes the waiters poll.

use std::time::Duration;

use futures_util::StreamExt;
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

use super::LeaseClient;
use super::api::{MAX_REPLY_BYTES, WATCH_DURATION};
use super::lease::LeaseObject;
use super::observations::LeaseSource;
use crate::base::lease::DEFAULT_LEASE;
use crate::base::timeouts::Backoff;
use crate::engine::{Channel, StepError};

impl LeaseClient {
    /// Starts one watch after another, until the task is aborted.
    pub(super) async fn keep_watching(&self, channel: &Channel, response_timeout: Duration) {
        let mut after_failure = Backoff::new();
        let mut after_denial = Backoff::after_denial();

        loop {
            let began = Instant::now();

            // The server ends each watch after `WATCH_DURATION`. If it does not, the connection has fallen silent.
            let watching = self.watch(channel, response_timeout);
            let ended = timeout(WATCH_DURATION + response_timeout, watching).await;
            if began.elapsed() >= WATCH_DURATION / 2 {
                // The watch has lasted long, so its end is no failure, and the channel stays live. The next watch
                // starts at once with the current state, so the waiters miss nothing.
                after_failure.reset();
                continue;
            }

            channel.set_live(false);
            let backoff = match ended {
                // The server has refused the watch, as for a missing permission. Such pauses are longer.
                Ok(Err(error)) if !error.is_transient() => &mut after_denial,
                _ => &mut after_failure,
            };
            sleep(backoff.next()).await;
        }
    }

    /// Applies the events of one watch. Returns when the watch ends, or when an event is not a change of the Lease.
    ///
    /// `channel` is the Lease's signal channel, and has the Lease's name. `response_timeout` applies to the request
    /// that starts the watch.
    async fn watch(&self, channel: &Channel, response_timeout: Duration) -> Result<(), StepError> {
        let name = &**channel.name();

        // On a slow server, `in_background` lets the timeout grow, up to a third of the lease that it is given. A
        // watch serves all waiters, and so has no lease of its own. The default lease supplies that cap instead.
        let options = self.api.in_background(response_timeout, DEFAULT_LEASE);
        let mut chunks = self.api.watch(name, options).await?;
        channel.set_live(true);

        // Each event is one line of JSON, which may arrive in several chunks.
        let mut buffer = Vec::new();
        while buffer.len() <= MAX_REPLY_BYTES
            && let Some(chunk) = chunks.next().await
        {
            buffer.extend(chunk);
            while let Some(end) = buffer.iter().position(|byte| *byte == b'\n') {
                let mut event: Value = serde_json::from_slice(&buffer[..end]).unwrap_or_default();
                buffer.drain(..=end);

                let object = event.get_mut("object").map(Value::take).unwrap_or_default();
                match (event["type"].as_str(), LeaseObject::parse(object, name)) {
                    (Some("ADDED" | "MODIFIED"), Ok(lease)) => drop(self.observe(name, lease, LeaseSource::WatchEvent)),
                    (Some("DELETED"), _) => channel.signal(),
                    _ => return Ok(()),
                }
            }
        }
        Ok(())
    }
}
