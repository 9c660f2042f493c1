//! Looks for a new master behind a plain `redis://` URL.
//!
//! After a failover, the old master may stay up. The keeper's connections then stay open, and no handshake would tell
//! it of the new one. So the *lookout* proposes servers to [`CurrentMaster::admit`] by itself:
//!
//! - It looks a host name up every two seconds, and asks the other servers that the name lists. It does so even while
//!   the keeper is idle, because an acquire could not wait for that.
//! - When a replica has gone missing, it asks the master's own address on new connections. A proxy there may lead to
//!   that replica soon.

use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use redis::Value;
use tokio::time::{Instant, timeout, timeout_at};

use super::pause::RECENT;
use super::rule::{LOOKUP_INTERVAL, MISSES_TO_MOVE};
use super::run::ReportedRun;
use super::{Contact, CurrentMaster, Master};
use crate::backend::redis::config::RedisConfig;
use crate::backend::redis::raw::{DriverConnection, connect};
use crate::backend::redis::refusal::not_connected;
use crate::backend::redis::reply::{Role, info_field};
use crate::base::random::HashMap;
use crate::base::task::join_all;
use crate::base::timeouts::CONNECT_INTERVAL;
use crate::connect::ask_resolver;
use crate::engine::StepError;

/// After a hint of a missing replica, the master's address is asked in these rounds. Each costs a connection.
const ROUNDS_AFTER_HINT: [u32; 10] = [0, 1, 2, 3, 4, 6, 9, 15, 30, 60];

/// An earlier hint is ignored, so that a replica which comes and goes does not make the rounds more frequent.
const ROUNDS_BETWEEN_HINTS: u32 = 4;

/// The settled addresses are forgotten after so many rounds, ten minutes, because one can pass to another server.
const ROUNDS_PER_MEMORY: u32 = 300;

/// The state of the lookout's task.
pub(in crate::backend::redis) struct Lookout {
    current: Arc<CurrentMaster>,
    rounds: u32,
    rounds_since_hint: u32,
    /// The servers that the last round has asked. A replica is asked in each, because it may be promoted.
    watched: HashMap<SocketAddr, Watch>,
    /// The addresses that need no watching, and whether each leads to the current master.
    settled: HashMap<SocketAddr, bool>,
    /// The number of the [`Master`] for which they were settled.
    settled_for: u64,
}

enum Watch {
    Idle(DriverConnection),
    /// A slow server's question goes on in the next round. A fleet that began again each time could keep it silent.
    Asking(BoxFuture<'static, Result<(DriverConnection, Role, ReportedRun), StepError>>),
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
            rounds: 0,
            rounds_since_hint: u32::MAX,
            watched: HashMap::default(),
            settled: HashMap::default(),
            settled_for: 0,
        }
    }

    /// Runs until its task is aborted.
    pub(in crate::backend::redis) async fn run(mut self) {
        // The name may list two masters, and the first connection have reached the old one.
        self.current.alerts.first_contact.wait().await;
        let mut next_round = Instant::now();
        loop {
            if timeout_at(next_round, self.current.hint.notified()).await.is_ok() {
                if self.rounds_since_hint < ROUNDS_BETWEEN_HINTS {
                    continue;
                }
                self.rounds_since_hint = 0;
            }

            next_round = Instant::now() + LOOKUP_INTERVAL;
            self.round().await;
            self.rounds = self.rounds.wrapping_add(1);
            self.rounds_since_hint = self.rounds_since_hint.saturating_add(1);
        }
    }

    async fn round(&mut self) {
        let master = self.current.get();
        let Some(home) = self.current.address() else { return };
        let Some(listed) = look_up(&master).await else { return };

        if self.settled_for != master.number || self.rounds.is_multiple_of(ROUNDS_PER_MEMORY) {
            self.settled.clear();
            self.settled_for = master.number;
        }
        let leads_home = |address: &SocketAddr| *address == home || self.settled.get(address) == Some(&true);
        let is_home_listed = listed.is_empty() || listed.iter().any(leads_home);
        let (misses, is_rival_at_home) = self.current.update(|state, now| {
            let is_rival_at_home = (state.rule.standoff).is_some_and(|standoff| standoff.rival == Some(home));
            if !is_rival_at_home {
                state.rule.note_lookup(is_home_listed, now);
            }
            (state.rule.misses, is_rival_at_home)
        });

        let mut open = std::mem::take(&mut self.watched);
        let is_due = |address| (misses > 0 && misses % MISSES_TO_MOVE == 0) || !self.settled.contains_key(&address);
        let others: Vec<_> = listed
            .iter()
            .copied()
            .filter(|other| *other != home && is_due(*other))
            .collect();
        let ask_other = |other: &SocketAddr| propose(&self.current, &master, *other, &listed, open.remove(other));
        let answers = join_all(others.iter().map(ask_other)).await;

        // The master's own history may have changed since its last handshake, so a rejection is not final yet.
        let needs_new_connection = is_rival_at_home || ROUNDS_AFTER_HINT.contains(&self.rounds_since_hint);
        let has_rejected = answers
            .iter()
            .flat_map(|(answer, _)| answer)
            .any(|answer| !answer.is_admitted);
        let watch = (open.remove(&home)).filter(|watch| !needs_new_connection || watch.is_asking());
        let is_due = has_rejected || needs_new_connection || watch.as_ref().is_some_and(Watch::is_asking);
        if is_due && !master.retired.initialized() {
            let (_, watch) = propose(&self.current, &master, home, &listed, watch).await;
            let watch = watch.filter(|watch| has_rejected || watch.is_asking());
            self.watched.extend(watch.map(|watch| (home, watch)));
        }

        for (address, (answer, watch)) in others.into_iter().zip(answers) {
            self.watched.extend(watch.map(|watch| (address, watch)));
            match answer {
                Ok(mut answer) => {
                    answer.is_admitted = answer.is_admitted || self.current.admit(&master, &answer.contact).is_ok();
                    if !self.needs_watching(&answer) {
                        self.watched.remove(&address);
                        self.settled.insert(address, answer.is_admitted);
                    }
                }
                Err(error) if error.is_transient() => {}
                Err(_) => drop(self.settled.insert(address, false)),
            }
        }
    }

    /// A replica may be promoted, a relative demoted, and a young master may be about to become a replica.
    fn needs_watching(&self, answer: &Answer<'_>) -> bool {
        let Contact { address, role, run, .. } = &answer.contact;
        let is_related = |run| self.current.update(|state, _| state.rule.is_related(*address, run));
        *role == Role::Replica
            || (!answer.is_admitted && run.as_ref().is_ok_and(|run| is_related(run) || run.uptime < RECENT))
    }
}

