//! Elections on a real Kubernetes API server: permissions, connections and restarts.

use std::assert_matches;
use std::time::Duration;

use lockkeeper::{Credentials, Error, HoldState, Keeper, Lease, Refusal, TlsFault, Unlocked};
use lockkeeper_testkit::{KubernetesCluster, Relay, wait_until};
use serde_json::json;

use crate::fixture::{LONG_TIMEOUT, soon, spawn, wait_for};

/// The verbs that an election needs on its Lease.
const ELECT: [&str; 3] = ["get", "create", "update"];

async fn connect(cluster: &KubernetesCluster, namespace: &str, token: &str) -> Result<Keeper, Error> {
    Keeper::connect(&cluster.url_of(cluster.address(), namespace, token)).await
}

/// An administrator's keeper in a new namespace, which it reaches through a relay.
async fn relayed(cluster: &KubernetesCluster) -> (Keeper, Relay, String) {
    let relay = Relay::start(cluster.address());
    let namespace = cluster.fresh_namespace();
    let url = cluster.url_of(relay.address(), &namespace, KubernetesCluster::ADMIN_TOKEN);
    (Keeper::connect(&url).await.unwrap(), relay, namespace)
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, Error>, expected: Refusal, text: &str) {
    match result {
        Err(Error::Refused { refusal, detail, .. }) if refusal == expected && detail.contains(text) => {}
        other => panic!("{other:?}"),
    }
}

#[test(stores = [true, false])]
async fn a_role_for_one_name_suffices(may_watch: bool) {
    let cluster = KubernetesCluster::shared().await;
    let namespace = cluster.fresh_namespace();
    let verbs: Vec<_> = ELECT.into_iter().chain(may_watch.then_some("watch")).collect();
    let token = cluster.account(&namespace, "app", &verbs, &["janitor"]).await;
    let first = connect(cluster, &namespace, &token).await.unwrap();
    let second = connect(cluster, &namespace, &token).await.unwrap();

    let leadership = first.election("janitor").campaign().await.unwrap();
    let election = second.election("janitor");
    let requests = second.stats().round_trips;
    let next = spawn(async move { election.campaign().await });
    wait_for("a read, a watch and another read", async || {
        second.stats().round_trips >= requests + 3
    })
    .await;

    leadership.unlock().await.unwrap();
    drop(soon("the next leader", next).await.unwrap().unwrap());

    // The role covers neither another name nor a listing.
    let other = first.election("other").campaign().await;
    assert_refused(other, Refusal::Permission, "get, create and update");
    assert_refused(first.scan("*").unwrap().next().await, Refusal::Permission, "list");
}

#[test(stores)]
async fn leases_with_large_annotations_are_listed() {
    let cluster = KubernetesCluster::shared().await;
    let namespace = cluster.fresh_namespace();
    let names: Vec<_> = (0..8).map(|number| format!("large-{number}")).collect();
    for name in &names {
        let lease = json!({
            "metadata": {"name": name, "annotations": {"note": "x".repeat(200_000)}},
            "spec": {"holderIdentity": "other", "leaseDurationSeconds": 3600},
        });
        cluster.request_lease("PUT", &namespace, name, &lease);
    }

    let keeper = Keeper::connect(&cluster.url(&namespace)).await.unwrap();
    let mut scan = keeper.scan("*").unwrap();
    let mut listed = Vec::new();
    while let Some(found) = scan.next().await.unwrap() {
        listed.push(found.name);
    }
    listed.sort();
    assert_eq!(listed, names);
}

#[test(stores)]
async fn a_wrong_token_namespace_or_certificate_is_reported_as_such() {
    let cluster = KubernetesCluster::shared().await;
    assert_refused(
        connect(cluster, "default", "wrong").await,
        Refusal::Permission,
        "expired",
    );

    let keeper = Keeper::connect(&cluster.url("absent")).await.unwrap();
    let campaign = keeper.election("janitor").campaign().await;
    assert_refused(campaign, Refusal::Other, "\"absent\" does not exist");

    // This URL names no authority for the server's certificate.
    let untrusted = Keeper::connect(&format!("kubernetes://:token@{}/default", cluster.address())).await;
    let is_unknown = matches!(untrusted, Err(Error::Tls { fault, .. }) if fault == TlsFault::UnknownIssuer);
    assert!(is_unknown, "{untrusted:?}");

    // This one uses plain HTTP on the TLS port.
    let plain = Keeper::connect(&format!("kubernetes+http://{}/default", cluster.address())).await;
    assert!(plain.is_err());
}

#[test(stores)]
async fn a_credentials_function_provides_the_token() {
    let cluster = KubernetesCluster::shared().await;
    let token = |_| async { Ok(Credentials::password(KubernetesCluster::ADMIN_TOKEN)) };
    let url = cluster.url_of(cluster.address(), &cluster.fresh_namespace(), "outdated");
    let keeper = Keeper::builder().credentials(token).connect(&url).await.unwrap();

    assert_eq!(keeper.election("janitor").leader().await.unwrap(), None);
}

