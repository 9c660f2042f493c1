//! Tests that a keeper does not release a healthy hold by itself while its guard or one of its views exists.

use std::assert_matches;
use std::future::pending;
use std::time::Duration;

use lockkeeper::{Error, HoldView, Keeper, LossReason};
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;

use super::capability::Capability;
use super::timing::{assert_woken, cancel, spawn_waiter};
use super::{StoreSet, StoreUnderTest};
use crate::fixture::deployment::Topology;
use crate::fixture::{ms, soon, spawn};

const STORES: StoreSet = StoreSet::ONE_LAYOUT;

const MARGIN: Duration = ms(20);

async fn outlast_the_margin() {
    // untimed: a slow machine only waits longer, and the lock must still be held then.
    sleep(10 * MARGIN).await;
}

async fn assert_outlasts_the_margin(observer: &Keeper, name: &str) {
    outlast_the_margin().await;
    assert!(observer.inspect(name).await.unwrap().is_held(), "two workers");
}

/// Work that never returns, and gives its view away, as if to a thread that cannot be cancelled.
async fn give_away(hold: HoldView, to: oneshot::Sender<HoldView>) -> Result<(), Error> {
    to.send(hold).unwrap();
    pending().await
}

#[test(on = STORES.needing(&[Capability::Election]).and_kubernetes().core())]
async fn closing_waits_for_the_view_of_a_leader(store: StoreUnderTest) {
    let (keeper, standby) = (store.keeper().await, store.keeper().await);
    let (on_term, mut terms) = mpsc::unbounded_channel();
    let leading = spawn(keeper.election("jobs").margin(MARGIN).lead(async move |hold| {
        on_term.send(hold).unwrap();
        pending::<Result<(), Error>>().await
    }));
    let view = soon("the term", terms.recv()).await.unwrap();

    let closing = spawn(async move { keeper.close().await });
    assert_eq!(soon("the signal", view.lost()).await, LossReason::KeeperClosed);
    outlast_the_margin().await;
    let early = standby.election("jobs").try_campaign().await;
    assert_matches!(early, Err(Error::Busy { .. }), "two leaders");
    assert!(!closing.is_finished());

    drop(view);
    assert_eq!(soon("the end of close", closing).await.unwrap().freed, ["jobs"]);
    drop(standby.election("jobs").try_campaign().await.unwrap());
    soon("the end of the loop", leading).await.unwrap().unwrap();
}

#[test(on = STORES.core())]
async fn closing_leaves_a_lock_to_its_guard_and_releases_the_others(store: StoreUnderTest) {
    let (keeper, other) = (store.keeper().await, store.keeper().await);
    let guard = keeper.mutex("kept").margin(MARGIN).lock().await.unwrap();
    let stopping = keeper.mutex("stopped").lock().await.unwrap();
    spawn(stopping.run(|_| pending::<Result<(), Error>>()));

    let report = soon("the end of close", keeper.close()).await;
    assert_eq!(report.unconfirmed, ["kept"]);
    assert_eq!(report.freed, ["stopped"]);
    assert!(!report.timed_out);

    drop(keeper);
    drop(other.mutex("stopped").try_lock().await.unwrap());
    assert_outlasts_the_margin(&other, "kept").await;

    drop(guard);
    drop(soon("the release", other.mutex("kept").lock()).await.unwrap());
}

#[test(on = STORES)]
async fn a_cancelled_run_keeps_its_lock_for_its_view(store: StoreUnderTest) {
    let (keeper, other) = (store.keeper().await, store.keeper().await);
    let mutex = keeper.mutex("a").margin(MARGIN);
    let (on_start, started) = oneshot::channel();
    let running = spawn(mutex.lock().await.unwrap().run(|hold| give_away(hold, on_start)));
    let view = soon("the work", started).await.unwrap();
    let local = spawn_waiter(&keeper, async move { mutex.lock().await }).await;

    cancel(running).await;
    assert_outlasts_the_margin(&other, "a").await;
    assert!(!local.is_finished(), "two workers");
    assert_eq!(soon("the signal", view.lost()).await, LossReason::Resigned);

    drop(view);
    drop(assert_woken(&store, local).await);
}

#[test(on = STORES.only_on(Topology::is_real))]
async fn carried_work_keeps_its_lock_for_its_view_when_its_runtime_shuts_down(store: StoreUnderTest) {
    let (keeper, other) = (store.keeper().await, store.keeper().await);
    let mutex = keeper.mutex("a").margin(MARGIN);
    let (on_start, started) = oneshot::channel();

    let runtime = lockkeeper_testkit::lanes::Runtime::MultiThread.build();
    runtime.spawn(async move { mutex.carry(|hold| give_away(hold, on_start)).await });
    let view = soon("the work", started).await.unwrap();
    tokio::task::spawn_blocking(|| drop(runtime)).await.unwrap();

    assert_outlasts_the_margin(&other, "a").await;
    assert_eq!(soon("the signal", view.lost()).await, LossReason::Resigned);

    drop(view);
    drop(soon("the release", other.mutex("a").lock()).await.unwrap());
}

#[test(on = STORES.core())]
async fn failed_work_and_a_dropped_guard_leave_their_lock_to_the_view(store: StoreUnderTest) {
    let (keeper, other) = (store.keeper().await, store.keeper().await);
    let [failed, dropped] = ["failed", "dropped"].map(|name| keeper.mutex(name).margin(MARGIN));
    let mut views = vec![dropped.lock().await.unwrap().view()];
    let failing = failed.run(async |hold| {
        views.push(hold);
        Err::<(), _>(Error::Closed)
    });
    failing.await.unwrap_err();

    for view in views {
        let (name, _watcher) = (view.name().to_owned(), view.lost());
        assert_outlasts_the_margin(&other, &name).await;
        drop(view);
        drop(soon("the release", other.mutex(name).lock()).await.unwrap());
    }
}
