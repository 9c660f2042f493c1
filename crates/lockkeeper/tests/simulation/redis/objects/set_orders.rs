//! Tests sets of locks whose callers acquire the same locks in different orders, which could deadlock.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use lockkeeper::simulation::ModelOptions;
use lockkeeper::{Keeper, MultiLock};
use tokio::time::{Instant, sleep};

use super::new_redis;
use crate::fixture::{ROUND_TRIP, SimulatedRedis, ms, secs, spawn, timed, wait_until, within_an_hour};

const WORK: Duration = ms(50);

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

/// Sixteen processes lock one name on two servers. Half of them add the servers in the opposite order.
async fn one_name_on_two_servers(addresses: [[&'static str; 2]; 2]) -> Duration {
    let servers = [new_redis(), new_redis()];

    let mutex = |redis: &SimulatedRedis, address| {
        let options = ModelOptions {
            address,
            ..ModelOptions::default()
        };
        redis.client_with(Keeper::builder(), options).mutex("order")
    };

    let set = |caller: usize| {
        let [first, second] = [caller % 2, 1 - caller % 2].map(|at| mutex(&servers[at], addresses[caller % 2][at]));
        MultiLock::new().mutex(first).mutex(second)
    };
    longest_wait((0..16).map(set)).await
}

#[test(paused, model = [[["old", "new"], ["old", "new"]], [["a,c", "b"], ["c,a", "b"]]])]
async fn one_name_on_two_servers_is_served_in_turn(addresses: [[&'static str; 2]; 2]) {
    let longest = one_name_on_two_servers(addresses).await;
    assert!(longest <= (WORK + ROUND_TRIP * 8) * 16, "{longest:?}");
}

#[test(paused)]
async fn one_name_on_two_servers_has_two_tokens() {
    let servers = [new_redis(), new_redis()];
    let [first, second] = servers.each_ref().map(|redis| redis.client().mutex("order"));

    let guard = MultiLock::new().mutex(first).mutex(second).lock().await.unwrap();
    assert_eq!(guard.tokens().count(), 2);
    assert_eq!(guard.token_of("order"), None);
}

/// The two halves sort the servers in opposite orders, and each fills the queue of its first one.
#[test(paused)]
async fn crowds_that_know_two_servers_by_other_names_are_served() {
    let longest = one_name_on_two_servers([["a", "b"], ["y", "x"]]).await;
    assert!(longest <= secs(15), "{longest:?}");
}

#[test(paused)]
async fn a_set_gives_way_to_a_peer_that_waits_for_ever_in_the_opposite_order() {
    let redis = new_redis();
    let client = redis.client();
    let peer = redis.client();
    let outer = peer.mutex("b").lock().await.unwrap();

    let waiting = spawn(async move { client.multi_lock(["a", "b"]).lock().await });
    wait_until("the first member", || redis.server().exists("a")).await;

    let (inner, waited) = timed(peer.mutex("a").lock()).await;
    assert!((ms(50)..=ms(100) + ROUND_TRIP * 2).contains(&waited), "{waited:?}");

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
    assert!(longest <= secs(15), "{longest:?}");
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
    assert!(of_sets * 10 >= by_hand * 9);
}
