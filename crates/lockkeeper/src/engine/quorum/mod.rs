//! The engine on a quorum: N independent masters, of which a majority decides (Redlock).
//!
//! Each node has an engine of its own. [`acquire`], [`renewal`], [`release`] and [`inspect`] put one step to all nodes at once
//! ([`round`]) and make one answer of theirs ([`tally`]); [`ballot`] knows what one owner may still have where. [`signals`]
//! listens on all nodes. [`contention`] keeps those that get in each other's way apart.

mod acquire;
mod ballot;
mod contention;
mod inspect;
mod listing;
mod member;
mod release;
mod renewal;
mod round;
mod signals;
mod tally;

#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::Instant;

use self::ballot::{Ballots, CLOSED};
use self::contention::Contention;
use self::member::Member;
use self::round::Round;
use self::tally::Tally;
use super::redis::{QuorumConfig, keeper_ended};
use super::{
    Answer, Cursor, Engine, Lane, Listing, ObjectSpec, Released, Reply, SignalTable, Step, StepError, StepFuture,
    Subscription, Target, Topic,
};
use crate::base::clock::{Clock, Moment};
use crate::error::{Error, UrlError};

/// Keeps the state on several independent masters.
pub(crate) struct QuorumEngine {
    members: Arc<Members>,
    signals: Arc<SignalTable>,
}

/// The nodes, and what this process knows of them.
struct Members {
    nodes: Box<[Member]>,
    /// More than half.
    needed: usize,
    clock: Arc<dyn Clock>,
    keeper: Handle,
    ballots: Ballots,
    contention: Contention,
    /// A node that restarted grants nothing for at least so long.
    quarantine: Duration,
    /// The longest lease that was ever asked for, in milliseconds.
    longest_lease: AtomicU64,
}

impl QuorumEngine {
    /// Connects to all nodes, and waits for more than half of them; the others may come later.
    ///
    /// # Errors
    /// [`Error::NoQuorum`] if too few can be reached, [`Error::Url`].
    pub(crate) async fn connect(
        config: QuorumConfig,
        clock: Arc<dyn Clock>,
        keeper: Handle,
    ) -> Result<Arc<Self>, Error> {
        let nodes = config
            .nodes
            .into_iter()
            .map(|node| Member::new(node, &clock, &keeper))
            .collect::<Result<Box<[_]>, Error>>()?;
        let members = Arc::new(Members {
            needed: nodes.len() / 2 + 1,
            nodes,
            clock,
            keeper: keeper.clone(),
            ballots: Ballots::default(),
            contention: Contention::default(),
            quarantine: config.quarantine,
            longest_lease: AtomicU64::new(0),
        });
        let connecting = keeper.spawn(connect(Arc::clone(&members)));
        match connecting.await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => return Err(error.into_nameless_error("connecting")),
            Err(_) => return Err(keeper_ended().into_nameless_error("connecting")),
        }
        members.are_different()?;
        Ok(Arc::new(Self {
            signals: signals::start(&members, &keeper),
            members,
        }))
    }
}

/// How long nodes are waited for at least at the start, once a majority is reached.
const GREETING: Duration = Duration::from_millis(50);

async fn connect(members: Arc<Members>) -> Result<(), StepError> {
    let mut round = Round::new();
    for node in 0..members.nodes.len() {
        let members = Arc::clone(&members);
        round.ask(node, async move { members.nodes[node].reach().await });
    }
    let mut tally = Tally::new(&members);
    while let Some((node, reached)) = round.next().await {
        match reached {
            Ok(()) => tally.done(node),
            Err(error) => {
                tracing::warn!(
                    node = members.nodes[node].name(),
                    ?error,
                    "one of several nodes is not reached"
                );
                tally.failed(node, &error);
            }
        }
        if tally.count() >= members.needed {
            // Whoever is there tells at once whether it is another server.
            round.hurry(GREETING);
        }
    }
    if tally.count() >= members.needed {
        return Ok(());
    }
    Err(tally.no_quorum())
}

