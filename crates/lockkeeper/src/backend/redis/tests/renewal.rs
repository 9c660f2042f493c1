//! Renewal in batches. One script call renews up to 100 holds of the same layout and lease.

use super::*;
use crate::engine::{MUTEX, ObjectSpec, READER, WRITER};

/// A batch too large for one script, with mixed layouts and leases. Each entry gets its own result.
#[test(wire, paused)]
async fn a_big_batch_is_split_and_its_results_are_in_order() {
    let _stopped = stop_timers();
    let redis = EngineOnRedis::new().await;

    // The layouts alternate. Every seventh hold is never acquired, so its renewal finds it gone.
    let holds: Vec<_> = (0..450)
        .map(|number| {
            let layout = BOTH[number % 2];
            let gone = number % 7 == 3;
            (target(layout, &format!("lock{number}")), owner(), gone)
        })
        .collect();
    for (target, owner, gone) in &holds {
        if !gone {
            redis.granted(&asking(target, owner)).await;
        }
    }

    // The lease changes between short and long after every hundred holds.
    let entries: Vec<_> = holds
        .iter()
        .enumerate()
        .map(|(number, (target, owner, _))| Renew {
            ttl: NewTtl::AtLeast([30_000, 40_000][number / 100 % 2]),
            ..renewing(target, owner)
        })
        .collect();

    let results = redis.renew(entries.clone()).await.unwrap();
    for (result, (target, _, gone)) in results.iter().zip(&holds) {
        let wanted = if *gone { Renewed::Gone } else { Renewed::Held };
        assert_eq!(*result, Ok(wanted), "{}", target.name);
    }

    // Each of the two layouts needs three calls: two for its 125 short leases, and one for its 100 long ones. A lost
    // hold is asked for again alone, in case a proxy has misrouted it, unless it is the first of its batch.
    let lost = holds.iter().filter(|(.., gone)| *gone).count() as u64;
    let (renewed, requests) = redis.counting(redis.renew(entries.clone())).await;
    assert_eq!(renewed.unwrap(), results);
    assert!((lost..=lost + 6).contains(&requests), "{requests}");

    // Without the lost holds, at most those six calls remain.
    let held = entries.iter().zip(&holds).filter(|(_, (.., gone))| !gone);
    let held = held.map(|(entry, _)| entry.clone()).collect();
    assert!(redis.counting(redis.renew(held)).await.1 <= 6);

    for entry in &entries {
        assert_eq!(entry.requests.open_until(), None);
    }
}

#[test(wire = [(&MUTEX, 1000), (&READER, 20)])]
async fn a_thousand_holds_take_ten_scripts((spec, names): (&'static ObjectSpec, u32)) {
    let redis = EngineOnRedis::new().await;
    let target = |number: u32| Arc::new(Target::new(spec, Name::new(&format!("lock{number}")).unwrap()));
    let entries: Vec<_> = (0..1000)
        .map(|number| renewing(&target(number % names), &owner()))
        .collect();
    for entry in &entries {
        redis.granted(&asking(&entry.target, &entry.owner)).await;
    }

    // The first renewal loads the script, so that the second can be counted.
    redis.renew(entries.clone()).await.unwrap();

    let before = redis.server.calls("evalsha").await;
    assert_eq!(redis.renew(entries).await, Ok(vec![Ok(Renewed::Held); 1000]));
    assert_eq!(redis.server.calls("evalsha").await - before, 10);
}

#[test(wire)]
async fn an_empty_batch_is_answered() {
    let redis = EngineOnRedis::new().await;
    assert_eq!(redis.renew(Vec::new()).await.unwrap(), []);
}

/// Redisson's read-write lock can enter a held mutex. The mutex's holder has then lost exclusivity and must learn that.
#[test(wire)]
async fn a_lock_that_turned_into_another_kind_is_not_renewed() {
    let redis = EngineOnRedis::new().await;
    let mutex = target(Layout::Redisson, "a");
    let writer = Arc::new(Target::new(&WRITER, Name::new("b").unwrap()));
    let both = [(&mutex, owner()), (&writer, owner().writing())];
    for (target, owner) in &both {
        redis.granted(&Acquire::new(target, owner, 20_000)).await;
        let words = ["HSET", target.name.as_str(), "mode", "read", "java:1", "1"];
        redis.ask::<u64>(&words).await;
    }

    let entries = both.iter().map(|(target, owner)| renewing(target, owner)).collect();
    assert_eq!(
        redis.renew(entries).await.unwrap(),
        [Ok(Renewed::Gone), Ok(Renewed::Gone)]
    );

    for (target, _) in &both {
        let left = redis.ask::<i64>(&["PTTL", target.name.as_str()]).await;
        assert!((1..=20_000).contains(&left), "nothing was lengthened: {left}");
    }
}
