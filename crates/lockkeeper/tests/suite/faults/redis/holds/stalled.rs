//! Callers that stall, give up or never finish must not block other callers or keep their keeper alive.

use std::time::Duration;

use lockkeeper::{Error, Keeper, Lease, Polling};
use lockkeeper_testkit::{Matcher, Proxy, RedisServer, wait_until};
use tokio::time::timeout;

use crate::fixture::bed::locking;
use crate::fixture::{PATIENCE, SOON, soon, spawn};

/// `lost()` never completes for a released guard. It must not keep the keeper's connections and thread alive.
#[test(wire)]
async fn waiting_for_a_loss_that_never_comes_keeps_no_keeper() {
    let server = RedisServer::start();
    let keeper = Keeper::connect(&server.url()).await.unwrap();
    let guard = keeper.mutex("watched").lock().await.unwrap();
    let watching = spawn(guard.lost());
    guard.unlock().await.unwrap();
    drop(keeper);
    wait_until("no connection of the keeper's", SOON, async || {
        let names: Vec<_> = server
            .client_list()
            .await
            .iter()
            .map(|client| client.name().to_owned())
            .collect();
        let left = names.iter().filter(|name| name.contains("lockkeeper")).count();
        if left == 0 { Ok(()) } else { Err(names) }
    })
    .await;
    assert!(!watching.is_finished());
    watching.abort();
}

/// Waiters that were cancelled at any point leave no thread, no connection and no subscription behind.
#[test(wire)]
async fn a_keeper_ends_after_its_waiters_were_cancelled() {
    let server = RedisServer::start();
    let other = Keeper::connect(&server.url()).await.unwrap();
    let held = other.mutex("seat").lock().await.unwrap();
    let before = server.client_list().await.len();
    for pause in [0, 1, 3, 10, 50] {
        let keeper = Keeper::connect(&server.url()).await.unwrap();
        let waiting: Vec<_> = (0..5).map(|_| locking(&keeper.mutex("seat"))).collect();
        drop(keeper);
        tokio::time::sleep(Duration::from_millis(pause)).await;
        waiting.iter().for_each(tokio::task::JoinHandle::abort);
    }
    wait_until("the other keeper's connections alone", SOON, async || {
        let (clients, channels) = (server.client_list().await.len(), server.pubsub_channels().await);
        if clients <= before && channels.is_empty() {
            Ok(())
        } else {
            Err((clients, channels))
        }
    })
    .await;
    held.unlock().await.unwrap();
}

/// Only the unlocking task can finish the release, so `try_lock` in that task must not wait for it forever.
#[test(wire)]
async fn a_try_ends_although_an_unlock_is_not_polled() {
    let server = RedisServer::start();
    let proxy = Proxy::start(server.address());
    let keeper = Keeper::connect(&proxy.url()).await.unwrap();
    let mutex = keeper.mutex("seat");
    let guard = mutex.lock().await.unwrap();
    let slow = proxy.on(Matcher::scripts()).times(1).hold_requests();
    let mut unlocking = Box::pin(guard.unlock());
    let polled = std::future::poll_fn(|cx| std::task::Poll::Ready(unlocking.as_mut().poll(cx).is_pending()));
    assert!(polled.await);
    let tried = soon("the try", mutex.try_lock()).await;
    assert!(tried.is_err(), "{tried:?}");
    slow.release();
    soon("the unlock", unlocking).await.unwrap();
    drop(soon("the next try", mutex.try_lock()).await.unwrap());
}

/// The polling pause of a direct attempt must not delay the callers that have queued behind it.
#[test(wire)]
async fn an_exhausted_direct_attempt_wakes_the_queue() {
    let server = RedisServer::start();
    let proxy = Proxy::start(server.address());
    let keeper = Keeper::connect(&proxy.url()).await.unwrap();
    drop(keeper.mutex("warm").lock().await.unwrap());
    let other = Keeper::connect(&server.url()).await.unwrap();
    let held = other.mutex("seat").lock().await.unwrap();
    let slow = proxy.on(Matcher::scripts().containing("seat")).times(1).hold_requests();
    let polling = keeper
        .mutex("seat")
        .polling(Polling::every(Duration::from_secs(3600)).attempts(1));
    let polling = spawn(async move { polling.lock().await });
    slow.fired().await;
    let mutex = keeper.mutex("seat");
    let behind = spawn(async move { mutex.lock().await });
    tokio::time::sleep(Duration::from_millis(50)).await;
    slow.release();
    let used_up = soon("the polling one", polling).await.unwrap();
    assert!(matches!(used_up, Err(Error::AttemptsExhausted { .. })), "{used_up:?}");
    let freed = std::time::Instant::now();
    held.unlock().await.unwrap();
    drop(soon("the one behind", behind).await.unwrap().unwrap());
    assert!(freed.elapsed() < Duration::from_secs(3), "{:?}", freed.elapsed());
}

#[test(wire)]
async fn a_frozen_server_does_not_withhold_the_result() {
    let server = RedisServer::start();
    let keeper = Keeper::connect(&server.url()).await.unwrap();
    let mutex = keeper.mutex("a").lease(Lease::renewed(10 * PATIENCE));
    let carried = mutex.carry(|_| {
        server.freeze();
        async { Ok::<_, Error>(7) }
    });
    assert_eq!(timeout(PATIENCE, carried).await, Ok(Ok(7)));
    server.thaw();
    wait_until("the lock is released", PATIENCE, async || {
        !keeper.inspect("a").await.unwrap().is_held()
    })
    .await;
}
