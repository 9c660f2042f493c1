//! Tests that errors and the log say when the caller's own process holds the lock, as after a mistaken re-entry.

use std::time::Duration;

use lockkeeper::{Error, Layout, Lease, Polling};
use tokio::time::{sleep, timeout};

use crate::fixture::fleet::{Fleet, STORES, Store};
use crate::fixture::{SimulatedRedis, Warnings, hourly, locking, ms, runs, secs, spawn, succeeding, within_an_hour};

const ADVICE: &str = "if this caller already holds it, use a Scope";

async fn blames_own_process<T>(call: impl Future<Output = Result<T, Error>>) -> bool {
    let error = within_an_hour(call).await.err().expect("the lock is held");
    assert!(error.is_busy(), "{error:?}");
    error.to_string().contains("held by this process")
}

#[test(paused, model = STORES)]
async fn only_the_holders_own_errors_name_this_process(store: Store) {
    let fleet = Fleet::on(store);
    let [holder, other] = [(); 2].map(|()| fleet.keeper());
    let _held = (
        holder.mutex("mutex").lock().await.unwrap(),
        holder.fair_mutex("fair").lock().await.unwrap(),
        holder.rwlock("read").read().await.unwrap(),
        holder.rwlock("written").write().await.unwrap(),
    );
    let polling = Polling::every(ms(200)).attempts(3);

    for (keeper, is_own) in [(&holder, true), (&other, false)] {
        // These end with `Busy`, `TimedOut` and `AttemptsExhausted`.
        for wait in [Duration::ZERO, ms(300), secs(1)] {
            let blamed = [
                blames_own_process(keeper.mutex("mutex").polling(polling).max_wait(wait).lock()).await,
                blames_own_process(keeper.fair_mutex("fair").polling(polling).max_wait(wait).lock()).await,
                blames_own_process(keeper.rwlock("read").max_wait(wait).write()).await,
                blames_own_process(keeper.rwlock("written").max_wait(wait).read()).await,
                blames_own_process(keeper.multi_lock(["free", "mutex"]).max_wait(wait).lock()).await,
            ];
            assert_eq!(blamed, [is_own; 5], "{wait:?}");
        }

        let job = keeper.job("mutex").once_per(secs(1));
        assert_eq!(blames_own_process(job.run(|_| async { Ok(()) })).await, is_own);
    }
}

#[test(paused)]
async fn an_expired_hold_or_one_of_several_names_is_not_blamed() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let client = redis.client();
    let other = redis.client();
    let fair = client.fair_mutex("fair").lease(Lease::fixed(secs(1)));
    let _own = (fair.lock().await.unwrap(), client.mutex("a").lock().await.unwrap());
    sleep(secs(2)).await;

    let _others = (
        other.fair_mutex("fair").lock().await.unwrap(),
        other.mutex("b").lock().await.unwrap(),
    );

    // This process still has a guard of "fair", but its lease has expired.
    assert!(!blames_own_process(fair.try_lock()).await);

    // Each call waits for a random one of the names, of which this process holds only "a".
    for _ in 0..8 {
        assert!(!blames_own_process(client.any_mutex(["a", "b"]).max_wait(ms(50)).lock()).await);
    }
}

/// Asserts that a call which hangs causes one warning, within a second after the default lease.
async fn assert_warns_once<T>(call: impl Future<Output = T>) {
    let warnings = Warnings::collect();
    let mut call = Box::pin(call);

    // The waits add up: to just before the lease of 30 seconds, to just over a second after it, and to much later.
    for (wait, expected) in [(ms(29_990), 0), (ms(1_020), 1), (secs(100), 1)] {
        assert!(timeout(wait, &mut call).await.is_err());
        assert_eq!(warnings.count(ADVICE), expected, "after another {wait:?}");
    }
}

#[test(paused, model = STORES)]
async fn a_lease_of_waiting_behind_an_own_hold_is_logged_once_for_that_hold(store: Store) {
    let fleet = Fleet::on(store);
    let [keeper, other] = [(); 2].map(|()| fleet.keeper());

    // Each new hold gets a warning of its own, but only one for its two waiters.
    for mutex in [keeper.mutex("a"), keeper.mutex("a"), keeper.fair_mutex("b")] {
        let _guard = mutex.lock().await.unwrap();
        sleep(secs(20)).await;
        assert_warns_once(async { tokio::join!(mutex.lock(), mutex.lock()) }).await;
    }

    // A reader waits for the process's own writer, and a writer for its own reader.
    let [written, read, reread] = ["written", "read", "reread"].map(|name| keeper.rwlock(name));
    let _writer = written.write().await.unwrap();
    assert_warns_once(written.read()).await;
    let _reader = read.read().await.unwrap();
    assert_warns_once(read.write()).await;

    // The second read waits for a writer, which waits for the first read.
    let _first = reread.read().await.unwrap();
    spawn(async move { other.rwlock("reread").write().await });
    sleep(secs(5)).await;
    assert_warns_once(reread.read()).await;
}

#[test(paused, model = STORES)]
async fn a_long_wait_behind_several_holds_is_not_logged(store: Store) {
    let warnings = Warnings::collect();
    let fleet = Fleet::on(store);
    let keeper = fleet.keeper();

    for mutex in [keeper.mutex("a"), keeper.fair_mutex("b")] {
        // Each hold is shorter than the default lease, but the last caller waits for three of them.
        let turn = || mutex.run(|_| succeeding(sleep(secs(28))));
        tokio::try_join!(turn(), turn(), turn(), turn()).unwrap();
    }

    assert_eq!(warnings.count(ADVICE), 0);
}

#[test(paused)]
async fn waits_that_no_scope_would_end_are_not_logged() {
    let warnings = Warnings::collect();
    let fleet = Fleet::on(Store::Redis);
    let [keeper, other] = [(); 2].map(|()| fleet.keeper());
    let election = keeper.election("election");
    let semaphore = keeper.semaphore("semaphore").permits(1);
    let [running, blocked] = ["running", "blocked"].map(|name| hourly(&keeper, name));
    let _held = (
        other.mutex("foreign").lock().await.unwrap(),
        keeper.mutex("blocked").lock().await.unwrap(),
        election.campaign().await.unwrap(),
        semaphore.acquire().await.unwrap(),
    );
    spawn(async move { running.run(|_| succeeding(sleep(secs(200)))).await });
    sleep(secs(1)).await;

    // These wait for another process, for a job, as a job, for a term and for a permit.
    locking(&keeper.mutex("foreign"));
    locking(&keeper.mutex("running"));
    spawn(async move { runs(&blocked).await });
    spawn(async move { election.campaign().await });
    spawn(async move { semaphore.acquire().await });
    sleep(secs(100)).await;
    assert_eq!(keeper.stats().waiting, 5);
    assert_eq!(warnings.count(ADVICE), 0);
}

#[test]
fn a_thread_that_tries_its_own_lock_is_advised_once() {
    let warnings = Warnings::collect();
    let mutex = lockkeeper::Keeper::embedded().mutex("lock");
    let _guard = mutex.blocking_lock().unwrap();

    for _ in 0..3 {
        assert!(mutex.blocking_try_lock().unwrap_err().is_busy());
    }
    assert_eq!(warnings.count("reentrant_per_thread"), 1);
}
