//! The handle of the count-down latch, whose waiters sleep until its count reaches zero. The latch is *closed* until
//! then, and *opens* at zero.
//!
//! Nothing is acquired here, so there is no guard. Each change of the count is a single operation. A waiter reads the
//! latch, and reads it again after each signal (`service/watch.rs`).

use std::time::Duration;

use futures_util::future::BoxFuture;

use super::options::{QueueRef, name_method};
use crate::engine::{Action, Busy, LATCH, LatchState, Outcome, StepError, public_count};
use crate::error::Error;
use crate::keeper::Keeper;
use crate::service::wait_queue::WaitQueue;
use crate::service::watch::{SignalCounts, Watch};

/// A distributed latch that blocks waiters until its count reaches zero.
///
/// [`try_set_count`](Self::try_set_count) sets the count once, and each [`count_down`](Self::count_down) decrements it.
/// At zero the latch is deleted, and can be set again. On Redis it is compatible with Redisson's `RCountDownLatch`, so
/// Java services can count down and wait too.
///
/// A latch has no holder and no lease. It stays on the server until it reaches zero or is removed.
///
/// # In a cluster
/// Use a name without braces. For a name with a hash tag, such as `{orders}:42`, the pub/sub channel that Redisson's
/// format requires is in a different slot than the key. Setting such a latch fails with [`Error::Refused`], and fails
/// in Redisson too.
///
/// # Failover
/// Redis's replicas confirm only `count_down`, so a failover can undo the setting or removal of a latch. Waiters read
/// the latch again after each reconnect, and act on that state. etcd and ZooKeeper lose no writes if a minority of
/// their servers fails. PostgreSQL loses none in a [safe failover](crate::guide::postgres#when-the-server-fails). On
/// these three stores, a waiter whose keeper has no session at the moment when the latch opens or is removed may get
/// [`LatchEnd::Vanished`].
///
/// # Examples
/// ```
/// # async fn example() -> Result<(), lockkeeper::Error> {
/// use lockkeeper::{Keeper, LatchEnd};
///
/// let keeper = Keeper::embedded();
/// let latch = keeper.latch("lock:import:parts");
/// latch.try_set_count(2).await?;
/// for _ in 0..2 {
///     let latch = latch.clone();
///     tokio::spawn(async move { latch.count_down().await });
/// }
/// assert_eq!(latch.wait().await?, LatchEnd::Open);
/// # Ok(()) }
/// # tokio::runtime::Runtime::new().unwrap().block_on(example()).unwrap();
/// ```
#[derive(Clone, Debug)]
#[must_use = "a handle does nothing until it is used"]
#[doc(alias("RCountDownLatch"))]
pub struct CountDownLatch {
    queue: QueueRef,
    timeout: Option<Duration>,
}

/// How the wait for a latch ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
#[must_use = "a latch that was removed did not open"]
pub enum LatchEnd {
    /// The count reached zero, or the latch did not exist when the wait began.
    Open,
    /// The latch was removed before its count reached zero.
    Removed,
    /// The latch no longer exists, and it is unknown whether it opened.
    ///
    /// The key may have expired, been deleted by hand, or been lost with the server's data. The waiter may also have
    /// missed the end, because it was cut off for long, or another library's message was lost.
    Vanished,
}

impl Keeper {
    /// Returns a handle to the count-down latch `name`.
    ///
    /// # Examples
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// let keeper = lockkeeper::Keeper::embedded();
    /// let latch = keeper.latch("lock:started");
    /// assert!(latch.try_set_count(3).await?);
    /// assert_eq!(latch.count_down().await?, 2);
    /// # Ok::<(), lockkeeper::Error>(()) }).unwrap();
    /// ```
    pub fn latch(&self, name: impl AsRef<str>) -> CountDownLatch {
        CountDownLatch {
            queue: QueueRef::new(self, &LATCH, name.as_ref()),
            timeout: None,
        }
    }
}

impl CountDownLatch {
    name_method!(queue);

