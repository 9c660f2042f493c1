//! Finds the free ones among many mutexes, for all callers of a keeper that wait for the same names.
//!
//! One background task reads all names in random order, subscribes to them, and reads them again. From then on it
//! reads a name only after its signal, or when its holder may have expired. It stores nothing on the server.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use tokio::sync::{Notify, oneshot, watch};

use super::{GuardResult, SetTimeout};
use crate::base::clock::{AtomicMoment, Moment};
use crate::base::name::Name;
use crate::base::random::HashMap;
use crate::base::task::join_all;
use crate::engine::{ConnectionKind, Layout, StepError, Subscription, Topic};
use crate::error::Error;
use crate::service::attempt::Request;
use crate::service::wait_queue::WaitQueue;
use crate::service::waiting::{confirmation, recheck_after};
use crate::service::{Core, OnDrop, lock};

/// The pause between two rounds of the timer, for each name. So it reads at most 200 names a second.
const TIMER_PAUSE_PER_NAME: Duration = Duration::from_millis(5);

/// The most subscriptions that await their confirmation.
const SUBSCRIPTION_BATCH: usize = 500;

/// The layout and the sorted names of the mutexes.
type SearchKey = (Layout, Arc<[Name]>);

/// The running searches of a keeper.
pub(in crate::service) type Searches = Mutex<HashMap<SearchKey, Weak<Search>>>;

/// The callers' share in a search. The task ends with the last one.
#[derive(Debug)]
pub(in crate::service) struct Search {
    key: SearchKey,
    offers: Arc<Offers>,
    _stop: oneshot::Sender<()>,
}

/// What the task shares with the callers.
#[derive(Debug)]
struct Offers {
    core: Arc<Core>,
    queues: Vec<Arc<WaitQueue>>,
    /// The indices of the queues that were found free, and that no caller has tried since.
    free: Mutex<BTreeSet<usize>>,
    added: Notify,
    /// How many callers wait for an offer.
    idle: watch::Sender<usize>,
    /// For each queue, when it was last found free or with a new holder.
    moved: Vec<AtomicMoment>,
    /// The errors of the names whose latest read has failed.
    unread: Mutex<BTreeMap<usize, StepError>>,
}

/// What the task knows of one name.
struct WatchedName {
    index: usize,
    subscription: Option<Subscription>,
    /// The signal count from before the last read.
    seen: u64,
    /// A number that changes with the holder, as of the last read.
    turn: Option<u64>,
    /// When the name is read again without a signal.
    due: Moment,
}

impl WatchedName {
    fn signals(&self) -> u64 {
        self.subscription.as_ref().map_or(0, |own| own.channel().count())
    }
}

impl Search {
    /// Joins the search for these names, or starts it.
    #[inline]
    pub(super) fn join(queues: &[Arc<WaitQueue>]) -> Arc<Self> {
        let core = &queues[0].core;
        let mut names = Vec::from_iter(queues.iter().map(|queue| queue.target.name.clone()));
        names.sort_unstable();
        let key = (queues[0].target.spec.layout, Arc::from(names));
        let mut searches = lock(&core.searches);
        let known = searches.entry(key.clone()).or_default();
        if let Some(search) = known.upgrade() {
            return search;
        }
        let mut queues = queues.to_vec();
        fastrand::shuffle(&mut queues);
        let offers = Arc::new(Offers {
            core: Arc::clone(core),
            moved: queues.iter().map(|_| AtomicMoment::default()).collect(),
            queues,
            free: Mutex::default(),
            added: Notify::new(),
            idle: watch::Sender::new(0),
            unread: Mutex::default(),
        });
        let (_stop, stopped) = oneshot::channel();
        let search = Arc::new(Self {
            key,
            offers: Arc::clone(&offers),
            _stop,
        });
        *known = Arc::downgrade(&search);
        drop(searches);
        core.executor.spawn(async move {
            tokio::select! {
                biased;
                _ = stopped => {}
                () = offers.search() => {}
            }
        });
        search
    }

    /// Tries the names that are found free, until one is granted. Each offer goes to one caller, unless that cancels.
    pub(super) async fn try_offers(&self, timeout: &SetTimeout<'_>, request: &Request) -> GuardResult {
        let offers = &self.offers;
        loop {
            let Some(index) = lock(&offers.free).pop_first() else {
                offers.idle.send_modify(|idle| *idle += 1);
                let _woken = OnDrop::new(|| offers.idle.send_modify(|idle| *idle -= 1));
                offers.added.notified().await;
                continue;
            };
            let cancelled = OnDrop::new(|| offers.add(index));
            let result = timeout.try_for(&offers.queues[index], request).await;
            cancelled.disarm();
            match result {
                // The race is lost, or there is an outage, which the caller's wait reports if it lasts.
                Err(error) if error.is_retryable() => {}
                result => return result,
            }
        }
    }

