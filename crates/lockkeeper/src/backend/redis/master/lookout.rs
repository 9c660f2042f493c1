//! Looks for other masters behind a plain `redis://` URL.
//!
//! After a failover, the old master may stay up. The keeper's connections then stay open, and no handshake would tell
//! it of the new one. So the *lookout* proposes servers to [`CurrentMaster::admit`] by itself:
//!
//! - It looks a host name up every two seconds, and asks the other servers that the name lists. It does so even while
//!   the keeper is idle, because an acquire could not wait for that.
//! - When a replica has gone missing, it asks the master's own address on new connections. A proxy there may lead to
//!   that replica soon.
//!
//! If the rule cannot order a listed master and the current one, the lookout compares their data.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::time::{Instant, timeout, timeout_at};

use super::former::Relation;
use super::lookups::{LOOKUP_INTERVAL, MISSES_TO_MOVE};
use super::pause::RECENT;
use super::question::{Identity, have_same_data, identify};
use super::rule::Comparison;
use super::{Contact, CurrentMaster, Master};
use crate::backend::redis::raw::DriverConnection;
use crate::backend::redis::reply::Role;
use crate::base::random::{HashMap, HashSet};
use crate::base::task::join_all;
use crate::connect::ask_resolver;
use crate::engine::{Cause, StepError};
use crate::error::Refusal;

/// After a hint of a missing replica, the master's address is asked in these rounds. Each costs a connection.
const ROUNDS_AFTER_HINT: [u32; 10] = [0, 1, 2, 3, 4, 6, 9, 15, 30, 60];

/// The fewest rounds between two hints that count. A replica that comes and goes must not make the rounds frequent.
const ROUNDS_BETWEEN_HINTS: u32 = 4;

/// After this number of rounds, ten minutes, the settled addresses are forgotten. One can pass to another server.
const ROUNDS_PER_MEMORY: u32 = 300;

/// How long a [survey](super::survey) waits for a silent address, while acquires wait for the survey.
const SURVEY_PATIENCE: Duration = Duration::from_secs(1);

/// The state of the lookout's task.
pub(in crate::backend::redis) struct Lookout {
    current: Arc<CurrentMaster>,
    next_round: Instant,
    rounds: u32,
    rounds_since_hint: u32,
    /// The servers that the last round has asked. A replica is asked in each, because it may be promoted.
    watched: HashMap<SocketAddr, Watch>,
    /// The addresses that need no watching.
    settled: HashMap<SocketAddr, Settled>,
    /// The number of the [`Master`] for which they were settled.
    settled_for: u64,
    /// The addresses that have ever led to the same data as the master.
    twins: HashSet<SocketAddr>,
    has_put_off_proof: bool,
}

enum Watch {
    Idle(DriverConnection),
    /// A slow server's question goes on in the next round. A fleet that began again each time could keep it silent.
    Asking(BoxFuture<'static, Result<Identity, StepError>>),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Settled {
    /// The address leads to the run of the current master.
    Home,
    /// The address leads to another run with the same data, or to a server that refuses to tell.
    Other,
    /// The address leads to a master whose data the lookout has had no reason to compare yet.
    Uncompared,
}

/// A server's reply, and whether the rule has admitted it.
struct Answer<'a> {
    contact: Contact<'a>,
    is_admitted: bool,
}

impl Lookout {
    pub(in crate::backend::redis) fn new(current: Arc<CurrentMaster>) -> Self {
        Self {
            current,
            next_round: Instant::now(),
            rounds: 0,
            rounds_since_hint: u32::MAX,
            watched: HashMap::default(),
            settled: HashMap::default(),
            settled_for: 0,
            twins: HashSet::default(),
            has_put_off_proof: false,
        }
    }

    /// Runs until its task is aborted.
    pub(in crate::backend::redis) async fn run(mut self) {
        let current = Arc::clone(&self.current);
        current.alerts.first_contact.wait().await;
        loop {
            // A survey interrupts an ordinary round, whose lookup may hang.
            tokio::select! {
                biased;
                listed = current.survey.begin() => {
                    self.next_round = Instant::now() + LOOKUP_INTERVAL;
                    self.round(listed, SURVEY_PATIENCE).await;
                }
                () = self.ordinary_round() => {}
            }
        }
    }