impl Members {
    fn now(&self) -> Moment {
        Moment::of(&*self.clock)
    }

    /// Notes a lease that is asked for.
    fn note_lease(&self, lease: u64) {
        self.longest_lease.fetch_max(lease, Ordering::AcqRel);
    }

    /// How long a node must have been up to be counted: whatever it may have known when it ended is over by then.
    fn quarantine(&self) -> Duration {
        let longest = Duration::from_millis(self.longest_lease.load(Ordering::Acquire));
        self.quarantine.max(longest)
    }

    /// Two nodes that are one server would be a majority by itself.
    fn are_different(&self) -> Result<(), UrlError> {
        if (0..self.nodes.len()).any(|node| self.is_twin(node)) {
            return Err(UrlError::Limit(TWINS));
        }
        Ok(())
    }

    /// Whether it is the same server as a node before it, as far as both are known by now.
    fn is_twin(&self, node: usize) -> bool {
        let run = self.nodes[node].run_id();
        run.is_some() && self.nodes[..node].iter().any(|other| other.run_id() == run)
    }
}

const TWINS: &str = "two nodes of the quorum are the same server";

/// The answer to a release of what can be nowhere.
fn nothing_there(sent: Moment) -> Answer {
    Answer {
        reply: Reply::Released(Released::NotThere),
        sent,
        server_time: CLOSED,
    }
}

async fn perform(members: Arc<Members>, lane: Lane, step: Step, limit: Duration) -> Result<Answer, StepError> {
    let until = Instant::now() + limit;
    match step {
        Step::Acquire(step) => acquire::acquire(&members, lane, step, until).await,
        Step::Renew(entries) => renewal::renew(&members, lane, entries, until).await,
        Step::Release(step) => release::release(&members, lane, step.target, step.owner, until).await,
        Step::ForceRelease(step) => release::force_release(&members, lane, step, until).await,
        Step::Operate(step) => Err(StepError::not_offered(&step.target)),
        Step::Inspect(step) => inspect::inspect(&members, lane, step, until).await,
    }
}

/// What has a record, and tokens, of its own on each node.
fn parts(target: &Arc<Target>) -> Vec<Arc<Target>> {
    if target.spec.member.is_none() {
        return vec![Arc::clone(target)];
    }
    let members = target.members.iter();
    members
        .map(|member| Arc::new(Target::new(member.spec, member.name.clone())))
        .collect()
}

impl Engine for QuorumEngine {
    fn clock(&self) -> &Arc<dyn Clock> {
        &self.members.clock
    }

    fn perform(&self, lane: Lane, step: Step, limit: Duration) -> StepFuture<'_> {
        Box::pin(async move {
            let work = perform(Arc::clone(&self.members), lane, step, limit);
            if Handle::try_current().is_ok() {
                return work.await;
            }
            // No runtime drives this future, so the keeper's does the work.
            let work = self.members.keeper.spawn(work);
            work.await.unwrap_or_else(|_| Err(keeper_ended()))
        })
    }

    fn list<'a>(&'a self, cursor: Cursor, pattern: &'a str, limit: Duration) -> Listing<'a> {
        Box::pin(listing::list(&self.members, cursor, pattern, limit))
    }

    fn subscribe(&self, target: &Target, topic: &Topic) -> Subscription {
        self.signals.subscribe(&target.channel_of(topic))
    }

    fn supports(&self, spec: &ObjectSpec) -> Result<(), &'static str> {
        spec.not_on_quorum.map_or(Ok(()), Err)
    }

    fn round_trips(&self) -> u64 {
        self.members.nodes.iter().map(Member::round_trips).sum()
    }
}

impl fmt::Debug for QuorumEngine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("QuorumEngine")
            .field("nodes", &self.members.nodes)
            .finish_non_exhaustive()
    }
}