    /// A random queue that has moved after `since`, unless `own` has moved too.
    pub(super) fn faster_than(&self, own: &WaitQueue, since: Moment) -> Option<&Arc<WaitQueue>> {
        let all = self.offers.queues.iter().zip(&self.offers.moved);
        let moved = Vec::from_iter(all.filter_map(|(queue, moved)| (moved.get() > since).then_some(queue)));
        let has_own = moved.iter().any(|queue| queue.target.name == own.target.name);
        fastrand::choice(moved).filter(|_| !has_own)
    }

    /// Why some name is not known to be busy, if there is one.
    pub(super) fn failure(&self) -> Option<Error> {
        let unread = lock(&self.offers.unread);
        let (index, error) = unread.first_key_value()?;
        Some(
            error
                .clone()
                .into_error("acquiring", &self.offers.queues[*index].target),
        )
    }
}

impl Drop for Search {
    fn drop(&mut self) {
        let mut searches = lock(&self.offers.core.searches);
        // A new search may have taken the key.
        if searches.get(&self.key).is_some_and(|known| known.strong_count() == 0) {
            searches.remove(&self.key);
        }
    }
}

impl Offers {
    fn add(&self, index: usize) {
        lock(&self.free).insert(index);
        self.added.notify_one();
    }

    /// Keeps the offers current. It never returns.
    async fn search(&self) {
        let core = &*self.core;
        let mut names = Vec::from_iter((0..self.queues.len()).map(|index| WatchedName {
            index,
            subscription: None,
            seen: 0,
            turn: None,
            due: Moment::MAX,
        }));
        self.read(names.iter_mut().collect()).await;
        for batch in names.chunks_mut(SUBSCRIPTION_BATCH) {
            // The offers so far may serve all callers.
            let is_needed = |idle: &usize| *idle > lock(&self.free).len();
            drop(self.idle.subscribe().wait_for(is_needed).await);
            let confirmations = batch.iter_mut().map(|name| {
                let target = &self.queues[name.index].target;
                let subscription = name.subscription.insert(core.engine.subscribe(target, &Topic::CHANGE));
                confirmation(core, target, subscription.channel())
            });
            join_all(confirmations).await;
            self.read(batch.iter_mut().collect()).await;
        }
        let signals = names.iter().filter_map(|name| {
            let start = (Arc::clone(name.subscription.as_ref()?.channel()), name.seen);
            let signals = stream::unfold(start, |(channel, seen)| async move {
                channel.changed(seen).await;
                let seen = channel.count();
                Some(((), (channel, seen)))
            });
            Some(signals.boxed())
        });
        let mut signals = stream::select_all(signals).ready_chunks(names.len());
        let timer_pause = TIMER_PAUSE_PER_NAME * u32::try_from(names.len()).unwrap_or(u32::MAX);
        let mut next_round = core.now();
        loop {
            let due = names.iter().map(|name| name.due).fold(Moment::MAX, Ord::min);
            let due = due.max(next_round);
            core.timeout_at(due, signals.next()).await;
            let now = core.now();
            if now >= due {
                next_round = now.plus(timer_pause);
            }
            let is_stale = |name: &&mut WatchedName| name.signals() != name.seen || now >= due.max(name.due);
            let stale = names.iter_mut().filter(is_stale).collect();
            self.read(stale).await;
        }
    }

    /// Reads the names, and offers those that are free.
    async fn read(&self, mut names: Vec<&mut WatchedName>) {
        let (core, settings) = (&self.core, &self.core.settings);
        let mut wanted = Vec::new();
        for name in &mut names {
            name.seen = name.signals();
            wanted.push(self.queues[name.index].target.name.clone());
        }
        let mut peeks = core.engine.peek(ConnectionKind::Background, &wanted, settings.response_timeout);
        while let Some((position, found)) = peeks.next().await {
            let name = &mut *names[position];
            let now = core.clock_now();
            let (index, channel) = (name.index, name.subscription.as_ref().map(Subscription::channel));
            // No signal may follow if another process acquires a free name, or if the offer is not used.
            let mut pause = settings.recheck_unsubscribed;
            lock(&self.unread).remove(&index);
            match found {
                Ok(Some(found)) => {
                    lock(&self.free).remove(&index);
                    let turn = found.turn.or(channel.map(|channel| channel.messages()));
                    if std::mem::replace(&mut name.turn, turn).is_some_and(|last| Some(last) != turn) {
                        self.moved[index].set(now);
                    }
                    let is_live = channel.is_some_and(|channel| channel.is_live());
                    pause = recheck_after(settings, &self.queues[index].target, found.busy, is_live);
                }
                Ok(None) => {
                    self.moved[index].set(now);
                    self.add(index);
                }
                Err(error) if error.is_transient() => drop(lock(&self.unread).insert(index, error)),
                // A user who may not read the name may still acquire it.
                Err(_) => self.add(index),
            }
            name.due = now.plus(pause);
        }
    }
}
