//! Tests that a busy error says when the caller's own process holds the lock, as after a mistaken re-entry.

use std::time::Duration;

use lockkeeper::{Error, Keeper, Layout, Lease, Polling};
use tokio::time::sleep;

use crate::fixture::fleet::{Fleet, STORES, Store};
use crate::fixture::{Bed, ms, secs, timed};

async fn blames_own_process<T>(call: impl Future<Output = Result<T, Error>>) -> bool {
    let error = timed(call).await.0.err().expect("the lock is held");
    assert!(error.is_busy(), "{error:?}");
    error.to_string().contains("held by this process")
}

#[test(paused, model = STORES)]
async fn only_the_holders_own_errors_name_this_process(store: Store) {
    let fleet = Fleet::on(store, 1);
    let [holder, other] = [(); 2].map(|()| fleet.process(Keeper::builder()).1);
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
    let bed = Bed::new(Layout::Redisson);
    let (client, other) = (bed.client(), bed.client());
    let fair = client.fair_mutex("fair").lease(Lease::fixed(secs(1)));
    let _own = (fair.lock().await.unwrap(), client.mutex("a").lock().await.unwrap());
    sleep(secs(2)).await;
    let _others = (
        other.fair_mutex("fair").lock().await.unwrap(),
        other.mutex("b").lock().await.unwrap(),
    );
    assert!(!blames_own_process(fair.try_lock()).await);
    // Each call waits for a random one of the names.
    for _ in 0..8 {
        assert!(!blames_own_process(client.any_mutex(["a", "b"]).max_wait(ms(50)).lock()).await);
    }
}
