//! `RPermitExpirableSemaphore` and the semaphore: permits that are leased, and known by ids.
//!
//! Java's requests end in `acquire NAME PERMITS [LEASE]` or `tryAcquire NAME PERMITS WAIT LEASE`.
//! The times are in milliseconds. The answer has the permits' ids, joined by commas, or is `null` if none was acquired.

use std::assert_matches;
use std::time::Duration;

use lockkeeper::{Error, Keeper, Lease, ObjectKind, Semaphore};

use super::redis_with_java::{LEFT_OF_LONG_MS, LONG, shared_redis, soon};

async fn semaphore(keeper: &Keeper, name: &str, permits: u32) -> Semaphore {
    let semaphore = keeper.semaphore(name).lease(Lease::fixed(LONG));
    assert!(semaphore.try_set_permits(permits).await.unwrap());
    semaphore
}

/// A handle with `.permits(n)` declares the total, and its acquire stores that number on the server.
#[tokio::test]
async fn java_uses_the_declared_number() {
    let redis = shared_redis();
    let java = redis.thread("declared");
    let keeper = redis.keeper().await;

    // Java sets two permits and holds both. Our declaration adds a third, which we acquire.
    assert!(java.ask::<bool>("permits trySetPermits declared 2").await);
    let theirs: String = java.ask("permits acquire declared 2 60000").await;
    let _ours = keeper.semaphore("declared").permits(3).try_acquire().await.unwrap();
    assert_eq!(java.ask::<i64>("permits getPermits declared").await, 3);

    // We lower the total to one. Our own permit uses that up, even after Java has released its two.
    let lowered = keeper.semaphore("declared").permits(1).try_acquire().await;
    assert_matches!(lowered, Err(Error::Busy { .. }));
    java.tell(format!("permits release declared {theirs}")).await;
    assert_eq!(
        java.ask::<String>("permits tryAcquire declared 1 0 60000").await,
        "null"
    );
}

/// An idle semaphore that Java has created is a bare number, which could be the application's data.
#[tokio::test]
async fn a_number_that_java_has_set_is_adopted_but_not_replaced() {
    let redis = shared_redis();
    let java = redis.thread("adopted");
    let keeper = redis.keeper().await;
    let declare = async |total| keeper.semaphore("adopted").permits(total).try_acquire().await;
    assert!(java.ask::<bool>("permits trySetPermits adopted 2").await);

    let error = declare(3).await.unwrap_err();
    let Error::WrongKind { found, .. } = error else {
        panic!("{error:?}")
    };
    assert_eq!(found, ObjectKind::Number);
    assert_eq!(java.ask::<i64>("permits getPermits adopted").await, 2);

    let ours = declare(2).await.unwrap();
    assert_eq!(java.ask::<i64>("permits availablePermits adopted").await, 1);
    ours.unlock().await.unwrap();

    // The number is now known to be a semaphore's.
    let _ours = declare(3).await.unwrap();
    assert_eq!(java.ask::<i64>("permits getPermits adopted").await, 3);
}

#[tokio::test]
async fn numbers_agree() {
    let redis = shared_redis();
    let java = redis.thread("permits-1");
    let keeper = redis.keeper().await;
    let semaphore = semaphore(&keeper, "permits-1", 3).await;

    // Asserts that both sides read the same numbers, and returns them: available, acquired and total permits.
    let agreed = async || {
        let java: (i64, u32, i64) = (
            java.ask("permits availablePermits permits-1").await,
            java.ask("permits acquiredPermits permits-1").await,
            java.ask("permits getPermits permits-1").await,
        );
        let ours = (
            semaphore.available_permits().await.unwrap(),
            semaphore.acquired_permits().await.unwrap(),
            semaphore.total_permits().await.unwrap(),
        );
        assert_eq!(ours, java);
        ours
    };

    assert!(!java.ask::<bool>("permits trySetPermits permits-1 9").await);
    assert_eq!(agreed().await, (3, 0, 3));

    let theirs: String = java.ask("permits acquire permits-1 2 60000").await;
    assert_eq!(agreed().await, (1, 2, 3));
    let ours = semaphore.acquire().await.unwrap();
    assert_eq!(agreed().await, (0, 3, 3));

    assert_matches!(semaphore.try_acquire().await, Err(Error::Busy { .. }));
    assert_eq!(
        java.ask::<String>("permits tryAcquire permits-1 1 0 60000").await,
        "null"
    );
    assert_eq!(
        java.ask::<String>("permits tryAcquire permits-1 1 300 60000").await,
        "null"
    );

    // Both sides change the total, even to fewer permits than are held.
    java.tell("permits addPermits permits-1 2").await;
    assert_eq!(agreed().await, (2, 3, 5));
    semaphore.set_permits(4).await.unwrap();
    assert_eq!(agreed().await, (1, 3, 4));
    java.tell("permits setPermits permits-1 6").await;
    assert_eq!(agreed().await, (3, 3, 6));
    semaphore.add_permits(-4).await.unwrap();
    assert_eq!(agreed().await, (-1, 3, 2));

    // Back at a total of three, both sides release.
    semaphore.add_permits(1).await.unwrap();
    ours.unlock().await.unwrap();
    assert_eq!(agreed().await, (1, 2, 3));
    java.tell(format!("permits release permits-1 {theirs}")).await;
    assert_eq!(agreed().await, (3, 0, 3));

    // Draining takes the available permits off the total.
    assert_eq!(semaphore.drain_permits().await.unwrap(), 3);
    assert_eq!(agreed().await, (0, 0, 0));
    assert!(java.ask::<bool>("permits delete permits-1").await);
    assert!(!semaphore.remove().await.unwrap());
}

