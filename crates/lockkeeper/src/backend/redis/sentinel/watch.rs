//! Learns of a failover as soon as a sentinel announces it.
//!
//! Without this, the client would keep using the old master until a request fails there. So it subscribes to the
//! announcements of every sentinel.
//!
//! One sentinel may be wrong, so an announcement alone does not switch the client to a new master. It only triggers a
//! *lookup*: the client asks all sentinels for the master's address, and adopts the one that a majority reports.

use std::sync::Arc;

use redis::aio::MultiplexedConnection;
use redis::{PushInfo, PushKind, Value, cmd};
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::{DriverConnection, GET_MASTER, HostAndPort, RedisConfig, SentinelQuorum, Sentinels, connect};
use crate::backend::redis::reply::text;
use crate::base::lock;
use crate::base::task::spawn;
use crate::base::timeouts::Backoff;
use crate::base::timeouts::PING_INTERVAL;
use crate::connect::timeout_unless_resolving;

/// The channel on which a sentinel announces a failover.
const FAILOVER_CHANNEL: &str = "+switch-master";

/// The most lookups that one announcement triggers.
const MAX_LOOKUPS: u32 = 30;

/// A connection that receives a sentinel's announcements.
struct SentinelSubscription {
    driver: DriverConnection,
    disconnected: Arc<Notify>,
}

impl Sentinels {
    /// Starts one subscriber for each sentinel, and one task that verifies their announcements.
    pub(crate) fn watch(self: &Arc<Self>, keeper: &Handle) {
        for sentinel in &self.members {
            spawn(keeper, Arc::clone(self).stay_subscribed(sentinel.clone()));
        }
        spawn(keeper, Arc::clone(self).verify_announcements());
    }

    /// Looks up the master after each announcement, until the client uses the announced address.
    ///
    /// One lookup may not be enough, because the other sentinels can learn of a failover later than the one that
    /// announces it. But they may also never agree, if that sentinel is cut off and wrong. So the lookups stop after
    /// `MAX_LOOKUPS`.
    async fn verify_announcements(self: Arc<Self>) {
        loop {
            self.recheck.notified().await;

            let mut backoff = Backoff::new();
            for _ in 0..MAX_LOOKUPS {
                // `endpoint` performs the lookup. Its result is not needed here, because it switches the client to the
                // majority's master by itself.
                if let Err(error) = self.endpoint().await {
                    tracing::debug!(?error, "no majority of the sentinels");
                }
                if !self.has_unverified_announcement() {
                    break;
                }
                sleep(backoff.next()).await;
            }
        }
    }

    /// Whether a sentinel has announced a master that the client does not use yet.
    ///
    /// If the client does use the announced master, a majority has confirmed it, and the announcement is forgotten.
    fn has_unverified_announcement(&self) -> bool {
        let state = &mut *lock(&self.state);
        if let Some((current, _)) = &state.master {
            state.announced.take_if(|announced| announced == current);
        }
        state.announced.is_some()
    }

    /// Keeps a subscription to one sentinel, and subscribes again with a backoff whenever it fails or ends.
    async fn stay_subscribed(self: Arc<Self>, sentinel: RedisConfig) {
        let mut backoff = Backoff::new();
        loop {
            let mut next = self.subscribe(&sentinel).await;
            if next.is_none() {
                tracing::debug!(sentinel = %sentinel.server(), "cannot subscribe to a sentinel");
            }

            while let Some(subscription) = next {
                backoff.reset();
                next = self.follow(&sentinel, subscription).await;
            }
            sleep(backoff.next()).await;
        }
    }

