//! Delivers signals from an engine to the waiters of this process.
//!
//! A waiter subscribes to a [`Topic`], such as the releases of one lock, and gets a [`Subscription`]. All subscriptions
//! to one topic share a [`Channel`]. The engine's [`SignalTable`] keeps these channels, and tells the engine when to
//! subscribe or unsubscribe on the server.
//!
//! A channel counts its signals, and a waiter sleeps until that count changes. There are three kinds of signal:
//!
//! - A *message* is something published on the topic, usually a number. A release publishes 0.
//! - A [`Notice`] is about a remote hand-off. The channel stores it until the dispatcher reads it.
//! - A *change of liveness* says that the subscription has started or stopped working, so the waiter may have missed a
//!   message.

use std::collections::VecDeque;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::sync::Notify;

use crate::base::lock;
use crate::base::owner::Owner;
use crate::base::random::HashMap;
use crate::base::task::notified_until;

/// The signals that this process has received on one topic, as a rising count.
///
/// A waiter reads [`count`](Self::count) *before* it sends an attempt. After a busy reply, it sleeps only while the
/// count is unchanged.
///
/// The order matters, because replies and signals use different connections. The holder may release just after the
/// server has sent the busy reply, and that signal may arrive first. A waiter that read the count only after the reply
/// would sleep although the lock is free.
#[derive(Debug, Default)]
pub(crate) struct Channel {
    name: Arc<str>,
    /// The number of signals of all kinds.
    count: AtomicU64,
    /// The last message, if it was a number.
    last: Mutex<Option<i64>>,
    messages: AtomicU64,
    /// The number of messages that were 0.
    zeros: AtomicU64,
    /// The number of signals for [`Audience::Queue`].
    for_queue: AtomicU64,
    notices: Mutex<VecDeque<Notice>>,
    live: AtomicBool,
    changed: Notify,
}

/// A snapshot of a channel's signal count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Seen {
    count: u64,
    audience: Audience,
}

/// Which signals wake a waiter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Audience {
    All,
    /// A waiter with a queue entry sleeps through the start of a yield, which is for clients outside the queue.
    Queue,
}

/// How many unread notices a channel keeps. The oldest is dropped first.
const MAX_UNREAD_NOTICES: usize = 8;

const RELEASE_MESSAGE: i64 = 0;

impl Channel {
    fn new(name: &Arc<str>) -> Self {
        Self {
            name: Arc::clone(name),
            ..Self::default()
        }
    }

    pub(crate) fn name(&self) -> &Arc<str> {
        &self.name
    }

    pub(crate) fn count(&self) -> u64 {
        self.count.load(Ordering::Acquire)
    }

    /// Takes a snapshot of the signal count, to wait for a change.
    pub(crate) fn seen(&self, audience: Audience) -> Seen {
        let counter = match audience {
            Audience::All => &self.count,
            Audience::Queue => &self.for_queue,
        };
        Seen {
            count: counter.load(Ordering::Acquire),
            audience,
        }
    }

    /// Whether waiters can rely on the subscription: it is confirmed, and its connection responded recently.
    pub(crate) fn is_live(&self) -> bool {
        self.live.load(Ordering::Acquire)
    }

    /// Marks the subscription as live or not. Any change wakes the waiters, so that they retry.
    pub(crate) fn set_live(&self, live: bool) {
        if self.live.swap(live, Ordering::AcqRel) != live {
            self.signal();
        }
    }

    pub(crate) fn last_message(&self) -> Option<i64> {
        *lock(&self.last)
    }

    /// Counts messages. Unlike [`count`](Self::count), it excludes notices and changes of liveness.
    pub(crate) fn messages(&self) -> u64 {
        self.messages.load(Ordering::Acquire)
    }

    /// Counts the messages that were 0.
    ///
    /// A latch publishes 0 when it opens, and 1 when it is set again. Both may arrive before a waiter wakes up, and the
    /// channel keeps only the last message. The waiter then learns of the opening from this count.
    pub(crate) fn zeros(&self) -> u64 {
        self.zeros.load(Ordering::Acquire)
    }