#[tokio::test]
async fn each_wakes_the_other() {
    let redis = shared_redis();
    let java = redis.thread("permits-2");
    let keeper = redis.keeper().await;

    for name in ["permits-2", "{permits}-2"] {
        let semaphore = semaphore(&keeper, name, 1).await;

        // A permit without an expiry, so that no timer can wake the waiter.
        let id: String = java.ask(format!("permits acquire {name} 1")).await;
        let ours = semaphore.clone();
        let waiting = tokio::spawn(async move { ours.acquire().await });
        redis.wait_for_waiters("permits", name, 1).await;
        assert!(!waiting.is_finished());

        java.tell(format!("permits release {name} {id}")).await;
        let mut permit = soon("a grant by Java's message", waiting).await.unwrap().unwrap();

        // Now Java waits for us. We release once explicitly, and once by a drop.
        for dropped in [false, true] {
            redis.wait_for_waiters("permits", name, 0).await;
            let waiting = java.start(format!("permits acquire {name} 1 60000"));
            redis.wait_for_waiters("permits", name, 1).await;
            redis.wait_until_asleep("permits-2").await;
            assert!(waiting.is_under_way());

            if dropped {
                drop(permit);
            } else {
                permit.unlock().await.unwrap();
            }
            let id: String = soon("a grant by our message", waiting.value()).await;
            java.tell(format!("permits release {name} {id}")).await;
            permit = semaphore.acquire().await.unwrap();
        }
    }
}

#[tokio::test]
async fn a_release_of_many_wakes_every_eligible_waiter() {
    let redis = shared_redis();
    let keeper = redis.keeper().await;
    let semaphore = semaphore(&keeper, "permits-3", 4).await;
    let all = semaphore.acquire_many(4).await.unwrap();

    // Three Java threads and one caller of ours wait. The counts of waiters are counts of processes.
    let names = ["permits-3-a", "permits-3-b", "permits-3-c"];
    let theirs = names.map(|name| redis.thread(name).start("permits acquire permits-3 1 60000"));
    redis.wait_for_waiters("permits", "permits-3", 1).await;
    for name in names {
        redis.wait_until_asleep(name).await;
    }

    let handle = semaphore.clone();
    let ours = tokio::spawn(async move { handle.acquire().await.unwrap() });
    redis.wait_for_waiters("permits", "permits-3", 2).await;

    all.unlock().await.unwrap();
    let mut ids = Vec::new();
    for waiting in theirs {
        ids.push(soon("a permit for Java", waiting.value::<String>()).await);
    }
    let ours = soon("a permit for us", ours).await.unwrap();
    assert_eq!(semaphore.available_permits().await.unwrap(), 0);

    // And the other way round, by Java's release of several at once.
    let mut waiters = Vec::new();
    for _ in 0..3 {
        let handle = semaphore.clone();
        waiters.push(tokio::spawn(async move { handle.acquire().await.unwrap() }));
    }
    redis.wait_for_waiters("permits", "permits-3", 1).await;

    redis
        .thread(names[0])
        .tell(format!("permits release permits-3 {}", ids.join(",")))
        .await;
    let mut permits = vec![ours];
    for waiter in waiters {
        permits.push(soon("a permit for us", waiter).await.unwrap());
    }
    assert_eq!(semaphore.acquired_permits().await.unwrap(), 4);
}

