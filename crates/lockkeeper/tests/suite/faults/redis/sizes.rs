//! Tests that the commands of a call do not grow with data that is no part of its job.

use std::assert_matches;
use std::time::Duration;

use futures_util::future::try_join_all;
use lockkeeper::{Error, Keeper};
use lockkeeper_testkit::RedisServer;
use redis::cmd;

async fn quiet_keeper(server: &RedisServer) -> Keeper {
    let builder = Keeper::builder().record_process(false);
    builder.connect(&server.url()).await.unwrap()
}

#[test(wire = [None, Some("sharded")])]
async fn a_scan_does_not_read_the_large_hashes_of_the_application(mode: Option<&str>) {
    let server = RedisServer::start();
    let keeper = quiet_keeper(&server).await;

    for fields in [100, 1_000] {
        for number in 0..16 {
            let mut fill = cmd("HSET");
            fill.arg(format!("cart:{number}")).arg(mode.map(|mode| ("mode", mode)));
            fill.arg(Vec::from_iter((0..fields).map(|field| (field, 1))));
            server.query::<u64>(&fill).await;
        }

        let before = server.total_commands().await;
        assert!(keeper.scan("*").unwrap().next().await.unwrap().is_none());
        let commands = server.total_commands().await - before;
        assert!(commands < 16 * 30, "{commands} commands for {fields} fields");
    }
}

#[test(wire = [Duration::ZERO, Duration::from_mins(1)])]
async fn any_mutex_reads_only_a_sample_if_many_names_are_free(max_wait: Duration) {
    const CALLS: u64 = 100;

    let server = RedisServer::start();
    let (keeper, other) = (quiet_keeper(&server).await, quiet_keeper(&server).await);

    for size in [100, 1_000] {
        let names = Vec::from_iter((0..size).map(|number| format!("{size}:{number}")));
        let busy = names.iter().step_by(2).map(async |name| other.mutex(name).lock().await);
        let _busy = try_join_all(busy).await.unwrap();
        let any = keeper.any_mutex(&names).max_wait(max_wait);

        let before = server.total_commands().await;
        for _ in 0..CALLS {
            any.lock().await.unwrap().unlock().await.unwrap();
        }
        let commands = (server.total_commands().await - before) / CALLS;
        assert!(commands < 60, "{commands} commands for {size} names");
    }
}

#[test(wire)]
async fn an_update_of_too_many_keys_is_refused_and_writes_nothing() {
    let server = RedisServer::start();
    let updates = quiet_keeper(&server).await.optimistic().unwrap();
    let keys = Vec::from_iter((0..=100_000).map(|number| format!("key:{number}")));

    let reading = updates.update(&keys[..=5_000], |_, _| unreachable!()).await;
    assert_matches!(&reading, Err::<(), _>(Error::Invalid { detail, .. }) if detail.contains("at most 5000"));
    assert_eq!(server.calls("watch").await, 0);

    let writing = updates.update(&keys[..1], |_, changes| {
        for key in &keys {
            changes.set(key.as_str(), "1");
        }
    });
    assert_matches!(writing.await, Err(Error::Invalid { detail, .. }) if detail.contains("at most 100000"));
    assert_eq!(server.calls("set").await, 0);

    let values = updates.update(&keys[..5_000], |values, _| values.len()).await;
    assert_eq!(values.unwrap(), 5_000);
}
