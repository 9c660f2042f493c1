//! Checks at the end of a run that nothing has outlived its owner.

use std::time::Duration;

use futures_util::future::join_all;
use lockkeeper::Lease;
use lockkeeper::simulation::RedisModel;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::checker::{Finding, Violation};
use super::guard::NAMES;
use super::scenario::{LEASE, Object, PERMITS};
use super::state::{Client, World};
use super::stores::{ANCHOR, Servers};

/// How long the server keeps what no client looks after: a hold, then a place in a fair queue.
const ORPHAN_EXPIRY: Duration = LEASE.saturating_add(Duration::from_secs(5)).saturating_mul(2);

/// The prefixes of the keys that hold tickets, with their TTLs.
const TICKET_KEYS: [(&str, Duration); 2] = [
    ("lockkeeper_tickets:", Duration::from_secs(2)),
    ("lockkeeper_readers:", Duration::from_mins(1)),
];

/// Lets the clean-up finish, and then checks that no keeper and no server has a hold, a waiter or permanent data.
pub(crate) async fn check(world: &World) -> Result<(), Finding> {
    world.stop_faults();
    let clients = world.clients.take().into_iter().flatten();
    let clients: Vec<_> = clients.filter(|client| !client.link.is_crashed()).collect();

    for Client { keeper, link, .. } in &clients {
        let stats = keeper.stats();
        if stats.held + stats.waiting > 0 {
            return Err((Violation::Leaked, format!("client {} has {stats:?}", link.number())));
        }
    }

    match &world.servers {
        Servers::Redis(model, _) => settle_redis(world, model, &clients).await?,
        Servers::Session(..) => settle_sessions(world, &clients).await?,
    }

    let names = world.names.take();
    for name in &names {
        check_free(world, name).await?;
    }

    close(world, &clients).await?;
    remove_declared(world, &names).await?;
    check_no_permanent_data(world)
}

/// Closes the keepers, and lets the clean-up on Redis finish.
///
/// Waiting for a lease would hide a leaked hold. So this waits that long only if the faults may have left orphans.
async fn settle_redis(world: &World, model: &RedisModel, clients: &[Client]) -> Result<(), Finding> {
    let faults_end = world.faults().end;
    let orphan_expiry = orphan_expiry(world);

    close(world, clients).await?;
    sleep(faults_end.saturating_sub(world.now())).await;
    world.network.wait_until_idle().await;

    if let Some(expiry) = orphan_expiry {
        sleep(expiry).await;

        // In Redisson's layout, only the next caller removes expired waiters.
        if world.scenario.object == Object::FairMutex
            && let Ok(guard) = world.observer.fair_mutex(NAMES[0]).try_lock().await
        {
            guard.unlock().await.unwrap();
        }
    }

    expire_stray_tickets(world, model);
    Ok(())
}

/// How long Redis may keep an *orphan*, which is data that no client can clean up. `None` if the faults can leave none.
fn orphan_expiry(world: &World) -> Option<Duration> {
    let faults = world.faults();

    // No client can clean up after a crash, or after a copy of a request that the network has made. The server rejects
    // a late request by its own clock, so a step back can also let such a request run.
    let has_orphans = faults.has_crash || faults.has_late_copy || !faults.stepped_back.is_zero();
    // The servers' clocks do not follow a simulated suspend, so they keep a key that its client knows has expired.
    let has_orphans = has_orphans || faults.suspended >= LEASE / 2;

    has_orphans.then(|| ORPHAN_EXPIRY + faults.stepped_back)
}