    /// Sets the wait timeout of [`wait`](Self::wait). By default there is none. Zero checks the latch once.
    pub const fn max_wait(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    /// Sets the count unless the latch exists, and returns whether the count was set.
    ///
    /// A count of zero sets nothing.
    ///
    /// # Errors
    /// [`Error::WrongKind`] if the key holds another kind of object. Also [`Error::Unreachable`], [`Error::Refused`],
    /// [`Error::Tls`], [`Error::Invalid`], [`Error::Closed`], and [`Error::Unsupported`] on a quorum or on Kubernetes.
    ///
    /// # Cancel safety
    /// The count may or may not have been set.
    pub async fn try_set_count(&self, count: u32) -> Result<bool, Error> {
        let action = Action::SetCount(count.into());
        let set = self.queue.operate(action, "setting the count of a latch").await?;
        Ok(set.took_effect())
    }

    /// Decrements the count and returns the new value.
    ///
    /// Reaching zero wakes the waiters in all processes. Returns 0 if the latch was already open.
    ///
    /// A request that is retried after a lost reply counts only once.
    ///
    /// # Errors
    /// [`Error::Unconfirmed`] if too few replicas confirm it, and the errors of
    /// [`try_set_count`](Self::try_set_count). Check [`Error::effect`] before you retry, because the count may have
    /// changed.
    ///
    /// # Cancel safety
    /// The latch may or may not have been counted down.
    ///
    /// # Examples
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), lockkeeper::Error> {
    /// let latch = lockkeeper::Keeper::embedded().latch("lock:imports");
    ///
    /// // Set the count before the workers start. An earlier call is not remembered.
    /// assert_eq!(latch.count_down().await?, 0);
    /// latch.try_set_count(2).await?;
    /// assert_eq!(latch.count_down().await?, 1);
    /// # Ok(()) }
    /// ```
    pub async fn count_down(&self) -> Result<u32, Error> {
        let left = self.queue.operate(Action::CountDown, "counting a latch down").await?;
        Ok(public_count(left.number()))
    }

    /// Returns the count, which is 0 if the latch is open or was never set.
    ///
    /// Redisson can set a count above `u32::MAX`. This and [`count_down`](Self::count_down) then return `u32::MAX`.
    ///
    /// # Errors
    /// The errors of [`try_set_count`](Self::try_set_count).
    ///
    /// # Cancel safety
    /// Cancelling has no side effects.
    pub async fn count(&self) -> Result<u32, Error> {
        let count = self
            .queue
            .operate(Action::Count, "reading the count of a latch")
            .await?;
        Ok(public_count(count.number()))
    }

    /// Removes the latch regardless of its count, and returns whether it existed.
    ///
    /// Waiters get [`LatchEnd::Removed`]. Redisson's waiters are not woken, as with Redisson's own `delete`.
    ///
    /// # Errors
    /// The errors of [`try_set_count`](Self::try_set_count).
    ///
    /// # Cancel safety
    /// The latch may or may not have been removed.
    pub async fn remove(&self) -> Result<bool, Error> {
        let removed = self.queue.operate(Action::RemoveLatch, "removing a latch").await?;
        Ok(removed.took_effect())
    }

    /// Waits until the latch opens. A latch that was never set is open.
    ///
    /// Any number of callers may wait. The callers of one keeper share a subscription, and read the latch again only
    /// after a signal or on a timer. On Redis, a lost message or a key deleted by hand is noticed within about 30
    /// seconds. Without a subscription, a waiter reads the latch every second.
    ///
    /// # Errors
    /// - [`Error::TimedOut`] if the [wait timeout](Self::max_wait) is reached. A slow server causes it too, so only
    ///   [`Error::is_busy`] shows that the latch was closed.
    /// - [`Error::Unreachable`] if the call [gives up](crate::guide::timeouts#when-a-call-gives-up) on the server.
    /// - [`Error::WrongKind`] if the key holds another kind of object.
    /// - [`Error::Refused`], [`Error::Tls`], [`Error::Invalid`], [`Error::Unsupported`] or [`Error::Closed`].
    ///
    /// # Cancel safety
    /// Nothing is left behind.
    ///
    /// # Examples
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), lockkeeper::Error> {
    /// let latch = lockkeeper::Keeper::embedded().latch("lock:imports");
    /// latch.try_set_count(1).await?;
    ///
    /// let (end, _) = tokio::try_join!(latch.wait(), latch.count_down())?;
    ///
    /// // Check the value, because a latch that is removed or vanishes also ends the wait with `Ok`.
    /// assert_eq!(end, lockkeeper::LatchEnd::Open);
    /// # Ok(()) }
    /// ```
    pub async fn wait(&self) -> Result<LatchEnd, Error> {
        self.wait_within(self.timeout).await
    }

    #[inline]
    fn wait_within(&self, timeout: Option<Duration>) -> BoxFuture<'_, Result<LatchEnd, Error>> {
        Box::pin(async move {
            let WaitQueue { core, target, .. } = &**self.queue.get()?;
            let mut watch = Watch::new(core, target, timeout);
            if target.is_in_session() && timeout != Some(Duration::ZERO) {
                // A store with sessions remembers how the latch ended only for the processes that are subscribed. So
                // subscribe before the first read.
                core.check(target)?;
                watch.subscribe_first();
            }

            let mut since = None;
            // The signal counts from just before the last read that found the latch closed.
            let mut closed: Option<SignalCounts> = None;
            loop {
                let heard = watch.signal_counts();
                let answer = watch.query(Action::AwaitLatch { since }).await?;
                let Outcome::Latch {
                    state,
                    time_left_ms,
                    version,
                } = answer.reply
                else {
                    return Err(StepError::not_offered(target).into_error("waiting", target));
                };

                // A latch that is gone counts as open, unless the waiter has seen it closed while subscribed. In that
                // case, the messages since then can say how it ended.
                match (state, closed) {
                    (LatchState::Opened, _) | (LatchState::Gone, None) => return Ok(LatchEnd::Open),
                    (LatchState::Removed, _) => return Ok(LatchEnd::Removed),
                    (LatchState::Gone, Some(closed)) => return self.end_from_messages(&watch, closed).await,
                    (LatchState::Closed(_), _) => {
                        since = version.or(answer.server_time_us);
                        closed = heard;
                    }
                }

                // If the waiter is not subscribed yet, this subscribes instead of sleeping.
                watch.pause(heard, Busy::until(time_left_ms)).await?;
            }
        })
    }

    /// Infers from the pub/sub messages how a latch has ended, if it is gone and the server does not know why.
    ///
    /// That happens if another library, such as Redisson, has ended it. The message `0` means that the latch opened. It
    /// may still be on its way, so this waits briefly for it. The message `1` is sent both for a removal and when the
    /// count is set, and the latter may arrive late. So `1` counts as a removal only if no `0` follows.
    async fn end_from_messages(&self, watch: &Watch, closed: SignalCounts) -> Result<LatchEnd, Error> {
        // Wait for as long as a waiter without a subscription sleeps between two reads.
        let timeout = self.queue.get()?.core.settings.recheck_unsubscribed;
        if watch.receives_zero(closed, timeout).await? {
            return Ok(LatchEnd::Open);
        }
        Ok(match watch.message_since(closed) {
            Some(1) => LatchEnd::Removed,
            _ => LatchEnd::Vanished,
        })
    }
}
