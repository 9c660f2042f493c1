//! The doctor for PostgreSQL, which finds out what a failover does to locks, and what slows or blocks a keeper.
//!
//! [`facts`] queries each host in the URL. This file checks the replication and TLS.
//! `schema.rs` checks Lockkeeper's schema, and `server.rs` the server's settings.
//!
//! The doctor must not create or migrate the schema, which opening a session would do. Its trials need a session too.
//! So it opens a session and allows the trials only if the schema is already usable, and is not a logical subscriber's.

mod facts;
mod schema;
mod server;

use std::sync::Arc;

use futures_util::future::join_all;
use tokio_postgres::config::SslMode;

use self::facts::{InstalledVersions, PostgresFacts, survey, token_lead};
use super::{SessionFacts, SettingsReport};
use crate::backend::postgres::{PostgresConfig, PostgresServers};
use crate::backend::session::store::SessionFuture;
use crate::base::clock::SystemClock;
use crate::doctor::report::Severity::{Note, Serious, Warning};
use crate::doctor::report::{Diagnosis, Findings, Guarantee, counted, follow, report_tokens_ahead};
use crate::engine::StepError;

const ONE_SERVER: Guarantee = Guarantee {
    id: "P11",
    deployment: "one PostgreSQL server",
    promise: "a lock is exclusive until the guard's deadline, and tokens increase, even across a crash",
    breaks: "the loss of synced writes, unlogged lock tables, a restore from a backup, or a failover to an \
        asynchronous standby",
};

const ASYNCHRONOUS: Guarantee = Guarantee {
    id: "P12",
    deployment: "PostgreSQL with an asynchronous standby",
    promise: "a lock is exclusive until the guard's deadline, as long as there is no failover",
    breaks: "a failover, which can give two holders",
};

const CONFIRMED_BY_OTHERS: Guarantee = Guarantee {
    deployment: "PostgreSQL whose commits need not reach a standby",
    ..ASYNCHRONOUS
};

const SYNCHRONOUS: Guarantee = Guarantee {
    id: "P13",
    deployment: "PostgreSQL with a synchronous standby",
    promise: "a lock is exclusive until the guard's deadline, and tokens increase, even across a failover",
    breaks: "the promotion of a standby that has not confirmed every commit, as when a * in synchronous_standby_names \
        lets an archiver confirm; an old primary that runs again before it is a standby; or clocks that differ",
};

/// Returns the diagnosis of the primary, followed by those of the other hosts in the URL.
///
/// `session` opens a session only when it is awaited.
pub(super) async fn diagnose(
    servers: &PostgresServers,
    session: SessionFuture<'_, SessionFacts>,
) -> Result<SettingsReport, StepError> {
    let config = servers.config();
    let surveys = join_all(config.session.members.iter().map(|host| survey(servers, host))).await;
    let mut hosts: Vec<_> = config.session.addresses().into_iter().zip(surveys).collect();
    let mut out = Findings::default();

    // A session may open on any host that accepts writes, so one subscriber in the URL rules it out.
    let mut has_subscriber = false;
    for (server, facts) in &hosts {
        if let Ok(PostgresFacts {
            subscription: Some(subscription),
            ..
        }) = facts
        {
            schema::report_subscriber(server, subscription, &mut out);
            has_subscriber = true;
        }
    }

    let is_primary = |(_, facts): &(_, Result<PostgresFacts, _>)| facts.as_ref().is_ok_and(|facts| !facts.is_standby);
    let primaries = hosts.iter().filter(|host| is_primary(host)).count();

    // The checks below are about the first primary. If no host is one, they use the first host.
    let primary = hosts.iter().position(is_primary).unwrap_or(0);
    let (server, facts) = hosts.remove(primary);
    let facts = facts?;
    let mut version = format!("PostgreSQL {}, primary", facts.version);
    if let Some(InstalledVersions { current, oldest_client }) = facts.installed {
        version += &format!(", schema version {current} (oldest client: {oldest_client})");
    }

    // An obstacle is an error that prevents a session, such as a missing privilege or a schema that is not installed.
    let obstacle = servers.obstacle().await;
    let allows_trials = obstacle.is_none() && !has_subscriber;
    match obstacle {
        // No primary was found, so there is nothing to diagnose.
        Some(error) if facts.is_standby => return Err(error),
        Some(error) => schema::report_skipped_trials(&facts, error, &mut out),
        None if has_subscriber => {}
        // If the session cannot be opened, the other findings or the trials will say why.
        None => {
            if let Ok(session) = session.await {
                version += &format!(", session timeout {:?}", session.granted_timeout);
                out = session.findings;
            }
            if let Some(lead) = token_lead(servers, &config.session.members[primary], &facts.schema).await {
                report_tokens_ahead(&format!("{}.counter", facts.schema), lead, &mut out);
            }
        }
    }

    // The primary may not know of a standby that is down. So each host in the URL that is not a primary counts as a
    // standby. The `+ 1` is the host that was removed from `hosts` above.
    let standbys = facts.standbys.max(hosts.len() + 1 - primaries.max(1));
    let guarantee = check_failover(&facts, standbys, primaries, &mut out);
    let guarantee = (!has_subscriber).then_some(guarantee);
    schema::check(config, &facts, &mut out);
    server::check(&facts, &mut out);
    check_security(config, &mut out).await;
    if servers.drops_notifications().await {
        server::report_pooler(&facts, &mut out);
    }

    let others = hosts.into_iter().map(|(server, facts)| match facts {
        Ok(facts) => {
            let role = if facts.is_standby { "standby" } else { "primary" };
            let version = format!("PostgreSQL {}, {role}", facts.version);
            Diagnosis::new(server, version, guarantee, Findings::default())
        }
        Err(error) => Diagnosis::failed(
            server,
            &error.into_nameless_error("connecting").to_string(),
            report_unavailable,
        ),
    });
    let whole = Diagnosis::new(server, version, guarantee, out);
    Ok(SettingsReport {
        diagnoses: [whole].into_iter().chain(others).collect(),
        allows_trials,
    })
}

