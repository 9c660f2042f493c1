//! What a thread does in a trial.

use std::pin::pin;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, poll_immediate};
use tokio::time::sleep;

use super::lock_under_test::{BLOCKED_AFTER, LEASE, LockUnderTest, MARGIN, Outcome};
use crate::{Error, Mutex, MutexGuard, RwLock};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Close,
    Lock,
    TryLock,
    LockFair,
    LockAll,
    LockAny,
    AcquirePermit,
    Campaign,
    Read,
    Write,
    Upgrade,
    Downgrade,
    /// Drops a downgrade whose request is in flight.
    CancelDowngrade,
    /// Leaves the request of a downgrade in flight until the other action has resumed.
    SlowDowngrade,
    Extend,
    /// Hands the lock off locally if a caller waits, and so does `DropGuard`.
    Unlock,
    DropGuard,
    UnlockOnPeer,
    /// Drops the last reference to the wait queue.
    DropHandle,
    /// Goes on with a call that is already queued.
    Wait,
    CancelWait,
    Carry,
    CarryGuard,
    RunJob,
    /// Locks another name, through the scope that has the guard of a conversion.
    UseScope,
}

/// The part of an action that can be paused.
pub(super) type Call = BoxFuture<'static, Result<Outcome, Error>>;

/// A call that ends with a guard. The guards have no common trait.
macro_rules! acquiring {
    ($call:expr) => {
        Box::pin(async move {
            let guard = $call.await?;
            Ok(Outcome::Guard(Box::new(move || guard.state())))
        })
    };
}

fn finishing<T>(call: impl Future<Output = Result<T, Error>> + Send + 'static) -> Call {
    call.map(|result| result.map(|_| Outcome::Nothing)).boxed()
}

fn dropping(value: impl Send + 'static) -> Call {
    Box::pin(async move {
        drop(value);
        Ok(Outcome::Nothing)
    })
}

/// Pauses after the first poll of `call`.
async fn stalling<T>(call: impl Future<Output = T>) -> T {
    let mut call = pin!(call);
    if let Some(output) = poll_immediate(&mut call).await {
        return output;
    }

    sleep(2 * BLOCKED_AFTER).await;
    call.await
}

impl Action {
    /// Whether it queues up in advance, so that the other action must get its guard first.
    pub(super) fn needs_holder(self) -> bool {
        matches!(self, Self::Wait | Self::CancelWait)
    }

    /// Gets what the action needs, such as a guard, and returns the rest of the action.
    pub(super) fn prepare(self, tested: &Arc<LockUnderTest>) -> Result<Call, Error> {
        tested.keeper.block_on(self.call(Arc::clone(tested)))
    }

    async fn call(self, tested: Arc<LockUnderTest>) -> Result<Call, Error> {
        let keeper = tested.keeper.clone();
        let name = tested.name.clone();

        Ok(match self {
            Self::Close => Box::pin(async move { Ok(Outcome::Closed(keeper.close().await)) }),
            Self::Lock => acquiring!(tested.mutex().lock()),
            Self::TryLock => acquiring!(tested.mutex().try_lock()),
            Self::LockFair => acquiring!(keeper.fair_mutex(name).margin(MARGIN).lock()),
            Self::LockAll => acquiring!(keeper.multi_lock([name, tested.second_name()]).margin(MARGIN).lock()),
            Self::LockAny => acquiring!(keeper.any_mutex([name]).margin(MARGIN).lock()),
            Self::AcquirePermit => acquiring!(keeper.semaphore(name).permits(1).margin(MARGIN).acquire()),
            Self::Campaign => acquiring!(keeper.election(name).margin(MARGIN).campaign()),
            Self::Read => acquiring!(tested.rwlock().read()),
            Self::Write => acquiring!(tested.rwlock().write()),
            Self::Upgrade => {
                let reader = tested.scope.read(&tested.rwlock()).await?;
                acquiring!(reader.try_upgrade())
            }
            Self::Downgrade => {
                let writer = tested.scope.write(&tested.rwlock()).await?;
                acquiring!(writer.downgrade())
            }
            Self::CancelDowngrade => {
                let writer = tested.rwlock().write().await?;
                finishing(poll_immediate(writer.downgrade()).map(Option::transpose))
            }
            Self::SlowDowngrade => {
                let writer = tested.rwlock().write().await?;
                acquiring!(stalling(writer.downgrade()))
            }
            Self::Extend => {
                let guard = tested.mutex().lock().await?;
                acquiring!(async { guard.extend(LEASE).await.map(|()| guard) })
            }
            Self::Unlock => finishing(tested.contended_guard().await?.unlock()),
            Self::DropGuard => dropping(tested.contended_guard().await?),
            Self::UnlockOnPeer => {
                let guard = tested.peer.mutex(name).lock().await?;
                finishing(async {
                    guard.unlock().await?;
                    // The keeper's own thread takes the lock meanwhile, for the paused caller.
                    sleep(MARGIN).await;
                    Ok(())
                })
            }
            Self::DropHandle => dropping(tested.mutex()),
            Self::Wait => tested.queued_call().await?,
            Self::CancelWait => dropping(tested.queued_call().await?),
            Self::Carry => Box::pin(async move { tested.mutex().carry(|_| tested.work()).await }),
            Self::CarryGuard => tested.mutex().lock().await?.carry(|_| tested.work()).boxed(),
            Self::RunJob => finishing(async move {
                let job = keeper.job(name).once_per(LEASE).margin(MARGIN);
                job.run(|_| tested.work()).await
            }),
            Self::UseScope => finishing(async move { tested.scope.lock(&keeper.mutex(tested.second_name())).await }),
        })
    }
}

impl LockUnderTest {
    fn mutex(&self) -> Mutex {
        self.keeper.mutex(&self.name).margin(MARGIN)
    }

    fn rwlock(&self) -> RwLock {
        self.keeper.rwlock(&self.name).margin(MARGIN)
    }

    /// Only a guard that had to wait has spare tokens for local hand-offs.
    async fn contended_guard(&self) -> Result<MutexGuard, Error> {
        let mutex = self.mutex();
        let first = mutex.lock().await?;
        let (second, _) = tokio::try_join!(biased; mutex.lock(), first.unlock())?;
        Ok(second)
    }

    /// A call that waits behind the other action's guard, or else behind one that the fixture keeps.
    async fn queued_call(&self) -> Result<Call, Error> {
        let mutex = self.mutex();
        if !mutex.is_locked().await? {
            let guard = mutex.lock().await?;
            self.keep(Box::new(move || guard.state()));
        }

        let mut call: Call = acquiring!(mutex.lock());
        assert!(
            tokio::time::timeout(MARGIN, &mut call).await.is_err(),
            "the call has not waited"
        );
        Ok(call)
    }
}
