//! Fails each request of an acquire, a renewal and a release on a quorum, one request in each run.

use std::time::Duration;

use lockkeeper::simulation::{CallKind, Fault, Matcher};
use lockkeeper::{HoldState, Lease, Token};
use lockkeeper_testkit::is_thorough;
use tokio::sync::Mutex;
use tokio::time::sleep;

use super::{Nodes, QUORUMS, held_on};
use crate::fixture::{Client, SimulatedRedis, ms, secs};

/// No record expires within a run, so only a release can remove it.
const LEASE: Duration = secs(600);

const FAULTS: [Fault; 6] = [
    Fault::Lose,
    Fault::LoseReply,
    Fault::ResetAfterRequest,
    Fault::ResetInsteadOfReply,
    // Just before and just after the response timeout of two seconds, after which the server rejects an acquire.
    Fault::DelayRequest(ms(1_990)),
    Fault::DelayRequest(ms(2_010)),
];

/// One run: which of the first client's requests fail, and how.
#[derive(Clone, Copy, Debug)]
struct Plan {
    nodes: Nodes,
    /// How many nodes are stopped. With a whole minority, each request is decisive.
    stopped: usize,
    fault: Fault,
    /// The number of the first request that fails, counted from 0.
    first: usize,
    /// How many requests in a row fail.
    count: usize,
}

/// Locks, extends and unlocks. `last` has the previous holder's token, and is locked for as long as the guard is used.
async fn take_a_turn(redis: &SimulatedRedis, client: &Client, last: &Mutex<Option<Token>>, plan: Plan) {
    let mutex = client.mutex("a").lease(Lease::fixed(LEASE)).max_wait(secs(20));
    let guard = mutex.lock().await.unwrap_or_else(|error| panic!("{plan:?}: {error}"));

    let mut last = last.try_lock().unwrap_or_else(|_| panic!("two holders: {plan:?}"));
    assert!(last.replace(guard.token()) < Some(guard.token()), "{plan:?}");
    let has_majority = || held_on(redis, "a", guard.owner()).len() >= plan.nodes.majority().len();
    assert!(has_majority(), "{plan:?}");

    guard
        .extend(LEASE * 2)
        .await
        .unwrap_or_else(|error| panic!("{plan:?}: {error}"));
    sleep(ms(10)).await;
    assert_eq!(guard.state(), HoldState::Held, "{plan:?}");
    assert!(has_majority(), "{plan:?}");

    drop(last);
    let unlocked = guard.unlock().await;
    assert!(unlocked.is_ok(), "{plan:?}: {unlocked:?}");
}

/// Lets a client and its rival take one turn each. Returns the kind of the client's first request that failed.
async fn run(plan: Plan) -> Option<CallKind> {
    let redis = plan.nodes.redis();
    for node in 0..plan.stopped {
        redis.network.stop(node);
    }
    let client = redis.client();
    let rival = redis.client();
    let last = Mutex::new(None);

    // Only the client's requests to the running nodes are numbered.
    let running = super::on(plan.stopped..plan.nodes.count(), Matcher::requests());
    let requests = running.on_link(client.link.number());
    let mut numbers = 0..;
    let chosen = requests.clone();
    let failing = plan.first..plan.first + plan.count;
    redis.network.choose(move |call| {
        let fails = chosen.matches(call) && numbers.next().is_some_and(|number| failing.contains(&number));
        fails.then_some(plan.fault)
    });

    tokio::join!(take_a_turn(&redis, &client, &last, plan), async {
        sleep(ms(1)).await;
        take_a_turn(&redis, &rival, &last, plan).await;
    });

    // By then every late request has arrived, and the release was retried after it.
    sleep(secs(6)).await;
    assert_eq!(redis.leftovers(), [""; 0], "{plan:?}");
    Some(client.link.calls(&requests).get(plan.first)?.kind)
}

/// Moves the fault of `plan` through all requests of a turn.
async fn assert_each_request_may_fail(plan: Plan) {
    use CallKind::{Acquire, RaiseToken, Release, Renew};

    let mut failed_kinds = Vec::new();
    for first in 0..100 {
        let Some(kind) = run(Plan { first, ..plan }).await else {
            break;
        };
        failed_kinds.push(kind);
    }

    // The fault has met each phase of a turn.
    failed_kinds.dedup();
    assert_eq!(failed_kinds, [Acquire, RaiseToken, Renew, Release]);
}

#[test(paused, model = QUORUMS)]
async fn no_failed_request_leaves_a_record_or_gives_two_holders(nodes: Nodes) {
    // Five nodes take much longer, so they only lose requests and replies. So does a quick run.
    let faults = if nodes.count() == 3 && is_thorough() {
        &FAULTS[..]
    } else {
        &FAULTS[..2]
    };

    for stopped in [0, nodes.minority().len()] {
        // One request, or as many as a whole round has.
        for count in [1, nodes.count() - stopped] {
            for &fault in faults {
                assert_each_request_may_fail(Plan {
                    nodes,
                    stopped,
                    fault,
                    first: 0,
                    count,
                })
                .await;
            }
        }
    }
}
