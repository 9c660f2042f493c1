//! Tests that need a real clock: the keeper's thread, a dead connection, and expiry on the server.

use std::assert_matches;
use std::collections::HashMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use lockkeeper::{Error, HoldState, Keeper, Layout, Lease, MutexGuard, Unlocked};
use lockkeeper_testkit::Matcher;
use redis::cmd;

use crate::fixture::clock::SteeredClock;
use crate::fixture::scripts::is_renewal;
use crate::fixture::{LAYOUTS, ProxiedRedis, ms, soon};

/// Code that blocks the only thread of a runtime does not stop renewal, which has a thread of its own.
#[test(timed)]
async fn blocking_code_does_not_starve_renewal() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let other = redis.direct().await.mutex("blocked");
    let keeper = redis.direct().await;
    let lease = Duration::from_secs(1);
    let guard = keeper
        .mutex("blocked")
        .lease(Lease::renewed(lease))
        .lock()
        .await
        .unwrap();

    std::thread::sleep(lease * 2);

    assert!(!matches!(guard.state(), HoldState::Lost(_)));
    assert!(guard.remaining() > Duration::ZERO);
    assert_eq!(redis.holder("blocked").await.as_deref(), Some(guard.owner()));
    assert_matches!(other.try_lock().await, Err(Error::Busy { .. }));
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
}

/// The old connection never comes back, so the driver must replace it. From redisson/redisson#775.
#[test(multi_thread, timed)]
async fn a_black_hole_within_the_lease_does_not_end_the_hold() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let keeper = redis.far_keeper(ms(100)).await;
    let lease = ms(1500);
    let guard = keeper.mutex("hole").lease(Lease::renewed(lease)).lock().await.unwrap();

    let hole = redis.proxy().on(Matcher::any()).black_hole();
    hole.fired().await;
    let before = guard.remaining();
    // Several times the response timeout.
    tokio::time::sleep(ms(350)).await;
    assert!(guard.remaining() < before, "nothing came through");

    hole.remove();
    tokio::time::sleep(lease).await;
    assert_eq!(redis.holder("hole").await.as_deref(), Some(guard.owner()));
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
}

/// When the key expires on the server, in microseconds of the machine's time.
async fn expires_at(redis: &ProxiedRedis, key: &str) -> u64 {
    let script = "local t = redis.call('TIME') \
                  return t[1] * 1000000 + math.floor(t[2] / 1000) * 1000 + redis.call('PTTL', KEYS[1]) * 1000";
    redis.server().query(cmd("EVAL").arg(script).arg(1).arg(key)).await
}

fn wall_clock() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    u64::try_from(now.as_micros()).unwrap()
}

/// When the hold ends for a holder whose clock has this `pace`, in microseconds of the machine's time.
fn deadline_on_wall_clock(guard: &MutexGuard, pace: u64) -> u64 {
    // Each sample is an upper bound of the deadline.
    let mut deadline = u64::MAX;
    for _ in 0..50 {
        let remaining = u64::try_from(guard.remaining().as_micros()).unwrap();
        assert!(remaining > 0, "sampled too late");
        deadline = deadline.min(wall_clock() + remaining * 1_000_000 / pace);
    }
    deadline
}

#[test(multi_thread, timed)]
async fn a_slow_clock_stays_inside_the_servers_interval() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    // Each row has the clock's pace in millionths, and the margin. The first clock is 2 % slow, and needs the default
    // margin. The second is 1 % slow, which the allowance for drift covers alone.
    for (pace, margin) in [(980_000_u64, None), (990_000, Some(Duration::ZERO))] {
        let clock = SteeredClock::with_pace(pace);
        let keeper = Keeper::builder()
            .clock(clock)
            .connect(&redis.server().url())
            .await
            .unwrap();

        for lease in [ms(100), ms(1000), ms(9000)] {
            let name = format!("drift:{pace}:{}", lease.as_millis());
            let mut mutex = redis.mutex(&keeper, &name).lease(Lease::fixed(lease));
            if let Some(margin) = margin {
                mutex = mutex.margin(margin);
            }
            let guard = mutex.lock().await.unwrap();

            let valid_until = deadline_on_wall_clock(&guard, pace);
            let expires = expires_at(&redis, &name).await;
            assert!(
                valid_until <= expires,
                "valid for {} us too long with a lease of {lease:?} at {pace}",
                valid_until - expires
            );
            drop(guard);
        }
    }
}

const TASKS: u64 = 8;
const HOLDS_PER_TASK: u64 = 150;

#[test(multi_thread, long = LAYOUTS)]
async fn no_renewal_touches_a_key_between_its_holds(layout: Layout) {
    let redis = ProxiedRedis::recorded(layout);
    let keeper = Keeper::connect(&redis.proxy().url()).await.unwrap();

    let mut tasks = tokio::task::JoinSet::new();
    for task in 0..TASKS {
        // Renewed every 30 ms. A grant counts only if it arrives within the lease, also on a busy machine.
        let mutex = redis
            .mutex(&keeper, &format!("fast:{task}"))
            .lease(Lease::renewed(ms(90)))
            .margin(ms(2));

        tasks.spawn(async move {
            for round in 0..HOLDS_PER_TASK {
                let guard = soon("the next cycle", mutex.lock()).await.unwrap();

                // Every third hold lasts up to 48 ms, so some end around a renewal. Every second guard is only dropped.
                if round % 3 == 0 {
                    tokio::time::sleep(ms((task + round) % 9 * 6)).await;
                }
                if round % 2 == 0 {
                    drop(guard.unlock().await);
                } else {
                    drop(guard);
                }
            }
        });
    }

    while let Some(task) = tasks.join_next().await {
        task.unwrap();
    }

    redis.wait_until_empty().await;
    assert!(
        redis.proxy().log().iter().any(|request| is_renewal(request)),
        "some holds were renewed"
    );
    assert_ttls_follow_their_holds(&redis);
}

/// Asserts from the append-only file that no TTL changes between a release and the next grant.
fn assert_ttls_follow_their_holds(redis: &ProxiedRedis) {
    let mut held: HashMap<String, bool> = HashMap::new();
    let mut grants = 0;

    for command in redis.server().append_only_commands().unwrap() {
        for key in command.iter().filter(|key| key.starts_with("fast:")).cloned() {
            match command[0].to_ascii_uppercase().as_str() {
                "HSET" | "SET" | "MSET" => {
                    grants += 1;
                    assert_ne!(held.insert(key, true), Some(true), "granted while held");
                }
                "HDEL" | "DEL" | "UNLINK" => {
                    held.insert(key, false);
                }
                "PEXPIREAT" | "PEXPIRE" => assert_eq!(held.get(&key), Some(&true), "{command:?} without a hold"),
                // The clock key names a lock that has reserved tokens for local hand-offs.
                "ZADD" if command[1].starts_with("lockkeeper_clock:") => {}
                other => panic!("{other} on a lock"),
            }
        }
    }

    assert!(grants >= TASKS * HOLDS_PER_TASK, "{grants}");
}
