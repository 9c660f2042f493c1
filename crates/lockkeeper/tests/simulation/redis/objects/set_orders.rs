//! Tests sets of locks whose callers acquire the same locks in different orders, which could deadlock.
//!
//! A set sorts its members by name, and those with the same name by the addresses of their servers. While it waits for
//! one member, it keeps the earlier ones only for a time, at first 50 to 100 ms. Then it *gives way* and releases them.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use lockkeeper::simulation::ModelOptions;
use lockkeeper::{Keeper, MultiLock};
use tokio::time::{Instant, sleep};

use super::new_redis;
use crate::fixture::{ROUND_TRIP, SimulatedRedis, ms, secs, spawn, timed, wait_until, within_an_hour};

const WORK: Duration = ms(50);

/// A generous bound on a wait, which only shows that no caller is deadlocked or starved.
const NOT_STARVED: Duration = secs(15);

/// The addresses by which a process knows server 0 and server 1.
type Addresses = [&'static str; 2];

/// Lets each caller work under its set five times, and returns the longest wait.
async fn longest_wait(sets: impl Iterator<Item = MultiLock>) -> Duration {
    let inside = Arc::new(tokio::sync::Mutex::new(()));
    let callers = sets.map(|set| {
        let inside = Arc::clone(&inside);
        spawn(async move {
            let mut longest = Duration::ZERO;
            for _ in 0..5 {
                let (guard, waited) = timed(set.lock()).await;

                let alone = inside.try_lock().expect("two holders");
                sleep(WORK).await;
                drop(alone);

                guard.unwrap().unlock().await.unwrap();
                longest = longest.max(waited);
            }
            longest
        })
    });

    join_all(callers).await.into_iter().map(Result::unwrap).max().unwrap()
}

/// Sixteen processes lock one name on two servers. Returns the longest wait.
///
/// The even ones add server 0 first and the odd ones server 1. Each half has its own addresses for the servers.
async fn one_name_on_two_servers([of_even, of_odd]: [Addresses; 2]) -> Duration {
    let servers = [new_redis(), new_redis()];

    let mutex = |redis: &SimulatedRedis, address| {
        let options = ModelOptions {
            address,
            ..ModelOptions::default()
        };
        redis.client_with(Keeper::builder(), options).mutex("order")
    };

    let set = |caller: usize| {
        let (order, addresses) = if caller.is_multiple_of(2) {
            ([0, 1], of_even)
        } else {
            ([1, 0], of_odd)
        };
        let [first, second] = order.map(|server| mutex(&servers[server], addresses[server]));
        MultiLock::new().mutex(first).mutex(second)
    };
    longest_wait((0..16).map(set)).await
}

/// Both halves sort the servers alike. In the first row they use the same addresses. In the second, server 0 has the
/// hosts `a` and `c`, which the halves list in different orders: taken as text, only one of these sorts before `b`.
#[test(paused, model = [[["old", "new"], ["old", "new"]], [["a,c", "b"], ["c,a", "b"]]])]
async fn one_name_on_two_servers_is_served_in_turn(addresses: [Addresses; 2]) {
    let longest = one_name_on_two_servers(addresses).await;

    // A caller waits for at most one turn of each process. A turn is its work and a few requests.
    let turn = WORK + ROUND_TRIP * 8;
    assert!(longest <= turn * 16, "{longest:?}");
}

#[test(paused)]
async fn one_name_on_two_servers_has_two_tokens() {
    let servers = [new_redis(), new_redis()];
    let [first, second] = servers.each_ref().map(|redis| redis.client().mutex("order"));

    let guard = MultiLock::new().mutex(first).mutex(second).lock().await.unwrap();
    assert_eq!(guard.tokens().count(), 2);
    assert_eq!(guard.token_of("order"), None, "the name is ambiguous");
}

/// The halves use different addresses: `a` sorts server 0 first, and `x` server 1. So they lock in opposite orders,
/// and each fills the queue of its first server.
#[test(paused)]
async fn crowds_that_know_two_servers_by_other_names_are_served() {
    let longest = one_name_on_two_servers([["a", "b"], ["y", "x"]]).await;
    assert!(longest <= NOT_STARVED, "{longest:?}");
}

#[test(paused)]
async fn a_set_gives_way_to_a_peer_that_waits_for_ever_in_the_opposite_order() {
    let redis = new_redis();
    let client = redis.client();
    let peer = redis.client();
    let outer = peer.mutex("b").lock().await.unwrap();

    let waiting = spawn(async move { client.multi_lock(["a", "b"]).lock().await });
    wait_until("the first member", || redis.server().exists("a")).await;

    // The set keeps "a" and waits for "b", while the peer does the opposite. The set gives way.
    let (inner, waited) = timed(peer.mutex("a").lock()).await;
    assert!((ms(50)..=ms(100) + ROUND_TRIP * 2).contains(&waited), "{waited:?}");

    // The set has stayed in the queue of "b", so it only needs to acquire "a" again.
    inner.unwrap().unlock().await.unwrap();
    outer.unlock().await.unwrap();
    let (guard, waited) = timed(waiting).await;
    guard.unwrap().unwrap().unlock().await.unwrap();
    assert_eq!(waited, ROUND_TRIP);
}

#[test(paused, model = [1_usize, 4])]
async fn sets_are_served_beside_peers_that_keep_locking_in_the_opposite_order(count: usize) {
    let redis = new_redis();

    let peer = |_| {
        let peer = redis.client();
        spawn(async move {
            while let Ok(_outer) = peer.mutex("b").lock().await {
                let _inner = peer.mutex("a").lock().await.unwrap();
                sleep(WORK).await;
            }
        })
    };
    let peers: Vec<_> = (0..count).map(peer).collect();

    let longest = longest_wait((0..count).map(|_| redis.client().multi_lock(["a", "b"]))).await;
    assert!(longest <= NOT_STARVED, "{longest:?}");
    assert!(peers.iter().all(|peer| !peer.is_finished()));
}

#[derive(Clone, Copy)]
enum Locking {
    AsSet,
    SortedByHand,
}

/// Counts the holds of three seconds, in which 128 callers in 8 processes keep locking 2 of 10 names.
async fn holds_of_a_crowd(locking: Locking) -> usize {
    let redis = new_redis();
    let clients = [(); 8].map(|()| redis.client());
    let end = Instant::now() + secs(3);

    let mut callers = Vec::new();
    for client in clients.into_iter().cycle().take(128) {
        callers.push(spawn(async move {
            let mut holds = 0;
            while Instant::now() < end {
                let mut names = fastrand::choose_multiple((0..10).map(|name| name.to_string()), 2);
                names.sort();
                let _guards: Box<dyn Send> = match locking {
                    Locking::AsSet => Box::new(client.multi_lock(names).lock().await.unwrap()),
                    Locking::SortedByHand => {
                        let first = client.mutex(&names[0]).lock().await.unwrap();
                        Box::new((first, client.mutex(&names[1]).lock().await.unwrap()))
                    }
                };
                sleep(ms(5)).await;
                holds += usize::from(Instant::now() < end);
            }
            holds
        }));
    }

    let counts = within_an_hour(join_all(callers)).await;
    counts.into_iter().map(Result::unwrap).sum()
}

#[test(paused)]
async fn a_crowd_of_sets_is_about_as_fast_as_sorted_mutexes() {
    let of_sets = holds_of_a_crowd(Locking::AsSet).await;
    let by_hand = holds_of_a_crowd(Locking::SortedByHand).await;

    note!("{of_sets} holds of sets, {by_hand} by hand");
    assert!(of_sets * 10 >= by_hand * 9, "sets are more than a tenth slower");
}