    /// Notes a message and wakes all waiters. `None` is a message that is not a number.
    pub(crate) fn message(&self, message: Option<i64>) {
        self.note_message(message);
        self.signal();
    }

    /// Notes the message that a release publishes.
    pub(crate) fn released(&self) {
        self.message(Some(RELEASE_MESSAGE));
    }

    fn note_message(&self, message: Option<i64>) {
        if message == Some(0) {
            self.zeros.fetch_add(1, Ordering::AcqRel);
        }
        *lock(&self.last) = message;
        self.messages.fetch_add(1, Ordering::AcqRel);
    }

    /// Notes the start of a yield. It wakes only the waiters without a queue entry, for which the lock was left free.
    pub(crate) fn outside_turn(&self) {
        self.note_message(Some(RELEASE_MESSAGE));
        self.count.fetch_add(1, Ordering::AcqRel);
        self.changed.notify_waiters();
    }

    /// Stores a notice for the dispatcher and wakes it.
    pub(crate) fn notify(&self, notice: Notice) {
        let mut notices = lock(&self.notices);
        if notices.len() == MAX_UNREAD_NOTICES {
            notices.pop_front();
        }
        notices.push_back(notice);
        drop(notices);
        self.signal();
    }

    /// Takes the oldest unread notice.
    pub(crate) fn next_notice(&self) -> Option<Notice> {
        lock(&self.notices).pop_front()
    }

    /// Wakes all waiters, so that they retry.
    pub(crate) fn signal(&self) {
        self.for_queue.fetch_add(1, Ordering::AcqRel);
        self.count.fetch_add(1, Ordering::AcqRel);
        self.changed.notify_waiters();
    }

    /// Waits until the count differs from `seen`.
    pub(crate) async fn changed(&self, seen: u64) {
        notified_until(&self.changed, || self.count() != seen).await;
    }

    /// Waits for a signal that is newer than the snapshot.
    pub(crate) async fn signalled(&self, seen: Seen) {
        notified_until(&self.changed, || !self.is_unchanged(seen)).await;
    }

    /// Brings a snapshot up to date, and returns the number of signals that it had missed.
    pub(crate) fn catch_up(&self, seen: &mut Seen) -> u64 {
        let old = std::mem::replace(seen, self.seen(seen.audience));
        seen.count.saturating_sub(old.count)
    }

    pub(crate) fn is_unchanged(&self, seen: Seen) -> bool {
        self.seen(seen.audience) == seen
    }

    pub(crate) async fn becomes_live(&self) {
        notified_until(&self.changed, || self.is_live()).await;
    }
}

/// An event of an object that a process can subscribe to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Topic {
    /// The object was released or otherwise changed.
    ///
    /// Some objects wake each waiter separately, as a fair mutex does. `waiter` is then the owner id of that waiter.
    Change { waiter: Option<Owner> },
    /// A remote hand-off to a waiter of this process, whose id is `process`. The signals are [`Notice`]s.
    Handoff { process: Arc<str> },
}

impl Topic {
    /// A change of the whole object.
    pub(crate) const CHANGE: Self = Self::Change { waiter: None };
}

/// A message about a remote hand-off, for a waiter that has an entry in the server's queue.
///
/// A lost notice does no harm, because the waiter's next request gets the same information.
#[derive(Clone, Debug)]
#[cfg_attr(test, derive(PartialEq))]
pub(crate) enum Notice {
    /// The lock was handed off to this owner.
    Granted(Owner, RemoteGrant),
    /// The receiver should retry after this time, because the lock may then become free without a signal.
    ///
    /// For example, the lock was handed off to another process with a provisional lease of this length. If that process
    /// is frozen, that lease simply expires, which publishes nothing.
    RetryAfter(Duration),
}

/// The grant of a remote hand-off. The store made it during another client's release, with a short provisional lease.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RemoteGrant {
    pub(crate) first_token: u64,
    /// How many consecutive fencing tokens were reserved, from `first_token` on.
    pub(crate) block: u32,
    /// The length of the provisional lease.
    pub(crate) life: Duration,
    /// When the provisional lease ends, by the store's clock (in milliseconds on Redis). Only `outlasts` interprets it.
    pub(crate) ends: u64,
    /// Computes how long the grant lasts after the given server time, at which the waiter last found the lock busy
    /// (`service/attempt/handoff.rs`).
    ///
    /// The function returns `None` if the grant looks stale or forged. A request must then confirm it.
    pub(crate) outlasts: fn(&Self, u64) -> Option<Duration>,
}

