//! Different lock kinds and wait strategies on one name exclude each other, and none starves.
//!
//! A *yield* is a short time for which a contended lock is left free, so that a client outside its queue can take it.

use std::time::Duration;

use lockkeeper::{Error, Keeper, Layout, Mutex, ObjectKind, Polling};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::new_redis;
use crate::fixture::{LAYOUTS, ROUND_TRIP, SimulatedRedis, duration_of, ms, secs, soon, spawn, timed, wait_until};

const NAME: &str = "shared";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Ordinary,
    Fair,
    Fenced,
    Several,
    Spinning,
}

const KINDS: [Kind; 5] = [Kind::Ordinary, Kind::Fair, Kind::Fenced, Kind::Several, Kind::Spinning];

impl Kind {
    async fn lock(self, keeper: Keeper) -> Box<dyn Send> {
        let mutex = match self {
            Self::Ordinary => keeper.mutex(NAME),
            Self::Fair => keeper.fair_mutex(NAME),
            Self::Fenced => keeper.redisson_fenced_mutex(NAME),
            Self::Spinning => keeper.spin_mutex(NAME),
            Self::Several => return Box::new(keeper.multi_lock([NAME, "another"]).lock().await.unwrap()),
        };
        Box::new(mutex.lock().await.unwrap())
    }
}

#[test(paused, model = KINDS)]
async fn a_release_wakes_waiters_of_every_kind(held: Kind) {
    for wanted in KINDS {
        let redis = new_redis();
        let holder = redis.client();
        let waiter = redis.client();
        let guard = held.lock(holder.keeper.clone()).await;
        let waiting = spawn(wanted.lock(waiter.keeper.clone()));
        sleep(ms(20)).await;
        assert!(!waiting.is_finished(), "two holders at once");

        drop(guard);
        let (granted, took) = timed(waiting).await;
        granted.unwrap();

        // The release and its signal take one round trip. A waiter that gets no hand-off needs another.
        let most = match (wanted, held) {
            // A spin mutex gets no signal, and finds the lock at its next poll.
            (Kind::Spinning, _) => ms(50),
            (_, Kind::Fair | Kind::Fenced) => ROUND_TRIP * 2,
            // The other holders release with plain commands. Only their second request wakes a fair waiter or hands
            // off.
            (Kind::Fair | Kind::Several, _) => ROUND_TRIP * 3,
            _ => ROUND_TRIP * 2,
        };
        assert!(took <= most, "{wanted:?} behind {held:?}: {took:?}");
    }
}

/// From redisson/redisson#4023.
#[test(paused, model = LAYOUTS)]
async fn a_key_of_another_kind_is_not_waited_for(layout: Layout) {
    let redis = SimulatedRedis::new(layout);
    redis.server().set_items(NAME, vec!["data".to_owned()]);
    let mutex = redis.client().mutex(NAME);

    for mutex in [mutex.clone().max_wait(ms(300)), mutex] {
        let (rejected, took) = timed(mutex.lock()).await;
        let Err(Error::WrongKind { wanted, .. }) = rejected else {
            panic!("{rejected:?}")
        };
        assert_eq!(wanted, ObjectKind::Mutex);
        assert_eq!(took, ROUND_TRIP);
    }
}

/// Processes that hold the lock for 20 ms each in turn, until the set is dropped.
async fn crowd(redis: &SimulatedRedis, processes: usize) -> JoinSet<()> {
    let holding = (0..processes).map(|_| hold_again_and_again(redis.client().mutex(NAME), ms(20)));
    let crowd = holding.collect();
    redis.wait_for_subscriber(NAME).await;
    crowd
}

async fn hold_again_and_again(mutex: Mutex, hold: Duration) {
    for _ in 0..100_000 {
        let guard = mutex.lock().await.unwrap();
        sleep(hold).await;
        guard.unlock().await.unwrap();
    }
}

