//! Tests which connection a call uses. That depends on the kind of connection and on the caller's runtime.
//!
//! The keeper's runtime has the background connection. Each other runtime gets a foreground connection with its first
//! call.

use std::assert_matches;
use std::sync::mpsc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread;

use super::*;

fn step(name: &str) -> Step {
    Step::Acquire(asking(&target(Layout::Redisson, name), &owner()))
}

#[test(wire, paused)]
async fn a_pair_is_two_requests_on_one_connection_of_the_callers_runtime() {
    let _stopped = stop_timers();
    let redis = EngineOnRedis::new().await;
    let target = target(Layout::Redisson, "a");
    let owner = owner();
    // The keeper's own.
    wait_for_our_connections(&redis.server, 1).await;

    // The test's runtime opens one connection for all of its calls.
    for _ in 0..2 {
        redis.granted(&asking(&target, &owner)).await;
        redis.release(&target, &owner).await.unwrap();
    }
    wait_for_our_connections(&redis.server, 2).await;

    // From then on, an acquire and its release take one request each.
    let cycle = async {
        redis.granted(&asking(&target, &owner)).await;
        redis.release(&target, &owner).await.unwrap();
    };
    assert_eq!(redis.counting(cycle).await.1, 2);

    // A background step uses the keeper's connection.
    redis
        .engine
        .perform(StepOrigin::Background, step("b"), LIMIT)
        .await
        .unwrap();
    wait_for_our_connections(&redis.server, 2).await;
}

#[test(wire)]
async fn on_the_keepers_runtime_there_is_one_connection() {
    let redis = EngineOnRedis::new().await;
    let engine = Arc::clone(&redis.engine);
    let call = async move { engine.perform(StepOrigin::Caller, step("a"), LIMIT).await };
    redis.keeper.handle().spawn(call).await.unwrap().unwrap();
    wait_for_our_connections(&redis.server, 1).await;
}

#[test(wire)]
async fn runtimes_that_ended_leave_nothing_behind() {
    let redis = EngineOnRedis::new().await;

    // Each runtime makes one call and ends. The engine forgets its connection when the next runtime calls.
    for number in 0..6 {
        let engine = Arc::clone(&redis.engine);
        let work = move || {
            let runtime = Builder::new_current_thread().enable_all().build().unwrap();
            let outcome = runtime.block_on(engine.perform(StepOrigin::Caller, step(&format!("lock{number}")), LIMIT));
            drop(runtime);
            outcome
        };
        tokio::task::spawn_blocking(work).await.unwrap().unwrap();
        assert_eq!(
            redis.engine.foreground.all().len(),
            1,
            "only the last one, until the next comes"
        );
    }

    // On the server, only the keeper's connection is left.
    wait_for_our_connections(&redis.server, 1).await;
    redis.granted(&asking(&target(Layout::Redisson, "a"), &owner())).await;
}

/// Engine futures work on any executor, here a thread that parks.
#[test(wire)]
async fn without_a_runtime_the_keepers_does_the_work() {
    struct Unpark(thread::Thread);
    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }

    let redis = EngineOnRedis::new().await;
    let engine = Arc::clone(&redis.engine);
    let (sender, receiver) = mpsc::channel();

    let caller = thread::spawn(move || {
        let mut call = engine.perform(StepOrigin::Caller, step("a"), LIMIT);
        let waker = Waker::from(Arc::new(Unpark(thread::current())));
        let outcome = loop {
            match call.as_mut().poll(&mut Context::from_waker(&waker)) {
                Poll::Ready(outcome) => break outcome,
                Poll::Pending => thread::park_timeout(LONG_TIMEOUT),
            }
        };
        drop(sender.send(outcome));
    });

    let outcome = tokio::task::spawn_blocking(move || receiver.recv_timeout(LONG_TIMEOUT))
        .await
        .unwrap()
        .unwrap();
    assert_matches!(outcome.unwrap().reply, Reply::Acquired(Acquired::Granted { .. }));

    assert!(caller.join().is_ok());
    wait_for_our_connections(&redis.server, 1).await;
}