/// The channels in use, with their numbers of subscriptions.
///
/// The table calls the engine's callback, `listener`, when the engine must subscribe or unsubscribe.
pub(crate) struct SignalTable {
    channels: Mutex<HashMap<Arc<str>, InUse>>,
    listener: Box<dyn Fn(SignalChange) + Send + Sync>,
}

/// A channel with the number of its subscriptions.
type InUse = (Arc<Channel>, usize);

/// A channel got its first subscription or lost its last.
///
/// The table reports these changes while it is locked, so the listener gets them in the order in which they happened.
#[derive(Debug)]
pub(crate) enum SignalChange {
    First(Arc<Channel>),
    Last(Arc<Channel>),
}

impl SignalTable {
    pub(crate) fn new(listener: impl Fn(SignalChange) + Send + Sync + 'static) -> Self {
        Self {
            channels: Mutex::default(),
            listener: Box::new(listener),
        }
    }

    /// A table that runs one task for each channel in use, and aborts it when the channel's last subscription is
    /// dropped. `keeper` is the runtime of the keeper's thread, on which the tasks run.
    pub(crate) fn with_tasks(
        keeper: &Handle,
        task: impl Fn(Arc<Channel>) -> BoxFuture<'static, ()> + Send + Sync + 'static,
    ) -> Arc<Self> {
        let keeper = keeper.clone();
        let tasks = Mutex::new(HashMap::default());

        Arc::new(Self::new(move |change| {
            let mut tasks = lock(&tasks);
            let unused = match change {
                SignalChange::First(channel) => tasks.insert(Arc::clone(channel.name()), keeper.spawn(task(channel))),
                SignalChange::Last(channel) => tasks.remove(channel.name()),
            };
            if let Some(task) = unused {
                task.abort();
            }
        }))
    }

    pub(crate) fn subscribe(self: &Arc<Self>, name: &str) -> Subscription {
        let name = &Arc::from(name);
        let mut channels = lock(&self.channels);
        let (channel, users) = channels
            .entry(Arc::clone(name))
            .or_insert_with(|| (Arc::new(Channel::new(name)), 0));
        *users += 1;

        let channel = Arc::clone(channel);
        if *users == 1 {
            (self.listener)(SignalChange::First(Arc::clone(&channel)));
        }

        Subscription {
            channel,
            table: Arc::clone(self),
        }
    }

    pub(crate) fn get(&self, name: &str) -> Option<Arc<Channel>> {
        lock(&self.channels).get(name).map(|(channel, _)| Arc::clone(channel))
    }

    /// Counts the subscriptions of a channel.
    pub(crate) fn listeners(&self, name: &str) -> u64 {
        lock(&self.channels).get(name).map_or(0, |(_, users)| *users as u64)
    }

    /// Wakes the subscribers of every channel.
    pub(crate) fn signal_all(&self) {
        let channels: Vec<_> = lock(&self.channels)
            .values()
            .map(|(channel, _)| Arc::clone(channel))
            .collect();
        for channel in &channels {
            channel.signal();
        }
    }

    fn unsubscribe(&self, name: &Arc<str>) {
        let mut channels = lock(&self.channels);
        if let Some((_, users)) = channels.get_mut(name) {
            *users -= 1;
            if *users == 0
                && let Some((channel, _)) = channels.remove(name)
            {
                (self.listener)(SignalChange::Last(channel));
            }
        }
    }
}

impl fmt::Debug for SignalTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SignalTable").finish_non_exhaustive()
    }
}

/// A subscription to a channel. Dropping the last one unsubscribes.
#[derive(Debug)]
pub(crate) struct Subscription {
    channel: Arc<Channel>,
    table: Arc<SignalTable>,
}

impl Subscription {
    pub(crate) fn channel(&self) -> &Arc<Channel> {
        &self.channel
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.table.unsubscribe(self.channel.name());
    }
}
