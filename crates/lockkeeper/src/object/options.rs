//! The two parts of which handles are built: their [`Options`], and a [`QueueRef`] to the object's wait queue.
//!
//! Many handle types offer the same setters, such as `lease` and `max_wait`. The macros here define each setter and its
//! documentation once.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;

use crate::base::kind::ObjectKind;
use crate::base::lease::{Lease, checked_max_hold};
use crate::engine::{Action, Layout, ObjectSpec, Outcome, mutex_in};
use crate::error::{Error, InvalidInput};
use crate::keeper::Keeper;
use crate::service::attempt::{HoldSpec, Request, WaitTimeout};
use crate::service::meters::Label;
use crate::service::operation::operate;
use crate::service::wait_queue::WaitQueue;
use crate::service::waiting::Polling;

/// The options of a handle. `None` means that the option is not set.
///
/// The wait timeout (`wait`) and the lease are independent of each other.
#[derive(Clone, Debug, Default)]
pub(crate) struct Options {
    pub(crate) lease: Option<Lease>,
    pub(crate) wait: Option<Duration>,
    pub(crate) margin: Option<Duration>,
    pub(crate) max_hold: Option<Duration>,
    pub(crate) polling: Option<Polling>,
    pub(crate) label: Label,
    /// The string that identifies the candidate of an election to observers, such as its host name.
    pub(crate) candidate: Option<Arc<str>>,
    /// The total number of permits that a semaphore's handle declares. Each acquire sets it on the server.
    pub(crate) total_permits: Option<u32>,
    /// Whether the `blocking_` methods let a thread re-enter its hold.
    pub(crate) is_reentrant_per_thread: bool,
}

impl Options {
    /// The options with which a handle of `keeper` starts.
    ///
    /// A multi lock starts without any, so that it does not override the leases of its members.
    pub(super) fn of(keeper: &Keeper) -> Self {
        Self {
            lease: Some(keeper.core.settings.lease),
            ..Self::default()
        }
    }

    /// Builds the request of a call that waits, such as `lock()`.
    pub(crate) fn waiting(&self) -> Result<Request, Error> {
        self.request(WaitTimeout::of_wait(self.wait))
    }

    /// Builds the request of a call that does not wait, such as `try_lock()`.
    pub(crate) fn trying(&self) -> Result<Request, Error> {
        self.request(WaitTimeout::Try)
    }

    /// Combines the options of one lock (`self`) with those of the multi lock (`set`) that acquires it with others.
    ///
    /// Where both have set an option, the multi lock's value wins. `wait` is not combined, because the multi lock
    /// chooses one wait timeout for all its locks.
    pub(super) fn replaced_by(&self, set: &Self) -> Self {
        Self {
            lease: set.lease.or(self.lease),
            margin: set.margin.or(self.margin),
            max_hold: set.max_hold.or(self.max_hold),
            polling: set.polling.or(self.polling),
            label: set.label.or(self.label),
            wait: self.wait,
            candidate: self.candidate.clone(),
            total_permits: self.total_permits,
            is_reentrant_per_thread: self.is_reentrant_per_thread,
        }
    }

    /// Builds the request for the wait queue. Fails if the lease, its margin or `max_hold` is invalid.
    pub(super) fn request(&self, wait_timeout: WaitTimeout) -> Result<Request, Error> {
        Ok(Request {
            spec: HoldSpec {
                terms: self.lease.unwrap_or_default().terms(self.margin)?,
                max_hold: self.max_hold.map(checked_max_hold).transpose()?,
                candidate: self.candidate.clone(),
                // A semaphore changes this afterwards, with `Request::with_permits`.
                permits: 1,
                is_for_job: false,
            },
            total_permits: self.total_permits,
            label: self.label,
            polling: self.polling,
            attempt_limit: self.polling.and_then(|polling| polling.limit()),
            wait_timeout,
            will_wait: wait_timeout != WaitTimeout::Try,
        })
    }
}