/// Checks whether a failover can give two holders, and returns the guarantee that applies.
fn check_failover(facts: &PostgresFacts, standbys: usize, primaries: usize, out: &mut Findings) -> Guarantee {
    if primaries > 1 {
        out.add(Warning, "several-primaries", "several hosts in the URL accept writes")
            .why("Unless they lead to one server, clients that connect to different ones do not exclude each other.")
            .remedy("Name only one primary and its standbys. Keep an old primary down until it is a standby.");
    }

    let found = format!("the server has {}", counted(standbys as u64, "standby"));
    match (facts.is_synchronous, standbys) {
        (false, 0) => return ONE_SERVER,
        (false, _) => {
            out.add(Warning, "asynchronous-standby", &format!("{found}, and waits for none"))
                .why("A failover can lose a lock, which is then granted twice.")
                .remedy(follow(
                    "Requiring a standby",
                    "Keep an old primary down until it is a standby. Also call lockkeeper.fence in the transactions \
                     under a lock, or let commits wait for a standby.",
                ));
            return ASYNCHRONOUS;
        }
        (true, _) if !facts.is_confirmed => out
            .add(
                Serious,
                "no-standby",
                "the server waits for a synchronous standby, and has none",
            )
            .why("No lock can be acquired or renewed.")
            .remedy(
                "Start the standby, or correct its name in synchronous_standby_names. If it was promoted, keep this \
                 server down until it is a standby.",
            ),
        // The only standby is synchronous, so a failover loses no lock.
        (true, ..=1) => {}
        (true, _) => out
            .add(Note, "several-standbys", &found)
            .why(
                "A failover gives two holders if it promotes one that has not confirmed every commit, or if the old \
                 primary restarts and finds another.",
            )
            .remedy("Promote only a synchronous standby, and keep the old primary down until it is a standby."),
    }

    if facts.confirming_non_standbys.is_empty() {
        return SYNCHRONOUS;
    }
    let receivers = facts.confirming_non_standbys.join(", ");
    let found = format!("these receivers can confirm commits, but are no standbys: {receivers}");
    out.add(Warning, "confirmed-by-non-standby", &found)
        .why("A lock can be granted although no standby has it, and a failover then gives two holders.")
        .remedy(follow("Requiring a standby", "Let only standbys confirm commits."));
    CONFIRMED_BY_OTHERS
}

async fn check_security(config: &PostgresConfig, out: &mut Findings) {
    if config.session.is_local() {
        return;
    }

    if admits_strangers(config).await {
        out.add(
            Warning,
            "no-password",
            "the server accepts this role without a password",
        )
        .why("Any client that reaches the server can acquire and release every lock.")
        .remedy(follow(
            "Closing other stores to strangers",
            "The server should demand a password.",
        ));
    }

    let is_safe = config.driver.get_ssl_mode() == SslMode::Require && config.checks_certificate();
    if !is_safe {
        out.add(
            Warning,
            "unverified-server",
            "the client does not insist on a verified certificate",
        )
        .why("With sslmode=require or weaker, an attacker on the network can pose as the server.")
        .remedy("Use sslmode=verify-full, with sslrootcert=FILE for a private authority.");
    }
}

/// Whether any host lets the URL's role log in without a password or a client certificate.
async fn admits_strangers(config: &PostgresConfig) -> bool {
    let mut session = config.session.clone();
    session.options = session.options.anonymous();
    session
        .options
        .login
        .user
        .clone_from(&config.session.options.login.user);

    let stranger = PostgresServers::new(config.clone(), &session, Arc::new(SystemClock));
    let surveys = join_all(session.members.iter().map(|host| survey(&stranger, host))).await;
    surveys.iter().any(Result::is_ok)
}

fn report_unavailable(error: &str, out: &mut Findings) {
    out.add(Warning, "host-unavailable", error)
        .why("If this host becomes the primary, the keeper cannot follow.")
        .remedy("If the server is down, start it as a standby. If it runs, check the network and the cause above.");
}
