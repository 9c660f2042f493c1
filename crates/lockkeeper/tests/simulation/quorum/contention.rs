//! Tests contenders that each win only some of the nodes. They never hold the lock together, and always make progress.

use std::assert_matches;

use futures_util::future::join_all;
use lockkeeper::simulation::{Fault, Matcher, ModelServer};
use lockkeeper::{Error, Layout, Lease};
use tokio::time::sleep;

use super::{Nodes, QUORUMS};
use crate::fixture::{SimulatedRedis, acquires, locking, ms, secs, timed, wait_until};

/// Delays each request at random, so that the nodes see the contenders in different orders.
fn shuffle_requests(redis: &SimulatedRedis) {
    let random_delay = |_: &_| Some(Fault::DelayRequest(ms(fastrand::u64(0..4))));
    redis.network.choose(random_delay);
}

#[test(paused, model = QUORUMS)]
async fn eight_contenders_all_get_their_turns(nodes: Nodes) {
    let redis = nodes.redis();
    shuffle_requests(&redis);
    let tokens = tokio::sync::Mutex::new(Vec::new());

    let contenders = [(); 8].map(async |()| {
        let mutex = redis.client().mutex("a").max_wait(secs(10));
        for _ in 0..8 {
            let guard = mutex.lock().await.unwrap();
            let mut tokens = tokens.try_lock().expect("two holders at once");
            tokens.push(guard.token());
            sleep(ms(5)).await;
            drop(tokens);
            guard.unlock().await.unwrap();
        }
    });
    join_all(contenders).await;

    let tokens = tokens.into_inner();
    assert_eq!(tokens.len(), 64);
    assert!(tokens.is_sorted_by(|one, next| one < next), "{tokens:?}");

    sleep(ms(100)).await;
    redis.assert_nothing_left().await;
}

/// Each node queues the waiters by their *tickets*. If the orders differed, each node would keep the free lock for
/// another waiter, and none would get a majority.
#[test(paused, model = QUORUMS)]
async fn all_nodes_order_the_tickets_alike_from_the_start(nodes: Nodes) {
    let redis = nodes.redis();
    let _guard = redis.client().mutex("a").lock().await.unwrap();
    let tickets_on = |node: &ModelServer| node.members("lockkeeper_tickets:{a}");
    let servers = redis.model.servers();
    shuffle_requests(&redis);

    let waiters = [(); 8].map(|()| locking(&redis.client().mutex("a")));
    wait_until("all tickets", || {
        servers.iter().all(|node| tickets_on(node).len() == waiters.len())
    })
    .await;

    for node in servers {
        assert_eq!(tickets_on(node), tickets_on(redis.node(0)));
    }
}

#[test(paused, model = QUORUMS)]
async fn tries_that_split_the_nodes_leave_them_free(nodes: Nodes) {
    let redis = nodes.redis();
    shuffle_requests(&redis);
    let mutexes = [(); 6].map(|()| redis.client().mutex("a"));
    let mut without_holder = 0;
    for _ in 0..30 {
        let tries = join_all(mutexes.iter().map(|mutex| mutex.try_lock())).await;
        let held = tries.iter().flatten().count();
        assert!(held <= 1, "two holders at once: {tries:?}");
        without_holder += usize::from(held == 0);

        for attempt in tries {
            match attempt {
                Ok(guard) => drop(guard.unlock().await.unwrap()),
                Err(error) => assert_matches!(error, Error::Busy { .. }),
            }
        }

        sleep(ms(100)).await;
        redis.assert_nothing_left().await;
    }

    assert_ne!(without_holder, 0, "no round split the nodes");
}

/// A busy attempt releases its minority grant without a signal. Otherwise each such release would wake all waiters,
/// which would repeat the cycle for as long as the lock is held.
#[test(paused, model = QUORUMS)]
async fn a_minority_that_is_free_calls_nobody_while_the_lock_is_held(nodes: Nodes) {
    let redis = nodes.redis();
    let guard = redis.client().mutex("a").lease(Lease::fixed(secs(60))).lock().await;
    redis.node(0).remove("a");

    let waiters = [(); 4].map(|()| redis.client());
    let waits = waiters.iter().map(async |waiter| {
        let (ended, took) = timed(waiter.mutex("a").max_wait(secs(2)).lock()).await;
        assert_matches!(ended, Err(Error::TimedOut { .. }));
        assert_eq!(took, secs(2));
        waiter.link.count(&acquires("a").on_node(0))
    });
    let attempts = join_all(waits).await;

    assert_eq!(redis.network.count(&Matcher::signals()), 0);
    // These bounds for one waiter's attempts in two seconds are loose, because the pauses are random, and start again
    // when the waiters block each other. The plain layout polls ten times a second anyway.
    let most = if redis.layout == Layout::Plain { 60 } else { 25 };
    assert!(attempts.iter().sum::<usize>() <= most * waiters.len(), "{attempts:?}");

    guard.unwrap().unlock().await.unwrap();
}