/// Defines `label` for a type with an `options` field.
macro_rules! label_option {
    () => {
        /// Adds a label to this handle's counters and histograms, such as `"orders"`, to tell kinds of work apart in
        /// the [metrics](crate::guide::monitoring#metrics).
        ///
        /// Each label adds its own series.
        pub const fn label(mut self, label: &'static str) -> Self {
            self.options.label = Some(label);
            self
        }
    };
}
pub(crate) use label_option;

/// Defines the lease setters and `label` for a type with an `options` field.
macro_rules! lease_options {
    () => {
        $crate::object::options::label_option!();

        /// Sets the lease, overriding the [keeper's default](crate::KeeperBuilder::default_lease).
        ///
        /// If neither is set, the lease is 30 seconds, renewed every 10 seconds.
        ///
        /// # Examples
        /// ```
        /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
        /// # async fn main() -> Result<(), lockkeeper::Error> {
        /// use lockkeeper::{Keeper, Lease};
        /// use std::time::Duration;
        ///
        /// let keeper = Keeper::embedded();
        /// let time = Duration::from_secs(5);
        /// let renewed = keeper.mutex("lock:a").lease(Lease::renewed(time)).lock().await?;
        /// let fixed = keeper.mutex("lock:b").lease(Lease::fixed(time)).lock().await?;
        ///
        /// // Only a fixed lease must be longer than the work.
        /// tokio::time::sleep(2 * time).await;
        /// assert!(renewed.unlock().await.is_ok());
        /// assert!(fixed.unlock().await.unwrap_err().is_lost());
        /// # Ok(()) }
        /// ```
        pub const fn lease(mut self, lease: $crate::Lease) -> Self {
            self.options.lease = Some(lease);
            self
        }

        /// Sets the safety margin between the guard's deadline and the lease's expiry.
        ///
        /// When the deadline passes, the lock is still held on the server for this long, so cancelled work has time to
        /// stop. The default is a tenth of the lease, at least 20 ms and at most a second.
        pub const fn margin(mut self, margin: std::time::Duration) -> Self {
            self.options.margin = Some(margin);
            self
        }

        /// Sets the maximum total time that a lock can be held.
        ///
        /// This stops hung work from keeping the lock forever. The hold is then lost, and is no longer renewed. The
        /// lock becomes free when its guard is dropped, or else when its lease expires. With this option, a mutex has
        /// no [local hand-offs](crate::guide::mutexes#contention-and-fairness).
        ///
        /// By default there is no limit. The time must be well above the round-trip time to the server. Below 10 ms,
        /// acquiring fails with [`Invalid`](crate::Error::Invalid).
        #[doc(alias("lockAtMostFor"))]
        pub const fn max_hold(mut self, max_hold: std::time::Duration) -> Self {
            self.options.max_hold = Some(max_hold);
            self
        }
    };
}
pub(crate) use lease_options;

/// Defines the lease and wait setters for a type with an `options` field.
macro_rules! hold_options {
    () => {
        $crate::object::options::lease_options!();

        /// Sets the *wait timeout*: how long a call waits to acquire. By default there is none. Zero means exactly one
        /// attempt.
        ///
        /// Unless it is zero, the call returns on time even if the server is frozen or down. The
        /// [error](crate::guide::timeouts#when-a-call-gives-up) says whether the name was busy, or the server slow or
        /// unreachable.
        ///
        /// # Examples
        /// ```
        /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
        /// # async fn main() -> Result<(), lockkeeper::Error> {
        /// use std::time::Duration;
        ///
        /// let mutex = lockkeeper::Keeper::embedded().mutex("lock:order:1");
        /// let _holder = mutex.lock().await?;
        ///
        /// // Unlike `tokio::time::timeout`, this says why the time ran out.
        /// let error = mutex.max_wait(Duration::from_secs(2)).lock().await.unwrap_err();
        /// assert!(error.is_busy());
        /// # Ok(()) }
        /// ```
        #[doc(alias("waitTime"))]
        pub const fn max_wait(mut self, wait: std::time::Duration) -> Self {
            self.options.wait = Some(wait);
            self
        }

        /// Waits by [polling](crate::Polling) instead of pub/sub.
        pub const fn polling(mut self, polling: $crate::Polling) -> Self {
            self.options.polling = Some(polling);
            self
        }
    };
}
pub(crate) use hold_options;

