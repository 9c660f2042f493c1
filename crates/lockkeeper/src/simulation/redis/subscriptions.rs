//! Simulates a keeper's pub/sub subscriptions on one Redis server.
//!
//! Each channel has a task that subscribes over the simulated network, and subscribes again whenever the connection
//! breaks. The task also marks the channel as live or not, which tells waiters whether signals can arrive.

use std::mem::DropGuard;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::ModelOptions;
use super::server::ModelServer;
use crate::backend::recipes::message::Message;
use crate::base::timeouts::PING_INTERVAL;
use crate::engine::{Channel, Notice, SignalTable};
use crate::simulation::network::{Call, CallKind, Link, pause};

/// The pause after a subscription has failed.
const RESUBSCRIBE_PAUSE: Duration = Duration::from_millis(100);

/// One subscription on one connection.
pub(super) struct Subscriber {
    link: Link,
    channel: Arc<Channel>,
    /// Set when the client abandons the connection. A subscribe request that is still on its way then has no effect.
    is_ended: AtomicBool,
    closed_by_server: Notify,
}

impl Subscriber {
    /// The channel's name and the number of the link.
    pub(super) fn key(&self) -> (Arc<str>, usize) {
        (Arc::clone(self.channel.name()), self.link.number())
    }

    pub(super) fn send(&self, node: usize, message: Message) {
        let call = Call {
            detail: match &message {
                Message::Number(number) => number.to_string(),
                Message::OutsideTurn => "outside turn".to_owned(),
                Message::Unknown => "unknown".to_owned(),
                Message::Handoff(Notice::Granted(..)) => "granted".to_owned(),
                Message::Handoff(Notice::RetryAfter(_)) => "retry-after".to_owned(),
            },
            ..self.call(CallKind::Signal, node)
        };

        let channel = Arc::clone(&self.channel);
        self.link.signal(call, move || message.clone().deliver_to(&channel));
    }

    pub(super) fn disconnect(&self) {
        self.closed_by_server.notify_one();
    }

    fn call(&self, kind: CallKind, node: usize) -> Call {
        Call {
            names: vec![self.channel.name().to_string()],
            ..Call::new(kind, node)
        }
    }
}

/// What all subscriptions of a keeper on one server share.
struct Listener {
    link: Link,
    server: ModelServer,
    options: ModelOptions,
}

/// Creates the table of a keeper's channels. Each channel in the table gets a task that keeps it subscribed.
pub(super) fn table(link: &Link, server: &ModelServer, options: ModelOptions, runtime: &Handle) -> Arc<SignalTable> {
    let listener = Arc::new(Listener {
        link: link.clone(),
        server: server.clone(),
        options,
    });
    SignalTable::with_tasks(runtime, move |channel| Arc::clone(&listener).listen(channel).boxed())
}

impl Listener {
    async fn listen(self: Arc<Self>, channel: Arc<Channel>) {
        while !self.link.is_crashed() {
            let subscriber = Arc::new(Subscriber {
                link: self.link.clone(),
                channel: Arc::clone(&channel),
                is_ended: AtomicBool::new(false),
                closed_by_server: Notify::new(),
            });

            let ending = DropGuard::new((), |()| self.end(&subscriber));
            let was_live = tokio::select! {
                biased;
                () = self.link.crashed() => false,
                was_live = self.stay_subscribed(&subscriber) => was_live,
            };
            drop(ending);

            channel.set_live(false);
            if !was_live {
                sleep(RESUBSCRIBE_PAUSE).await;
            }
        }
    }

    /// Subscribes, and waits until the connection breaks. Returns whether the subscription was confirmed.
    async fn stay_subscribed(&self, subscriber: &Arc<Subscriber>) -> bool {
        let server = self.server.clone();
        let wanted = Arc::clone(subscriber);
        let call = subscriber.call(CallKind::Subscribe, server.node());
        let confirmed = self.link.call(call, self.options.response_timeout, move || {
            if !wanted.is_ended.load(Ordering::Relaxed) {
                server.subscribe(Arc::clone(&wanted));
            }
            Ok(())
        });
        if confirmed.await.is_err() {
            return false;
        }

        subscriber.channel.set_live(true);
        tokio::select! {
            biased;
            () = subscriber.closed_by_server.notified() => true,
            () = self.falls_silent() => true,
        }
    }

    /// Waits until the server is stopped, or has been unreachable for `PING_INTERVAL`.
    async fn falls_silent(&self) {
        let node = self.server.node();
        loop {
            self.link.disconnected(node).await;
            if self.link.network().is_stopped(node) || timeout(PING_INTERVAL, self.link.connected(node)).await.is_err()
            {
                return;
            }
        }
    }

    /// Unsubscribes. The server drops the subscriber only when the process can reach it again, or when either is down.
    fn end(&self, subscriber: &Arc<Subscriber>) {
        subscriber.is_ended.store(true, Ordering::Relaxed);

        let server = self.server.clone();
        let subscriber = Arc::clone(subscriber);
        self.link.network().spawn(async move {
            let link = &subscriber.link;
            let node = server.node();
            if !link.network().is_stopped(node) {
                tokio::select! {
                    biased;
                    () = link.crashed() => {}
                    () = link.connected(node) => {}
                }
            }

            pause(link.latency()).await;
            server.unsubscribe(&subscriber);
        });
    }
}
