//! The engine for a Redis Cluster.
//!
//! All keys of an object are in the slot of its name, so each step runs on the one master that serves that slot. This
//! engine only routes. It finds that master, and passes the step to an ordinary Redis engine for it. If the node
//! replies with a redirect, the step is sent again to the node that it names, within the same timeout.
//!
//! - [`map`] is the slot map, which says which master serves each slot.
//! - [`shards`] keeps that map up to date, and has the Redis engine of each master.
//! - [`agreement`] chooses a map when the nodes report different ones.
//! - [`successor`] finds the cluster that has replaced the known one.
//! - [`vouching`] judges whether the masters vouch for one whose replica is missing.
//! - [`signals`] subscribes to each channel on the master of the channel's slot.

mod agreement;
pub(crate) mod map;
mod shards;
mod signals;
mod successor;
mod vouching;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::Instant;

use self::shards::{MAP_TIMEOUT, Shards};
use super::hedging::after_unanswered;
use super::listing::ScanPosition;
use super::process::process_record_key;
use super::slot::{slot_of, slot_of_step};
use super::{RedisConfig, connecting_error};
use crate::backend::{on_any_runtime, request_on};
use crate::base::clock::Clock;
use crate::base::name::Name;
use crate::base::pattern::Pattern;
use crate::base::task::join_all;
use crate::engine::{
    Answer, Cause, Cursor, Engine, Listing, ProcessFuture, ProcessList, ProcessRequest, Reply, SignalTable, Step,
    StepError, StepFuture, StepOrigin, Subscription, Support, Target, Topic,
};
use crate::error::{Effect, Error, Refusal};

/// How many redirects one step follows.
const MAX_REDIRECTS: u32 = 8;

/// The engine that stores the objects on a Redis Cluster.
pub(crate) struct ClusterEngine {
    shards: Arc<Shards>,
    signals: Arc<SignalTable>,
}

impl ClusterEngine {
    /// Creates an engine that reads the slot map on first use, from the `seeds`, the nodes that the URL lists.
    pub(crate) fn new(seeds: &[RedisConfig], clock: &Arc<dyn Clock>, keeper: &Handle) -> Arc<Self> {
        let shards = Shards::new(seeds, clock, keeper);
        let weak = Arc::downgrade(&shards);
        let signals = SignalTable::with_tasks(keeper, move |channel| Box::pin(signals::relay(weak.clone(), channel)));
        Arc::new(Self { shards, signals })
    }

    /// Reads the first slot map with [`Shards::discover`], for a caller that may be outside any tokio runtime.
    async fn discover(&self, timeout: Duration) -> Result<(), StepError> {
        let shards = Arc::clone(&self.shards);
        let work = async move { shards.discover(Instant::now() + timeout).await };
        request_on(&self.shards.keeper, work).await
    }
}

/// Performs a step on the master of its slot, following redirects.
fn in_slot(
    shards: Arc<Shards>,
    slot: u16,
    origin: StepOrigin,
    step: Step,
    timeout: Duration,
) -> BoxFuture<'static, Result<Answer, StepError>> {
    Box::pin(async move {
        let until = Instant::now() + timeout;
        let mut engine = shards.master_of(slot, until).await?;

        // A redirect alone does not prove that the step has not run. On a silent connection, the engine sends the step
        // a second time (`hedging.rs`). The first request may then have run without a reply, and the second be
        // redirected. `may_have_run` remembers this across redirects, and `after_unanswered` adjusts the final result.
        // An error, for example, must then not claim that the step had no effect.
        let mut may_have_run = false;
        let result = 'redirects: {
            for _ in 0..MAX_REDIRECTS {
                let timeout = until.saturating_duration_since(Instant::now());
                let result = tokio::select! {
                    biased;
                    result = engine.perform(origin, step.clone(), timeout) => result,
                    successor = shards.successor_of(&engine, slot) => {
                        (engine, may_have_run) = (successor, true);
                        continue;
                    }
                };

                // A redirect is normally the error of the whole step. But a step that renews several holds has a result
                // for each of them, so a redirect may also be inside its reply.
                let error = result.as_ref().map_or_else(Some, renewal_error);
                may_have_run |= error.is_some_and(|error| error.effect == Effect::Possible);
                match error.and_then(|error| shards.redirect(&engine, &error.cause)) {
                    Some(redirected) => engine = redirected,
                    None => break 'redirects result,
                }
            }
            Err(not_ready(format!("gave up after {MAX_REDIRECTS} cluster redirects")))
        };

        if may_have_run { after_unanswered(result) } else { result }
    })
}

/// Picks one error from the results of a batch of renewals, preferably a redirect.
///
/// All holds of a batch are in one slot, so a redirect for one of them applies to the whole batch.
fn renewal_error(answer: &Answer) -> Option<&StepError> {
    let Reply::Renewed(results) = &answer.reply else {
        return None;
    };
    let errors = results.iter().filter_map(|result| result.as_ref().err());
    errors.max_by_key(|error| matches!(error.cause, Cause::Refused(Refusal::Slot, _)))
}

fn not_ready(detail: String) -> StepError {
    StepError::refused(Refusal::NotReady, detail)
}

