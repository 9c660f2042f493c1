//! Finds a member that works, and opens or resumes a session there.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::net::TcpStream;
use tokio::time::timeout;
use zookeeper_client::{Client, Connector, Error as DriverError, SessionInfo};

use super::connection::{self, ZooKeeperConnection};
use super::error::step_error;
use super::liveness::{REQUIRED_TICKS, WANTED_TICKS};
use super::probe;
#[cfg(feature = "tls")]
use super::tls::{self, ZooKeeperTls};
use crate::base::clock::{Clock, Moment};
use crate::engine::consensus::config::ConsensusConfig;
use crate::engine::url::invalid;
use crate::engine::{Cause, NO_REPLY_AFTER, SessionProof, StepError, no_reply};
use crate::error::{Refusal, UrlError};

const MAX_TICK: Duration = Duration::from_secs(60 * 60);

/// A member is left after this part of the session timeout. A third may have passed before, which leaves over a third.
const SILENCES_PER_TIMEOUT: u32 = 4;

#[derive(Debug)]
pub(super) struct ZooKeeperMembers {
    pub(super) config: ConsensusConfig,
    pub(super) clock: Arc<dyn Clock>,
    addresses: Vec<String>,
    /// The member to try first: the one after that of the last connection.
    next: AtomicUsize,
}

/// A member that has just answered a probe.
struct ProbedMember {
    index: usize,
    tick: Duration,
    connector: Connector,
}

/// What is needed to resume a session.
#[derive(Debug)]
pub(super) struct SessionIdentity {
    info: SessionInfo,
    pub(super) proof: Arc<SessionProof>,
}

impl ZooKeeperMembers {
    pub(super) fn new(config: &ConsensusConfig, clock: Arc<dyn Clock>) -> Result<Self, UrlError> {
        if config.tick.is_some_and(|tick| tick.is_zero() || tick > MAX_TICK) {
            return Err(invalid("tick must be the servers' tickTime, such as 2s"));
        }
        #[cfg(feature = "tls")]
        config.tls.as_ref().map(ZooKeeperTls::load).transpose()?;
        Ok(Self {
            config: config.clone(),
            clock,
            addresses: config.addresses(),
            next: AtomicUsize::new(0),
        })
    }

    pub(super) fn now(&self) -> Moment {
        Moment::of(&*self.clock)
    }

    /// Resumes a session, or opens one. After that, the member has applied every earlier write of the session.
    pub(super) async fn connect(
        &self,
        resumed: Option<&SessionIdentity>,
    ) -> Result<(ZooKeeperConnection, SessionIdentity), StepError> {
        let old_timeout = resumed.map(|session| session.proof.timeout);
        let limit = self
            .config
            .connect_limit
            .min(old_timeout.unwrap_or(Duration::MAX) / SILENCES_PER_TIMEOUT);
        let digest = self.digest().await?;
        let ProbedMember {
            index,
            tick,
            mut connector,
        } = self.find_member(limit).await?;
        self.next.store(index + 1, Ordering::Relaxed);

        let wanted = old_timeout.unwrap_or(self.config.session_timeout.max(tick * WANTED_TICKS));
        connector = connector.with_session_timeout(wanted).with_fail_eagerly();
        if let Some(digest) = digest {
            connector = connector.with_auth("digest", digest.as_bytes());
        }
        if let Some(session) = resumed {
            connector = connector.with_session(session.info.clone());
        }
        let (address, sent) = (&self.addresses[index], self.now());
        let scheme = if self.config.tls.is_some() { "tcp+tls" } else { "tcp" };
        let connected = timeout(limit, connection::start(connector, &format!("{scheme}://{address}"))).await;
        let connected = connected.map_err(|_| StepError::none(Cause::NoReply("session", limit)))?;
        let (client, driver) = connected
            .and_then(|started| match resumed {
                // ClickHouse Keeper silently replaces an expired session, and another member may have other limits.
                Some(old) if started.0.session_id() != old.info.id() || started.0.session_timeout() < wanted => {
                    Err(DriverError::SessionExpired)
                }
                _ => Ok(started),
            })
            .map_err(|error| {
                if let (DriverError::SessionExpired, Some(session)) = (&error, resumed) {
                    session.proof.mark_gone();
                }
                step_error(&error, address)
            })?;

        let granted = client.session_timeout();
        check_timeout(granted, tick)?;
        let proof = resumed.map_or_else(
            || Arc::new(SessionProof::new(granted, sent)),
            |old| Arc::clone(&old.proof),
        );
        let info = client.session().clone();
        let settings = connection::MemberTerms {
            address: address.clone(),
            tick,
            silence_limit: self.config.response_limit.min(granted / SILENCES_PER_TIMEOUT),
            proof: Arc::clone(&proof),
            clock: Arc::clone(&self.clock),
        };
        let connection = ZooKeeperConnection::establish(client, driver, settings, sent).await?;
        tracing::debug!(address, ?tick, timeout = ?granted, "connected to ZooKeeper");
        Ok((connection, SessionIdentity { info, proof }))
    }

