//! Tests how Redis stores the mark of a job, including other data under its key, and replicas that must confirm it.

use std::assert_matches;
use std::time::{Duration, SystemTime};

use lockkeeper::{Error, Job, Keeper, Layout, ObjectKind};
use lockkeeper_testkit::{RedisServer, ReplicatedGroup, wait_until};
use redis::cmd;

use crate::fixture::sentinel::has;
use crate::fixture::{ProxiedRedis, SOON, hourly, runs, succeeding};

const MARK: &str = "lockkeeper_mark:{job}";

#[test(multi_thread, wire)]
async fn the_mark_is_a_time_that_lasts_three_periods() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    assert!(runs(&hourly(&redis.direct().await, "job")).await.unwrap());

    // The mark is the scheduled time of the run, `hour(0)`, in milliseconds since 1970.
    assert_eq!(redis.ask::<String>(cmd("GET").arg(MARK)).await, "1620000000000");

    let three_hours = 3 * 3_600;
    let seconds: u64 = redis.ask(cmd("TTL").arg(MARK)).await;
    assert!((10_000..=three_hours).contains(&seconds), "{seconds}");
}

/// A job whose period no test is likely to cross.
fn yearly(keeper: &Keeper, name: &str) -> Job {
    keeper.job(name).once_per(Duration::from_hours(400 * 24))
}

async fn set_eviction(server: &RedisServer, limit: &str, policy: &str) {
    for setting in [("maxmemory", limit), ("maxmemory-policy", policy)] {
        let () = server.query(cmd("CONFIG").arg("SET").arg(setting)).await;
    }
}

async fn has_ttl(server: &RedisServer) -> bool {
    let ttl: i64 = server.query(cmd("TTL").arg(MARK)).await;
    assert_ne!(ttl, -2, "there is a mark");
    ttl > 0
}

#[test(multi_thread, wire)]
async fn a_full_cache_does_not_evict_a_mark() {
    let server = RedisServer::start();
    set_eviction(&server, "8mb", "volatile-lru").await;
    let job = yearly(&Keeper::connect(&server.url()).await.unwrap(), "job");
    assert!(runs(&job).await.unwrap());

    // Entries without a TTL displace all that have one.
    let mut connection = server.connection().await;
    let mut is_full = false;
    for number in 0..200 {
        let entry = cmd("SET").arg(number).arg(vec![0_u8; 100_000]).take();
        is_full |= entry.exec_async(&mut connection).await.is_err();
    }
    assert!(is_full);

    set_eviction(&server, "64mb", "volatile-lru").await;
    assert!(!runs(&job).await.unwrap(), "it has run twice");
}

#[test(multi_thread, wire)]
async fn a_mark_keeps_its_ttl_unless_that_gets_it_evicted() {
    let server = RedisServer::start();
    let keeper = Keeper::connect(&server.url()).await.unwrap();
    let job = yearly(&keeper, "job");

    for (limit, policy, job, expires) in [
        ("64mb", "volatile-ttl", job.clone(), false),
        ("0", "volatile-lru", job.clone(), true),
        ("64mb", "allkeys-lru", job.clone(), true),
        ("64mb", "noeviction", job.clone(), true),
        ("64mb", "volatile-lru", job.due(SystemTime::now()), true),
    ] {
        set_eviction(&server, limit, policy).await;
        assert!(runs(&job).await.unwrap());
        assert_eq!(has_ttl(&server).await, expires, "{limit} {policy}");
        keeper.clear_mark("job").await.unwrap();
    }
}

#[test(multi_thread, wire)]
async fn other_data_in_place_of_the_mark_is_reported_and_stays() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let () = redis.ask(cmd("SET").arg(MARK).arg("tomorrow")).await;

    let error = runs(&hourly(&redis.direct().await, "job")).await.unwrap_err();
    assert_matches!(
        error,
        Error::WrongKind {
            wanted: ObjectKind::Job,
            ..
        }
    );
    assert!(error.to_string().contains("lockkeeper_mark:"), "{error}");
    assert_eq!(redis.ask::<String>(cmd("GET").arg(MARK)).await, "tomorrow");
}

/// How many `WAIT` commands the server has run.
async fn calls_of_wait(server: &RedisServer) -> u64 {
    let stats: String = server.query(cmd("INFO").arg("commandstats")).await;
    let calls = stats
        .split("cmdstat_wait:calls=")
        .nth(1)
        .and_then(|rest| rest.split(',').next());
    calls.map_or(0, |calls| calls.parse().unwrap())
}

/// A failover would otherwise lose the mark, and the job would run again.
#[test(multi_thread, stores)]
async fn a_success_counts_only_once_the_replicas_have_the_mark() {
    let group = ReplicatedGroup::builder().sentinels(0).proxied_links().start().await;
    let keeper = Keeper::connect(&format!("{}?replicas=2", group.nodes()[0].url())).await;
    let job = hourly(&keeper.unwrap(), "job");
    let is_cut = tokio::sync::Notify::new();

    // The work cuts a replica off, so the write of the mark is retried until the link is restored.
    let call = job.run(|_| {
        succeeding(async {
            let () = group.nodes()[0].query(cmd("CONFIG").arg("RESETSTAT")).await;
            group.cut_link(1);
            is_cut.notify_one();
        })
    });
    let restore_after_a_retry = async {
        is_cut.notified().await;
        // Each attempt to write the mark calls `WAIT` once.
        wait_until("a second write of the mark", SOON, async || {
            calls_of_wait(&group.nodes()[0]).await >= 2
        })
        .await;
        group.restore_link(1).await;
    };
    let (ran, ()) = tokio::join!(call, restore_after_a_retry);

    assert_eq!(ran.unwrap(), Some(()));
    assert!(has(&group, 1, MARK).await);
    assert!(has(&group, 2, MARK).await);
}

#[test(multi_thread, stores)]
async fn a_user_with_only_the_jobs_own_keys_repeats_it_and_clears_its_mark() {
    let rules = "on >secret ~job ~*{job}* ~lockkeeper_clock:* ~lockkeeper_process:* &* +@all";
    let server = RedisServer::builder().user("narrow", rules).start();
    let keeper = Keeper::connect(&format!("redis://narrow:secret@{}", server.address()))
        .await
        .unwrap();

    let job = keeper.job("job").once_per(Duration::from_secs(1));
    let repeating = crate::fixture::spawn(job.repeat(async |_| Ok::<_, Error>(())));
    wait_until("a run", SOON, async || {
        keeper.inspect("job").await.unwrap().mark.is_some()
    })
    .await;
    repeating.abort();

    assert!(keeper.clear_mark("job").await.unwrap());
}
