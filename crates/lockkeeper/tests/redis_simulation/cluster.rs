//! A keeper on a cluster, of which one shard fails.

use lockkeeper::{HoldState, Lease, Unlocked};
use lockkeeper_redis_model::{Cut, DataKept, Deployment, Fault, Host, NodeId, Request, Restart, Topology};
use tokio::time::{sleep, timeout};

use crate::fixture::{Model, Setup, cut, ms, secs, soon, timed};

/// A name in the shard of this master.
fn name_on(model: &Model, master: NodeId) -> String {
    let mut names = (0..1_000).map(|number| format!("name-{number}"));
    names.find(|name| model.master_for(name) == master).unwrap()
}

/// A cluster with the setting that the guide recommends.
fn without_full_coverage(replicas: usize) -> Model {
    let deployment = Deployment {
        requires_full_coverage: false,
        ..Deployment::new(Topology::Cluster, replicas)
    };
    Model::of(Setup::Cluster, deployment, 1)
}

#[test(paused)]
async fn by_default_a_shard_that_is_down_stops_all_locks() {
    let model = Model::new(Setup::Cluster, 0);
    let keeper = model.connect("").await.unwrap();
    let guard = keeper.mutex(name_on(&model, 1)).lock().await.unwrap();

    model.crash(0);

    let reason = timeout(secs(60), guard.lost()).await.unwrap();
    assert!(reason.to_string().contains("CLUSTERDOWN"), "{reason}");
}

/// The keeper asks the deposed master for the slot map, because the URL lists it.
#[test(paused)]
async fn a_keeper_that_reaches_only_a_deposed_master_does_not_return_there() {
    let model = without_full_coverage(1);
    let client = model.connect("").await.unwrap();
    let name = name_on(&model, 0);
    model.begin(cut(Cut::Drop, &[0], &[1, 2, 3, 4, 5]));
    let guard = client.mutex(&name).max_wait(secs(60)).lock().await.unwrap();
    assert!(model.has(3, &name), "it is on the promoted replica");

    let cut_off = model.now();
    let others = (1..6).map(Host::Node).collect();
    model.begin(Fault::Partition(
        Cut::Reset,
        vec![Host::Process(client.process)],
        others,
    ));
    guard.lost().await;

    let is_script_on_deposed = |request: &Request| request.node == 0 && request.script_key().is_some();
    assert_eq!(model.count_since(cut_off, is_script_on_deposed), 0);
}

/// When a whole shard is down, its locks fail with the reason and all other locks keep working.
#[test(paused)]
async fn a_shard_that_is_down_fails_alone() {
    let model = without_full_coverage(0);
    let keeper = model.connect("").await.unwrap();
    let names = [0, 1, 2].map(|master| name_on(&model, master));
    let lease = Lease::renewed(secs(2));
    let held = keeper.mutex(&names[0]).lease(lease).lock().await.unwrap();
    let safe = keeper.mutex(&names[1]).lease(lease).lock().await.unwrap();

    model.crash(0);

    // The hash tag puts this name on the dead shard too.
    let neighbour = keeper.mutex(format!("{{{}}}:2", names[0]));
    let error = neighbour.max_wait(ms(500)).lock().await.unwrap_err();
    assert!(!error.is_busy() && error.is_retryable(), "{error:?}");

    soon("the loss", held.lost()).await;
    assert_eq!(safe.state(), HoldState::Held, "renewed beside the shard that is down");

    let guard = keeper.mutex(&names[2]).lock().await.unwrap();
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
    assert_eq!(safe.unlock().await.unwrap(), Unlocked::Freed);
}

/// After a long outage, the attempts to reach the old address are seconds apart.
#[test(paused)]
async fn a_holder_checks_a_node_at_its_new_address_at_once() {
    for outage in (7_000..12_000).step_by(500).map(ms) {
        let model = without_full_coverage(0);
        let keeper = model.connect("").await.unwrap();
        let guard = keeper.mutex(name_on(&model, 0)).lock().await.unwrap();
        let restart = Restart {
            moves: true,
            ..Restart::keeping(DataKept::Nothing)
        };

        let down = model.begin(Fault::Down(0, restart));
        sleep(outage).await;
        model.end(down);
        // The others tell the new address only when the node has begun to serve.
        let frozen = [1, 2].map(|node| model.begin(Fault::Frozen(node)));
        sleep(ms(2_100)).await;
        for fault in frozen {
            model.end(fault);
        }

        let (_, took) = timed(guard.lost()).await;
        assert!(took < ms(1_500), "{outage:?}: {took:?}");
    }
}

#[test(paused)]
async fn a_process_that_starts_just_before_a_node_returns_elsewhere_pauses() {
    for lead_time in (50..2_500).step_by(150).map(ms) {
        let model = without_full_coverage(0);
        let keeper = model.connect("").await.unwrap();
        let restart = Restart {
            moves: true,
            ..Restart::keeping(DataKept::Nothing)
        };

        sleep(lead_time).await;
        model.end(model.begin(Fault::Down(0, restart)));
        let (guard, took) = timed(keeper.mutex(name_on(&model, 0)).lock()).await;

        // The node itself refuses keys for two seconds.
        assert!(guard.is_ok() && took >= secs(4), "{lead_time:?}: {took:?}");
    }
}
