//! Compares the simulation's model of the API server with the real one: both get the same requests and assertions.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::BoxStream;
use lockkeeper_testkit::KubernetesCluster;
use serde_json::{Value, json};

use super::lease::sample_names;
use crate::backend::kubernetes::config::KubernetesConfig;
use crate::backend::kubernetes::http::HttpTransport;
use crate::backend::kubernetes::lease::LeaseWrite;
use crate::backend::kubernetes::transport::{ApiReply, ApiRequest, ApiTraffic, ApiTransport};
use crate::simulation::{KubernetesModel, Network};

const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug)]
enum Server {
    Model,
    Real,
}

/// One namespace on either server.
struct Subject {
    transport: Arc<dyn ApiTransport>,
    leases: String,
    delete: Box<dyn Fn(&str)>,
}

impl Subject {
    async fn start(server: Server) -> Self {
        let leases = |namespace: &str| format!("/apis/coordination.k8s.io/v1/namespaces/{namespace}/leases");
        if let Server::Model = server {
            let model = KubernetesModel::default();
            return Self {
                transport: model.transport(&Network::new().link()),
                leases: leases("default"),
                delete: Box::new(move |name| model.delete(name)),
            };
        }

        let cluster = KubernetesCluster::shared().await;
        let namespace = cluster.fresh_namespace();
        let config = KubernetesConfig::from_url(&cluster.url(&namespace)).unwrap();
        Self {
            transport: Arc::new(HttpTransport::new(config)),
            leases: leases(&namespace),
            delete: Box::new(move |name| drop(cluster.request_lease("DELETE", &namespace, name, &Value::Null))),
        }
    }

    async fn send(&self, request: ApiRequest) -> ApiReply {
        self.transport.send(request, ApiTraffic::Other, TIMEOUT).await.unwrap()
    }

    async fn get(&self, rest: &str) -> (u16, Value) {
        let reply = self.send(ApiRequest::Get(format!("{}{rest}", self.leases))).await;
        (reply.status, reply.json())
    }

    async fn put(&self, lease: &Value) -> (u16, Value) {
        let path = format!("{}/{}", self.leases, lease["metadata"]["name"].as_str().unwrap());
        let reply = self.send(ApiRequest::Put(path, lease.to_string())).await;
        (reply.status, reply.json())
    }

    async fn create(&self, name: &str) -> (u16, Value) {
        self.put(&LeaseWrite::creating(name, self.transport.unix_time()).0)
            .await
    }
}

fn version(lease: &Value) -> u64 {
    lease["metadata"]["resourceVersion"].as_str().unwrap().parse().unwrap()
}

/// A copy of the Lease with one field of its `spec` or its `metadata` replaced.
fn with(lease: &Value, part: &str, field: &str, value: Value) -> Value {
    let mut changed = lease.clone();
    changed[part][field] = value;
    changed
}

fn held_by(lease: &Value, holder: &str) -> Value {
    with(lease, "spec", "holderIdentity", holder.into())
}

#[test(model = [Server::Model], stores = [Server::Real])]
async fn a_write_succeeds_only_on_the_current_version(server: Server) {
    let subject = Subject::start(server).await;
    let (status, missing) = subject.get("/jobs").await;
    assert_eq!(status, 404);
    assert_eq!(missing["details"]["kind"], json!("leases"));

    let (status, created) = subject.create("jobs").await;
    assert_eq!(status, 201);
    assert_eq!(subject.create("jobs").await.0, 409);
    assert_eq!(subject.get("/jobs").await, (200, created.clone()));

    // Eight writes on the same version race. One wins, and the others get 409 Conflict.
    let racers: Vec<_> = (0..8)
        .map(|number| held_by(&created, &format!("racer-{number}")))
        .collect();
    let mut replies = join_all(racers.iter().map(|lease| subject.put(lease))).await;
    replies.sort_by_key(|(status, _)| *status);
    let statuses: Vec<_> = replies.iter().map(|(status, _)| *status).collect();
    assert_eq!(statuses, [200, 409, 409, 409, 409, 409, 409, 409]);
    let won = &replies[0].1;
    assert!(version(won) > version(&created));

    // The winner's content fails too if it names the old version.
    let repeat = with(won, "metadata", "resourceVersion", version(&created).to_string().into());
    assert_eq!(subject.put(&repeat).await.0, 409);
    assert_eq!(subject.put(won).await, (200, won.clone()), "no change, no new version");

    // A change of the metadata alone makes a new version.
    let (_, touched) = subject
        .put(&with(won, "metadata", "annotations", json!({ "a": "b" })))
        .await;
    assert!(version(&touched) > version(won));
    assert_eq!(touched["spec"], won["spec"]);

    // A write replaces the whole Lease, so annotations that it leaves out are removed.
    let (_, stripped) = subject
        .put(&with(&touched, "metadata", "annotations", Value::Null))
        .await;
    assert!(stripped["metadata"]["annotations"].is_null());
}