    /// Opens a connection that notes the announcements of one sentinel.
    async fn subscribe(self: &Arc<Self>, sentinel: &RedisConfig) -> Option<SentinelSubscription> {
        let disconnected = Arc::new(Notify::new());
        let sentinels = Arc::downgrade(self);
        let on_disconnect = Arc::clone(&disconnected);
        let on_push = move |push: PushInfo| match (push.kind, sentinels.upgrade()) {
            (PushKind::Message, Some(sentinels)) => {
                if let Some(address) = switched_to(&push.data, &sentinels.group.master) {
                    lock(&sentinels.state).announced = Some(address);
                    sentinels.recheck.notify_one();
                }
            }
            (PushKind::Disconnection, _) => on_disconnect.notify_one(),
            _ => {}
        };

        let command = cmd("SUBSCRIBE").arg(FAILOVER_CHANNEL).clone();
        let subscribing = async {
            let mut driver = connect(sentinel, &self.config, None, Box::new(on_push)).await.ok()?;
            if self.has_one_address() {
                let lookup = self.command(GET_MASTER);
                self.ask_unless_stale(&mut driver.multiplexed, &lookup).await.ok()?;
            }

            let reply = driver.multiplexed.send_packed_command(&command).await.ok()?;
            (!matches!(reply, Value::ServerError(_))).then_some(driver)
        };
        let subscribed = timeout_unless_resolving(self.query_timeout(), || sentinel.server(), subscribing).await;
        let driver = subscribed.ok()??;
        Some(SentinelSubscription { driver, disconnected })
    }

    /// Lets the lookups use a subscription's connection until it breaks, or returns a better subscription.
    async fn follow(
        self: &Arc<Self>,
        sentinel: &RedisConfig,
        subscription: SentinelSubscription,
    ) -> Option<SentinelSubscription> {
        let SentinelSubscription { driver, disconnected } = subscription;
        let mut connection = driver.multiplexed.clone();
        lock(&self.subscriptions).insert(sentinel.server(), driver);

        // A failover may have been announced before the subscription took effect, so look up the master again.
        self.recheck.notify_one();

        // A connection can also die silently, as when a firewall drops it. So ping the sentinel regularly, and treat a
        // missing reply like a reported disconnection.
        while timeout(PING_INTERVAL, disconnected.notified()).await.is_err() {
            let reply = timeout(self.query_timeout(), connection.send_packed_command(&cmd("PING"))).await;
            if !matches!(reply, Ok(Ok(_))) {
                break;
            }

            if self.may_be_stale(&mut connection).await
                && let Some(mut other) = self.subscribe(sentinel).await
                && self.check_quorum(&mut other.driver.multiplexed).await == SentinelQuorum::Reached
            {
                return Some(other);
            }
        }

        lock(&self.subscriptions).remove(&sentinel.server());
        None
    }

    /// Whether the URL's only sentinel reports a master that fails, and is cut off from the other sentinels.
    ///
    /// That sentinel may have missed a failover, and no other outvotes it. But its address may lead to several, as a
    /// Kubernetes Service does, so a new connection can reach one that knows the new master.
    ///
    /// A failing master alone is no reason to leave. The new connection could lead to a stale sentinel, and the
    /// handshakes of a fleet could keep the sentinels from failing over.
    async fn may_be_stale(&self, connection: &mut MultiplexedConnection) -> bool {
        self.has_one_address()
            && self.last_endpoint().is_some_and(|master| master.is_failing())
            && self.check_quorum(connection).await == SentinelQuorum::Missing
    }
}

/// Parses an announcement, and returns the new address if it is about the master with the name `master`.
///
/// `data` has the channel and then the message, `<name> <old host> <old port> <new host> <new port>`.
fn switched_to(data: &[Value], master: &str) -> Option<HostAndPort> {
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
    fn only_failovers_of_this_master_count() {
        let parse = |message: &str| {
            let bulk = |text: &str| Value::BulkString(text.as_bytes().to_vec());
            switched_to(&[bulk(FAILOVER_CHANNEL), bulk(message)], "mine")
        };
        assert_eq!(
            parse("mine 10.0.0.1 6379 10.0.0.2 6380"),
            Some(("10.0.0.2".to_owned(), 6380))
        );
        assert_eq!(parse("other 10.0.0.1 6379 10.0.0.2 6380"), None);
        assert_eq!(parse("mine 10.0.0.1 6379 10.0.0.2"), None);
        assert_eq!(parse("mine 10.0.0.1 6379 10.0.0.2 port"), None);
    }
}
