//! An in-memory model of the Kubernetes API server, for testing the real Kubernetes engine in virtual time.
//!
//! Only the engine's connections are replaced. The model receives the engine's HTTP requests, with their paths and JSON
//! bodies, through the simulated network. The contract test (`backend/kubernetes/tests/contract.rs`) compares the
//! model's replies with those of a real server.
//!
//! This file has the controls for tests, and the transport. `server.rs` stores the Leases.

mod server;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use serde_json::Value;
use tokio::sync::mpsc;

use self::server::{LeaseServer, Watcher, target_of};
use super::{Call, CallKind, Link};
use crate::backend::kubernetes::KubernetesEngine;
use crate::backend::kubernetes::config::KubernetesConfig;
use crate::backend::kubernetes::transport::{ApiReply, ApiRequest, ApiTraffic, ApiTransport};
use crate::base::{Locked, lock};
use crate::engine::StepError;
use crate::keeper::{Keeper, KeeperBuilder};

/// The server's number in the network.
const NODE: usize = 0;

/// The Unix time at which each network starts, in seconds.
const EPOCH_SECS: u64 = 1_800_000_000;

/// One API server with one namespace. It is node 0 of its network, and clones share it.
///
/// A `GET` of a Lease is a [`CallKind::Read`], and a `PUT` is a [`CallKind::Commit`] whose detail is the body.
#[derive(Clone, Debug, Default)]
pub struct KubernetesModel(Arc<Mutex<ModelState>>);

#[derive(Debug, Default)]
struct ModelState {
    server: LeaseServer,
    /// The fixed replies that a test has set for some kinds of call: the status, `Retry-After` and the body.
    replaced: BTreeMap<CallKind, (u16, Option<u64>, String)>,
    /// The requests that got a fixed reply. The server has not run them.
    intercepted: Vec<ApiRequest>,
    /// The error of each process's wall clock in seconds, by the number of its link.
    clock_errors: BTreeMap<usize, i64>,
}

/// The Leases and the version counter at one moment.
#[derive(Clone, Debug)]
pub struct KubernetesBackup(BTreeMap<String, Value>, u64);

impl KubernetesModel {
    /// Creates a keeper in the process of `link`. The keeper has sent nothing yet.
    pub fn keeper(&self, link: &Link, builder: KeeperBuilder) -> Keeper {
        let config = KubernetesConfig::from_url("kubernetes+http://model/default").expect("the URL is valid");
        let writes_process_record = builder.writes_process_record();
        let timeout = config.options.response_timeout;
        link.keeper(builder, "the model", timeout, |clock, _, runtime| {
            KubernetesEngine::new(self.transport(link), &config, writes_process_record, clock, runtime)
        })
    }

    pub(crate) fn transport(&self, link: &Link) -> Arc<dyn ApiTransport> {
        Arc::new(ModelTransport {
            model: self.clone(),
            link: link.clone(),
        })
    }

    /// The stored Lease, or `null`.
    pub fn lease(&self, name: &str) -> Value {
        self.state().server.leases.get(name).cloned().unwrap_or_default()
    }

    /// Changes an existing Lease without any validation, as another client would.
    pub fn edit(&self, name: &str, change: impl FnOnce(&mut Value)) {
        let mut lease = self.lease(name);
        change(&mut lease);
        self.state().server.store(name, lease, "MODIFIED");
    }

    /// Deletes an existing Lease.
    pub fn delete(&self, name: &str) {
        self.state().server.delete(name);
    }

    /// Copies the Leases.
    pub fn back_up(&self) -> KubernetesBackup {
        let server = &self.state().server;
        KubernetesBackup(server.leases.clone(), server.revision)
    }

    /// Restores a backup, and ends all watches. The Leases' versions go back to those of the backup.
    pub fn restore(&self, backup: KubernetesBackup) {
        let server = &mut self.state().server;
        KubernetesBackup(server.leases, server.revision) = backup;
        server.watchers.clear();
    }

    /// Gives each later call of this kind a fixed reply, instead of running the call.
    pub fn reply_with(&self, kind: CallKind, status: u16, retry_after: Option<u64>, body: &str) {
        let reply = (status, retry_after, body.to_owned());
        self.state().replaced.insert(kind, reply);
    }

    /// Ends all [fixed replies](Self::reply_with).
    pub fn reply_normally(&self) {
        self.state().replaced.clear();
    }

    /// Runs the requests that got a fixed reply. A real server may also run a request after replying with status 504.
    pub fn run_intercepted(&self) {
        let state = &mut *self.state();
        for request in std::mem::take(&mut state.intercepted) {
            drop(state.server.serve(&request));
        }
    }

    /// Makes the wall clock of one process wrong by this many seconds.
    pub fn set_wall_clock_error(&self, link: &Link, seconds: i64) {
        self.state().clock_errors.insert(link.number(), seconds);
    }

    fn state(&self) -> Locked<'_, ModelState> {
        lock(&self.0)
    }
}

/// Carries the HTTP requests of one process over the simulated network to the model.
#[derive(Clone, Debug)]
struct ModelTransport {
    model: KubernetesModel,
    link: Link,
}

impl ApiTransport for ModelTransport {
    fn send(
        &self,
        request: ApiRequest,
        _: ApiTraffic,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<ApiReply, StepError>> {
        let (kind, name) = target_of(&request);
        let mut call = Call::new(kind, NODE);
        call.names.push(name.to_owned());
        if let ApiRequest::Put(_, body) = &request {
            call.detail.clone_from(body);
        }

        let this = self.clone();
        self.link.call(call, timeout, move || Ok(this.serve(&request)))
    }

    fn unix_time(&self) -> Duration {
        let error = self.model.state().clock_errors.get(&self.link.number()).copied();
        Duration::from_secs(EPOCH_SECS.saturating_add_signed(error.unwrap_or(0))) + self.link.network().now()
    }
}

impl ModelTransport {
    fn serve(&self, request: &ApiRequest) -> ApiReply {
        let (kind, name) = target_of(request);
        let state = &mut *self.model.state();
        if let Some((status, retry_after, body)) = state.replaced.get(&kind).cloned() {
            state.intercepted.push(request.clone());
            return ApiReply {
                status,
                retry_after,
                body: body.into(),
                chunks: None,
            };
        }

        let (status, body) = state.server.serve(request);
        let mut reply = ApiReply {
            status,
            body: body.to_string().into(),
            ..ApiReply::default()
        };

        if kind == CallKind::Watch {
            let (events, mut received) = mpsc::unbounded_channel();
            let link = self.link.clone();
            state.server.add_watcher(Watcher {
                name: name.to_owned(),
                link: link.clone(),
                events,
            });

            // A real watch is ended by TCP's keepalive if its client is cut off from the server.
            let ended = async move {
                tokio::select! {
                    biased;
                    () = link.disconnected(NODE) => {}
                    () = tokio::time::sleep(Duration::from_mins(5)) => {}
                }
            };
            let chunks = stream::poll_fn(move |context| received.poll_recv(context));
            reply.chunks = Some(chunks.take_until(ended).boxed());
        }
        reply
    }
}
