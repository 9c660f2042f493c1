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

use super::lookups::{LOOKUP_INTERVAL, MISSES_TO_MOVE};
use super::question::{Identity, identify};
use super::rule::Rejection;
use super::standoff::Rivalry;
use super::{Contact, CurrentMaster, Master};
use crate::backend::redis::probe_key::{have_same_data, probe_key_under, random_probe_key};
use crate::backend::redis::raw::DriverConnection;
use crate::backend::redis::reply::Role;
use crate::base::random::{HashMap, HashSet};
use crate::base::read_lock;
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

/// How long a [survey](super::survey) waits for a silent address, while calls wait for the survey.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(1);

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
}

enum Watch {
    Idle(DriverConnection),
    /// A slow server's question goes on in the next round. If a whole fleet reconnected instead, it would stay overloaded.
    Asking(BoxFuture<'static, Result<Identity, StepError>>),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Settled {
    /// The address leads to the run of the current master.
    Home,
    /// The address leads to another run with the same data, or to a server that refuses to tell.
    Other,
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
                    self.round(listed, SURVEY_TIMEOUT).await;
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

    /// Asks the `listed` servers that are due, and waits at most `wait_timeout` for each but the master.
    async fn round(&mut self, listed: Vec<SocketAddr>, wait_timeout: Duration) {
        if let Some(home) = self.current.address() {
            self.ask_all(home, &listed, wait_timeout).await;
        }
        self.rounds = self.rounds.wrapping_add(1);
        self.current.survey.finish(listed);
    }

    async fn ask_all(&mut self, home: SocketAddr, listed: &[SocketAddr], wait_timeout: Duration) {
        let current = Arc::clone(&self.current);
        let master = current.get();
        let others = self.others_to_ask(&master, home, listed);

        let mut open = std::mem::take(&mut self.watched);
        let ask_other =
            |other: &SocketAddr| propose(&current, &master, *other, listed, open.remove(other), wait_timeout);
        let answers = join_all(others.iter().map(ask_other)).await;

        // After a rejection, the master is asked too: its history may have changed, which would change the verdict.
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

        let is_due = |address: &SocketAddr| match self.settled.get(address) {
            None => true,
            // A proxy may lead to the missing replica soon.
            Some(_) if ROUNDS_AFTER_HINT.contains(&self.rounds_since_hint) => true,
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
        if is_admitted {
            return Some(Settled::Home);
        }
        match self.current.judge(master, &contact) {
            Ok(_) => return Some(Settled::Home),
            Err(Rejection::Unordered) => {}
            // It may be demoted, or be listed in another way.
            Err(_) => return None,
        }

        let comparison = self.compare(master, home, address).await;
        let is_twin = comparison == Ok(true);
        if is_twin {
            self.twins.insert(address);
        }
        self.current.update(|state, now| {
            let was_rival = state.rule.rivals.contains(contact.address);
            let rivalry = rivalry_after(comparison, self.twins.contains(&address), was_rival);
            if !master.retired.initialized() {
                // Such a rival was never one, so no pause follows.
                (state.rule.rivals)
                    .remove(|it| is_twin && it.address == contact.address && it.rivalry == Rivalry::Forbidden);
                state.rule.note_rivalry(&contact, rivalry, now);
            }
        });
        is_twin.then_some(Settled::Other)
    }

    /// Whether two addresses have the same data. It borrows mutably only to be `Send`, because a [`Watch`] is not `Sync`.
    async fn compare(&mut self, master: &Master, home: SocketAddr, other: SocketAddr) -> Result<bool, StepError> {
        let (Some(Watch::Idle(home)), Some(Watch::Idle(other))) = (self.watched.get(&home), self.watched.get(&other))
        else {
            return Err(StepError::not_sent("no connection"));
        };

        let comparison = have_same_data(&master.config, [home, other], &random_probe_key()).await;
        let own_name = read_lock(&self.current.own_name).clone();
        match (&comparison, &own_name) {
            (Err(error), Some(name)) if is_forbidden(error) => {
                have_same_data(&master.config, [home, other], &probe_key_under(name)).await
            }
            _ => comparison,
        }
    }
}

/// What a comparison makes of an unordered master. A *twin* has once had the same data as the current one.
fn rivalry_after(comparison: Result<bool, StepError>, is_twin: bool, was_rival: bool) -> Option<Rivalry> {
    match comparison {
        Ok(is_same) => (!is_same).then_some(Rivalry::OtherData),
        Err(error) if is_forbidden(&error) => Some(Rivalry::Forbidden),
        Err(error) => (was_rival || !(is_twin || rules_out_rival(&error))).then_some(Rivalry::Unproven),
    }
}

fn is_forbidden(error: &StepError) -> bool {
    !error.is_transient() && !rules_out_rival(error)
}

/// Whether the error comes from a replica, from a cluster's node, or from both addresses of one full server.
const fn rules_out_rival(error: &StepError) -> bool {
    matches!(
        error.cause,
        Cause::Refused(Refusal::ReadOnly | Refusal::Slot | Refusal::OutOfMemory, _)
    )
}

/// Asks a server who it is, and has it judged. Also returns how to ask it in the next round.
async fn propose<'a>(
    current: &CurrentMaster,
    master: &Master,
    address: SocketAddr,
    listed: &'a [SocketAddr],
    watch: Option<Watch>,
    wait_timeout: Duration,
) -> (Result<Answer<'a>, StepError>, Option<Watch>) {
    let mut question = match watch {
        Some(Watch::Asking(question)) => question,
        Some(Watch::Idle(connection)) => identify(master.config.clone(), address, Some(connection)).boxed(),
        None => identify(master.config.clone(), address, None).boxed(),
    };
    let (reply, watch) = match timeout(wait_timeout, &mut question).await {
        Ok(Ok((connection, role, run))) => (Ok((role, run)), Some(Watch::Idle(connection))),
        Ok(Err(error)) => (Err(error), None),
        Err(_) => (
            Err(StepError::no_answer(address, wait_timeout)),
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
            is_admitted: current.judge(master, &contact).is_ok(),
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
