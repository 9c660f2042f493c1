//! Tests calls that the Kubernetes engine rejects, and replies of the API server that it must not trust.

use lockkeeper::simulation::CallKind;
use lockkeeper::{Effect, Error, InvalidInput, Lease, MultiLock};
use serde_json::json;

use super::{Cluster, NAME, writes};
use crate::fixture::{hourly, ms, runs};

#[test(paused)]
async fn every_other_object_is_unsupported() {
    let cluster = Cluster::new();
    let (_, keeper) = cluster.process();

    for result in [
        keeper.mutex("lock:a").lock().await.map(drop),
        keeper.fair_mutex("a").try_lock().await.map(drop),
        keeper.redisson_fenced_mutex("a").lock().await.map(drop),
        keeper.multi_lock(["a", "b"]).lock().await.map(drop),
        keeper.any_mutex(["a", "b"]).lock().await.map(drop),
        MultiLock::new().read(keeper.rwlock("a")).lock().await.map(drop),
        keeper.rwlock("a").write().await.map(drop),
        keeper.semaphore("a").permits(1).acquire().await.map(drop),
        keeper.counting_semaphore("a").release(1).await,
        keeper.latch("a").wait().await.map(drop),
        keeper.barrier("a", 2).wait().await.map(drop),
    ] {
        let has_advice = matches!(&result, Err(Error::Unsupported { detail, .. }) if detail.contains("election"));
        assert!(has_advice, "{result:?}");
    }

    assert_eq!(cluster.network.sent(), 0);
}

#[test(paused)]
async fn a_job_is_advised_to_use_another_store_and_not_an_election() {
    let cluster = Cluster::new();
    let (_, keeper) = cluster.process();

    let result = runs(&hourly(&keeper, "a")).await;

    let Err(Error::Unsupported { detail, .. }) = result else {
        panic!("{result:?}");
    };
    assert!(detail.contains("Redis"), "{detail}");
    assert!(!detail.contains("elect"), "{detail}");
    assert_eq!(cluster.network.sent(), 0);
}

#[test(paused)]
async fn an_invalid_name_or_lease_fails_before_any_request() {
    let cluster = Cluster::new();
    let (_, keeper) = cluster.process();
    let election = keeper.election("lock:janitor");

    for result in [
        election.stand().map(drop),
        election.campaign().await.map(drop),
        election.leader().await.map(drop),
        election.observe().changed().await.map(drop),
        keeper.inspect("../secrets").await.map(drop),
        keeper.force_unlock("Janitor").await.map(drop),
    ] {
        let has_rule = matches!(&result, Err(Error::Invalid { detail, .. }) if detail.contains("lower-case"));
        assert!(has_rule, "{result:?}");
    }

    // The shortest lease on Kubernetes is three seconds.
    let election = keeper.election(NAME).lease(Lease::renewed(ms(2_999)));
    for result in [election.stand().map(drop), election.campaign().await.map(drop)] {
        let is_invalid = matches!(result, Err(Error::Invalid { what, .. }) if what == InvalidInput::Lease);
        assert!(is_invalid, "{result:?}");
    }

    assert_eq!(cluster.network.sent(), 0);
}

#[test(paused)]
async fn a_reply_that_is_no_lease_is_not_taken_for_a_free_one() {
    // The version becomes the fencing token, which must be below 2^53.
    let metadata = json!({ "name": NAME, "uid": "u", "resourceVersion": "9007199254740992" });
    let too_high = json!({ "kind": "Lease", "metadata": metadata, "spec": {} }).to_string();

    for (status, body, message) in [
        (200, "", "malformed"),
        (200, "<html>", "malformed"),
        (200, r#"{"kind":"Lease","metadata":[],"spec":7}"#, "malformed"),
        (200, &too_high, "2^53"),
        (204, "", "malformed"),
        (302, "moved", "HTTP 302"),
        (404, "404 page not found", "is it a Kubernetes API server?"),
        (503, "no\u{1b}[2J upstream\n", "HTTP 503: no [2J upstream"),
    ] {
        let cluster = Cluster::new();
        let (link, election) = cluster.election();
        cluster.model.reply_with(CallKind::Read, status, None, body);

        let error = election.try_campaign().await.unwrap_err();

        assert!(error.to_string().contains(message), "{error}");
        assert_eq!(error.effect(), Effect::None, "{error}");
        let error = election.leader().await.unwrap_err();
        assert!(error.to_string().contains(message), "{error}");
        assert_eq!(link.count(&writes()), 0);
    }
}

#[test(paused)]
async fn a_write_that_the_server_has_altered_grants_nothing() {
    let cluster = Cluster::new();
    let (_, election) = cluster.election();
    election.campaign().await.unwrap().unlock().await.unwrap();

    // The server accepts each write, but replies with the Lease as it was before.
    let unchanged = cluster.model.lease(NAME).to_string();
    cluster.model.reply_with(CallKind::Commit, 200, None, &unchanged);

    assert!(election.try_campaign().await.unwrap_err().is_unreachable());
}

#[test(paused)]
async fn endless_conflicts_do_not_flood_the_server() {
    let cluster = Cluster::new();
    let (link, election) = cluster.election();
    cluster.model.reply_with(CallKind::Commit, 409, None, "");

    // The campaign gives up after ten seconds. Without pauses, it would send thousands of writes in that time.
    assert!(election.campaign().await.unwrap_err().is_retryable());
    assert!(link.count(&writes()) < 120, "{}", link.count(&writes()));
}
