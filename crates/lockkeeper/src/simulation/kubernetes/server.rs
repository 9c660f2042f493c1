//! The part of the Kubernetes model that stores Leases and serves the requests for them.
//!
//! Like the real API server, it rejects a write that is based on an old version of a Lease, and sends each change to
//! the Lease's watchers.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use tokio::sync::mpsc::UnboundedSender;

use super::NODE;
use crate::backend::kubernetes::transport::ApiRequest;
use crate::simulation::{Call, CallKind, Link};

/// How far each write raises the version. Other objects share the counter, so the versions of a Lease have gaps.
const VERSION_STEP: u64 = 3;

#[derive(Debug, Default)]
pub(super) struct LeaseServer {
    pub(super) leases: BTreeMap<String, Value>,
    /// The version of the latest write to any Lease.
    pub(super) revision: u64,
    pub(super) watchers: Vec<Watcher>,
}

/// An open watch of one Lease.
#[derive(Debug)]
pub(super) struct Watcher {
    pub(super) name: String,
    pub(super) link: Link,
    pub(super) events: UnboundedSender<Vec<u8>>,
}

impl Watcher {
    /// Sends an event in two chunks, because a real one can be split anywhere.
    fn send(&self, kind: &str, lease: &Value) {
        let line = format!("{}\n", json!({ "type": kind, "object": lease })).into_bytes();
        let events = self.events.clone();
        let mut call = Call::new(CallKind::Signal, NODE);
        call.names.push(self.name.clone());
        self.link.signal(call, move || {
            let (start, end) = line.split_at(line.len() / 2);
            for chunk in [start, end] {
                drop(events.send(chunk.to_vec()));
            }
        });
    }
}

/// The kind of a request, and the name of its Lease if it has one.
pub(super) fn target_of(request: &ApiRequest) -> (CallKind, &str) {
    fn after<'a>(path: &'a str, start: &str) -> Option<&'a str> {
        path.split_once(start)?.1.split('&').next()
    }

    match request {
        ApiRequest::Put(path, _) => (CallKind::Commit, after(path, "/leases/").expect("a name")),
        ApiRequest::Watch(path) => (CallKind::Watch, after(path, "metadata.name%3D").expect("a name")),
        ApiRequest::Get(path) if path == "/version" => (CallKind::Connect, ""),
        ApiRequest::Get(path) => after(path, "/leases/").map_or((CallKind::List, ""), |name| (CallKind::Read, name)),
    }
}

impl LeaseServer {
    /// Returns the status and the body of the reply.
    pub(super) fn serve(&mut self, request: &ApiRequest) -> (u16, Value) {
        match (target_of(request), request) {
            ((_, name), ApiRequest::Put(_, body)) => self.put(name, serde_json::from_str(body).expect("JSON")),
            ((CallKind::Read, name), _) => self.leases.get(name).map_or(failure(404), |lease| (200, lease.clone())),
            ((CallKind::List, _), _) => {
                let leases: Vec<_> = self.leases.values().collect();
                (200, json!({ "kind": "LeaseList", "items": leases }))
            }
            ((CallKind::Connect, _), _) => (200, json!({ "gitVersion": "v1.34.3" })),
            _ => (200, Value::Null),
        }
    }

    /// Creates or replaces a Lease, after the checks that the real server makes.
    ///
    /// A malformed time gets the status 400, a stale uid or version 409, and a duration that is not positive 422. A
    /// write that changes nothing keeps the Lease's version.
    fn put(&mut self, name: &str, mut lease: Value) -> (u16, Value) {
        let spec = &lease["spec"];
        let has_six_decimals = |time: &Value| time.as_str().is_none_or(|time| time.len() == 27);
        if !has_six_decimals(&spec["acquireTime"]) || !has_six_decimals(&spec["renewTime"]) {
            return failure(400);
        }

        let stored = self.leases.get(name).cloned().unwrap_or_default();
        let sent_uid = &lease["metadata"]["uid"];
        let stored_uid = &stored["metadata"]["uid"];
        let is_current = lease["metadata"]["resourceVersion"] == stored["metadata"]["resourceVersion"];
        if !sent_uid.is_null() && sent_uid != stored_uid || !stored.is_null() && !is_current {
            return failure(409);
        }
        if spec["leaseDurationSeconds"]
            .as_i64()
            .is_some_and(|seconds| seconds <= 0)
        {
            return failure(422);
        }

        if stored.is_null() {
            lease["metadata"]["uid"] = format!("uid-{}", self.revision).into();
            return (201, self.store(name, lease, "ADDED"));
        }

        lease["metadata"]["uid"] = stored_uid.clone();
        if lease == stored {
            return (200, stored);
        }
        (200, self.store(name, lease, "MODIFIED"))
    }

    /// Stores a Lease with a new version, and sends its watchers an event of the type `event`. Returns the stored
    /// Lease.
    pub(super) fn store(&mut self, name: &str, mut lease: Value, event: &str) -> Value {
        self.revision += VERSION_STEP;
        lease["metadata"]["resourceVersion"] = self.revision.to_string().into();
        self.leases.insert(name.to_owned(), lease.clone());

        self.watchers.retain(|watcher| !watcher.events.is_closed());
        for watcher in self.watchers.iter().filter(|watcher| watcher.name == name) {
            watcher.send(event, &lease);
        }
        lease
    }

    pub(super) fn delete(&mut self, name: &str) {
        self.store(name, self.leases[name].clone(), "DELETED");
        self.leases.remove(name);
    }

    pub(super) fn add_watcher(&mut self, watcher: Watcher) {
        if let Some(lease) = self.leases.get(&watcher.name) {
            watcher.send("ADDED", lease);
        }
        self.watchers.push(watcher);
    }
}

fn failure(status: u16) -> (u16, Value) {
    (status, json!({ "kind": "Status", "details": { "kind": "leases" } }))
}
