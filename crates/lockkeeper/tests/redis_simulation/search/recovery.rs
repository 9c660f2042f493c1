//! Checks that every keeper locks again once the faults have stopped, and that its traffic returns to normal.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::try_join_all;
use lockkeeper_redis_model::{History, NodeId, Request, Topology};
use tokio::time::sleep;

use super::calls::Turn;
use super::context::RunContext;
use super::incidents::demote_former_masters;
use crate::fixture::{Client, secs};
use crate::oracle::{self, Finding};

/// The time for a failover or a quorum's quarantine, and for the leases and queue entries that a fault has left.
const LOCKS_WITHIN: Duration = secs(90);

/// The time in which the sentinels notice a failure, and try a failover.
const FAILOVER_TAKES: Duration = secs(10);

/// By then a keeper has stopped polling the slot map, and has closed its spare connections.
const SETTLES_WITHIN: Duration = secs(21);

const WATCHED_SECONDS: usize = 4;
const WATCHED_FOR: Duration = secs(WATCHED_SECONDS as u64);

/// The foreground, background, granting, renewing and signal connections.
const CONNECTIONS_PER_SERVER: usize = 5;

/// An idle keeper only writes its process record now and then, for which it may have to log in and shake hands.
const ROUND_TRIPS_PER_SERVER: usize = 3;

/// It asks each sentinel up to three questions a second, and sometimes counts the replicas with two more.
const ROUND_TRIPS_PER_SENTINEL: usize = 3 * (WATCHED_SECONDS + 1) + 2;

/// Fails with the first thing that has not recovered.
pub(super) async fn check(context: &RunContext, clients: &[Client]) -> Result<(), Finding> {
    if context.lasting_fault.get().is_some() {
        wait_for_sentinels(context).await;
        // A former master may still have the shared names. These are on the same masters, but have never been locked.
        let unused_name = |client: &Client, name: &str| format!("{{{name}}}:{}", client.process);
        let locked = lock_all(context, clients, "beside a node that stays lost", unused_name).await;

        // Failovers in quick succession can leave the servers themselves without a master.
        let has_master = |name: &&str| context.model.master_of(context.model.master_for(name)).is_none();
        if context.scenario.names.iter().all(has_master) {
            locked?;
        }
    }

    context.model.heal();
    wait_for_sentinels(context).await;
    demote_former_masters(context);
    lock_all(context, clients, "after all faults", |_, name| name.to_owned()).await?;

    // A keeper may notice only with its next process record that a node has moved, and then polls for a while.
    match watch_idle(context, clients).await {
        Err(_) => watch_idle(context, clients).await,
        settled => settled,
    }
}

/// After a failed attempt, they leave even a dead master in place for minutes.
async fn wait_for_sentinels(context: &RunContext) {
    let model = &context.model;
    if context.scenario.setup.topology() == Topology::Sentinel {
        sleep(FAILOVER_TAKES).await;
        sleep(model.failover_pause()).await;
        sleep(FAILOVER_TAKES).await;
    }
}

async fn watch_idle(context: &RunContext, clients: &[Client]) -> Result<(), Finding> {
    sleep(SETTLES_WITHIN).await;
    let since = context.model.now();
    sleep(WATCHED_FOR).await;
    clients.iter().try_for_each(|client| check_idle(context, client, since))
}

async fn lock_all(
    context: &RunContext,
    clients: &[Client],
    when: &str,
    name_for: fn(&Client, &str) -> String,
) -> Result<(), Finding> {
    let lock_each = async |client: &Client| {
        for name in context.scenario.names {
            let turn = Turn {
                name: name_for(client, name),
                reads: false,
                max_wait: LOCKS_WITHIN,
                cancel_after: 2 * LOCKS_WITHIN,
                work: Duration::ZERO,
                unlocks: true,
                detour: None,
                looks: false,
            };
            let taken = context.take_turn(client, &turn).await;
            if let Err(why) = taken {
                let what = format!("{when}, keeper {} does not get {:?}: {why}", client.process, turn.name);
                let judge = |history: &History| oracle::judge_lockout(&context.scenario, history, what);
                return Err(context.model.history(judge));
            }
        }
        Ok(())
    };
    try_join_all(clients.iter().map(lock_each)).await.map(drop)
}

fn check_idle(context: &RunContext, client: &Client, since: Duration) -> Result<(), Finding> {
    let process = client.process;
    let deployment = context.scenario.deployment;
    let count_round_trips = |node: NodeId| {
        let is_counted = |request: &&Request| request.process == process && request.node == node;
        context.model.history(|history| {
            let recent = history
                .requests
                .iter()
                .rev()
                .take_while(|request| request.time >= since);
            let times: BTreeSet<_> = recent.filter(is_counted).map(|request| request.time).collect();
            times.len()
        })
    };

    for (node, connections) in context.model.open_connections(process).into_iter().enumerate() {
        let (most_connections, most_round_trips) = match deployment.sentinels().contains(&node) {
            true => (1, ROUND_TRIPS_PER_SENTINEL),
            false => (CONNECTIONS_PER_SERVER, ROUND_TRIPS_PER_SERVER),
        };
        let round_trips = count_round_trips(node);
        if connections > most_connections || round_trips > most_round_trips {
            let what = format!(
                "idle keeper {process} has {connections} connections to node {node}, and has made \
                 {round_trips} round trips to it in {WATCHED_FOR:?}"
            );
            return Err(Finding::violation(what));
        }
    }
    Ok(())
}