/// Defines `name` for a handle whose field `$queue` is a [`QueueRef`].
macro_rules! name_method {
    ($queue:ident) => {
        /// The name that this handle was created with, even if it is invalid. It does not include the URL's `prefix`.
        #[must_use]
        pub fn name(&self) -> &str {
            self.$queue.name()
        }
    };
}
pub(crate) use name_method;

/// An object's wait queue, or the reason why its handle is invalid.
///
/// Creating a handle never fails. The error is stored here, and every call on the handle returns it.
#[derive(Clone)]
pub(crate) enum QueueRef {
    Valid(Arc<WaitQueue>),
    Invalid { name: Box<str>, error: Error },
}

impl QueueRef {
    pub(super) fn new(keeper: &Keeper, spec: &'static ObjectSpec, name: &str) -> Self {
        match keeper.core.name(name) {
            Ok(name) => Self::Valid(keeper.core.queue(spec, name)),
            Err(error) => Self::invalid(name, error),
        }
    }

    fn invalid(name: &str, error: Error) -> Self {
        let name = name.into();
        Self::Invalid { name, error }
    }

    pub(crate) fn get(&self) -> Result<&Arc<WaitQueue>, Error> {
        match self {
            Self::Valid(queue) => Ok(queue),
            Self::Invalid { error, .. } => Err(error.clone()),
        }
    }

    pub(super) fn name(&self) -> &str {
        match self {
            Self::Valid(queue) => queue.target.name.as_str(),
            Self::Invalid { name, .. } => name,
        }
    }

    /// Makes the handle invalid if the check of another argument has failed. An earlier error is kept.
    pub(super) fn with_check(self, check: Result<(), Error>) -> Self {
        match (&self, check) {
            (Self::Valid(_), Err(error)) => Self::invalid(self.name(), error),
            _ => self,
        }
    }

    /// Returns the queue of the same name for another spec, such as the writers' queue of a read-write lock.
    pub(super) fn with_spec(&self, spec: &'static ObjectSpec) -> Self {
        match self {
            Self::Valid(queue) => Self::Valid(sibling(queue, spec)),
            Self::Invalid { .. } => self.clone(),
        }
    }

    /// Returns the queue of the same object in `layout`.
    ///
    /// Only the ordinary mutex has more than one layout. For other objects, a different layout makes the handle
    /// invalid.
    pub(super) fn in_layout(self, layout: Layout) -> Self {
        match self.get().map(|queue| queue.target.spec) {
            Ok(spec) if spec.layout != layout && spec.kind == ObjectKind::Mutex => self.with_spec(mutex_in(layout)),
            Ok(ObjectSpec { kind, layout: own, .. }) if *own != layout => {
                let detail =
                    format!("a {kind} supports only Redisson's layout; keep the default or use an ordinary mutex");
                Self::invalid(self.name(), Error::invalid(InvalidInput::Layout, detail))
            }
            _ => self,
        }
    }

    /// Performs an operation on the object; see [`operate`]. `doing` names the action in an error message.
    #[inline]
    pub(super) fn operate(&self, action: Action, doing: &'static str) -> BoxFuture<'_, Result<Outcome, Error>> {
        Box::pin(async move {
            let queue = self.get()?;
            operate(&queue.core, &queue.target, action, doing).await
        })
    }
}

impl fmt::Debug for QueueRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.get().map(|queue| &queue.target.name).fmt(f)
    }
}

/// The queue with the same keeper and name as `queue`, for another spec.
pub(super) fn sibling(queue: &WaitQueue, spec: &'static ObjectSpec) -> Arc<WaitQueue> {
    queue.core.queue(spec, queue.target.name.clone())
}
