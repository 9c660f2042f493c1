//! The release of a plain lock by `DELEX` or `DELIFEQ`. On an older server, the same cases check the script.
//!
//! `.ci/servers` runs them on servers of both kinds.

use lockkeeper::{Error, Keeper, Layout, Unlocked};
use lockkeeper_testkit::{Matcher, RedisCluster, RedisServer};
use redis::cmd;

use crate::faults::redis::cluster::name_on;
use crate::fixture::Bed;

const COMMANDS: [&str; 2] = ["DELEX", "DELIFEQ"];

/// Asserts the number of native commands that were sent. A server without them must have received none.
fn assert_sent(bed: &Bed, expected: u64) {
    let sent: u64 = COMMANDS.iter().map(|command| bed.proxy().requests_of(command)).sum();
    assert_eq!(
        sent,
        bed.server().version().compare_and_delete().map_or(0, |_| expected)
    );
}

async fn lock_and_unlock(bed: &Bed, keeper: &Keeper) {
    let guard = bed.mutex(keeper, "a").lock().await.unwrap();
    assert_eq!(guard.unlock().await, Ok(Unlocked::Freed));
    assert!(!bed.is_locked("a").await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_release_deletes_and_publishes_even_when_memory_is_full() {
    let bed = Bed::new(Layout::Plain);
    let keeper = bed.behind_proxy().await;
    let guard = bed.mutex(&keeper, "a").lock().await.unwrap();
    let () = bed.ask(cmd("CONFIG").arg(&["SET", "maxmemory", "1"])).await;
    assert_eq!(guard.unlock().await, Ok(Unlocked::Freed));
    assert!(!bed.is_locked("a").await);
    // Connecting has released a lock too.
    assert_sent(&bed, 2);
    assert_eq!(bed.server().calls("publish").await, 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_of_another_owner_or_kind_stays() {
    let bed = Bed::new(Layout::Plain);
    let keeper = Keeper::connect(&bed.proxy().url()).await.unwrap();
    for write in ["RPUSH", "SET"] {
        let guard = bed.mutex(&keeper, write).lock().await.unwrap();
        let () = bed.ask(cmd("DEL").arg(write)).await;
        let () = bed.ask(cmd(write).arg(write).arg("foreign")).await;
        let error = guard.unlock().await.unwrap_err();
        assert!(
            write == "RPUSH" || error == Error::Lost(lockkeeper::LossReason::GoneOnServer),
            "{error}"
        );
        assert!(bed.is_locked(write).await);
    }
    // The wrong kind is tried twice, and does not disable the command.
    assert_sent(&bed, 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forbidden_or_unknown_command_is_tried_once() {
    let forbidden = Bed::new(Layout::Plain);
    let command = forbidden.server().version().compare_and_delete().unwrap_or("getdel");
    let () = forbidden
        .ask(cmd("ACL").arg(&["SETUSER", "default", &format!("-{command}")]))
        .await;
    let renaming = RedisServer::builder()
        .argument("--rename-command")
        .argument(command)
        .argument("hidden");
    for bed in [forbidden, Bed::on(renaming.start(), Layout::Plain)] {
        let keeper = bed.behind_proxy().await;
        lock_and_unlock(&bed, &keeper).await;
        assert_sent(&bed, 1);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_user_who_may_not_publish_can_release() {
    let bed = Bed::new(Layout::Plain);
    let () = bed.ask(cmd("ACL").arg(&["SETUSER", "default", "-publish"])).await;
    lock_and_unlock(&bed, &bed.behind_proxy().await).await;
    assert_sent(&bed, 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_release_is_retried_with_the_script() {
    let bed = Bed::new(Layout::Plain);
    let keeper = Keeper::connect(&bed.proxy().url()).await.unwrap();
    let _cut = bed.proxy().on(Matcher::commands(COMMANDS)).swallow_reply_then_reset();
    bed.mutex(&keeper, "a").lock().await.unwrap().unlock().await.unwrap();
    assert!(!bed.is_locked("a").await);
    assert_sent(&bed, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_release_on_a_cluster_follows_a_moved_slot() {
    let cluster = RedisCluster::start(2, false).await;
    let (from, to, name) = (cluster.master(0), cluster.master(1), name_on(&cluster, 0).await);
    let keeper = Keeper::connect(&cluster.url()).await.unwrap();
    let guard = keeper.mutex(&name).layout(Layout::Plain).lock().await.unwrap();
    let slot = cluster.slot(&name).await;
    cluster.begin_move(slot, from, to).await;
    cluster.end_move(slot, from, to).await;
    assert_eq!(guard.unlock().await, Ok(Unlocked::Freed));
    let version = to.version();
    assert!(to.calls(version.compare_and_delete().unwrap_or("del")).await > 0);
    assert_eq!(to.calls("spublish").await > 0, version.has_sharded_channels());
}
