//! Watches many mutexes, and tells waiting callers which of them are free.
//!
//! A caller that wants any one of many mutexes (`any.rs`) waits in the queue of only one. To learn when another becomes
//! free, it joins a [`Search`]. All callers of a keeper that wait for the same names share one search, so more callers
//! cause no more reads.
//!
//! A search is a background task, which stores nothing on the server. It works in three phases:
//!
//! 1. It reads a sample of the names, and then all of them if the callers need more.
//! 2. It subscribes to the names, and reads them again, because a release before the subscription sent it no signal.
//! 3. From then on, it reads a name only after a signal, or when the name's timer is due. The timer covers expired
//!    leases and lost signals.
//!
//! A name that is found free becomes an *offer*. One caller takes the offer, and tries to acquire that mutex. An offer
//! reserves nothing, so another process may be faster.
//!
//! The search also notes when each name last *moved*: when it was found free, or with a new holder. A contended mutex
//! may pass straight from one waiter to the next, so that it is never free and never offered. A caller whose own mutex
//! does not move can then change to the queue of one that does (`Search::faster_than`).

use std::collections::{BTreeMap, BTreeSet};
use std::mem::DropGuard;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use tokio::sync::{Notify, oneshot, watch};

use super::{GuardResult, SetTimeout, sample_len};
use crate::base::clock::{AtomicMoment, Moment};
use crate::base::name::Name;
use crate::base::random::HashMap;
use crate::base::task::join_all;
use crate::base::timeouts::NO_REPLY_AFTER;
use crate::engine::{Freshness, Layout, StepError, StepOrigin, Subscription, Topic};
use crate::error::Error;
use crate::service::attempt::Request;
use crate::service::wait_queue::WaitQueue;
use crate::service::waiting::{confirmation, recheck_after};
use crate::service::{Core, lock};

/// Limits the reads that timers cause to 200 names a second.
///
/// The names whose timers are due are read together in a *round*. The pause between two rounds is this time, multiplied
/// by the number of all names in the search. For example, a search of 1,000 names has at most one round in five
/// seconds. Reads after a signal do not wait for a round.
const TIMER_PAUSE_PER_NAME: Duration = Duration::from_millis(5);

/// How many names the task subscribes to at once, before it waits for the server's confirmations.
const SUBSCRIPTION_BATCH: usize = 500;

/// Identifies a search: the layout of its mutexes, and their sorted names.
type SearchKey = (Layout, Arc<[Name]>);

/// The running searches of a keeper.
pub(in crate::service) type Searches = Mutex<HashMap<SearchKey, Weak<Search>>>;

/// The callers' handle on a running search. The background task ends when the last caller drops it.
#[derive(Debug)]
pub(in crate::service) struct Search {
    key: SearchKey,
    offers: Arc<Offers>,
    /// Dropping this sender stops the task.
    _stop: oneshot::Sender<()>,
}

/// The state that the task shares with the callers.
#[derive(Debug)]
struct Offers {
    core: Arc<Core>,
    /// The wait queue of each name, in random order. An *index* in this file is a position in this list.
    queues: Vec<Arc<WaitQueue>>,
    /// The open offers: the indices of the names that were found free, and that no caller has tried since.
    free: Mutex<BTreeSet<usize>>,
    /// Wakes one caller when an offer is added.
    added: Notify,
    /// How many callers wait for an offer.
    idle: watch::Sender<usize>,
    /// For each name, when it last moved.
    moved: Vec<AtomicMoment>,
    /// The names whose latest read failed with a transient error, by index, with that error.
    unread: Mutex<BTreeMap<usize, StepError>>,
}

/// What the task knows of one name.
struct WatchedName {
    index: usize,
    subscription: Option<Subscription>,
    /// How many signals the name had received just before its last read. If `signals` returns more, the name may have
    /// changed since, and must be read again.
    seen: u64,
    /// A number that changes with each new holder, from the last read that found the name busy. If the next read gives
    /// another number, the name has moved.
    turn: Option<u64>,
    /// When the name is read again without a signal.
    due: Moment,
}

impl WatchedName {
    /// The number of signals received for this name. 0 before the task has subscribed.
    fn signals(&self) -> u64 {
        self.subscription.as_ref().map_or(0, |own| own.channel().count())
    }
}

