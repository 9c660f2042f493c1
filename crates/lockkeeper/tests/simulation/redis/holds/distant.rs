//! The ticket queue serves a distant process, which would lose every race after a release.
//!
//! A waiter takes a *ticket*, which is its place in that queue. A free object is kept for the oldest ticket for one
//! *turn* of 250 ms. Apart from the turns, the bounds on the waits here are generous.

use std::time::Duration;

use futures_util::future::join_all;
use lockkeeper::Layout;
use tokio::time::sleep;

use crate::fixture::{Client, SimulatedRedis, acquires, duration_of, ms, secs, spawn, timed};

const TICKETS: &str = "lockkeeper_tickets:{a}";

#[derive(Clone, Copy, Debug)]
enum Place {
    PlainLayout,
    Quorum,
}

impl Place {
    const ALL: [Self; 2] = [Self::PlainLayout, Self::Quorum];

    fn redis(self) -> SimulatedRedis {
        match self {
            Self::PlainLayout => SimulatedRedis::new(Layout::Plain),
            Self::Quorum => SimulatedRedis::quorum(3, Layout::Redisson),
        }
    }
}

/// Starts processes near the server that keep holding "a" for `work`.
fn contend(redis: &SimulatedRedis, processes: usize, work: Duration) {
    for _ in 0..processes {
        let client = redis.client();
        spawn(async move {
            for _ in 0..10_000 {
                let guard = client.mutex("a").lock().await.unwrap();
                sleep(work).await;
                guard.unlock().await.unwrap();
            }
        });
    }
}

fn far_client(redis: &SimulatedRedis) -> Client {
    let client = redis.client();
    client.link.set_latency(ms(60));
    client
}

#[test(paused, model = Place::ALL)]
async fn a_far_process_is_served_beside_six_near_ones(place: Place) {
    let redis = place.redis();
    contend(&redis, 6, ms(400));
    let far = far_client(&redis);

    for _ in 0..5 {
        sleep(secs(3)).await;
        let (guard, took) = timed(far.mutex("a").max_wait(secs(60)).lock()).await;
        assert!(took < secs(6), "{took:?}");
        guard.unwrap().unlock().await.unwrap();
    }
}

#[test(paused, model = Place::ALL)]
async fn far_processes_are_all_served(place: Place) {
    let redis = place.redis();
    contend(&redis, 2, ms(100));

    let use_once = async |client: Client| {
        let guard = client.mutex("a").max_wait(secs(60)).lock().await.unwrap();
        guard.unlock().await.unwrap();
    };

    let took = duration_of(join_all((0..10).map(|_| use_once(far_client(&redis))))).await;
    assert!(took < secs(15), "{took:?}");
}

/// The older waiter is so far away that each of its turns passes unused.
///
/// The test uses a fenced mutex. An ordinary one is also left free now and then for clients outside its queue, which
/// would add to the delay.
#[test(paused)]
async fn a_process_that_misses_its_turns_delays_each_hold_by_one_turn() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let near = redis.client().redisson_fenced_mutex("a");
    let mut guard = near.lock().await.unwrap();
    let too_far = redis.client();
    too_far.link.set_latency(ms(200));
    let older = spawn(async move { too_far.redisson_fenced_mutex("a").lock().await.map(drop) });
    sleep(secs(1)).await;

    for _ in 0..5 {
        sleep(ms(900)).await;
        guard.unlock().await.unwrap();
        let (next, took) = timed(near.lock()).await;
        guard = next.unwrap();
        assert!(ms(250) < took && took < ms(300), "{took:?}");
    }
    assert!(!older.is_finished());
}

#[test(paused)]
async fn a_wait_for_too_many_permits_holds_up_the_queue_until_it_times_out() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let [near, greedy, far] =
        [redis.client(), redis.client(), far_client(&redis)].map(|client| client.semaphore("a").permits(2));
    let _one = near.acquire().await.unwrap();

    spawn(async move {
        for _ in 0..10_000 {
            let _other = near.acquire().await.unwrap();
            sleep(ms(400)).await;
        }
    });
    spawn(async move { greedy.max_wait(secs(30)).acquire_many(2).await });
    sleep(secs(20)).await;

    // The call for both permits is ahead in the queue, and has ten seconds left.
    let (permit, took) = timed(far.acquire()).await;
    drop(permit.unwrap());
    assert!(secs(10) < took && took < secs(11), "{took:?}");
}

/// Three processes begin to wait together, so each node sees another of them as the oldest.
#[test(paused)]
async fn processes_that_are_each_near_another_node_are_served() {
    let redis = Place::Quorum.redis();
    contend(&redis, 1, ms(400));
    sleep(ms(100)).await;

    let waits = [0, 1, 2].map(async |home| {
        let client = redis.client();
        client.link.set_latency(ms(10));
        let abroad = acquires("a").when(move |call| call.node != home);
        let _delay = client.link.on(abroad).delay_requests(ms(80));
        let guard = client.mutex("a").max_wait(secs(60)).lock().await.unwrap();
        guard.unlock().await.unwrap();
    });

    let took = duration_of(join_all(waits)).await;
    assert!(took < secs(15), "{took:?}");
}

/// Two waiters crash and leave their tickets. The next call waits for one turn, and later calls do not wait.
///
/// The fenced mutex is never left free for clients outside its queue, so only turns delay its callers.
#[test(paused)]
async fn dead_waiters_cost_one_turn_together() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let near = redis.client();
    let mutex = near.redisson_fenced_mutex("a");
    let mut guard = mutex.lock().await.unwrap();

    let far = [far_client(&redis), far_client(&redis)];
    for client in far.clone() {
        spawn(async move { client.redisson_fenced_mutex("a").lock().await });
        sleep(ms(300)).await;
    }

    sleep(secs(1)).await;
    for client in &far {
        client.link.crash();
    }

    let mut delays = Vec::new();
    for _ in 0..3 {
        guard.unlock().await.unwrap();
        let (next, took) = timed(mutex.lock()).await;
        guard = next.unwrap();
        delays.push(took.as_millis() / 50 * 50); // rounded down, to ignore the round trips
        sleep(ms(600)).await;
    }

    assert_eq!(delays, [250, 0, 0]);
    assert!(!redis.server().exists(TICKETS));
}

/// A candidate with a ticket would have to poll for the whole term. So it takes none until it has seen a release.
#[test(paused)]
async fn waiting_for_one_long_term_writes_nothing() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let leader = redis.client();
    let candidate = redis.client();
    let _term = leader.election("a").campaign().await.unwrap();
    spawn(async move { candidate.election("a").campaign().await });

    for _ in 0..100 {
        sleep(secs(1)).await;
        assert!(!redis.server().exists(TICKETS));
    }
}

/// Three readers overlap, so the lock is never free by chance. The writer gets it only if they stay out until its
/// request arrives, although its round trip is longer than a turn.
#[test(paused)]
async fn readers_wait_longer_than_a_turn_for_a_distant_writer() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    for _ in 0..3 {
        let lock = redis.client().rwlock("a");
        spawn(async move {
            for _ in 0..10_000 {
                let _guard = lock.read().await.unwrap();
                sleep(ms(900)).await;
            }
        });
        sleep(ms(10)).await;
    }

    // The writer's round trip takes 400 ms.
    let writer = redis.client();
    writer.link.set_latency(ms(200));
    drop(writer.rwlock("a").max_wait(secs(4)).write().await.unwrap());
}
