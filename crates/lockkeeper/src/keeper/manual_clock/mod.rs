//! A clock that a test moves by hand, so that it can expire leases and timeouts without sleeping.
//!
//! An embedded keeper registers its timers here instead of with tokio. An advance moves the clock from one due timer or
//! renewal to the next. Before each move, it waits until the woken tasks have done their work (`idle.rs`).

mod idle;

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt;
use std::mem::DropGuard;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::oneshot;

use self::idle::IdleWait;
use crate::base::clock::{Clock, Moment};
use crate::base::lock;
use crate::error::Error;
use crate::service::Core;
use crate::service::parking::{ParkedThread, block_on_alone};

/// A clock for tests that moves only when you advance it.
///
/// Pass a clone to [`KeeperBuilder::clock`](crate::KeeperBuilder::clock) and create an embedded keeper. Its leases,
/// renewals and wait timeouts then follow this clock, as do those of its [peers](crate::Keeper::embedded_peer), the
/// other keepers on the same engine. For [jobs](crate::Job), the clock's zero is the Unix epoch.
///
/// Tokio's clock runs normally, so the test can also use a database pool or a socket. See the guide's chapter on
/// [testing](crate::guide::testing).
///
/// # Examples
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), lockkeeper::Error> {
/// use lockkeeper::{Keeper, Lease, ManualClock};
/// use std::time::Duration;
///
/// let clock = ManualClock::new();
/// let keeper = Keeper::builder().clock(clock.clone()).embedded();
/// let hour = Duration::from_hours(1);
/// let guard = keeper.mutex("lock:report").lease(Lease::fixed(hour)).lock().await?;
///
/// clock.advance(hour).await;
/// assert!(keeper.mutex("lock:report").try_lock().await?.token() > guard.token());
/// # Ok(()) }
/// ```
#[derive(Clone, Default)]
pub struct ManualClock(Arc<ManualTime>);

/// The state that the clones of a [`ManualClock`] share.
#[derive(Default)]
struct ManualTime {
    /// The current time, in nanoseconds since the clock's zero.
    nanos: AtomicU64,
    /// How often the clock was read. Every lock call reads it, so a rising count shows `idle.rs` that a keeper is at
    /// work.
    readings: AtomicU64,
    /// The timers by due time and serial number. Dropping a sender wakes its timer.
    timers: Mutex<BTreeMap<(Moment, u64), oneshot::Sender<()>>>,
    last_serial: AtomicU64,
    /// The keepers that use this clock.
    cores: Mutex<Vec<Weak<Core>>>,
    /// The threads that are in a blocking call.
    threads: Mutex<Vec<Weak<ParkedThread>>>,
}

impl ManualClock {
    /// Creates a clock at zero. All clones share the same time.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Moves the clock forward by `span`, and runs everything that becomes due.
    ///
    /// The clock stops at each renewal and timer on the way. Before it moves and before this call returns, it lets the
    /// runtime's other tasks run for as long as they keep calling Lockkeeper. So a task that you have just spawned
    /// starts at the old time, and each timer fires at its own time. A `span` of zero only lets the tasks run.
    ///
    /// The clock does not wait for a task's I/O or tokio timers, and may move on while a task yields repeatedly without
    /// calling Lockkeeper. After two seconds of real time, it also stops waiting for a task that never becomes idle.
    /// Concurrent advances do not add up, because each counts its `span` from the time at which it began.
    ///
    /// # Cancel safety
    /// The clock stays at the time that it has reached.
    pub async fn advance(&self, span: Duration) {
        self.advance_to(Moment::of(self).plus(span)).await;
    }

    /// Like [`advance`](Self::advance), for tests of [synchronous code](crate::Mutex::blocking_lock).
    ///
    /// The clock waits for threads only while they are inside a Lockkeeper call.
    ///
    /// # Errors
    /// [`Error::Invalid`] on a thread that runs async tasks.
    ///
    /// # Examples
    /// ```
    /// use lockkeeper::{Keeper, ManualClock};
    /// use std::time::Duration;
    ///
    /// let clock = ManualClock::new();
    /// let keeper = Keeper::builder().clock(clock.clone()).embedded();
    /// let guard = keeper.mutex("lock:report").max_hold(Duration::from_mins(1)).blocking_lock()?;
    /// clock.blocking_advance(Duration::from_mins(1))?;
    /// assert!(guard.remaining().is_zero());
    /// # Ok::<(), lockkeeper::Error>(())
    /// ```
    #[inline]
    pub fn blocking_advance(&self, span: Duration) -> Result<(), Error> {
        block_on_alone(self.advance(span))
    }

    #[inline]
    fn advance_to(&self, end: Moment) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let mut idle = IdleWait::new(&self.0);
            idle.wait().await;
            while Moment::of(self) < end {
                self.move_to(end.or_earlier(self.next_due()));
                idle.wait().await;
            }
        })
    }

    /// The time of the next timer or renewal.
    fn next_due(&self) -> Option<Moment> {
        let timer = lock(&self.0.timers).keys().next().map(|(due, _)| *due);
        let cores = upgraded(&self.0.cores);
        let renewals = cores.iter().filter_map(|core| core.renewal.next_due());
        renewals.chain(timer).min()
    }

    /// Sets the time, runs the due renewals, and wakes the due timers.
    fn move_to(&self, moment: Moment) {
        self.0.nanos.fetch_max(moment.as_nanos(), Ordering::SeqCst);
        for core in upgraded(&self.0.cores) {
            // Reading a keeper's time runs its renewals that are due.
            core.now();
        }

        let mut timers = lock(&self.0.timers);
        // With the highest serial number in the key, the timers that are due exactly at `moment` count as due.
        let later = timers.split_off(&(moment, u64::MAX));
        let due = std::mem::replace(&mut *timers, later);

        // Dropping the due senders wakes their timers. A waker can run any code, so unlock first.
        drop(timers);
        drop(due);
    }

    pub(super) fn of(clock: &dyn Clock) -> Option<Self> {
        (clock as &dyn Any).downcast_ref().cloned()
    }

    /// Waits until the clock is advanced to `moment`.
    pub(super) fn timer(&self, moment: Moment) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let key = (moment, self.0.last_serial.fetch_add(1, Ordering::Relaxed));
            let (sender, fired) = oneshot::channel();
            lock(&self.0.timers).insert(key, sender);
            let _remove = DropGuard::new((), |()| {
                let sender = lock(&self.0.timers).remove(&key);
                drop(sender);
            });

            // Read the clock only after registering the timer. In the other order, an advance in between would not wake
            // it.
            if Moment::of(self) < moment {
                let _ = fired.await;
            }
        })
    }

    /// Makes each advance run this keeper's renewals and wait for its background tasks.
    pub(super) fn add_core(&self, core: &Arc<Core>) {
        add_weak(&self.0.cores, core);
    }

    /// Registers a thread that is in a blocking call. If an advance wakes that thread, it waits until the thread is
    /// idle again.
    pub(super) fn add_thread(&self, thread: &Arc<ParkedThread>) {
        add_weak(&self.0.threads, thread);
    }
}

fn add_weak<T>(list: &Mutex<Vec<Weak<T>>>, item: &Arc<T>) {
    let mut list = lock(list);
    list.retain(|known| known.strong_count() > 0);
    list.push(Arc::downgrade(item));
}

fn upgraded<T>(list: &Mutex<Vec<Weak<T>>>) -> Vec<Arc<T>> {
    lock(list).iter().filter_map(Weak::upgrade).collect()
}

impl Clock for ManualClock {
    fn now(&self) -> Duration {
        self.0.readings.fetch_add(1, Ordering::SeqCst);
        Duration::from_nanos(self.0.nanos.load(Ordering::SeqCst))
    }
}

impl fmt::Debug for ManualClock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ManualClock").field(&self.now()).finish()
    }
}