/// Asks a server who it is, and has it judged. Also returns how to ask it in the next round.
async fn propose<'a>(
    current: &CurrentMaster,
    master: &Master,
    address: SocketAddr,
    listed: &'a [SocketAddr],
    watch: Option<Watch>,
) -> (Result<Answer<'a>, StepError>, Option<Watch>) {
    let mut question = match watch {
        Some(Watch::Asking(question)) => question,
        Some(Watch::Idle(connection)) => ask_in_time(master.config.clone(), address, Some(connection)).boxed(),
        None => ask_in_time(master.config.clone(), address, None).boxed(),
    };
    let (reply, watch) = match timeout(LOOKUP_INTERVAL, &mut question).await {
        Ok(Ok((connection, role, run))) => (Ok((role, run)), Some(Watch::Idle(connection))),
        Ok(Err(error)) => (Err(error), None),
        Err(_) => (
            Err(StepError::no_answer(address, LOOKUP_INTERVAL)),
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

async fn ask_in_time(
    config: RedisConfig,
    address: SocketAddr,
    open: Option<DriverConnection>,
) -> Result<(DriverConnection, Role, ReportedRun), StepError> {
    // A connection that has fallen silent is replaced soon.
    let limit = match open {
        Some(_) => LOOKUP_INTERVAL,
        None => config.options.connect_timeout.max(CONNECT_INTERVAL),
    };
    let result = timeout(limit, ask(&config, address, open)).await;
    result.unwrap_or_else(|_| Err(StepError::no_answer(address, limit)))
}

async fn ask(
    config: &RedisConfig,
    address: SocketAddr,
    open: Option<DriverConnection>,
) -> Result<(DriverConnection, Role, ReportedRun), StepError> {
    let mut connection = if let Some(connection) = open {
        connection
    } else {
        let login = config.options.current_login(&config.server()).await?;
        connect(
            &config.with_login(&login).resolved_to(address),
            config,
            None,
            Box::new(drop),
        )
        .await?
    };

    let mut commands = redis::pipe();
    commands.cmd("INFO").arg("server").cmd("INFO").arg("replication");
    let replies = commands
        .ignore_errors()
        .query_async::<[Value; 2]>(&mut connection.multiplexed)
        .await;
    let [server, replication] = replies.map_err(|error| not_connected(config, &error))?;
    let run = ReportedRun::from_replies(config, &server, &replication)?;
    Ok((connection, Role::reported(info_field(&replication, "role")), run))
}
