//! Listens to all sentinels, and finds out what is behind what they tell. All of it runs on the keeper's runtime.

use std::sync::Arc;
use std::time::Duration;

use redis::{PushInfo, PushKind, Value};
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep, timeout};

use super::{Address, Sentinels};
use crate::base::backoff::Backoff;
use crate::engine::redis::config::RedisConfig;
use crate::engine::redis::reply::text;

/// What a sentinel publishes when the master has moved.
const SWITCH: &str = "+switch-master";

/// How often a majority is asked about a switch that a single sentinel told of.
const ROUNDS: u32 = 30;

/// Starts one listener for each sentinel, and one who asks around when one of them heard something.
pub(in crate::engine::redis) fn start(sentinels: &Arc<Sentinels>, keeper: &Handle) {
    for sentinel in &sentinels.reached {
        drop(keeper.spawn(listen(Arc::clone(sentinels), sentinel.clone())));
    }
    drop(keeper.spawn(find_out(Arc::clone(sentinels))));
}

/// Only a majority is believed: a minority may be cut off from the rest, and fooled.
async fn find_out(sentinels: Arc<Sentinels>) {
    loop {
        sentinels.suspicion.notified().await;
        let mut backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(500));
        for _ in 0..ROUNDS {
            if let Err(error) = sentinels.endpoint().await {
                tracing::debug!(?error, "no majority of the sentinels");
            }
            if !sentinels.is_announced() {
                break;
            }
            sleep(backoff.next()).await;
        }
    }
}

async fn listen(sentinels: Arc<Sentinels>, sentinel: RedisConfig) {
    let mut backoff = Backoff::reconnecting();
    loop {
        if hear(&sentinels, &sentinel, &mut backoff).await.is_none() {
            tracing::debug!(sentinel = %sentinel.server(), "a sentinel cannot be heard");
        }
        sleep(backoff.next()).await;
    }
}

/// Subscribes, and stays until the connection is over; `None` if it could not be made.
async fn hear(sentinels: &Arc<Sentinels>, sentinel: &RedisConfig, backoff: &mut Backoff) -> Option<()> {
    let over = Arc::new(Notify::new());
    let ended = Arc::clone(&over);
    let hearing = Arc::downgrade(sentinels);
    let config = sentinel.connection_config().set_push_sender(move |push: PushInfo| {
        match push.kind {
            PushKind::Message => {
                if let Some(sentinels) = hearing.upgrade()
                    && let Some(address) = switched_to(&push.data, &sentinels.sentinels.master)
                {
                    sentinels.announce(address);
                }
            }
            PushKind::Disconnection => ended.notify_one(),
            _ => {}
        }
        Ok::<(), ()>(())
    });
    let limit = sentinels.patience();
    let subscribing = async {
        let mut connection = sentinels.connect(sentinel, config).await.ok()?;
        let mut command = redis::cmd("SUBSCRIBE");
        command.arg(SWITCH);
        match connection.send_packed_command(&command).await.ok()? {
            Value::ServerError(_) => None,
            _ => Some(connection),
        }
    };
    let mut connection = timeout(limit, subscribing).await.ok().flatten()?;
    backoff.reset();
    // What was told before is not told again.
    sentinels.suspicion.notify_one();
    let period = sentinels.config.heartbeat;
    let mut beat = interval_at(Instant::now() + period, period);
    beat.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            () = over.notified() => return Some(()),
            _ = beat.tick() => {
                let ping = redis::cmd("PING");
                let reply = timeout(limit, connection.send_packed_command(&ping)).await;
                if !matches!(reply, Ok(Ok(_))) {
                    return Some(());
                }
            }
        }
    }
}

/// Where the master has moved to, if the message is about this one: name, old host and port, new host and port.
fn switched_to(data: &[Value], master: &str) -> Option<Address> {
    let words: Vec<&str> = text(data.get(1)?)?.split(' ').collect();
    match words.as_slice() {
        [name, _, _, host, port] if *name == master => Some(((*host).to_owned(), port.parse().ok()?)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_switches_of_this_master_count() {
        let told = |message: &str| {
            let bulk = |text: &str| Value::BulkString(text.as_bytes().to_vec());
            switched_to(&[bulk(SWITCH), bulk(message)], "mine")
        };
        assert_eq!(
            told("mine 10.0.0.1 6379 10.0.0.2 6380"),
            Some(("10.0.0.2".to_owned(), 6380))
        );
        assert_eq!(told("other 10.0.0.1 6379 10.0.0.2 6380"), None);
        assert_eq!(told("mine 10.0.0.1 6379 10.0.0.2"), None);
        assert_eq!(told("mine 10.0.0.1 6379 10.0.0.2 port"), None);
    }
}