/// Lets the clean-up on a store with sessions finish, while the sessions stay open.
///
/// Closing a keeper, or the end of its idle session, would hide an entry that it has forgotten.
async fn settle_sessions(world: &World, clients: &[Client]) -> Result<(), Finding> {
    let faults_end = world.faults().end;
    let outages_end = world.faults().outages_end;
    let has_crash = world.faults().has_crash;

    // Each client locks a name of its own, which keeps its session open until this function returns.
    let mut anchors = JoinSet::new();
    for Client { keeper, link, .. } in clients {
        let mutex = keeper
            .mutex(format!("{ANCHOR}{}", link.number()))
            .lease(Lease::renewed(LEASE));
        anchors.spawn(async move { mutex.lock().await });
    }

    // Wait for the clients to recover from the outages, and for the delayed requests to arrive.
    sleep(outages_end.saturating_sub(world.now()) + LEASE * 2).await;
    if world.scenario.is_distant() {
        // Some heartbeat is always on its way.
        sleep(faults_end.saturating_sub(world.now()) + LEASE).await;
    } else {
        world.network.wait_until_idle().await;
    }

    // Check now, because a session soon removes an entry that it does not know, which would hide a late transaction.
    // After a crash, the entries of the dead client may still be waiting for its session to expire.
    if !has_crash {
        check_no_permanent_data(world)?;
    }

    // Let the sessions of crashed clients expire.
    sleep((faults_end + LEASE * 2).saturating_sub(world.now())).await;
    Ok(())
}

/// Checks that a name has no holder, not even on one node, and no waiter.
async fn check_free(world: &World, name: &str) -> Result<(), Finding> {
    let found = world.observer.inspect(name).await.unwrap();
    let is_on_a_node = found
        .nodes
        .iter()
        .any(|node| node.holders.as_ref().is_some_and(|all| !all.is_empty()));

    if found.is_held() || is_on_a_node || !found.waiting.is_empty() {
        return Err((Violation::Leaked, format!("{found:?}")));
    }
    Ok(())
}

/// A ticket is returned with a single request, so a fault or an overtaken acquire can leave it to its TTL.
///
/// Waiting for that TTL would hide a leaked hold, so such tickets are removed at once.
fn expire_stray_tickets(world: &World, model: &RedisModel) {
    let faults = world.faults();
    if faults.struck == 0 && !faults.has_overtaken_acquire {
        return;
    }

    for server in model.servers() {
        for key in server.keys() {
            if let Some((_, ttl)) = TICKET_KEYS.iter().find(|(prefix, _)| key.starts_with(prefix))
                && server.ttl(&key).is_some_and(|left| left <= *ttl + faults.stepped_back)
            {
                server.remove(&key);
            }
        }
    }
}

fn check_no_permanent_data(world: &World) -> Result<(), Finding> {
    match world.servers.permanent_data().as_slice() {
        [] => Ok(()),
        data => Err((Violation::Leaked, format!("these never expire: {data:?}"))),
    }
}

async fn close(world: &World, clients: &[Client]) -> Result<(), Finding> {
    let closes = clients
        .iter()
        .map(|client| world.within_bound(client, "closing", client.keeper.close_within(Duration::from_mins(1))));
    join_all(closes)
        .await
        .into_iter()
        .try_for_each(|report| report.map(drop))
}

/// Removes what stays on the server by design, after checking that all permits have come back.
async fn remove_declared(world: &World, names: &[String]) -> Result<(), Finding> {
    let observer = &world.observer;
    let available = match world.scenario.object {
        Object::CountingSemaphore => {
            let semaphore = observer.counting_semaphore(NAMES[0]);
            let available = semaphore.available_permits().await.unwrap();
            semaphore.remove().await.unwrap().then_some(available)
        }
        object @ (Object::Semaphore | Object::AllOf) if Object::Semaphore.is_supported_on(world.scenario.store) => {
            let semaphore = observer.semaphore(if object == Object::AllOf { NAMES[2] } else { NAMES[0] });
            let available = semaphore.available_permits().await.unwrap();
            semaphore.remove().await.unwrap().then_some(available)
        }
        // After a call with an unknown outcome, the rounds move to a new name. That may leave the old latch set.
        Object::Latch if names.len() > NAMES.len() => {
            for name in names {
                observer.latch(name).remove().await.unwrap();
            }
            None
        }
        _ => None,
    };

    match available {
        Some(available) if available != i64::from(PERMITS) => Err((
            Violation::Miscounted,
            format!("{available} of {PERMITS} permits are available"),
        )),
        _ => Ok(()),
    }
}