#[tokio::test]
async fn ids_and_leases_are_known_to_both() {
    let redis = shared_redis();
    let java = redis.thread("permits-4");
    let keeper = redis.keeper().await;
    let semaphore = semaphore(&keeper, "permits-4", 3).await;

    // Java reads the leases of our two permits.
    let permit = semaphore.acquire_many(2).await.unwrap();
    let ids: Vec<String> = permit.ids().map(str::to_owned).collect();
    for id in &ids {
        let left: u64 = java.ask(format!("permits getLeaseTime permits-4 {id}")).await;
        assert!(LEFT_OF_LONG_MS.contains(&left), "{left}");
    }

    // Our inspection lists Java's permit with its lease, and both of ours.
    let theirs: String = java.ask("permits acquire permits-4 1 20000").await;
    let found = keeper.inspect("permits-4").await.unwrap();
    assert_eq!(found.kind, Some(ObjectKind::Semaphore));
    let holder = found.holders.iter().find(|holder| holder.owner == theirs);
    let left = holder.and_then(|holder| holder.time_left).expect("Java's permit");
    assert!(left <= Duration::from_secs(20), "{left:?}");

    for id in &ids {
        assert!(found.holders.iter().any(|holder| holder.owner == *id), "{found:?}");
    }
    assert_eq!(found.holders.len(), 3);

    // Java can release our permit by its id. Our guard then reports it as gone.
    assert!(
        java.ask::<bool>(format!("permits tryRelease permits-4 {}", ids[0]))
            .await
    );
    let reported = permit.unlock().await;
    assert_matches!(reported, Err(Error::Lost { .. }));
    java.tell(format!("permits release permits-4 {theirs}")).await;
    assert_eq!(semaphore.available_permits().await.unwrap(), 3);
}

#[tokio::test]
async fn a_permit_of_java_that_ran_out_is_ours() {
    let redis = shared_redis();
    let java = redis.thread("permits-5");
    let keeper = redis.keeper().await;
    let semaphore = semaphore(&keeper, "permits-5", 1).await;

    let id: String = java.ask("permits acquire permits-5 1 500").await;
    let permit = soon("the end of Java's lease", semaphore.acquire()).await.unwrap();

    assert!(!java.ask::<bool>(format!("permits tryRelease permits-5 {id}")).await);
    let failed = java.attempt(format!("permits release permits-5 {id}")).await;
    assert!(failed.is_err(), "a permit that ran out cannot be released");

    assert_eq!(semaphore.available_permits().await.unwrap(), 0);
    permit.unlock().await.unwrap();
    assert_eq!(semaphore.available_permits().await.unwrap(), 1);
}

#[tokio::test]
async fn killed_holders_are_survived() {
    let redis = shared_redis();
    let java = redis.thread("permits-6");
    let keeper = redis.keeper().await;
    let semaphore = semaphore(&keeper, "permits-6", 1).await;

    // A killed Java holder's permit expires after its lease of two seconds.
    let dead = redis.another_java();
    dead.thread("holder").tell("permits acquire permits-6 1 2000").await;
    dead.kill();

    let permit = soon("the end of a dead process's lease", semaphore.acquire())
        .await
        .unwrap();
    permit.unlock().await.unwrap();

    // A Rust holder renews its lease of two seconds while it lives, so Java's wait of three seconds fails.
    let mut dead = redis.another_rust(&["permits:permits-6".to_owned()]).await;
    assert_eq!(
        java.ask::<String>("permits tryAcquire permits-6 1 3000 60000").await,
        "null"
    );

    // Java gets the permit once the Rust holder is killed.
    redis.wait_for_waiters("permits", "permits-6", 0).await;
    let waiting = java.start("permits acquire permits-6 1 60000");
    redis.wait_for_waiters("permits", "permits-6", 1).await;

    dead.kill().unwrap();
    let id: String = soon("the end of a dead process's lease", waiting.value()).await;
    java.tell(format!("permits release permits-6 {id}")).await;
}

#[tokio::test]
async fn a_killed_waiter_takes_nothing_along() {
    let redis = shared_redis();
    let keeper = redis.keeper().await;
    let semaphore = semaphore(&keeper, "permits-7", 1).await;
    let permit = semaphore.acquire().await.unwrap();

    let dead = redis.another_java();
    let _waiting = dead.thread("waiter").start("permits acquire permits-7 1 60000");
    redis.wait_for_waiters("permits", "permits-7", 1).await;
    dead.kill();

    permit.unlock().await.unwrap();
    let next = soon("a permit", semaphore.acquire()).await.unwrap();
    next.unlock().await.unwrap();
}
