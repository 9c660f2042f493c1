//! The engine on a cluster: each name lives on the master that has its slot.
//!
//! [`map`] says which master that is, [`shards`] keeps an engine for each, and [`signals`] listens where a channel's slot is. A
//! step is sent on where the cluster says, a bounded number of times within its own limit.

mod map;
mod several;
mod shards;
mod signals;
mod slot;
mod survey;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::Instant;

pub(super) use self::map::SlotMap;
use self::shards::Shards;
use self::slot::{SLOTS, slot_of, slot_of_step, slot_of_target};
pub(super) use self::survey::Survey;
use super::{RedisConfig, RedisEngine};
use crate::base::clock::Clock;
use crate::engine::{
    Answer, Cause, Cursor, Engine, Lane, Listing, Page, Reply, SignalTable, Step, StepError, StepFuture, Subscription,
    Target, Topic, TypedStep,
};
use crate::error::{Error, Refusal};

/// How often one step is sent on.
const REDIRECTS: u32 = 8;

/// Keeps the state on a cluster.
pub(crate) struct ClusterEngine {
    shards: Arc<Shards>,
    signals: Arc<SignalTable>,
}

impl ClusterEngine {
    /// Asks the nodes for the map of the cluster, until one answers.
    ///
    /// # Errors
    /// [`Error::Unreachable`], [`Error::Refused`] or [`Error::Url`].
    pub(crate) async fn connect(
        seeds: Vec<RedisConfig>,
        clock: Arc<dyn Clock>,
        keeper: Handle,
    ) -> Result<Arc<Self>, Error> {
        let shards = Shards::connect(seeds, clock, keeper.clone()).await?;
        Ok(Arc::new(Self {
            signals: signals::start(&shards, &keeper),
            shards,
        }))
    }
}

/// One step on the master of its slot, and on where that one says.
async fn perform_in_slot(
    shards: &Arc<Shards>,
    slot: u16,
    lane: Lane,
    step: Step,
    until: Instant,
) -> Result<Answer, StepError> {
    let mut engine = shards.master_of(slot, until).await?;
    for _ in 0..REDIRECTS {
        let limit = until.saturating_duration_since(Instant::now());
        let outcome = engine.perform(lane, step.clone(), limit).await;
        let elsewhere = match outcome.as_ref().map(refused_entry) {
            Ok(None) => None,
            Ok(Some(error)) | Err(error) => shards.redirect(&engine, error)?,
        };
        match elsewhere {
            Some(elsewhere) => engine = elsewhere,
            None => return outcome,
        }
    }
    Err(sent_on_too_often())
}

/// The same for a step whose reply has a type.
async fn ask_in_slot<S: TypedStep>(
    shards: &Arc<Shards>,
    slot: u16,
    lane: Lane,
    step: S,
    until: Instant,
) -> Result<Answer<S::Reply>, StepError> {
    perform_in_slot(shards, slot, lane, step.into(), until).await?.of::<S>()
}

/// What a master refuses of a renewal, it tells by the entries. A slot that moved did so for all of them, and they are asked
/// for anew.
fn refused_entry(answer: &Answer) -> Option<&StepError> {
    let Reply::Renewed(results) = &answer.reply else {
        return None;
    };
    let moved = |error: &&StepError| matches!(error.cause, Cause::Refused(Refusal::Slot, _));
    results
        .iter()
        .filter_map(|result| result.as_ref().err())
        .max_by_key(moved)
}

fn sent_on_too_often() -> StepError {
    StepError::none(Cause::Refused(
        Refusal::NotReady,
        format!("sent on {REDIRECTS} times from node to node"),
    ))
}

impl Engine for ClusterEngine {
    fn clock(&self) -> &Arc<dyn Clock> {
        self.shards.clock()
    }

    fn perform(&self, lane: Lane, step: Step, limit: Duration) -> StepFuture<'_> {
        let shards = Arc::clone(&self.shards);
        Box::pin(async move {
            let work = perform(Arc::clone(&shards), lane, step, limit);
            if Handle::try_current().is_ok() {
                return work.await;
            }
            // No runtime drives this future, so the keeper's does the work.
            let work = shards.keeper().spawn(work);
            work.await.unwrap_or_else(|_| Err(super::keeper_ended()))
        })
    }

    fn list<'a>(&'a self, cursor: Cursor, pattern: &'a str, limit: Duration) -> Listing<'a> {
        let shards = Arc::clone(&self.shards);
        Box::pin(list(shards, cursor, pattern, limit))
    }

    fn subscribe(&self, target: &Target, topic: &Topic) -> Subscription {
        self.signals.subscribe(&target.channel_of(topic))
    }

    /// A script has the keys of one slot, so nothing is lost by a step for each. What needs several slots stays apart from
    /// what needs one, which is not to wait for another.
    fn renewal_group(&self, target: &Target) -> u16 {
        slot_of_target(target).unwrap_or_else(|| SLOTS + slot_of(target.name_of(0).as_str()))
    }

    fn hands_off(&self) -> bool {
        self.shards.hands_off()
    }

    fn round_trips(&self) -> u64 {
        self.shards.round_trips()
    }
}

async fn perform(shards: Arc<Shards>, lane: Lane, step: Step, limit: Duration) -> Result<Answer, StepError> {
    let until = Instant::now() + limit;
    match (slot_of_step(&step), step) {
        (Some(slot), step) => perform_in_slot(&shards, slot, lane, step, until).await,
        (None, Step::Renew(entries)) => several::renew(&shards, lane, &entries, until).await,
        (None, Step::Acquire(acquire)) => several::acquire(&shards, lane, &acquire, limit).await,
        (None, Step::Release(release)) => several::release(&shards, lane, &release, until).await,
        (None, _) => Err(StepError::none(Cause::Refused(
            Refusal::Slot,
            "a step is about names of one slot".to_owned(),
        ))),
    }
}

/// One step through the keys of one master after the other.
async fn list(shards: Arc<Shards>, cursor: Cursor, pattern: &str, limit: Duration) -> Result<Page, StepError> {
    let masters = cursor.servers.clone().unwrap_or_else(|| shards.masters());
    let Some((host, port)) = masters.first() else {
        return Err(StepError::none(Cause::Refused(
            Refusal::NotReady,
            "no master of the cluster is known".to_owned(),
        )));
    };
    let engine = shards.master_at(host, *port)?;
    let (keys, next) = engine.list(cursor, pattern, limit).await?;
    Ok((keys, Cursor::onward(next, masters, 0)))
}

impl fmt::Debug for ClusterEngine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterEngine").finish_non_exhaustive()
    }
}
