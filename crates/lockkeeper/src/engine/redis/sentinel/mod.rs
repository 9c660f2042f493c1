//! Where the master is, as its sentinels tell.
//!
//! A new connection is made to the address that a majority of the *configured* sentinels name, and only used if the server
//! there says that it is a master. [`watch`] hears of failovers at once. When the master has moved, its old place is over:
//! connections to it are not used any more, and answers that are still on their way are not waited for.

mod address;
mod survey;
mod watch;

use std::collections::HashMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Value};
use tokio::sync::{Notify, watch as channel};
use tokio::time::timeout;

pub(super) use self::address::SentinelConfig;
pub(super) use self::survey::SentinelSurvey;
pub(super) use self::watch::start;
use super::config::RedisConfig;
use super::endpoint::Endpoint;
use super::refusal::{not_connected, server_refused};
use super::reply::text;
use crate::engine::{Cause, StepError};
use crate::error::{Refusal, UrlError};

/// Host and port.
type Address = (String, u16);

/// The sentinels of one master, and what is known by them.
pub(super) struct Sentinels {
    config: RedisConfig,
    sentinels: SentinelConfig,
    /// One for each sentinel.
    reached: Vec<RedisConfig>,
    known: Mutex<Known>,
    /// How many times the sentinels have been asked.
    rounds: AtomicU64,
    /// A sentinel told of a switch, or may have done so unheard.
    suspicion: Notify,
    failovers: channel::Sender<u64>,
}

#[derive(Default)]
struct Known {
    master: Option<(Address, Arc<Endpoint>)>,
    /// Rounds up to this one began before the master was found where it is: they must not lead back.
    outdated: u64,
    /// The address of which a sentinel told that the master moves there.
    announced: Option<Address>,
}

impl Sentinels {
    pub(super) fn new(config: &RedisConfig, sentinels: &SentinelConfig) -> Result<Self, UrlError> {
        let reached = |(host, port): &Address| {
            // Whoever may tell us where to go could lead us to a server of their own.
            let sentinel = config.at(host, *port);
            sentinel.check_credentials()?;
            let sentinel = sentinel.speaking_as(sentinels.login.clone());
            sentinel.client()?;
            Ok::<_, UrlError>(sentinel)
        };
        Ok(Self {
            reached: sentinels.hosts.iter().map(reached).collect::<Result<_, _>>()?,
            config: config.clone(),
            sentinels: sentinels.clone(),
            known: Mutex::default(),
            rounds: AtomicU64::new(0),
            suspicion: Notify::new(),
            failovers: channel::Sender::new(0),
        })
    }

