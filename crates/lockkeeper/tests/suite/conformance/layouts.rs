//! Choosing the plain layout, for a handle or for a whole keeper.

use std::assert_matches;

use lockkeeper::{Error, Keeper, Layout};

use super::capability::Capability::{OtherObjects, PlainLayout};
use super::{StoreSet, StoreUnderTest};
use crate::fixture::{hourly, succeeding};

const STORES: StoreSet = StoreSet::ONE_LAYOUT.needing(&[PlainLayout]);

async fn layout_of(keeper: &Keeper, name: &str) -> Layout {
    keeper.inspect(name).await.unwrap().layout.unwrap()
}

#[test(on = STORES)]
async fn a_keepers_layout_applies_unless_the_handle_has_one(store: StoreUnderTest) {
    let keeper = store.keeper_from(Keeper::builder().layout(Layout::Plain)).await;
    let _guards = (
        keeper.mutex("one").lock().await.unwrap(),
        keeper.spin_mutex("spin").lock().await.unwrap(),
        keeper.multi_lock(["all"]).lock().await.unwrap(),
        keeper.any_mutex(["any"]).lock().await.unwrap(),
        keeper.any_mutex(["own"]).layout(Layout::Redisson).lock().await.unwrap(),
    );

    for name in ["one", "spin", "all", "any"] {
        assert_eq!(layout_of(&keeper, name).await, Layout::Plain, "{name}");
    }
    assert_eq!(layout_of(&keeper, "own").await, Layout::Redisson);
}

#[test(on = STORES.needing(&[OtherObjects]))]
async fn a_keepers_layout_applies_to_jobs_but_not_to_fair_mutexes(store: StoreUnderTest) {
    let keeper = store.keeper_from(Keeper::builder().layout(Layout::Plain)).await;
    let job = hourly(&keeper, "job");

    let in_run = job.run(|_| succeeding(layout_of(&keeper, "job"))).await;
    let _guard = keeper.fair_mutex("fair").lock().await.unwrap();

    assert_eq!(in_run.unwrap(), Some(Layout::Plain));
    assert_eq!(layout_of(&keeper, "fair").await, Layout::Redisson);
}

#[test(on = STORES)]
async fn the_error_beside_a_plain_lock_names_that_layout(store: StoreUnderTest) {
    let old = store.keeper().await;
    let new = store.keeper().await;
    let _guard = old.mutex("a").layout(Layout::Plain).lock().await.unwrap();

    let error = new.mutex("a").try_lock().await.unwrap_err();
    assert!(error.to_string().contains("Layout::Plain"), "{error}");

    let shared = new.any_mutex(["a"]).layout(Layout::Plain).try_lock().await;
    assert_matches!(shared, Err(Error::Busy { .. }), "two holders");
}