impl Search {
    /// Joins the search for these names, or starts it.
    #[inline]
    pub(super) fn join(queues: &[Arc<WaitQueue>]) -> Arc<Self> {
        let core = &queues[0].core;
        let mut names: Vec<_> = queues.iter().map(|queue| queue.target.name.clone()).collect();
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

    /// Takes offers and tries their mutexes, until one is granted or an error is not retryable.
    ///
    /// Each offer goes to only one caller. If that caller is cancelled during its attempt, the offer is put back.
    pub(super) async fn try_offers(&self, timeout: &SetTimeout<'_>, request: &Request) -> GuardResult {
        let offers = &self.offers;
        loop {
            let Some(index) = lock(&offers.free).pop_first() else {
                offers.idle.send_modify(|idle| *idle += 1);
                // The caller counts as idle until it is woken or cancelled.
                let _woken = DropGuard::new((), |()| offers.idle.send_modify(|idle| *idle -= 1));
                offers.added.notified().await;
                continue;
            };

            let cancelled = DropGuard::new((), |()| offers.add(index));
            let result = timeout.try_for(&offers.queues[index], request).await;
            DropGuard::dismiss(cancelled);

            match result {
                // Another client was faster, or the server is unavailable. Wait for the next offer. If an outage lasts,
                // the caller's wait in its own queue reports it.
                Err(error) if error.is_retryable() => {}
                result => return result,
            }
        }
    }

    /// Suggests a better queue for a caller that has been waiting in the queue `own`.
    ///
    /// Returns a random queue whose name has moved after `since`. Returns `None` if no name has moved, or if the name
    /// of `own` has moved too. The caller should then stay where it is.
    pub(super) fn faster_than(&self, own: &WaitQueue, since: Moment) -> Option<&Arc<WaitQueue>> {
        let all = self.offers.queues.iter().zip(&self.offers.moved);
        let moved: Vec<_> = all
            .filter_map(|(queue, moved)| (moved.get() > since).then_some(queue))
            .collect();
        let has_own = moved.iter().any(|queue| queue.target.name == own.target.name);
        fastrand::choice(moved).filter(|_| !has_own)
    }

    /// The error of a name whose latest read failed, if there is one.
    ///
    /// A caller that times out reports this error instead of the timeout, because that name may have been free.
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
        // Another caller may already have started a new search for the same names. Its entry must stay.
        if searches.get(&self.key).is_some_and(|known| known.strong_count() == 0) {
            searches.remove(&self.key);
        }
    }
}

impl Offers {
    /// Offers a name to the callers, and wakes one of them.
    fn add(&self, index: usize) {
        lock(&self.free).insert(index);
        self.added.notify_one();
    }

    /// Waits until more callers are waiting than there are offers. Until then, further requests would be wasted.
    async fn runs_short(&self) {
        let is_short = |idle: &usize| *idle > lock(&self.free).len();
        drop(self.idle.subscribe().wait_for(is_short).await);
    }

    /// The background task, with the three phases that the module's comment lists. It never returns.
    async fn search(&self) {
        let core = &*self.core;
        let mut names: Vec<_> = (0..self.queues.len())
            .map(|index| WatchedName {
                index,
                subscription: None,
                seen: 0,
                turn: None,
                due: core.clock_now(),
            })
            .collect();

        // Phase 1: read a sample, and then all names. A silent shard must not keep the others from being read.
        let sample: Vec<_> = names.iter_mut().take(sample_len(self.queues.len())).collect();
        if !sample.is_empty() {
            let end = core.clock_now().plus(NO_REPLY_AFTER);
            core.timeout_at(end, self.read(sample)).await;
            self.runs_short().await;
        }
        self.read(names.iter_mut().collect()).await;

        // Phase 2: subscribe to them in batches, and read each batch again.
        for batch in names.chunks_mut(SUBSCRIPTION_BATCH) {
            self.runs_short().await;

            let mut confirmations = Vec::with_capacity(batch.len());
            for name in &mut *batch {
                let target = &self.queues[name.index].target;
                let subscription = name.subscription.insert(core.engine.subscribe(target, &Topic::CHANGE));
                confirmations.push(confirmation(core, target, subscription.channel()));
            }
            join_all(confirmations).await;
            self.read(batch.iter_mut().collect()).await;
        }

        // Phase 3: merge the signals of all names into one stream, which only serves to wake this task.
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
            let due = names.iter().map(|name| name.due).min();
            let due = due.map_or(next_round, |due| due.max(next_round));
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

    /// Reads the names, offers those that are free, and sets when each is read again without a signal.
    async fn read(&self, mut names: Vec<&mut WatchedName>) {
        let core = &self.core;
        let settings = &self.core.settings;
        let mut wanted = Vec::new();
        for name in &mut names {
            // Take the count before the read, so that a signal during the read causes another one.
            name.seen = name.signals();
            wanted.push(self.queues[name.index].target.name.clone());
        }

        // The signal of a release that this read misses causes another one.
        let mut peeks = core.engine.peek(
            StepOrigin::Background,
            Freshness::MayLag,
            &wanted,
            settings.response_timeout,
        );
        while let Some((position, found)) = peeks.next().await {
            let name = &mut *names[position];
            let now = core.clock_now();
            let index = name.index;
            let channel = name.subscription.as_ref().map(Subscription::channel);

            // `pause` is the time until the name is read again without a signal. The default is the short one of a
            // waiter that gets no signals. A free name needs that, because only releases are signalled, so the search
            // would not learn that another process has acquired it.
            let mut pause = settings.recheck_unsubscribed;
            lock(&self.unread).remove(&index);
            match found {
                Ok(Some(found)) if !found.is_undecided => {
                    lock(&self.free).remove(&index);
                    let turn = found.turn.or(channel.map(|channel| channel.messages()));
                    if std::mem::replace(&mut name.turn, turn).is_some_and(|last| Some(last) != turn) {
                        self.moved[index].set(now);
                    }

                    let is_live = channel.is_some_and(|channel| channel.is_live());
                    pause = recheck_after(settings, &self.queues[index].target, found.busy, is_live);
                }
                // An undecided name is offered like a free one, because its last key may go without a signal.
                Ok(_) => {
                    self.moved[index].set(now);
                    self.add(index);
                }
                Err(error) if error.is_transient() => drop(lock(&self.unread).insert(index, error)),
                // The read has failed for a lasting reason. For example, the login may lack a permission that an
                // acquire does not need. So offer the name anyway. The caller's attempt then either works or reports
                // the error.
                Err(_) => self.add(index),
            }
            name.due = now.plus(pause);
        }
    }
}