    /// Counts how often the master has moved.
    pub(super) fn failovers(&self) -> channel::Receiver<u64> {
        self.failovers.subscribe()
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Asks where the master is now.
    pub(super) async fn endpoint(&self) -> Result<Arc<Endpoint>, StepError> {
        let round = self.rounds.fetch_add(1, Ordering::AcqRel) + 1;
        let address = self.ask().await?;
        self.adopt(address, round)
    }

    /// The address that a majority names. Whoever is slow or frozen is not waited for once there is one.
    async fn ask(&self) -> Result<Address, StepError> {
        let majority = self.sentinels.majority();
        let mut asking: FuturesUnordered<_> = self.reached.iter().map(|one| self.ask_one(one)).collect();
        let mut votes: HashMap<Address, usize> = HashMap::new();
        let mut failures = Vec::new();
        let mut unaware = 0;
        while let Some(answer) = asking.next().await {
            match answer {
                Ok(None) => unaware += 1,
                Ok(Some(address)) => {
                    let count = votes.entry(address.clone()).or_default();
                    *count += 1;
                    if *count >= majority {
                        return Ok(address);
                    }
                }
                Err(error) => failures.push(error),
            }
            let best = votes.values().max().copied().unwrap_or(0);
            if best + asking.len() < majority {
                break;
            }
        }
        Err(self.no_majority(&votes, unaware, failures))
    }

    fn no_majority(&self, votes: &HashMap<Address, usize>, unaware: usize, failures: Vec<StepError>) -> StepError {
        let all = self.reached.len();
        let silent = failures.len();
        let reason = failures.iter().find_map(|error| match &error.cause {
            Cause::Unreachable(reason) => Some(reason.clone()),
            _ => None,
        });
        // Wrong credentials are the operator's matter, and do not pass.
        let refused = failures
            .iter()
            .filter(|error| matches!(error.cause, Cause::Refused(..)))
            .count();
        if refused >= self.sentinels.majority()
            && let Some(error) = failures
                .into_iter()
                .find(|error| matches!(error.cause, Cause::Refused(..)))
        {
            return error;
        }
        let mut told = Vec::new();
        if unaware > 0 {
            told.push(format!("{unaware} know no master of this name"));
        }
        if silent > 0 {
            let reason = reason.map(|reason| format!(" ({reason})")).unwrap_or_default();
            told.push(format!("{silent} cannot be asked{reason}"));
        }
        let votes = votes.iter();
        told.extend(votes.map(|((host, port), count)| format!("{count} tell {host}:{port}")));
        StepError::none(Cause::Unreachable(format!(
            "{}: a majority of the sentinels must tell the same place, and of {all} {}",
            self.sentinels.described(),
            told.join(", ")
        )))
    }

    /// What one of them says; nothing if it does not know a master of that name.
    async fn ask_one(&self, sentinel: &RedisConfig) -> Result<Option<Address>, StepError> {
        let limit = self.patience();
        let asking = async {
            let mut connection = self.connect(sentinel, sentinel.connection_config()).await?;
            let mut command = redis::cmd("SENTINEL");
            command.arg("GET-MASTER-ADDR-BY-NAME").arg(&self.sentinels.master);
            let reply = connection
                .send_packed_command(&command)
                .await
                .map_err(|error| not_connected(&self.config, &error))?;
            match &reply {
                Value::ServerError(error) => Err(server_refused(&self.config, error)),
                value => Ok(address(value)),
            }
        };
        timeout(limit, asking)
            .await
            .unwrap_or_else(|_| Err(self.silent(&format!("did not answer within {limit:?}"))))
    }

    /// How long one sentinel may take.
    fn patience(&self) -> Duration {
        self.config.connect_limit.min(self.config.response_limit) / 2
    }

    fn silent(&self, told: &str) -> StepError {
        StepError::none(Cause::Unreachable(format!(
            "a sentinel of {} {told}",
            self.sentinels.described()
        )))
    }

    async fn connect(
        &self,
        sentinel: &RedisConfig,
        config: AsyncConnectionConfig,
    ) -> Result<MultiplexedConnection, StepError> {
        let client = sentinel
            .client()
            .map_err(|error| StepError::none(Cause::Unreachable(error.to_string())))?;
        client
            .get_multiplexed_async_connection_with_config(&config)
            .await
            .map_err(|error| not_connected(&self.config, &error))
    }

    /// Takes note of where the master was found in a round. If it has moved, its old place is over.
    fn adopt(&self, address: Address, round: u64) -> Result<Arc<Endpoint>, StepError> {
        let mut known = self.known();
        if let Some((present, endpoint)) = &known.master
            && (*present == address || round <= known.outdated)
        {
            return Ok(Arc::clone(endpoint));
        }
        let endpoint = Endpoint::new(self.config.at(&address.0, address.1), true)
            .map_err(|error| StepError::none(Cause::Refused(Refusal::Permission, error.to_string())))?;
        let endpoint = Arc::new(endpoint);
        known.outdated = self.rounds.load(Ordering::Acquire);
        let shown = format!("{}:{}", address.0, address.1);
        let before = known.master.replace((address, Arc::clone(&endpoint)));
        drop(known);
        if let Some((_, before)) = before {
            before.end();
            tracing::info!(master = %self.sentinels.master, address = %shown, "the master has moved");
            self.failovers.send_modify(|count| *count += 1);
        }
        Ok(endpoint)
    }

    /// A sentinel tells of a switch to `address`.
    fn announce(&self, address: Address) {
        self.known().announced = Some(address);
        self.suspicion.notify_one();
    }

    /// Whether a sentinel told of a switch that is not known by a majority yet.
    fn is_announced(&self) -> bool {
        let mut known = self.known();
        if let (Some(announced), Some((present, _))) = (&known.announced, &known.master)
            && announced == present
        {
            known.announced = None;
        }
        known.announced.is_some()
    }
}

fn address(reply: &Value) -> Option<Address> {
    let [host, port] = reply.as_sequence()? else {
        return None;
    };
    Some((text(host)?.to_owned(), text(port)?.parse().ok()?))
}

impl fmt::Debug for Sentinels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sentinels")
            .field("of", &self.sentinels.described())
            .finish_non_exhaustive()
    }
}
