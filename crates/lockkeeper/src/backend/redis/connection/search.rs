//! Opens a [`Connection`] to the current master, among all addresses to which its URL leads.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use redis::{PushInfo, PushKind};
use tokio::time::{Instant, sleep, timeout_at};

use super::handshake::Handshake;
use super::{Connection, ReplyFuture, Server};
use crate::backend::redis::config::RedisConfig;
use crate::backend::redis::master::{Contact, MASTER_CHANGED, Master};
use crate::backend::redis::raw::PushHandler;
use crate::backend::redis::reply::Role;
use crate::base::dns::lookup_note;
use crate::base::lease::DEFAULT_LEASE;
use crate::base::timeouts::NO_REPLY_AFTER;
use crate::connect::{ConnectPace, HostSearch, Race, addresses_of, timeout_unless_resolving};
use crate::engine::{StepError, no_reply};

impl Connection {
    /// Opens a connection for steps, which the current runtime will drive.
    ///
    /// The connect timeout applies separately to fetching the credentials, to connecting to the sentinels, and to the
    /// rest. `pace` learns how long the TLS handshake took, and its overload extends that timeout.
    pub(crate) fn open<'a>(server: &'a Arc<Server>, pace: &'a ConnectPace) -> ReplyFuture<'a, Self> {
        let current = Arc::clone(&server.master);
        let on_push = move |push: PushInfo| {
            if push.kind == PushKind::Disconnection {
                current.note_broken_connection();
            }
        };
        Self::open_with_pushes(server, pace, Box::new(on_push))
    }

    /// Like [`open`](Self::open), but passes the open connection's push messages and its end to `on_push`.
    pub(crate) fn open_with_pushes<'a>(
        server: &'a Arc<Server>,
        pace: &'a ConnectPace,
        on_push: PushHandler,
    ) -> ReplyFuture<'a, Self> {
        // The timeout grows after a slow attempt, up to a part of a lease. A connection serves locks with any lease.
        let timeout = (server.connect_time).connect_timeout(server.config.options.connect_timeout, DEFAULT_LEASE);
        Box::pin(async move {
            let login = server.config.options.current_login(&server.config.server()).await?;
            if let Some(sentinels) = &server.sentinels {
                sentinels.majority().await?;
            }
            let master = server.master.get();
            let search = Search {
                config: server.config.with_login(&login).announcing(&master.config),
                target: master.config.with_login(&login),
                on_push: on_push.into(),
                server,
                master,
                pace,
            };

            let started = Instant::now();
            let mut opening = pin!(async {
                tokio::select! {
                    biased;
                    () = search.master.moved() => Err(StepError::not_sent(MASTER_CHANGED)),
                    result = search.run() => result,
                }
            });
            let mut opened = timeout_unless_resolving(timeout, || server.description(), &mut opening).await;
            if opened.is_err()
                && let Some(overload_end) = pace.overloaded_until()
            {
                // A new attempt would join the end of the queue, and waste the work that the server has done.
                opened = timeout_at(overload_end, opening).await.map_err(|_| started.elapsed());
            }
            server.connect_time.note(started.elapsed());

            let opened = opened.unwrap_or_else(|waited| Err(timed_out(server, waited)));
            server.has_failed_to_connect.store(opened.is_err(), Ordering::Relaxed);
            opened
        })
    }
}

/// One attempt to connect.
struct Search<'a> {
    server: &'a Arc<Server>,
    master: Arc<Master>,
    /// The deployment and the master, each with the credentials for this connection.
    config: RedisConfig,
    target: RedisConfig,
    pace: &'a ConnectPace,
    on_push: Arc<dyn Fn(PushInfo) + Send + Sync>,
}

impl Search<'_> {
    async fn run(&self) -> Result<Connection, StepError> {
        let name = self.server.config.followed_host_name();
        let Some((host, port)) = name.filter(|_| self.target.resolved.is_none()) else {
            return self.attempt(self.target.literal_address(), &[], false).await;
        };

        // The master's address comes first if the name lists it. Otherwise it may be another server's by now.
        let listed = addresses_of(host, port).await?;
        let home = self.server.master.address();
        let mut addresses = listed.clone();
        addresses.sort_by_key(|address| Some(*address) != home);
        addresses.extend(home.filter(|home| !listed.contains(home)));

        let attempt = |number| {
            self.attempt(Some(addresses[number]), &listed, addresses.len() > 1)
                .boxed()
        };
        let found = Race::staggered(HostSearch::STAGGER).run(addresses.len(), attempt).await;
        found.map_err(|cause| cause.map_or_else(|| timed_out(self.server, Duration::ZERO), StepError::none))
    }

    /// Connects to one address. A server that is not the master gives any `others` some time to reply.
    async fn attempt(
        &self,
        address: Option<SocketAddr>,
        listed: &[SocketAddr],
        has_others: bool,
    ) -> Result<Connection, StepError> {
        // A failed attempt must not look like a broken connection, which would have all holds checked.
        let is_open = Arc::new(AtomicBool::new(false));
        let (may_push, on_push) = (Arc::clone(&is_open), Arc::clone(&self.on_push));
        let on_push = Box::new(move |push| {
            if may_push.load(Ordering::Acquire) {
                on_push(push);
            }
        });

        let target = address.map_or_else(|| self.target.clone(), |address| self.target.resolved_to(address));
        let handshake = Handshake::run(self.server, &self.config, &self.master, &target, self.pace, on_push).await;
        let current = &self.server.master;
        let handshake = handshake.inspect_err(|error| current.note_failure(address, error))?;
        let contact = Contact {
            address,
            listed,
            role: handshake.role(),
            run: handshake.run.clone(),
        };

        let mut admitted = current.admit(&self.master, &contact);
        if has_others && (admitted.is_err() || contact.role == Role::Replica) {
            sleep(NO_REPLY_AFTER).await;
            if admitted.is_err() && address != current.address() {
                current.note_silence();
                admitted = current.admit(&self.master, &contact);
            }
        }

        let connection = handshake.admitted(admitted?);
        is_open.store(true, Ordering::Release);
        Ok(connection)
    }
}

/// The error for an attempt to connect that has timed out.
fn timed_out(server: &Server, waited: Duration) -> StepError {
    let description = server.description();
    let mut hint = lookup_note(&description);

    // A server without TLS may take the TLS handshake for an incomplete command, and never reply.
    if hint.is_empty()
        && let Some(tls) = &server.config.options.tls
    {
        hint = tls.unanswered_note();
    }
    StepError::not_sent(format!("{description}: {}{hint}", no_reply("connection", waited)))
}
