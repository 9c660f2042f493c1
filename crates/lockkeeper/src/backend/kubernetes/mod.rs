//! Leader elections on Kubernetes, each stored in a `Lease` object of the API server.
//!
//! With a capital, *Lease* means that object. In lower case, a lease is the duration of a hold, as on other stores.
//!
//! The API server offers little. It stores the object, gives each write a new version, and rejects a write that is
//! based on an old version. It never expires a Lease, so the clients do that among themselves, in the same way as Go's
//! client-go. The leader rewrites the Lease with each renewal. A candidate may replace a holder once it has seen no
//! such write for the duration that the Lease states, measured on its own monotonic clock.
//!
//! From the top down:
//!
//! - This module implements [`Engine`], and rejects every object but the election.
//! - [`steps`] acquires, renews and releases by conditional writes. [`watch`] wakes the waiting candidates.
//! - [`observations`] remembers when this process last saw each Lease change.
//! - [`lease`] is the stored format.
//! - [`api`] builds the requests, and turns the replies into Leases or errors.
//! - [`http`] sends the requests to the server that [`config`] has found, with a [`token`]. In the simulation, a model
//!   of the server takes the place of `http`. [`transport`] is the interface of both.

pub(crate) mod api;
pub(crate) mod config;
#[cfg(feature = "kubernetes")]
pub(crate) mod http;
#[cfg(feature = "kubeconfig")]
mod kubeconfig;
#[cfg(feature = "kubeconfig")]
mod layers;
pub(crate) mod lease;
#[cfg(feature = "kubeconfig")]
mod login;
mod observations;
#[cfg(feature = "kubeconfig")]
mod program;
mod server;
mod steps;
#[cfg(test)]
mod tests;
mod token;
pub(crate) mod transport;
mod watch;

use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::runtime::Handle;

use self::api::{ApiClient, RequestOptions, TIMEOUTS_PER_LEASE};
use self::config::KubernetesConfig;
use self::observations::LeaseObservations;
use self::transport::{ApiTraffic, ApiTransport};
use super::request_on;
use crate::base::clock::Clock;
use crate::base::kind::ObjectKind;
use crate::base::lease::DEFAULT_LEASE;
use crate::base::name::Name;
use crate::base::pattern::Pattern;
use crate::base::process::Process;
use crate::base::task::join_all;
use crate::engine::object::ServerQueue;
use crate::engine::{
    Answer, Cause, Channel, Cursor, Engine, ForceRelease, Inspect, Listing, Reply, SignalTable, Step, StepError,
    StepFuture, StepOrigin, Subscription, Support, Target, Topic,
};
use crate::error::{Error, InputError, InvalidInput};

/// Without `--once`, `elect` would repeat a command that is meant to end, such as a migration, forever.
const ONLY_ELECTIONS: &str = "Kubernetes supports only elections; call Keeper::election, or run \
                              `lockkeeper elect --once`, which prevents overlap but not a second run; keep other \
                              objects on Redis, PostgreSQL, etcd or ZooKeeper";

/// An election cannot replace a job, because each replica would run the work in its turn.
const NO_JOBS: &str =
    "Kubernetes cannot record that a job has run; use the URL of Redis, PostgreSQL, etcd or ZooKeeper";

/// The shortest lease that this engine accepts.
///
/// Candidates that use client-go compare the times of renewals in whole seconds, so two renewals within one second look
/// like one to them. A hold is renewed three times per lease, so this minimum keeps the renewals a second apart.
const MIN_LEASE: Duration = Duration::from_secs(3);

/// The engine for one namespace. All its requests run on the keeper's thread.
#[derive(Debug)]
pub(crate) struct KubernetesEngine {
    pub(crate) client: Arc<LeaseClient>,
    keeper: Handle,
    /// How long the first connection and its reply may take.
    connect_timeout: Duration,
    /// Gives each target a different renewal group (see `support`).
    next_renewal_group: AtomicU16,
}

/// The state that the steps and the watches of one keeper share.
#[derive(Debug)]
pub(crate) struct LeaseClient {
    pub(crate) api: ApiClient,
    observations: LeaseObservations,
    /// Has a signal channel for each Lease that this process waits for, under the name of that Lease.
    signals: Arc<SignalTable>,
    /// The process record that a leader writes into its Lease. `None` if the user has turned process records off.
    process: Option<Process>,
}

impl KubernetesEngine {
    pub(crate) fn new(
        transport: Arc<dyn ApiTransport>,
        config: &KubernetesConfig,
        writes_process_record: bool,
        clock: Arc<dyn Clock>,
        keeper: Handle,
    ) -> Arc<Self> {
        let response_timeout = config.options.response_timeout;
        let client = Arc::new_cyclic(|client: &Weak<LeaseClient>| {
            let client = Weak::clone(client);

            // The signal table runs this task for each Lease, for as long as that Lease has a waiter.
            let watch = move |channel: Arc<Channel>| {
                let client = client.upgrade();
                async move {
                    if let Some(client) = client {
                        client.keep_watching(&channel, response_timeout).await;
                    }
                }
                .boxed()
            };

            LeaseClient {
                api: ApiClient::new(transport, config, clock),
                observations: LeaseObservations::default(),
                signals: SignalTable::with_tasks(&keeper, watch),
                process: writes_process_record.then(|| Process {
                    program: config.options.client_name.clone(),
                    ..Process::current()
                }),
            }
        });

        Arc::new(Self {
            client,
            keeper,
            connect_timeout: config.options.round_trip_timeout(),
            next_renewal_group: AtomicU16::new(0),
        })
    }
}