    /// Waits for the time of the next round or for a hint, and asks the servers that the name lists then.
    async fn ordinary_round(&mut self) {
        if timeout_at(self.next_round, self.current.hint.notified()).await.is_ok() {
            if self.rounds_since_hint < ROUNDS_BETWEEN_HINTS {
                return;
            }
            self.rounds_since_hint = 0;
        }

        self.next_round = Instant::now() + LOOKUP_INTERVAL;
        if self.current.address().is_some()
            && let Some(listed) = look_up(&self.current.get()).await
        {
            self.round(listed, LOOKUP_INTERVAL).await;
        }
        self.rounds_since_hint = self.rounds_since_hint.saturating_add(1);
    }

    /// Asks the `listed` servers that are due, and waits for the others than the master for at most `patience`.
    async fn round(&mut self, listed: Vec<SocketAddr>, patience: Duration) {
        let may_write = self.current.survey.has_acquirer();
        if let Some(home) = self.current.address() {
            self.ask_all(home, &listed, patience).await;
        }
        self.rounds = self.rounds.wrapping_add(1);
        self.current.survey.finish(listed, self.has_put_off_proof && !may_write);
    }

    async fn ask_all(&mut self, home: SocketAddr, listed: &[SocketAddr], patience: Duration) {
        let current = Arc::clone(&self.current);
        let master = current.get();
        let others = self.others_to_ask(&master, home, listed);

        let mut open = std::mem::take(&mut self.watched);
        let ask_other = |other: &SocketAddr| propose(&current, &master, *other, listed, open.remove(other), patience);
        let answers = join_all(others.iter().map(ask_other)).await;

        // The master's own history may have changed since its last handshake, so a rejection is not final yet.
        let is_rival_at_home = current.update(|state, _| state.rule.rivals.contains(Some(home)));
        let needs_new_connection = is_rival_at_home || ROUNDS_AFTER_HINT.contains(&self.rounds_since_hint);
        let has_rejected = answers
            .iter()
            .flat_map(|(answer, _)| answer)
            .any(|answer| !answer.is_admitted);
        let watch = (open.remove(&home)).filter(|watch| !needs_new_connection || watch.is_asking());
        let is_due = has_rejected || needs_new_connection || watch.as_ref().is_some_and(Watch::is_asking);
        if is_due && !master.retired.initialized() {
            let (_, watch) = propose(&current, &master, home, listed, watch, LOOKUP_INTERVAL).await;
            let watch = watch.filter(|watch| has_rejected || watch.is_asking());
            self.watched.extend(watch.map(|watch| (home, watch)));
        }

        for (address, (answer, watch)) in others.into_iter().zip(answers) {
            self.watched.extend(watch.map(|watch| (address, watch)));
            let settled = match answer {
                Ok(answer) => self.settle(&master, home, address, answer).await,
                Err(error) => (!error.is_transient()).then_some(Settled::Other),
            };
            if let Some(settled) = settled {
                self.watched.remove(&address);
                self.settled.insert(address, settled);
            } else {
                self.settled.remove(&address);
            }
        }
    }

    /// Notes the lookup, and returns the addresses other than `home` that this round must ask.
    fn others_to_ask(&mut self, master: &Master, home: SocketAddr, listed: &[SocketAddr]) -> Vec<SocketAddr> {
        if self.settled_for != master.number || self.rounds.is_multiple_of(ROUNDS_PER_MEMORY) {
            self.settled.clear();
            self.settled_for = master.number;
        }
        let leads_home = |address: &SocketAddr| *address == home || self.settled.get(address) == Some(&Settled::Home);
        let is_home_listed = listed.is_empty() || listed.iter().any(leads_home);
        let misses = self.current.update(|state, now| {
            state.rule.note_lookup(listed, is_home_listed, now);
            state.rule.misses
        });

        let may_compare = is_home_listed && self.current.survey.has_acquirer();
        let is_due = |address: &SocketAddr| match self.settled.get(address) {
            None => true,
            Some(Settled::Uncompared) if may_compare => true,
            // A proxy may lead to the missing replica soon.
            Some(Settled::Home | Settled::Other) if ROUNDS_AFTER_HINT.contains(&self.rounds_since_hint) => true,
            Some(_) => misses > 0 && misses.is_multiple_of(MISSES_TO_MOVE),
        };
        let others = listed.iter().copied().filter(|other| *other != home);
        others.filter(is_due).collect()
    }