#[test(stores)]
async fn the_metadata_of_others_is_kept() {
    let cluster = KubernetesCluster::shared().await;
    let namespace = cluster.fresh_namespace();
    let url = format!("kubernetes+http://{}/{namespace}", cluster.proxy_address());
    let election = Keeper::connect(&url).await.unwrap().election("janitor");
    let leadership = election.campaign().await.unwrap();

    // Another tool adds metadata. The keeper then extends, resigns, and has a second term.
    let owner = json!({ "apiVersion": "apps/v1", "kind": "Deployment", "name": "shop", "uid": "1" });
    let metadata = json!({ "labels": { "app": "shop" }, "annotations": { "team": "a" }, "ownerReferences": [owner] });
    cluster.request_lease("PATCH", &namespace, "janitor", &json!({ "metadata": metadata }));

    leadership.extend(Duration::from_mins(1)).await.unwrap();
    assert_eq!(leadership.unlock().await.unwrap(), Unlocked::Freed);
    election.campaign().await.unwrap().unlock().await.unwrap();

    let lease = cluster.lease(&namespace, "janitor");
    for field in ["labels", "annotations", "ownerReferences"] {
        assert_eq!(lease["metadata"][field], metadata[field]);
    }

    // The spec has only its five standard fields, and has counted both terms.
    assert_eq!(lease["spec"].as_object().unwrap().len(), 5, "{lease}");
    assert_eq!(lease["spec"]["leaseTransitions"], 2);
}

#[test(stores)]
async fn a_replaced_lease_stays_busy() {
    let cluster = KubernetesCluster::shared().await;
    let namespace = cluster.fresh_namespace();
    let election = async || {
        Keeper::connect(&cluster.url(&namespace))
            .await
            .unwrap()
            .election("janitor")
    };
    let leader = election().await;
    let standby = election().await;
    let _leadership = leader
        .lease(Lease::fixed(Duration::from_mins(5)))
        .campaign()
        .await
        .unwrap();

    assert!(standby.try_campaign().await.unwrap_err().is_busy());

    // This is what `kubectl replace` sends for the manifest of a bare Lease.
    let version = cluster.lease(&namespace, "janitor")["metadata"]["resourceVersion"].take();
    let bare = json!({ "metadata": { "name": "janitor", "resourceVersion": version } });
    cluster.request_lease("PUT", &namespace, "janitor", &bare);
    assert!(standby.try_campaign().await.expect_err("two holders").is_busy());
}

#[test(stores)]
async fn a_lost_reply_costs_no_term() {
    let (keeper, relay, _) = relayed(KubernetesCluster::shared().await).await;
    let leadership = keeper.election("janitor").campaign().await.unwrap();

    relay.hold_replies();
    let lose_reply = async {
        wait_for("the reply", async || relay.held_bytes() > 0).await;
        relay.cut();
        relay.release();
    };
    let (extended, ()) = tokio::join!(leadership.extend(Duration::from_mins(1)), lose_reply);
    extended.unwrap();

    assert_eq!(leadership.unlock().await.unwrap(), Unlocked::Freed);
}

#[test(stores)]
async fn a_scan_covers_several_pages_on_few_connections() {
    // A page has 100 Leases. A scan reports only those with a holder, which is every third.
    const LEASES: usize = 210;
    // A keeper has at most this many ordinary requests in flight, each on its own connection.
    const MAX_CONNECTIONS: usize = 16;

    let cluster = KubernetesCluster::shared().await;
    let (keeper, relay, namespace) = relayed(cluster).await;

    for number in 0..LEASES {
        let name = format!("job-{number}");
        let holder = if number % 3 == 0 { "go" } else { "" };
        let lease = json!({ "metadata": { "name": name }, "spec": { "holderIdentity": holder } });
        cluster.request_lease("PUT", &namespace, &name, &lease);
    }

    let mut scan = keeper.scan("job-*").unwrap();
    let mut found = 0;
    while scan.next().await.unwrap().is_some() {
        found += 1;
    }

    assert_eq!(found, LEASES / 3);
    assert!(relay.accepted() <= MAX_CONNECTIONS, "{}", relay.accepted());
}

#[test(timed)]
async fn a_leader_whose_network_is_silent_steps_down_first() {
    let cluster = KubernetesCluster::shared().await;
    let (keeper, relay, namespace) = relayed(cluster).await;
    let election = keeper.election("janitor").lease(Lease::renewed(Duration::from_secs(3)));
    let leadership = election.campaign().await.unwrap();
    let standby = Keeper::connect(&cluster.url(&namespace)).await.unwrap();

    relay.hold();
    let next = soon("the next leader", standby.election("janitor").campaign()).await;

    assert_matches!(leadership.state(), HoldState::Lost(_), "two holders");
    assert!(next.unwrap().token() > leadership.token());
}

#[test(timed)]
async fn a_term_survives_a_restart_and_a_frozen_etcd() {
    let cluster = KubernetesCluster::start(1).await;
    let namespace = cluster.fresh_namespace();
    let token = cluster.account(&namespace, "app", &ELECT, &[]).await;
    let url = cluster.url_of(cluster.address(), &namespace, &token);
    let first = Keeper::connect(&url).await.unwrap();
    let second = Keeper::connect(&url).await.unwrap();

    // Only the extensions below write, so the test does not depend on how long the server takes to start.
    let lease = Duration::from_mins(5);
    let leadership = first
        .election("janitor")
        .lease(Lease::fixed(lease))
        .campaign()
        .await
        .unwrap();
    let standby = second.election("janitor").stand().unwrap();

    // An extension waits for the API server to restart.
    cluster.kill(0);
    let (extended, ()) = tokio::join!(leadership.extend(lease), cluster.restart(0));
    extended.unwrap();

    // Another waits for the etcd behind that server.
    cluster.etcd().freeze(0);
    let thaw = async {
        tokio::time::sleep(Duration::from_secs(3)).await;
        cluster.etcd().thaw(0);
    };
    let (extended, ()) = tokio::join!(leadership.extend(lease), thaw);
    assert!(extended.is_ok(), "{extended:?}");
    assert!(!standby.is_leader());

    leadership.unlock().await.unwrap();
    wait_until("the next leader", LONG_TIMEOUT, async || standby.is_leader()).await;
}
