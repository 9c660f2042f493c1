//! Semaphores and latches are all stored as numbers. Each kind must reject another kind's key and leave it unchanged.
//!
//! From redisson/redisson#4023.

use std::assert_matches;
use std::time::Duration;

use lockkeeper::{Error, Keeper, Layout, ObjectKind, Unlocked};

use super::capability::Capability;
use super::{StoreSet, StoreUnderTest};
use crate::fixture::SOON;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Number {
    Semaphore,
    Counting,
    Latch,
}
use Number::{Counting, Latch, Semaphore};

const STORES: StoreSet = StoreSet::ONE_LAYOUT.needing(&[Capability::OtherObjects]);

const ALL: [Number; 3] = [Semaphore, Counting, Latch];

/// Those of `kinds` that the store supports.
fn offered<const N: usize>(store: &StoreUnderTest, kinds: [Number; N]) -> impl Iterator<Item = Number> {
    kinds
        .into_iter()
        .filter(|kind| *kind != Counting || !store.has_sessions())
}

impl Number {
    const fn kind(self) -> ObjectKind {
        match self {
            Semaphore => ObjectKind::Semaphore,
            Counting => ObjectKind::CountingSemaphore,
            Latch => ObjectKind::Latch,
        }
    }

    /// Creates the object with the number 3. Returns whether the name was unused.
    async fn make(self, keeper: &Keeper, name: &str) -> bool {
        match self {
            Semaphore => keeper.semaphore(name).try_set_permits(3).await,
            Counting => keeper.counting_semaphore(name).try_set_permits(3).await,
            Latch => keeper.latch(name).try_set_count(3).await,
        }
        .unwrap()
    }

    async fn count(self, keeper: &Keeper, name: &str) -> Result<i64, Error> {
        match self {
            Semaphore => keeper.semaphore(name).available_permits().await,
            Counting => keeper.counting_semaphore(name).available_permits().await,
            Latch => keeper.latch(name).count().await.map(i64::from),
        }
    }

    async fn remove(self, keeper: &Keeper, name: &str) -> bool {
        match self {
            Semaphore => keeper.semaphore(name).remove().await,
            Counting => keeper.counting_semaphore(name).remove().await,
            Latch => keeper.latch(name).remove().await,
        }
        .unwrap()
    }

    /// Makes every call of this kind and returns the results.
    async fn calls(self, keeper: &Keeper, name: &str) -> Vec<Result<(), Error>> {
        let ttl = Duration::from_mins(1);
        match self {
            Semaphore => {
                let semaphore = keeper.semaphore(name);
                vec![
                    semaphore.acquire().await.map(drop),
                    semaphore.try_acquire_many(2).await.map(drop),
                    semaphore.try_set_permits(5).await.map(drop),
                    semaphore.try_set_permits_for(5, ttl).await.map(drop),
                    semaphore.set_permits(5).await,
                    semaphore.add_permits(1).await,
                    semaphore.drain_permits().await.map(drop),
                    semaphore.available_permits().await.map(drop),
                    semaphore.acquired_permits().await.map(drop),
                    semaphore.total_permits().await.map(drop),
                    semaphore.remove().await.map(drop),
                ]
            }
            Counting => {
                let semaphore = keeper.counting_semaphore(name);
                vec![
                    semaphore.acquire().await,
                    semaphore.try_acquire_many(2).await,
                    semaphore.release(1).await,
                    semaphore.release_if_exists(1).await.map(drop),
                    semaphore.try_set_permits(5).await.map(drop),
                    semaphore.try_set_permits_for(5, ttl).await.map(drop),
                    semaphore.add_permits(-1).await,
                    semaphore.drain_permits().await.map(drop),
                    semaphore.available_permits().await.map(drop),
                    semaphore.remove().await.map(drop),
                ]
            }
            Latch => {
                let latch = keeper.latch(name);
                vec![
                    latch.try_set_count(5).await.map(drop),
                    latch.count_down().await.map(drop),
                    latch.count().await.map(drop),
                    latch.wait().await.map(drop),
                    latch.clone().max_wait(Duration::ZERO).wait().await.map(drop),
                    latch.remove().await.map(drop),
                ]
            }
        }
    }

