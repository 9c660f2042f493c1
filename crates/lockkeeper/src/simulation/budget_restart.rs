//! Restarts of the hand-off budget on a faulty network.

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::sleep;

use super::network::{Fault, FaultyConnection, Network, Plan, Traffic};
use super::survives;
use super::world::Scenario;
use crate::backend::embedded::EmbeddedEngine;
use crate::base::name::Name;
use crate::base::process::ProcessId;
use crate::engine::{ForceRelease, MUTEX};
use crate::object::options::Options;
use crate::service::executor::Executor;
use crate::service::hold::Unlocked;
use crate::service::{Core, Settings};

/// Long enough that the reply to a check arrives before it ends.
const BUDGET: Duration = Duration::from_millis(8);

#[test]
fn bursts_survive_every_single_fault() {
    let mut scenario = Scenario::new(&MUTEX);
    (scenario.has_bursts, scenario.settings.handoff.time) = (true, BUDGET);
    let requests = scenario.run(&Plan::default()).unwrap();
    let plans = (0..requests).flat_map(|request| Fault::ALL.map(|fault| Plan::from([(request, fault)])));
    survives(&scenario, plans);
}

/// Starts a check for waiters, forces an unlock once the server has run it, and unlocks `later`.
async fn is_handed_off_after_a_forced_unlock(plan: Plan, later: Duration) -> bool {
    let server = Arc::new(EmbeddedEngine::new());
    let traffic = Traffic::new(&server, &plan, Network::default());
    let mut settings = Settings::default();
    (settings.handoff.time, settings.response_limit) = (BUDGET, BUDGET * 5 / 2);
    let engine = Arc::new(FaultyConnection::new(&server, &traffic));
    let core = Core::new(
        ProcessId::random(),
        engine,
        Executor::shared(Handle::current()),
        settings,
    );
    let queue = core.queue(&MUTEX, Name::new("seat").unwrap());
    let [direct, first, second, _third] = [(); 4].map(|()| {
        let queue = Arc::clone(&queue);
        tokio::spawn(async move { queue.acquire(&Options::default().waiting().unwrap()).await.unwrap() })
    });
    drop(direct.await);
    let first = first.await.unwrap();
    sleep(BUDGET * 3 / 4).await;
    assert_eq!(first.unlock().await, Ok(Unlocked::HandedOff));
    let second = second.await.unwrap();
    sleep(BUDGET / 4).await;
    assert_eq!(traffic.sent(), 4, "two acquires, a release and the check");
    server.perform_now(ForceRelease(Arc::clone(&queue.target))).unwrap();
    sleep(later).await;
    second.unlock().await == Ok(Unlocked::HandedOff)
}

#[tokio::test(start_paused = true)]
async fn old_tokens_are_used_for_at_most_one_budget_after_a_forced_unlock() {
    assert!(is_handed_off_after_a_forced_unlock(Plan::default(), BUDGET / 2).await);
    // A slow reply arrives just before this unlock.
    for fault in Fault::ALL {
        let plan = Plan::from([(3, fault)]);
        assert!(
            !is_handed_off_after_a_forced_unlock(plan, BUDGET * 9 / 4).await,
            "{fault:?}"
        );
    }
}
