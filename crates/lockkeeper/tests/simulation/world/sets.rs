//! What a set of locks costs when it is free, and how long it waits when its members are always in demand.

use std::rc::Rc;
use std::time::Duration;

use lockkeeper::{Keeper, Lease, MultiLock, Mutex};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::run::{Trace, run_with};
use super::scenario::{LEASE, Object, Scenario, Store, ms};
use super::soak::soak;
use super::state::{PROGRESS_BOUND, World};

const SESSION_STORES: [Store; 3] = [Store::Etcd, Store::ZooKeeper, Store::Postgres];

type MutexOf = fn(&Keeper, &str) -> Mutex;

const ORDINARY: MutexOf = |keeper, name| keeper.mutex(name);
const FAIR: MutexOf = |keeper, name| keeper.fair_mutex(name);

/// A caller that keeps acquiring one name.
struct Rival {
    /// The number of the process in which it runs. The set's caller runs in process 0.
    place: usize,
    mutex: MutexOf,
    name: String,
    work: Duration,
    /// The mean time between two calls.
    pause: Duration,
}

/// The worst of a set's grants.
#[derive(Debug)]
struct Served {
    waited: Duration,
    /// The time that the guard had left.
    remaining: Duration,
}

impl Rival {
    fn start(self, world: &Rc<World>, load: &mut JoinSet<()>) {
        let world = Rc::clone(world);
        let client = world.client(self.place);
        let mutex = (self.mutex)(&client.keeper, &self.name).lease(Lease::renewed(LEASE));

        load.spawn_local(async move {
            loop {
                sleep(self.pause.mul_f64(2.0 * fastrand::f64())).await;
                let _guard = match world.within_bound(&client, "acquiring one name", mutex.lock()).await {
                    Ok(guard) => guard.unwrap(),
                    Err(finding) => return world.report(finding),
                };
                sleep(self.work).await;
            }
        });
    }
}

/// Acquires the set three times beside the rivals. Asserts that all are served within the `PROGRESS_BOUND`.
fn acquire_beside_rivals(
    store: Store,
    latency: Duration,
    rivals: Vec<Rival>,
    set: impl Fn(&Keeper) -> MultiLock,
) -> Served {
    let scenario = Scenario {
        clients: rivals.iter().map(|rival| rival.place + 1).max().unwrap(),
        latencies: vec![latency],
        ..Scenario::new(store, Object::MultiMutex)
    };
    let mut waited = Duration::ZERO;
    let mut remaining = Duration::MAX;

    let play = async |world: &Rc<World>| {
        let mut load = JoinSet::new();
        for rival in rivals {
            rival.start(world, &mut load);
        }

        let client = world.client(0);
        for _ in 0..3 {
            sleep(ms(2_000)).await;
            let set = set(&client.keeper);
            let called = world.now();
            let guard = world
                .within_bound(&client, "acquiring the set", set.lock())
                .await?
                .unwrap();

            waited = waited.max(world.now() - called);
            remaining = remaining.min(guard.remaining());
            guard.unlock().await.unwrap();
        }

        load.shutdown().await;
        Ok(())
    };

    let outcome = run_with(0, Trace::Off, || scenario, play);
    assert_eq!(outcome.finding, None);
    Served { waited, remaining }
}

#[test(
    model = [(Store::Redis, 30), (Store::Redis, 50), (Store::Quorum, 30), (Store::Etcd, 30)],
    long = [(Store::Quorum, 50), (Store::Etcd, 50), (Store::ZooKeeper, 50), (Store::Postgres, 50)]
)]
fn many_names_are_served_if_each_is_busy_a_quarter_of_the_time((store, count): (Store, u32)) {
    let names = || (0..count).map(|number| format!("name-{number}"));
    let work = ms(500);
    let rival = |name| Rival {
        place: 1,
        mutex: ORDINARY,
        name,
        work,
        pause: work * 3,
    };

    let served = acquire_beside_rivals(store, ms(1), names().map(rival).collect(), |keeper| {
        keeper.multi_lock(names())
    });

    // The bound is twice the time for waiting out one whole hold on each busy name.
    let all_busy_holds = work * count / 4;
    assert!(served.waited <= all_busy_holds * 2, "{served:?}");
}

/// Each of the processes always waits for `a` and for `b`.
fn queues(processes: usize, work: Duration, mutex: MutexOf) -> Vec<Rival> {
    let rival = |place, name: &str| Rival {
        place,
        mutex,
        name: name.to_owned(),
        work,
        pause: Duration::ZERO,
    };
    (1..=processes)
        .flat_map(|place| [rival(place, "a"), rival(place, "b")])
        .collect()
}

fn a_and_b(keeper: &Keeper) -> MultiLock {
    MultiLock::new()
        .mutex(keeper.fair_mutex("a"))
        .mutex(keeper.fair_mutex("b"))
}