/// Performs a request about process records.
///
/// Each process record is one key, so it is written and read on the master of that key's slot. The list of connected
/// processes is merged from all masters, because a process may be connected to any of them.
async fn processes(shards: Arc<Shards>, request: ProcessRequest, timeout: Duration) -> Result<ProcessList, StepError> {
    let shards = &*shards;
    let until = Instant::now() + timeout;
    let left = || until.saturating_duration_since(Instant::now());

    let id = match request {
        // A keeper writes only its own process record. Its process id is in `template`, the configuration from which
        // that of each node is made.
        ProcessRequest::Write(_) => shards.template.process,
        ProcessRequest::Read(id) => id,
        ProcessRequest::ListConnected => {
            shards.discover(until).await?;
            let list = |address| async move { shards.master_at(address).processes(request, left()).await.ok() };
            let lists = join_all(shards.masters().into_iter().map(list)).await;
            return Ok(ProcessList::merged(lists));
        }
    };

    let engine = shards.master_of(slot_of(&process_record_key(id)), until).await?;
    let result = engine.processes(request, left()).await;
    let error = result.as_ref().err();
    match error.and_then(|error| shards.redirect(&engine, &error.cause)) {
        Some(redirected) => redirected.processes(request, left()).await,
        None => result,
    }
}

impl Engine for ClusterEngine {
    fn clock(&self) -> &Arc<dyn Clock> {
        &self.shards.clock
    }

    fn ready(&self) -> BoxFuture<'_, Result<(), Error>> {
        // Allow twice the time for connecting to a node and reading the slot map.
        let timeout = (self.shards.template.options.connect_timeout + MAP_TIMEOUT) * 2;
        Box::pin(async move { self.discover(timeout).await.map_err(connecting_error) })
    }

    fn perform(&self, origin: StepOrigin, step: Step, timeout: Duration) -> StepFuture<'_> {
        let slot = slot_of_step(&step);
        let work = in_slot(Arc::clone(&self.shards), slot, origin, step, timeout);
        Box::pin(on_any_runtime(&self.shards.keeper, work))
    }

    /// Scans the masters one after another.
    ///
    /// The cursor contains the list of masters from the start of the scan, the index of the current one (`server`), and
    /// that node's own `SCAN` cursor. If the node has stopped being a master, the scan fails, because its `SCAN` cursor
    /// means nothing on the node that has replaced it.
    fn list<'a>(&'a self, cursor: Cursor, pattern: &'a Pattern, timeout: Duration) -> Listing<'a> {
        let mut at: ScanPosition = cursor.position();
        Box::pin(async move {
            if at.masters.is_empty() {
                self.discover(timeout).await?;
            }
            let masters = self.shards.masters();
            if at.masters.is_empty() {
                at.masters.clone_from(&masters);
            }

            let engine = match at.masters.get(at.server) {
                Some(address) if masters.contains(address) => self.shards.master_at(address.clone()),
                Some(_) => return Err(StepError::master_replaced()),
                None => return Err(not_ready("no master of the cluster is known".to_owned())),
            };

            let servers = at.masters.len();
            let (names, next) = engine.list(Cursor::at(at.clone()), pattern, timeout).await?;
            Ok((names, next.or_else(|| at.next_server(servers))))
        })
    }

    fn processes(&self, request: ProcessRequest, timeout: Duration) -> ProcessFuture<'_> {
        request_on(
            &self.shards.keeper,
            processes(Arc::clone(&self.shards), request, timeout),
        )
    }

    fn subscribe(&self, target: &Target, topic: &Topic) -> Subscription {
        self.signals.subscribe(&target.channel_of(topic))
    }

    /// Describes what the engine offers for this object.
    ///
    /// Only holds of the same *renewal group* are renewed in one step. Each slot is a group of its own, because one
    /// script cannot use keys of different slots.
    fn support(&self, target: &Target) -> Support {
        Support {
            renewal_group: slot_of(target.name.stored()),
            ..Support::of(target.spec)
        }
    }

    fn check_replicas<'a>(&'a self, name: &'a Name, timeout: Duration) -> BoxFuture<'a, Result<(), StepError>> {
        Box::pin(async move {
            let Some(master) = self.shards.known_master(slot_of(name.stored())) else {
                return Ok(());
            };

            let result = master.check_replicas(name, timeout).await;
            if let Err(error) = &result {
                // The master may have been replaced. This finds no redirect, but has the slot map read again.
                self.shards.redirect(&master, &error.cause);
            }
            result
        })
    }

    fn shard_of(&self, name: &Name) -> u64 {
        self.shards.master_id(slot_of(name.stored()))
    }

    fn disconnections(&self) -> Option<&Notify> {
        Some(&self.shards.alerts.risks)
    }

    fn interruptions(&self) -> u64 {
        self.shards.alerts.interruptions.load(Ordering::Relaxed)
    }

    fn round_trips(&self) -> u64 {
        self.shards.alerts.round_trips.load(Ordering::Relaxed)
    }
}

impl fmt::Debug for ClusterEngine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterEngine").finish_non_exhaustive()
    }
}
