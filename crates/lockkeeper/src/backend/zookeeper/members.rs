//! Finds a ZooKeeper member that works, and opens or resumes a session there.
//!
//! A session connects when it opens, and again whenever its connection has failed. The members are first tested with a
//! [probe](super::probe). Only the first member to pass gets the request for the real session.

use std::io;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use tokio::time::{Instant, timeout};
use zookeeper_client::{Client, Error as DriverError, SessionInfo};

use super::connection::{self, ZooKeeperConnection};
use super::error::step_error;
use super::liveness::{REQUIRED_TICKS, WANTED_TICKS};
use super::probe;
use crate::backend::session::config::SessionConfig;
use crate::base::clock::{AtomicMoment, Clock, Moment};
use crate::base::lock;
use crate::base::timeouts::{ReplyPace, hedge_delay};
use crate::connect::url::{Login, invalid};
use crate::connect::{HostAddress, HostSearch};
use crate::engine::{Cause, SessionProof, StepError, no_reply};
use crate::error::{Error, Refusal};

/// The highest `tick` that a URL may state.
const MAX_TICK: Duration = Duration::from_hours(1);

/// The client waits for a silent member for at most the session timeout divided by this number, so for a quarter of it.
///
/// The session must be resumed at another member before its proof runs out. Take a timeout of 30 seconds. When the
/// member falls silent, the last proven heartbeat may be 10 seconds old. Waiting takes 7.5 more, which leaves 12.5
/// seconds for resuming.
const SILENCES_PER_TIMEOUT: u32 = 4;

/// The keeper's access to the ZooKeeper servers. Each session has a connection of its own.
#[derive(Debug)]
pub(crate) struct ZooKeeperEnsemble {
    pub(super) config: SessionConfig,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) round_trips: Arc<AtomicU64>,
    pub(super) open_root_warning: std::sync::Once,
    /// The address of the last connection. The next search tries it last, because it has probably just failed.
    previous: Mutex<Option<HostAddress>>,
    /// How long the last search for a member took. After a slow search, the next one gets a longer timeout, and so do
    /// the requests on the new connection. With fixed timeouts, a slow server could never be used.
    pace: ReplyPace,
    /// When a member last opened a new session, or replied to a check during a slow request.
    ///
    /// Waiting callers take this as a sign that the servers are slow and not down (`Ensemble::last_progress`).
    pub(super) progress: Arc<AtomicMoment>,
}

/// What is needed to resume a session.
#[derive(Debug)]
pub(super) struct SessionIdentity {
    info: SessionInfo,
    pub(super) proof: Arc<SessionProof>,
}

impl ZooKeeperEnsemble {
    /// Checks the settings, without connecting.
    pub(crate) fn new(config: &SessionConfig, clock: Arc<dyn Clock>) -> Result<Self, Error> {
        if config.tick.is_some_and(|tick| tick > MAX_TICK) {
            return Err(invalid("tick must be the servers' tickTime, such as 2s"));
        }

        Ok(Self {
            config: config.clone(),
            clock,
            round_trips: Arc::default(),
            open_root_warning: std::sync::Once::new(),
            previous: Mutex::default(),
            pace: ReplyPace::new(),
            progress: Arc::default(),
        })
    }

    pub(super) async fn open_session(
        &self,
        timeout: Duration,
    ) -> Result<(ZooKeeperConnection, SessionIdentity), StepError> {
        self.connect(timeout, None).await
    }

    pub(super) async fn resume_session(&self, session: &SessionIdentity) -> Result<ZooKeeperConnection, StepError> {
        let (connection, _) = self.connect(session.proof.timeout, Some(session)).await?;
        Ok(connection)
    }

