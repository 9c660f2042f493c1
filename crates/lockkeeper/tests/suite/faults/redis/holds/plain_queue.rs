//! The queue in the plain layout, beside other libraries that neither enqueue nor publish.

use std::future::ready;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::{join, select_all};
use lockkeeper::{Keeper, Layout, MutexGuard, Unlocked};
use lockkeeper_testkit::{RedisServer, ReplicatedGroup, real_time, wait_until};
use redis::cmd;

use super::remote_handoff::{NAME, queued};
use crate::fixture::bed::{locking, taking_a_turn};
use crate::fixture::scripts::releases;
use crate::fixture::{Bed, SOON, soon};

async fn set_nx(bed: &Bed) -> bool {
    bed.ask(cmd("SET").arg(&[NAME, "foreign", "NX", "PX", "60000"])).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn releases_do_not_wake_the_whole_queue() {
    const CHANNEL: &str = "lockkeeper_channel:{baton}";
    let bed = Bed::new(Layout::Plain);
    let first = bed.direct().await;
    let mut guard = bed.mutex(&first, NAME).lock().await.unwrap();
    let mut waiting = Vec::new();
    for count in 1..=5 {
        let keeper = bed.direct().await;
        waiting.push(locking(&bed.mutex(&keeper, NAME)));
        queued(&bed, count).await;
    }
    assert_eq!(first.inspect(NAME).await.unwrap().waiting.len(), 5);
    let client = redis::Client::open(bed.server().url()).unwrap();
    let mut listener = client.get_async_pubsub().await.unwrap();
    listener.subscribe(CHANNEL).await.unwrap();

    while !waiting.is_empty() {
        let token = guard.token();
        guard.unlock().await.unwrap();
        let (next, _, others) = soon("the next waiter", select_all(waiting)).await;
        (guard, waiting) = (next.unwrap().unwrap().0, others);
        assert!(guard.token() > token);
    }
    let () = bed.ask(cmd("PUBLISH").arg(CHANNEL).arg("end")).await;
    let messages = listener
        .on_message()
        .map(|message| message.get_payload::<String>().unwrap());
    let messages: Vec<_> = soon(
        "the messages",
        messages.take_while(|text| ready(text != "end")).collect(),
    )
    .await;
    // The first holder never waited, so its release signals the outside waiters.
    assert_eq!(messages[0], "00");
    // On a busy machine, a waiter may have to replace its entry, which can cause a signal.
    assert!(messages.len() < 4, "{messages:?} for 5 releases");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_second_step_fails_neither_the_unlock_nor_the_waiter() {
    let bed = Bed::new(Layout::Plain);
    let (first, second) = (bed.behind_proxy().await, bed.direct().await);
    let guard = bed.mutex(&first, NAME).lock().await.unwrap();
    let turn = taking_a_turn(&bed.mutex(&second, NAME));
    queued(&bed, 1).await;
    let lost = bed.proxy().on(releases(&bed.queue_key(NAME))).black_hole();
    let unlocking = tokio::spawn(guard.unlock());
    lost.fired().await;
    soon("the waiter's poll", turn).await.unwrap().unwrap();
    bed.proxy().reset_all();
    assert_eq!(unlocking.await.unwrap(), Ok(Unlocked::Freed));
}

/// Without yields the lock would never be free, because each release finds a waiter.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_foreign_poller_gets_its_turn_and_may_release_in_silence() {
    let bed = Bed::new(Layout::Plain);
    let mut turns = tokio::task::JoinSet::new();
    for _ in 0..4 {
        let keeper = bed.direct().await;
        let mutex = bed.mutex(&keeper, NAME);
        turns.spawn(async move {
            let _keeper = keeper;
            for _ in 0..10_000 {
                let guard = mutex.lock().await.unwrap();
                real_time::sleep(Duration::from_millis(20)).await;
                guard.unlock().await.unwrap();
            }
        });
    }
    for _ in 0..3 {
        queued(&bed, 3).await;
        wait_until("a yield", SOON * 3, async || set_nx(&bed).await).await;
        queued(&bed, 4).await;
        let () = bed.ask(cmd("DEL").arg(NAME)).await;
    }
}

/// Enqueues a polling process that is due for a hand-off, and checks that unlocking `guard` serves it.
///
/// The entry is written by hand, because a real poller could find the lock free by luck.
async fn assert_hands_off(server: &RedisServer, guard: MutexGuard) {
    let () = server
        .query(cmd("ZADD").arg(&["lockkeeper_plain_queue:{baton}", "1", "60000 1 50 poller:1"]))
        .await;
    assert_eq!(guard.unlock().await, Ok(Unlocked::Freed));
    let holder: Option<String> = server.query(cmd("GET").arg(NAME)).await;
    assert_eq!(holder.as_deref(), Some("poller:1"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_process_with_local_waiters_serves_a_queued_poller() {
    let bed = Bed::new(Layout::Plain);
    let mutex = bed.mutex(&bed.direct().await, NAME);
    let first = mutex.lock().await.unwrap();
    let (second, _) = join(mutex.lock(), first.unlock()).await;
    assert_hands_off(bed.server(), second.unwrap()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_keeper_without_remote_handoff_serves_the_queue_of_others() {
    let group = ReplicatedGroup::builder().replicas(1).sentinels(0).start().await;
    let master = &group.nodes()[0];
    let keeper = Keeper::connect(&format!("{}?replicas=1", master.url())).await.unwrap();
    assert_hands_off(master, keeper.mutex(NAME).layout(Layout::Plain).lock().await.unwrap()).await;
}