#[test(model = [Server::Model], stores = [Server::Real])]
async fn a_write_to_a_deleted_lease_fails_and_versions_keep_rising(server: Server) {
    let subject = Subject::start(server).await;
    let (_, first) = subject.create("jobs").await;

    (subject.delete)("jobs");
    assert_eq!(subject.put(&held_by(&first, "late")).await.0, 409);
    assert_eq!(subject.get("/jobs").await.0, 404);

    let (_, second) = subject.create("jobs").await;
    assert!(version(&second) > version(&first));
    assert!(second["metadata"]["uid"] != first["metadata"]["uid"]);
    assert_eq!(subject.put(&held_by(&first, "late")).await.0, 409);
}

#[test(model = [Server::Model], stores = [Server::Real])]
async fn times_and_durations_are_validated(server: Server) {
    let subject = Subject::start(server).await;
    let (_, lease) = subject.create("jobs").await;

    // A time needs exactly six decimals, and a duration must be positive. Only the last write is valid.
    for (field, value, status) in [
        ("renewTime", json!("2030-01-01T00:00:00Z"), 400),
        ("acquireTime", json!("2030-01-01T00:00:00.000000000Z"), 400),
        ("leaseDurationSeconds", json!(0), 422),
        ("renewTime", json!("9999-12-31T23:59:59.000000Z"), 200),
    ] {
        assert_eq!(
            subject.put(&with(&lease, "spec", field, value)).await.0,
            status,
            "{field}"
        );
    }
}

/// Reads events up to the next deletion, and returns the type and the holder of each.
async fn events_until_deleted(mut chunks: BoxStream<'static, Vec<u8>>) -> Vec<String> {
    let mut text = String::new();
    while !(text.contains("DELETED") && text.ends_with('\n')) {
        text += std::str::from_utf8(&chunks.next().await.unwrap()).unwrap();
    }

    let events = text.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    events
        .map(|event| format!("{} {}", event["type"], event["object"]["spec"]["holderIdentity"]))
        .collect()
}

#[test(model = [Server::Model], stores = [Server::Real])]
async fn a_watch_sends_the_current_state_and_each_change_of_its_lease(server: Server) {
    let subject = Subject::start(server).await;
    let (_, lease) = subject.create("jobs").await;

    let watch = format!("{}?watch=1&fieldSelector=metadata.name%3Djobs", subject.leases);
    let mut chunks = subject.send(ApiRequest::Watch(watch)).await.chunks.unwrap().peekable();
    // The real server may send its headers before it has read the current state.
    std::pin::Pin::new(&mut chunks).peek().await;

    // The watch must report only the second of these changes.
    subject.create("other").await;
    subject.put(&held_by(&lease, "one")).await;

    // A listing, in contrast, has both Leases.
    let (status, list) = subject.get("?limit=200&continue=").await;
    let items = list["items"].as_array().unwrap();
    let names: Vec<_> = items.iter().map(|item| &item["metadata"]["name"]).collect();
    assert_eq!(status, 200);
    assert_eq!(json!(names), json!(["jobs", "other"]));

    (subject.delete)("jobs");
    let expected = [r#""ADDED" """#, r#""MODIFIED" "one""#, r#""DELETED" "one""#];
    assert_eq!(events_until_deleted(chunks.boxed()).await, expected);
}

#[test(stores)]
async fn the_real_server_has_our_rule_for_names() {
    let subject = Subject::start(Server::Real).await;
    for (name, is_valid) in sample_names() {
        assert_eq!(
            subject.create(&name).await.0,
            if is_valid { 201 } else { 422 },
            "{name}"
        );
    }
}