/// The set waits in each of the two queues, and may have to wait again for a member that it has released meanwhile.
/// The bound allows three passes through both queues.
#[test(model = [Store::Redis].into_iter().chain(SESSION_STORES).flat_map(|store| [(store, true), (store, false)]))]
fn two_names_are_served_if_each_has_a_queue_of_three_seconds((store, is_fair): (Store, bool)) {
    let mutex = if is_fair { FAIR } else { ORDINARY };
    let set = |keeper: &Keeper| MultiLock::new().mutex(mutex(keeper, "a")).mutex(mutex(keeper, "b"));
    let served = acquire_beside_rivals(store, ms(1), queues(3, ms(1_000), mutex), set);

    let one_queue = ms(3_000);
    let both_queues = one_queue * 2;
    assert!(served.waited <= both_queues * 3, "{served:?}");
}

#[test(model = SESSION_STORES)]
fn two_names_are_served_by_a_distant_store(store: Store) {
    let served = acquire_beside_rivals(store, ms(150), queues(3, ms(100), FAIR), |keeper| {
        keeper.multi_lock(["a", "b"])
    });
    assert!(served.waited <= PROGRESS_BOUND, "{served:?}");
}

#[test(long = SESSION_STORES.into_iter().flat_map(|store| [(store, Object::MultiMutex), (store, Object::AllOf)]))]
fn sets_survive_random_faults_on_a_distant_store((store, object): (Store, Object)) {
    soak(30, || Scenario {
        latencies: vec![ms(150)],
        // The queues of twelve callers would take most of the bound.
        callers_per_client: fastrand::usize(1..=2),
        ..Scenario::random(store, object)
    });
}

/// The fixed lease and `max_hold` are both shorter than one queue. So the set is served only if it restarts them for
/// the member that it keeps while it waits for the other.
#[test(model = [Store::Redis, Store::Etcd].into_iter().flat_map(|store| [(store, true), (store, false)]))]
fn a_long_wait_spends_at_most_a_tenth_of_a_fixed_lease_or_max_hold((store, is_fixed): (Store, bool)) {
    const LIFETIME: Duration = ms(1_000);
    let set = |keeper: &Keeper| {
        if is_fixed {
            a_and_b(keeper).lease(Lease::fixed(LIFETIME)).margin(ms(20))
        } else {
            a_and_b(keeper).max_hold(LIFETIME)
        }
    };

    // A lease is also shortened by its margin and the allowance for drift.
    let reserved = if is_fixed { ms(20 + 12) } else { Duration::ZERO };

    let remaining = acquire_beside_rivals(store, ms(1), queues(4, ms(1_000), FAIR), set).remaining;
    assert!(remaining >= LIFETIME - LIFETIME / 10 - reserved, "{remaining:?}");
}

/// These members sort before the busy names, so the caller keeps them through its longest waits.
#[test(model = [Store::Redis, Store::Etcd])]
fn readers_writers_and_permits_are_refreshed_too(store: Store) {
    let set = |keeper: &Keeper| {
        let mut set = a_and_b(keeper).read(keeper.rwlock("0")).write(keeper.rwlock("1"));
        // The randomized simulation would report the counter of a semaphore on Redis as a leak.
        if store != Store::Redis {
            set = set.permit(keeper.semaphore("2").permits(2));
        }
        set.lease(Lease::fixed(ms(1_000))).margin(ms(20))
    };

    let remaining = acquire_beside_rivals(store, ms(1), queues(3, ms(1_000), FAIR), set).remaining;
    // At most a tenth of the lease is spent. The margin takes 20 ms, and the allowance for drift 12.
    assert!(remaining >= ms(900 - 20 - 12), "{remaining:?}");
}

struct RoundTrips {
    lock: u128,
    unlock: u128,
}

/// Locks and unlocks `count` free names, and measures both in round trips of 40 ms.
async fn measure_round_trips(world: &World, keeper: &Keeper, count: usize) -> RoundTrips {
    let set = keeper.multi_lock((0..count).map(|name| format!("{count}:{name}")));

    let began = world.now();
    let guard = set.lock().await.unwrap();
    let locked = world.now();
    guard.unlock().await.unwrap();

    // Rounding down hides the network's jitter.
    RoundTrips {
        lock: (locked - began).as_millis() / 40,
        unlock: (world.now() - locked).as_millis() / 40,
    }
}

#[test(model = Store::ALL)]
fn ten_free_names_take_as_many_round_trips_as_one(store: Store) {
    let scenario = || Scenario {
        latencies: vec![ms(20)],
        ..Scenario::new(store, Object::MultiMutex)
    };

    let outcome = run_with(0, Trace::Off, scenario, async |world| {
        let keeper = world.client(0).keeper;
        // The first call connects.
        measure_round_trips(world, &keeper, 2).await;

        // A quorum needs a second round for a name whose nodes chose different tokens.
        let to_lock = if store == Store::Quorum { 2 } else { 1 };
        for count in [1, 10] {
            let RoundTrips { lock, unlock } = measure_round_trips(world, &keeper, count).await;
            assert!(lock <= to_lock, "{lock} for {count} names");
            assert_eq!(unlock, 1, "for {count} names");
        }
        Ok(())
    });

    assert_eq!(outcome.finding, None);
}