    /// The login for the `digest` scheme.
    async fn digest(&self) -> Result<Option<String>, StepError> {
        let login = match (&self.config.credentials, &self.config.login) {
            (Some(source), _) => source.fetch(self.config.connect_limit).await?,
            (None, Some(login)) => login.clone(),
            (None, None) => return Ok(None),
        };
        let user = login.user.or_else(|| self.config.login.as_ref()?.user.clone());
        let why = "a password needs a user; write user@ before the hosts";
        let user = user.ok_or_else(|| StepError::none(Cause::Refused(Refusal::Permission, why.to_owned())))?;
        Ok(Some(format!("{user}:{}", login.password)))
    }

    /// Probes the members in turn, and returns the first that answers. A silent one delays the next only briefly.
    async fn find_member(&self, limit: Duration) -> Result<ProbedMember, StepError> {
        let (first, count) = (self.next.load(Ordering::Relaxed), self.addresses.len());
        let mut untried = (first..first + count).map(|index| index % count);
        let (mut probes, mut reasons, mut lasting) = (FuturesUnordered::new(), Vec::new(), None);
        loop {
            probes.extend(untried.next().map(|index| self.probe(index, limit)));
            match timeout(NO_REPLY_AFTER.min(limit / 2), probes.next()).await {
                Ok(Some(Ok(member))) => return Ok(member),
                Ok(Some(Err(error))) => match error.cause {
                    Cause::Unreachable(reason) => reasons.push(reason),
                    _ => lasting = Some(error),
                },
                Ok(None) => return Err(lasting.unwrap_or_else(|| StepError::not_sent(reasons.join("; ")))),
                Err(_) => {}
            }
        }
    }

    async fn probe(&self, index: usize, limit: Duration) -> Result<ProbedMember, StepError> {
        let ((host, port), address) = (&self.config.members[index], &self.addresses[index]);
        let ask = async {
            let mut stream = TcpStream::connect((&**host, *port)).await?;
            stream.set_nodelay(true)?;
            #[cfg(feature = "tls")]
            if let Some(files) = &self.config.tls {
                let tls = ZooKeeperTls::load(files).map_err(std::io::Error::other)?;
                let shortest = probe::shortest_timeout(&mut tls.handshake(host, stream).await?).await?;
                return Ok((shortest, Client::connector().with_tls(tls.options)));
            }
            Ok((probe::shortest_timeout(&mut stream).await?, Client::connector()))
        };
        let reason = match timeout(limit, ask).await {
            Ok(Ok((shortest, connector))) => {
                let tick = self.config.tick.unwrap_or(shortest / 2);
                return Ok(ProbedMember { index, tick, connector });
            }
            Ok(Err(error)) => {
                #[cfg(feature = "tls")]
                if let Some(error) = tls::step_error(&error, address) {
                    return Err(error);
                }
                probe::describe(&error)
            }
            Err(_) => no_reply("session", limit),
        };
        Err(StepError::not_sent(format!("{address}: {reason}")))
    }
}

fn check_timeout(granted: Duration, tick: Duration) -> Result<(), StepError> {
    if granted >= tick * REQUIRED_TICKS {
        return Ok(());
    }
    let why = format!(
        "a session of {granted:?} is too short for a tick of {tick:?}: set tick= in the URL to the servers' tickTime, \
         or raise their maxSessionTimeout to {WANTED_TICKS} ticks"
    );
    Err(StepError::none(Cause::Refused(Refusal::Other, why)))
}