    /// Has a rejected server judged again, and compares its data if need be. `None` if it needs watching.
    async fn settle(
        &mut self,
        master: &Master,
        home: SocketAddr,
        address: SocketAddr,
        Answer { contact, is_admitted }: Answer<'_>,
    ) -> Option<Settled> {
        // A replica may be promoted.
        if contact.role == Role::Replica {
            return None;
        }
        if is_admitted || self.current.admit(master, &contact).is_ok() {
            return Some(Settled::Home);
        }

        let mut settled = Settled::Uncompared;
        if !master.retired.initialized() && self.current.update(|state, now| state.rule.is_unordered(&contact, now)) {
            let comparison = self.compare(master, home, address).await;
            self.current.note_comparison(master, &contact, comparison);
            match comparison {
                Comparison::SameData => {
                    self.twins.insert(address);
                    return Some(Settled::Other);
                }
                Comparison::OtherData | Comparison::Unanswered | Comparison::Failed => return None,
                Comparison::Refused => settled = Settled::Other,
                Comparison::PutOff => self.has_put_off_proof = true,
            }
        }

        // A relative may be demoted, and a young master may be about to become a replica.
        let is_young = contact.run.as_ref().is_ok_and(|run| run.uptime < RECENT);
        let needs_watching = self.current.update(|state, _| {
            state.rule.relation(&contact) != Relation::Unrelated || state.rule.rivals.contains(contact.address)
        });
        (!is_young && !needs_watching).then_some(settled)
    }

    /// Compares the data behind two addresses. It borrows mutably only to be `Send`, because a [`Watch`] is not `Sync`.
    async fn compare(&mut self, master: &Master, home: SocketAddr, other: SocketAddr) -> Comparison {
        if !self.current.survey.has_acquirer() {
            return Comparison::PutOff;
        }
        let unanswered = if self.twins.contains(&other) {
            Comparison::Failed
        } else {
            Comparison::Unanswered
        };
        let (Some(Watch::Idle(home)), Some(Watch::Idle(other))) = (self.watched.get(&home), self.watched.get(&other))
        else {
            return unanswered;
        };

        match have_same_data(&master.config, home, other).await {
            Ok(true) => Comparison::SameData,
            Ok(false) => Comparison::OtherData,
            Err(error) if !error.cause.is_reply() => unanswered,
            Err(error) if error.is_transient() => Comparison::Failed,
            Err(error) if matches!(error.cause, Cause::Refused(Refusal::OutOfMemory, _)) => Comparison::Failed,
            Err(_) => Comparison::Refused,
        }
    }
}

/// Asks a server who it is, and has it judged. Also returns how to ask it in the next round.
async fn propose<'a>(
    current: &CurrentMaster,
    master: &Master,
    address: SocketAddr,
    listed: &'a [SocketAddr],
    watch: Option<Watch>,
    patience: Duration,
) -> (Result<Answer<'a>, StepError>, Option<Watch>) {
    let mut question = match watch {
        Some(Watch::Asking(question)) => question,
        Some(Watch::Idle(connection)) => identify(master.config.clone(), address, Some(connection)).boxed(),
        None => identify(master.config.clone(), address, None).boxed(),
    };
    let (reply, watch) = match timeout(patience, &mut question).await {
        Ok(Ok((connection, role, run))) => (Ok((role, run)), Some(Watch::Idle(connection))),
        Ok(Err(error)) => (Err(error), None),
        Err(_) => (
            Err(StepError::no_answer(address, patience)),
            Some(Watch::Asking(question)),
        ),
    };

    let reply = reply.inspect_err(|error| current.note_failure(Some(address), error));
    let answer = reply.map(|(role, run)| {
        let contact = Contact {
            address: Some(address),
            listed,
            role,
            run: Ok(run),
        };
        Answer {
            is_admitted: current.admit(master, &contact).is_ok(),
            contact,
        }
    });
    (answer, watch)
}

impl Watch {
    const fn is_asking(&self) -> bool {
        matches!(self, Self::Asking(_))
    }
}

/// The addresses of the URL's host name, if it has one. `None` if the lookup fails.
async fn look_up(master: &Master) -> Option<Vec<SocketAddr>> {
    let Some((host, port)) = master.config.followed_host_name() else {
        return Some(Vec::new());
    };
    // This has no timeout, because the system's lookup would go on, and each further one would block a thread.
    ask_resolver(host, port).await.ok().filter(|listed| !listed.is_empty())
}
