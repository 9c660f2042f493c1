//! A process can acquire a name right after dropping its guard, whichever kinds of object it uses.
//!
//! A dropped guard releases in the background. An attempt that overtook this release would find the name busy.

use std::pin::Pin;

use lockkeeper::{Error, Keeper};

use super::capability::Capability;
use super::{StoreSet, StoreUnderTest};

const STORES: StoreSet = StoreSet::ONE_LAYOUT.needing(&[Capability::OtherObjects]);

/// A call that returns a guard of any type.
type Taken<'a> = Pin<Box<dyn Future<Output = Result<Box<dyn Send>, Error>> + Send + 'a>>;

/// One way to acquire a name without waiting.
struct Way {
    name: &'static str,
    take: for<'a> fn(&'a Keeper) -> Taken<'a>,
}

/// Builds an array of [`Way`] from lines of the form `"name": |keeper| guard;`.
macro_rules! ways {
    ($($name:literal: |$keeper:ident| $take:expr;)+) => {
        [$(Way {
            name: $name,
            take: |$keeper| Box::pin(async move { Ok(Box::new($take) as Box<dyn Send>) }),
        }),+]
    };
}

/// For each ordered pair of `ways`, acquires in the first way, drops the guard, and at once acquires in the second.
/// No attempt may fail.
async fn assert_free_after_each_drop(keeper: &Keeper, ways: &[Way]) {
    for round in 0..4 {
        for former in ways {
            for next in ways {
                match (former.take)(keeper).await {
                    Ok(guard) => drop(guard),
                    Err(error) => panic!("{} in round {round}: {error}", former.name),
                }

                match (next.take)(keeper).await {
                    Ok(guard) => drop(guard),
                    Err(error) => panic!("{} after {} in round {round}: {error}", next.name, former.name),
                }
            }
        }
    }
}

#[test(on = STORES)]
async fn an_attempt_after_a_drop_succeeds_across_kinds(store: StoreUnderTest) {
    let mut ways = Vec::from(ways! {
        "mutex": |keeper| keeper.mutex("a").try_lock().await?;
        "fair mutex": |keeper| keeper.fair_mutex("a").try_lock().await?;
        "fenced mutex": |keeper| keeper.redisson_fenced_mutex("a").try_lock().await?;
        "several names": |keeper| keeper.multi_lock(["a", "b"]).try_lock().await?;
    });
    if store.has_sessions() {
        // Only Redis has Redisson's fenced mutex.
        ways.retain(|way| way.name != "fenced mutex");
    }

    assert_free_after_each_drop(&store.keeper().await, &ways).await;
}

#[test(on = STORES)]
async fn readers_writers_permits_and_leaders_are_ordered_behind_a_drop(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let sides = ways! {
        "reader": |keeper| keeper.rwlock("table").try_read().await?;
        "writer": |keeper| keeper.rwlock("table").try_write().await?;
    };
    assert_free_after_each_drop(&keeper, &sides).await;

    keeper.semaphore("slots").try_set_permits(1).await.unwrap();
    let permit = ways! { "permit": |keeper| keeper.semaphore("slots").try_acquire().await?; };
    assert_free_after_each_drop(&keeper, &permit).await;

    let leader = ways! { "leader": |keeper| keeper.election("shard").try_campaign().await?; };
    assert_free_after_each_drop(&keeper, &leader).await;
}