    /// Connects to a member, and resumes the given session or opens a new one.
    ///
    /// When this returns, the member has applied every earlier write of the session.
    async fn connect(
        &self,
        session_timeout: Duration,
        resumed: Option<&SessionIdentity>,
    ) -> Result<(ZooKeeperConnection, SessionIdentity), StepError> {
        let options = &self.config.options;
        let old_timeout = resumed.map(|session| session.proof.timeout);

        // A session that is being resumed may expire while the client waits for a silent member. A new session has
        // nothing to lose.
        let capped = |wait: Duration| old_timeout.map_or(wait, |old| wait.min(old / SILENCES_PER_TIMEOUT));

        // If a member was reached before, the servers may only have become slow, so the search gets more time.
        // `silence_timeout` is like `timeout`, but starts at twice the configured value.
        let search_timeout = if lock(&self.previous).is_some() {
            self.pace.silence_timeout(options.connect_timeout, session_timeout)
        } else {
            self.pace.timeout(options.connect_timeout, session_timeout)
        };
        let search_timeout = capped(search_timeout);

        let digest = self.digest().await?;
        let started = Instant::now();
        let found = self.find_member(search_timeout).await;
        self.pace.note(started.elapsed());
        let (member, tick) = found?;
        *lock(&self.previous) = Some(member.clone());

        // A resumed session keeps its timeout. A new one asks for at least `WANTED_TICKS`, even if its lease is
        // shorter, so that the tick between two heartbeats is a small part of the timeout.
        let wanted = old_timeout.unwrap_or(session_timeout.max(tick * WANTED_TICKS));
        let mut connector = Client::connector();
        if let Some(digest) = digest {
            connector = connector.with_auth("digest", digest.as_bytes());
        }
        if let Some(session) = resumed {
            connector = connector.with_session(session.info.clone());
        }

        let address = &member.to_string();
        let sent = Moment::of(&*self.clock);
        let starting = async {
            match &options.tls {
                Some(tls) => connection::start_encrypted(connector, wanted, member.open(Some(tls)).await?).await,
                None => Ok(connection::start(connector, wanted, member.socket).await),
            }
        };

        // Opening the real session takes two round trips where the probe needed one. So allow three times as long as
        // the search has taken, if that is more than the search's timeout.
        let search_timeout = capped(search_timeout.max(started.elapsed() * 3));
        let connected = timeout(search_timeout, starting).await;
        let connected = connected.map_err(|_| StepError::none(Cause::no_reply("session", address, search_timeout)))?;

        let connected = connected
            .map_err(|error| self.stream_error(address, &error))?
            .and_then(|(client, driver)| match resumed {
                // The member has accepted the request to resume, but the session is treated as expired in two cases:
                //
                // - It has another id. ClickHouse Keeper, a server that is compatible with ZooKeeper, silently replaces
                //   an expired session with a new one.
                // - Its timeout is shorter than before, because this member has other settings. The session could then
                //   expire while its proof still counts on the old timeout.
                Some(old) if client.session_id() != old.info.id() || client.session_timeout() < wanted => {
                    Err(DriverError::SessionExpired)
                }
                _ => Ok((client, driver)),
            });
        if let (Err(DriverError::SessionExpired), Some(session)) = (&connected, resumed) {
            session.proof.mark_gone();
        }
        let (client, driver) = connected.map_err(|error| step_error(&error, address))?;

        let granted = client.session_timeout();
        check_timeout(granted, tick)?;
        if resumed.is_none() {
            self.progress.raise(Moment::of(&*self.clock));
        }

        let proof = resumed.map_or_else(
            || Arc::new(SessionProof::new(granted, sent)),
            |old| Arc::clone(&old.proof),
        );
        let info = client.session().clone();
        let settings = connection::MemberTerms {
            address: address.clone(),
            tick,
            silence_timeout: self
                .pace
                .silence_timeout(options.response_timeout, granted)
                .min(granted / SILENCES_PER_TIMEOUT),
            proof: Arc::clone(&proof),
            progress: Arc::clone(&self.progress),
            clock: Arc::clone(&self.clock),
        };

        let connection = ZooKeeperConnection::establish(client, driver, settings, sent).await?;
        tracing::debug!(address, ?tick, timeout = ?granted, "connected to ZooKeeper");
        Ok((connection, SessionIdentity { info, proof }))
    }

    /// The login as `user:password`, for ZooKeeper's authentication scheme `digest`. `None` if there are no
    /// credentials.
    async fn digest(&self) -> Result<Option<String>, StepError> {
        let Login { user, password } = self.config.options.current_login(&self.config.servers()).await?;
        if user.is_none() && password.is_none() {
            return Ok(None);
        }

        let why = "a password needs a user; write user@ before the hosts";
        let user = user.ok_or_else(|| StepError::refused(Refusal::Permission, why.to_owned()))?;
        Ok(Some(format!("{user}:{}", password.unwrap_or_default())))
    }

    /// Probes all addresses of all members, and returns the first that answers, with its tick.
    async fn find_member(&self, search_timeout: Duration) -> Result<(HostAddress, Duration), StepError> {
        let previous = lock(&self.previous).clone();
        let search = HostSearch {
            previous: previous.as_ref(),
            stagger: hedge_delay(search_timeout),
            // The timeout of the whole search is longer than that of one probe. The probes of silent members thus fail
            // first, and their errors name those members.
            timeout: Some(search_timeout.saturating_mul(2)),
            ..HostSearch::of(&self.config.members)
        };
        search.run(|member| self.probe(member, search_timeout).boxed()).await
    }

    /// Probes one member, and returns it with the tick.
    ///
    /// ZooKeeper does not report its tick, but by default its shortest session timeout is two ticks. So the tick is
    /// taken to be half of the timeout that the probe was granted, unless the URL states it.
    async fn probe(&self, member: HostAddress, search_timeout: Duration) -> Result<(HostAddress, Duration), StepError> {
        let ask = async {
            let mut was_closed = false;
            loop {
                let mut stream = member.open(self.config.options.tls.as_ref()).await?;
                match probe::shortest_timeout(&mut stream).await {
                    Ok(Some(shortest)) => return Ok(shortest),
                    // The member was so slow that the probe's session expired before it was confirmed. Probe again.
                    Ok(None) => {}
                    // An overloaded member may instead close the connection when the probe's session expires. A member
                    // that is unusable may close it too, so retry only once.
                    Err(error) if error.kind() == io::ErrorKind::UnexpectedEof && !was_closed => was_closed = true,
                    Err(error) => return Err(error),
                }
            }
        };

        let shortest = timeout(search_timeout, ask).await;
        let shortest = shortest
            .unwrap_or_else(|_| Err(io::Error::other(no_reply("session", search_timeout))))
            .map_err(|error| self.stream_error(&member.to_string(), &error))?;
        Ok((member, self.config.tick.unwrap_or(shortest / 2)))
    }

    /// Converts a failure of the socket or of TLS while connecting.
    fn stream_error(&self, address: &str, error: &io::Error) -> StepError {
        let tls = self.config.options.tls.as_ref();
        let cause = tls.and_then(|tls| tls.cause(address, error));
        StepError::none(cause.unwrap_or_else(|| Cause::Unreachable(format!("{address}: {}", probe::describe(error)))))
    }
}

/// Fails if the session timeout that the server has granted is shorter than `REQUIRED_TICKS`.
fn check_timeout(granted: Duration, tick: Duration) -> Result<(), StepError> {
    if granted >= tick * REQUIRED_TICKS {
        return Ok(());
    }
    let why = format!(
        "a session of {granted:?} is too short for a tick of {tick:?}: set tick= in the URL to the servers' tickTime, \
         or raise their maxSessionTimeout to {WANTED_TICKS} ticks"
    );
    Err(StepError::refused(Refusal::Other, why))
}
