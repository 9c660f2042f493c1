//! Finds the free ones among many mutexes, for all callers of a keeper that wait for the same names.
//!
//! One background task reads all names in random order, subscribes to them, and reads them again. From then on it
//! reads a name only after its signal, or when its holder may have expired. It stores nothing on the server.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::future::{join_all, select_all};
use tokio::sync::{Notify, oneshot};

use super::{GuardResult, TimeLimit};
use crate::base::clock::Moment;
use crate::base::name::Name;
use crate::engine::{Lane, MAX_PEEKED_NAMES, Subscription, Topic};
use crate::service::attempt::Request;
use crate::service::wait_queue::WaitQueue;
use crate::service::waiting::{confirmation, recheck_after};
use crate::service::{Core, OnDrop, lock};

/// The pause between two rounds of the timer, for each name. So it reads at most 200 names a second.
const TIMER_PAUSE_PER_NAME: Duration = Duration::from_millis(5);

/// The running searches of a keeper, by their sorted names.
pub(in crate::service) type Searches = Mutex<HashMap<Arc<[Name]>, Weak<Search>>>;

/// The callers' share in a search. The task ends with the last one.
#[derive(Debug)]
pub(in crate::service) struct Search {
    names: Arc<[Name]>,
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
}

/// What the task knows of one name.
struct WatchedName {
    index: usize,
    subscription: Option<Subscription>,
    /// The signal count from before the last read.
    seen: u64,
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
    pub(super) fn join(queues: &[Arc<WaitQueue>]) -> Arc<Self> {
        let core = &queues[0].core;
        let mut names = Vec::from_iter(queues.iter().map(|queue| queue.target.name.clone()));
        names.sort_unstable();
        let (names, mut searches) = (Arc::from(names), lock(&core.searches));
        let known = searches.entry(Arc::clone(&names)).or_default();
        if let Some(search) = known.upgrade() {
            return search;
        }
        let mut queues = queues.to_vec();
        fastrand::shuffle(&mut queues);
        let offers = Arc::new(Offers {
            core: Arc::clone(core),
            queues,
            free: Mutex::default(),
            added: Notify::new(),
        });
        let (_stop, stopped) = oneshot::channel();
        let search = Arc::new(Self {
            names,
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

    /// Waits until a name is found free, and tries it. No other caller gets the same offer, unless this is cancelled.
    pub(super) async fn try_next(&self, limit: &TimeLimit<'_>, request: &Request) -> (&Arc<WaitQueue>, GuardResult) {
        let offers = &self.offers;
        let index = loop {
            let Some(index) = lock(&offers.free).pop_first() else {
                offers.added.notified().await;
                continue;
            };
            break index;
        };
        let cancelled = OnDrop::new(|| offers.add(index));
        let result = limit.try_for(&offers.queues[index], request).await;
        cancelled.disarm();
        (&offers.queues[index], result)
    }
}

impl Drop for Search {
    fn drop(&mut self) {
        let mut searches = lock(&self.offers.core.searches);
        // A new search may have taken the key.
        if searches.get(&self.names).is_some_and(|known| known.strong_count() == 0) {
            searches.remove(&self.names);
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
            due: Moment::MAX,
        }));
        self.read(names.iter_mut().collect()).await;
        for batch in names.chunks_mut(MAX_PEEKED_NAMES) {
            let confirmations = batch.iter_mut().map(|name| {
                let target = &self.queues[name.index].target;
                let subscription = name.subscription.insert(core.engine.subscribe(target, &Topic::CHANGE));
                confirmation(core, target, subscription.channel())
            });
            join_all(confirmations).await;
            self.read(batch.iter_mut().collect()).await;
        }
        let timer_pause = TIMER_PAUSE_PER_NAME * u32::try_from(names.len()).unwrap_or(u32::MAX);
        let mut next_round = core.now();
        loop {
            let due = names.iter().map(|name| name.due).fold(Moment::MAX, Ord::min);
            let due = due.max(next_round);
            let signals = names.iter().filter_map(|name| {
                let channel = name.subscription.as_ref()?.channel();
                Some(Box::pin(channel.changed(name.seen)))
            });
            let signalled = select_all(Vec::from_iter(signals));
            core.timeout_at(due, signalled).await;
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
        for batch in names.chunks_mut(MAX_PEEKED_NAMES) {
            let mut wanted = Vec::new();
            for name in &mut *batch {
                name.seen = name.signals();
                wanted.push(self.queues[name.index].target.name.clone());
            }
            let found = core.engine.peek(Lane::Background, &wanted, settings.response_limit);
            for (name, found) in batch.iter_mut().zip(found.await) {
                // No signal may follow if another process acquires a free name, or if the offer is not used.
                let mut pause = settings.recheck_unsubscribed;
                match found {
                    Ok(Some(busy)) => {
                        lock(&self.free).remove(&name.index);
                        let is_live = name.subscription.as_ref().is_some_and(|own| own.channel().is_live());
                        pause = recheck_after(settings, self.queues[name.index].target.spec, busy, is_live);
                    }
                    Err(error) if error.is_transient() => {}
                    // A user who may not read the name may still acquire it.
                    Ok(None) | Err(_) => self.add(name.index),
                }
                name.due = core.clock_now().plus(pause);
            }
        }
    }
}