    /// Asserts that every call of this kind is rejected, because `name` is a number of the kind `stored`.
    async fn assert_calls_rejected(self, keeper: &Keeper, name: &str, stored: Self) {
        for (call, result) in self.calls(keeper, name).await.into_iter().enumerate() {
            let Err(Error::WrongKind { wanted, found, .. }) = &result else {
                panic!("call {call} of a {self:?} where a {stored:?} is: {result:?}");
            };
            assert_eq!(*wanted, self.kind());
            assert_eq!(*found, stored.kind());
        }
    }
}

#[test(on = STORES)]
async fn calls_of_another_kind_are_rejected_and_change_nothing(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    for stored in offered(&store, ALL) {
        let name = &stored.kind().to_string();
        assert!(stored.make(&keeper, name).await);

        for other in offered(&store, ALL).filter(|other| *other != stored) {
            other.assert_calls_rejected(&keeper, name, stored).await;
        }

        assert_eq!(stored.count(&keeper, name).await.unwrap(), 3, "{stored:?}");
        let seen = keeper.inspect(name).await.unwrap();
        assert_eq!(seen.kind, Some(stored.kind()));
    }
}

#[test(on = STORES)]
async fn other_kinds_reject_a_semaphore_whose_permits_are_all_held(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let semaphore = keeper.semaphore("held");
    semaphore.set_permits(2).await.unwrap();
    let permit = semaphore.acquire_many(2).await.unwrap();

    for other in offered(&store, [Counting, Latch]) {
        other.assert_calls_rejected(&keeper, "held", Semaphore).await;
    }

    assert_eq!(semaphore.total_permits().await.unwrap(), 2);
    assert_eq!(semaphore.acquired_permits().await.unwrap(), 2);
    assert_eq!(permit.unlock().await.unwrap(), Unlocked::Freed);
}

#[test(on = STORES)]
async fn a_name_is_free_for_another_kind_once_it_is_given_up(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    for before in offered(&store, ALL) {
        for after in offered(&store, ALL) {
            let name = "turns";
            assert!(before.make(&keeper, name).await, "{before:?}");
            assert!(before.remove(&keeper, name).await, "{before:?}");
            assert!(after.make(&keeper, name).await, "{before:?} {after:?}");

            assert_eq!(after.count(&keeper, name).await.unwrap(), 3);
            assert!(after.remove(&keeper, name).await);
        }
    }

    // Opening a latch frees its name too.
    let latch = keeper.latch("opens");
    for after in offered(&store, [Semaphore, Counting]) {
        latch.try_set_count(1).await.unwrap();
        assert_eq!(latch.count_down().await.unwrap(), 0);
        assert!(after.make(&keeper, "opens").await);
        latch.count().await.unwrap_err();
        assert!(after.remove(&keeper, "opens").await);
    }
}

#[test(on = STORES.needing(&[Capability::PlainLayout]))]
async fn a_plain_mutex_rejects_the_key_of_a_number(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    for stored in ALL {
        let name = &stored.kind().to_string();
        assert!(stored.make(&keeper, name).await);

        let mutex = keeper.mutex(name).layout(Layout::Plain).max_wait(SOON);
        for rejected in [mutex.try_lock().await.map(drop), mutex.lock().await.map(drop)] {
            let Err(Error::WrongKind { found, .. }) = &rejected else {
                panic!("{stored:?}: {rejected:?}");
            };
            assert_eq!(*found, stored.kind());
        }

        // A forced unlock finds no holder of a semaphore, and rejects the kinds that never have one.
        match keeper.force_unlock(name).await {
            Ok(was_held) => assert!(stored.kind().has_holders() && !was_held, "{stored:?}"),
            Err(error) => assert_matches!(error, Error::WrongKind { found, .. } if found == stored.kind()),
        }
        assert_eq!(stored.count(&keeper, name).await.unwrap(), 3, "{stored:?}");
    }
}