impl Engine for KubernetesEngine {
    fn clock(&self) -> &Arc<dyn Clock> {
        &self.client.api.clock
    }

    fn ready(&self) -> BoxFuture<'_, Result<(), Error>> {
        let client = Arc::clone(&self.client);
        let timeout = self.connect_timeout;
        let version = async move { client.api.server_version(timeout).await };
        Box::pin(async move {
            let version = request_on(&self.keeper, version).await;
            version
                .map(drop)
                .map_err(|error| error.into_nameless_error("connecting"))
        })
    }

    fn perform(&self, origin: StepOrigin, step: Step, timeout: Duration) -> StepFuture<'_> {
        let client = Arc::clone(&self.client);
        let work = async move {
            // A step may need several requests, such as a read and a write.
            //
            // - In the foreground a caller is waiting, so those requests share the timeout.
            // - In the background each request gets the whole timeout, or a renewal might never finish on a slow
            //   server. That timeout may also grow, up to a fraction of the lease that is passed here.
            let options = match origin {
                StepOrigin::Caller => RequestOptions::within(timeout),
                StepOrigin::Background => client.api.in_background(timeout, step.lease().unwrap_or(DEFAULT_LEASE)),
            };

            let sent = client.api.now();
            Ok(Answer::new(client.perform(&step, options).await?, sent))
        };
        Box::pin(async move { request_on(&self.keeper, work).await })
    }

    fn list<'a>(&'a self, cursor: Cursor, _: &'a Pattern, timeout: Duration) -> Listing<'a> {
        let client = Arc::clone(&self.client);
        let page = cursor.position();
        request_on(&self.keeper, async move {
            let (names, next) = client.api.list_held(page, RequestOptions::within(timeout)).await?;
            Ok((names, next.map(Cursor::at)))
        })
    }

    fn subscribe(&self, target: &Target, _: &Topic) -> Subscription {
        self.client.signals.subscribe(target.name.as_str())
    }

    fn support(&self, target: &Target) -> Support {
        Support {
            unsupported: match target.spec.kind {
                ObjectKind::Election => None,
                ObjectKind::Job => Some(NO_JOBS),
                _ => Some(ONLY_ELECTIONS),
            },
            // Renewals are not batched. Each Lease needs its own request, so a batch would only make them wait for each
            // other.
            renewal_group: self.next_renewal_group.fetch_add(1, Ordering::Relaxed),
            server_queue: ServerQueue::None,
        }
    }

    fn validate(&self, name: &Name, lease: Duration) -> Result<(), Error> {
        Ok(validate(name, lease)?)
    }

    fn needed_timeout(&self, lease: Duration) -> Duration {
        self.client.api.needed_timeout(lease)
    }

    fn round_trips(&self) -> u64 {
        self.client.api.round_trips()
    }
}

impl LeaseClient {
    async fn perform(&self, step: &Step, options: RequestOptions) -> Result<Reply, StepError> {
        validate_step(step).map_err(|error| StepError::none(Cause::Invalid(error)))?;

        let of_leader = options.of(ApiTraffic::Leader);
        Ok(match step {
            Step::Acquire(acquire) => Reply::Acquired(self.acquire(acquire, options).await?),
            Step::Renew(holds) => {
                // A request on a silent connection must time out early enough for a retry to fit into the lease. So it
                // gets at most a third of the lease. `longest` is the hold's lease in milliseconds, or the longest
                // one if the holder has requested several.
                let renewals = holds.iter().map(|hold| {
                    let timeout = Duration::from_millis(hold.longest_ms) / TIMEOUTS_PER_LEASE;
                    self.renew(hold, of_leader.each_within(timeout))
                });
                Reply::Renewed(join_all(renewals).await)
            }
            Step::Release(release) => Reply::released(self.release(release, of_leader).await?),
            Step::ForceRelease(ForceRelease(target)) => {
                Reply::ForceReleased(self.force_release(target.name.as_str(), options).await?)
            }
            Step::Inspect(Inspect { name, .. }) => {
                Reply::Inspected(Box::new(self.inspect(name.as_str(), options).await?))
            }
            Step::ReturnTicket(step) => return Err(StepError::not_offered(&step.target)),
            Step::Operate(operation) => return Err(StepError::not_offered(&operation.target)),
        })
    }
}

fn validate_step(step: &Step) -> Result<(), InputError> {
    match step {
        Step::Acquire(acquire) => validate(&acquire.target.name, Duration::from_millis(acquire.lease_ms)),
        Step::Inspect(Inspect { name, .. }) => lease::check_name(name),
        _ => Ok(()),
    }
}

fn validate(name: &Name, lease: Duration) -> Result<(), InputError> {
    lease::check_name(name)?;
    if lease < MIN_LEASE {
        let detail = format!("{lease:?} is too short for Kubernetes, where the minimum is {MIN_LEASE:?}");
        return Err(InputError(InvalidInput::Lease, detail));
    }
    Ok(())
}
