//! Tests requests that miss their *use-by*, as those of an overloaded client do.
//!
//! The use-by is the end of a request's timeout, after which the request is not run. A miss counts like a timeout: it
//! shows an outage only if the server answers nothing else.

use lockkeeper::Layout;
use lockkeeper::simulation::{Fault, Matcher, Rule};
use tokio::time::sleep;

use super::{time_until_timeout, time_until_unreachable};
use crate::fixture::{Client, SimulatedRedis, UNREACHABLE_AFTER, locking, ms, secs};

/// One server, and a quorum.
const NODES: [usize; 2] = [1, 3];

/// A client whose requests for "late" miss their use-by, and which inspects another name twice a second.
fn overloaded(nodes: usize) -> (SimulatedRedis, Client, Rule) {
    let redis = match nodes {
        1 => SimulatedRedis::new(Layout::Redisson),
        _ => SimulatedRedis::quorum(nodes, Layout::Redisson),
    };
    let client = redis.client();
    let late = client
        .link
        .on(Matcher::requests().named("late"))
        .inject(Fault::MissUseBy);

    let keeper = client.keeper.clone();
    tokio::spawn(async move {
        for _ in 0..100 {
            drop(keeper.inspect("other").await);
            sleep(ms(500)).await;
        }
    });
    (redis, client, late)
}

#[test(paused, model = NODES)]
async fn other_replies_excuse_late_requests(nodes: usize) {
    let (_redis, client, late) = overloaded(nodes);
    let mutex = client.mutex("late");
    assert_eq!(
        time_until_timeout(mutex.clone().max_wait(secs(5)).lock()).await,
        secs(5)
    );

    // A call without a timeout keeps retrying, here for twice the time after which silence would end it.
    let unlimited = locking(&mutex);
    sleep(secs(20)).await;
    late.remove();
    drop(unlimited.await.unwrap().unwrap());
}

/// The client also finds a request late without sending it, so that shows nothing about the server.
#[test(paused, model = NODES)]
async fn late_requests_are_no_sign_of_life(nodes: usize) {
    let (_redis, client, _late) = overloaded(nodes);
    let _silence = client.link.on(Matcher::requests().named("other")).black_hole();

    let mutex = client.mutex("late");
    assert_eq!(
        time_until_unreachable(mutex.clone().max_wait(secs(5)).lock()).await,
        secs(5)
    );
    assert!(time_until_unreachable(mutex.lock()).await < UNREACHABLE_AFTER + secs(1));
}

/// The third node grants each attempt, and confirms its release.
#[test(paused)]
async fn the_replies_of_a_minority_are_no_sign_of_life() {
    let redis = SimulatedRedis::quorum(3, Layout::Redisson);
    let client = redis.client();
    let majority = Matcher::requests().when(|call| call.node < 2);
    let _late = client.link.on(majority).inject(Fault::MissUseBy);
    assert!(time_until_unreachable(client.mutex("late").lock()).await < UNREACHABLE_AFTER + secs(1));
}
