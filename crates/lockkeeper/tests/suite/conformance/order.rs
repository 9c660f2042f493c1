//! A process can acquire a name right after dropping its guard, whichever kinds of object it uses.

use std::pin::Pin;

use lockkeeper::{Error, Keeper};

use super::capability::Capability;
use super::{StoreSet, StoreUnderTest};

const STORES: StoreSet = StoreSet::ONE_LAYOUT.needing(&[Capability::OtherObjects]);

type Taken<'a> = Pin<Box<dyn Future<Output = Result<Box<dyn Send>, Error>> + Send + 'a>>;

/// One way to acquire a name without waiting.
struct Way {
    name: &'static str,
    take: for<'a> fn(&'a Keeper) -> Taken<'a>,
}

macro_rules! ways {
    ($($name:literal: |$keeper:ident| $take:expr;)+) => {
        [$(Way {
            name: $name,
            take: |$keeper| Box::pin(async move { Ok(Box::new($take) as Box<dyn Send>) }),
        }),+]
    };
}

/// Repeatedly acquires and drops the name in each pair of ways.
async fn take_turns(keeper: &Keeper, ways: &[Way]) {
    for round in 0..4 {
        for former in ways {
            for next in ways {
                let held = (former.take)(keeper).await;
                drop(held.unwrap_or_else(|error| panic!("{} in round {round}: {error}", former.name)));
                let held = (next.take)(keeper).await;
                drop(
                    held.unwrap_or_else(|error| {
                        panic!("{} after {} in round {round}: {error}", next.name, former.name)
                    }),
                );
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
    ways.retain(|way| way.name != "fenced mutex" || !store.has_sessions());
    take_turns(&store.keeper().await, &ways).await;
}

#[test(on = STORES)]
async fn readers_writers_permits_and_leaders_are_ordered_behind_a_drop(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let sides = ways! {
        "reader": |keeper| keeper.rwlock("table").try_read().await?;
        "writer": |keeper| keeper.rwlock("table").try_write().await?;
    };
    take_turns(&keeper, &sides).await;

    keeper.semaphore("slots").try_set_permits(1).await.unwrap();
    take_turns(
        &keeper,
        &ways! { "permit": |keeper| keeper.semaphore("slots").try_acquire().await?; },
    )
    .await;

    take_turns(
        &keeper,
        &ways! { "leader": |keeper| keeper.election("shard").try_campaign().await?; },
    )
    .await;
}