/// A polling waiter gets the lock although the queue is never empty.
#[test(paused)]
async fn a_waiter_that_polls_has_its_turns_beside_a_queue() {
    let redis = new_redis();
    let _crowd = crowd(&redis, 5).await;
    let client = redis.client();

    for (way, mutex) in [
        ("a spin mutex", client.spin_mutex(NAME)),
        ("a mutex that polls", client.mutex(NAME).polling(Polling::every(ms(40)))),
    ] {
        for _ in 0..5 {
            soon(way, mutex.lock()).await.unwrap().unlock().await.unwrap();
            sleep(ms(100)).await;
        }
    }

    // A caller that only tries gets its turns too.
    let mutex = client.mutex(NAME);
    let trying = async {
        for _ in 0..5 {
            while mutex.try_lock().await.is_err() {
                sleep(ms(10)).await;
            }
        }
    };
    soon("five turns by trying", trying).await;
}

/// Waits until the lock has been free for longer than a waiter needs to take it.
async fn wait_for_yield(redis: &SimulatedRedis) {
    let mut free_for = Duration::ZERO;
    let is_yielded = || {
        if redis.server().exists(NAME) {
            free_for = Duration::ZERO;
        } else {
            free_for += ms(1);
        }
        free_for > ROUND_TRIP * 2
    };
    wait_until("a yield", is_yielded).await;
}

/// Without yields the lock would be free only for a round trip, because each release wakes a waiter.
#[test(paused)]
async fn a_foreign_poller_gets_its_turn_and_may_release_in_silence() {
    let redis = SimulatedRedis::new(Layout::Plain);
    let _crowd = crowd(&redis, 4).await;
    let server = redis.server();
    for _ in 0..3 {
        wait_for_yield(&redis).await;

        // Another library takes the lock during the yield, and releases it without a signal.
        server.occupy(NAME, Layout::Plain, Some(secs(60)));
        sleep(ms(20)).await;
        server.remove(NAME);

        let took = duration_of(wait_until("a waiter's hold", || server.exists(NAME))).await;
        // Waiters in this layout poll ten times a second, with a tenth of jitter.
        assert!(took <= ms(110) + ROUND_TRIP, "{took:?}");
    }
}

/// Tasks that keep holding the lock on the embedded engine.
#[derive(Clone, Copy, Debug)]
struct EmbeddedCrowd {
    processes: usize,
    tasks_per_process: usize,
    polls: bool,
}

impl EmbeddedCrowd {
    const ALL: [Self; 5] = [
        Self::waiting(1, 1),
        Self::waiting(1, 3),
        Self::polling(1, 3),
        Self::waiting(4, 1),
        Self::polling(4, 2),
    ];

    const fn waiting(processes: usize, tasks_per_process: usize) -> Self {
        Self {
            processes,
            tasks_per_process,
            polls: false,
        }
    }

    const fn polling(processes: usize, tasks_per_process: usize) -> Self {
        Self {
            processes,
            tasks_per_process,
            polls: true,
        }
    }

    /// The tasks run until the set is dropped.
    fn start(self, keeper: &Keeper, layout: Layout, hold: Duration) -> JoinSet<()> {
        let mut tasks = JoinSet::new();
        for _ in 0..self.processes {
            let peer = keeper.embedded_peer().unwrap();
            let mutex = if self.polls {
                peer.spin_mutex(NAME)
            } else {
                peer.mutex(NAME)
            };
            for mutex in vec![mutex.layout(layout); self.tasks_per_process] {
                tasks.spawn(hold_again_and_again(mutex, hold));
            }
        }
        tasks
    }
}

async fn assert_poller_gets_three_turns(crowd: EmbeddedCrowd, layout: Layout, hold: Duration) {
    let keeper = Keeper::embedded();
    let _tasks = crowd.start(&keeper, layout, hold);
    let poller = keeper.spin_mutex(NAME).layout(layout);

    // A generous bound: it only has to show that the poller does not starve.
    let not_starved = secs(40) + hold * 200;
    for _ in 0..3 {
        sleep(hold * 2).await;
        let turn = poller.clone().max_wait(not_starved).lock().await;
        assert!(turn.is_ok(), "{layout:?} {crowd:?} {hold:?}: {turn:?}");
    }
}

/// On the embedded engine no time passes between a release and the next acquire, so only a yield lets a poller in.
#[test(paused)]
async fn pollers_get_their_turns_however_long_the_holds_are() {
    for layout in LAYOUTS {
        for crowd in EmbeddedCrowd::ALL {
            for hold in [3, 70, 2_000].map(ms) {
                assert_poller_gets_three_turns(crowd, layout, hold).await;
            }
        }
    }
}
