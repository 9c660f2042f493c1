//! Capabilities: the features that only some deployments support.
//!
//! A case declares the capabilities that it needs, and a topology declares those that it lacks. The case is skipped on
//! a topology that lacks one of them.

use lockkeeper::{Error, Layout};

use super::{StoreSet, StoreUnderTest};
use crate::fixture::{hourly, ms, runs};

const STORES: StoreSet = StoreSet::ONE_LAYOUT;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Capability {
    PlainLayout,
    RedissonFencedMutex,
    CountingSemaphore,
    Election,
    /// Detaching a mutex's hold, and extending and releasing it.
    Detaching,
    Resuming,
    /// The remaining objects, other than the mutex.
    OtherObjects,
    /// Threads that block, or a clock that advances with every step. The embedded engine then runs in real time.
    RealTime,
}

/// A call must work if its store declares the capability, and be unsupported if not.
/// Without this test, a wrong declaration could skip cases unnoticed.
#[test(on = STORES.core().and_kubernetes())]
async fn a_store_rejects_exactly_what_it_lacks(store: StoreUnderTest) {
    use Capability::{
        CountingSemaphore, Detaching, Election, OtherObjects, PlainLayout, RedissonFencedMutex, Resuming,
    };

    let keeper = store.keeper().await;
    let plain = keeper.mutex("plain").layout(Layout::Plain);
    let detach = async |name| keeper.mutex(name).lock().await?.detach(ms(30_000)).await;
    let resume = async |name| keeper.mutex(name).resume(&detach(name).await?).await;

    for (capability, result) in [
        (PlainLayout, plain.lock().await.map(drop)),
        (
            RedissonFencedMutex,
            keeper.redisson_fenced_mutex("fenced").lock().await.map(drop),
        ),
        (CountingSemaphore, keeper.counting_semaphore("n").release(1).await),
        (Detaching, detach("detached").await.map(drop)),
        (Resuming, resume("resumed").await.map(drop)),
        (Election, keeper.election("election").campaign().await.map(drop)),
        (OtherObjects, keeper.fair_mutex("fair").lock().await.map(drop)),
        (OtherObjects, keeper.rwlock("rwlock").write().await.map(drop)),
        (OtherObjects, runs(&hourly(&keeper, "job")).await.map(drop)),
        (OtherObjects, keeper.latch("latch").try_set_count(1).await.map(drop)),
    ] {
        match result {
            Ok(()) => assert!(store.has(capability), "{capability:?} works"),
            Err(Error::Unsupported { .. }) if !store.has(capability) => {}
            Err(error) => panic!("{capability:?}: {error}"),
        }
    }
}
