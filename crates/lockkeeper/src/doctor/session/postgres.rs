//! Diagnoses PostgreSQL: what a failover does, and what slows or blocks the keeper.

use futures_util::future::join_all;
use serde::Deserialize;
use tokio_postgres::config::SslMode;

use super::SessionFacts;
use crate::backend::session::postgres::error::{malformed_reply, rights_advice};
use crate::backend::session::postgres::{PostgresConfig, PostgresServers};
use crate::backend::session::store::SessionFuture;
use crate::doctor::report::Severity::{Note, Serious, Warning};
use crate::doctor::report::{Diagnosis, Findings, Guarantee, counted};
use crate::engine::StepError;

/// While a snapshot is this many transactions old, a contended name is several times slower.
const OLD_SNAPSHOT: u64 = 10_000;

const FACTS: &str = "SELECT json_build_object(
    'version', split_part(current_setting('server_version'), ' ', 1),
    'is_standby', pg_is_in_recovery(),
    'syncs', current_setting('fsync')::bool,
    'vacuums', current_setting('autovacuum')::bool,
    'is_synchronous', current_setting('synchronous_standby_names') <> '',
    'is_confirmed', EXISTS (SELECT FROM pg_stat_replication WHERE coalesce(sync_state IN ('sync', 'quorum'), true)),
    'standbys', greatest(
        (SELECT count(*) FROM pg_stat_replication r JOIN pg_stat_activity a USING (pid) WHERE a.datname IS NULL),
        (SELECT count(*) FROM pg_replication_slots WHERE slot_type = 'physical')),
    'oldest_snapshot', (SELECT json_build_array(pid, greatest(age(backend_xmin), age(backend_xid), 0))
        FROM pg_stat_activity WHERE (datname = current_database() OR datname IS NULL)
        ORDER BY greatest(age(backend_xmin), age(backend_xid), 0) DESC LIMIT 1),
    'missing_rights', ARRAY(
        SELECT 'USAGE on the schema' FROM pg_namespace WHERE nspname = $1 AND NOT has_schema_privilege(oid, 'USAGE')
        UNION ALL SELECT 'CREATE, as the schema is missing' WHERE NOT EXISTS (
            SELECT FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE nspname = $1 AND relname = 'entry')
            AND NOT coalesce((SELECT has_schema_privilege(oid, 'CREATE') FROM pg_namespace WHERE nspname = $1),
                has_database_privilege(current_database(), 'CREATE'))
        UNION ALL SELECT string_agg(needed, ', ') || ' on ' || relname
        FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace, unnest('{SELECT,INSERT,UPDATE,DELETE}'::text[]) needed
        WHERE nspname = $1 AND relname IN ('session', 'entry', 'record', 'counter') AND NOT has_table_privilege(c.oid, needed)
        GROUP BY relname),
    'may_fence', (SELECT bool_and(has_function_privilege(p.oid, 'EXECUTE'))
        FROM pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace WHERE nspname = $1 AND proname = 'fence')
)::text";

#[derive(Deserialize)]
struct PostgresFacts {
    version: String,
    is_standby: bool,
    syncs: bool,
    vacuums: bool,
    is_synchronous: bool,
    /// Whether a synchronous standby is connected, as far as this role can see.
    is_confirmed: bool,
    standbys: usize,
    /// The backend, and the age in transactions.
    oldest_snapshot: Option<(i64, u64)>,
    missing_rights: Vec<String>,
    may_fence: Option<bool>,
}

const ONE_SERVER: Guarantee = Guarantee {
    id: "P11",
    deployment: "one PostgreSQL server",
    promise: "a lock is exclusive until the guard's deadline, and tokens increase, even across a crash",
    breaks: "the loss of synced writes, a restore from a backup, or a failover to an asynchronous standby",
};

const ASYNCHRONOUS: Guarantee = Guarantee {
    id: "P12",
    deployment: "PostgreSQL with an asynchronous standby",
    promise: "a lock is exclusive until the guard's deadline, as long as there is no failover",
    breaks: "a failover, which can give two holders",
};

const SYNCHRONOUS: Guarantee = Guarantee {
    id: "P13",
    deployment: "PostgreSQL with a synchronous standby",
    promise: "a lock is exclusive until the guard's deadline, and tokens increase, even across a failover",
    breaks: "the promotion of a standby that has not confirmed every commit, or clocks that differ between the servers",
};

/// Returns the diagnosis of the primary, followed by those of the other hosts in the URL.
pub(super) async fn diagnose(
    servers: &PostgresServers,
    session: SessionFuture<'_, SessionFacts>,
) -> Result<Vec<Diagnosis>, StepError> {
    // The session comes first, because it creates the schema.
    let (config, session) = (servers.config(), session.await);
    let surveys = join_all(config.session.members.iter().map(|host| survey(servers, host))).await;
    let mut hosts = Vec::from_iter(config.session.addresses().into_iter().zip(surveys));
    let is_primary = |(_, facts): &(_, Result<PostgresFacts, _>)| facts.as_ref().is_ok_and(|facts| !facts.is_standby);
    let primaries = hosts.iter().filter(|host| is_primary(host)).count();
    let (server, facts) = hosts.remove(hosts.iter().position(is_primary).unwrap_or(0));
    let (mut version, mut out, facts) = match (session, facts) {
        (Ok((timeout, findings)), Ok(facts)) => (format!(", session timeout {timeout:?}"), findings, facts),
        // The findings or the trials explain the error.
        (Err(_), Ok(facts)) if !facts.is_standby => (String::new(), Findings::default(), facts),
        (Err(error), _) | (_, Err(error)) => return Err(error),
    };
    version = format!("PostgreSQL {}, primary{version}", facts.version);
    let standbys = facts.standbys.max(hosts.len() + 1 - primaries.max(1));
    let guarantee = check_failover(&facts, standbys, primaries, &mut out);
    check_server(config, &facts, &mut out);
    check_security(config, &mut out);
    if servers.drops_notifications().await {
        out.add(
            Note,
            "pooler",
            "notifications do not arrive, as behind a pooler in transaction mode",
        )
        .why("Locks work. Waiters poll, so a lock passes between processes more slowly.")
        .remedy("If that matters, give the keeper the server's own address. It needs four connections.");
    }
    let others = hosts.into_iter().map(|(server, facts)| match facts {
        Ok(facts) => {
            let role = if facts.is_standby { "standby" } else { "primary" };
            let version = format!("PostgreSQL {}, {role}", facts.version);
            Diagnosis::new(server, version, Some(guarantee), Findings::default())
        }
        Err(error) => Diagnosis::failed(
            server,
            &error.into_nameless_error("connecting").to_string(),
            report_unavailable,
        ),
    });
    let whole = Diagnosis::new(server, version, Some(guarantee), out);
    Ok([whole].into_iter().chain(others).collect())
}

async fn survey(servers: &PostgresServers, host: &(String, u16)) -> Result<PostgresFacts, StepError> {
    serde_json::from_str(&servers.query(host, FACTS).await?).map_err(malformed_reply)
}

fn check_failover(facts: &PostgresFacts, standbys: usize, primaries: usize, out: &mut Findings) -> Guarantee {
    if primaries > 1 {
        out.add(Warning, "several-primaries", "several hosts in the URL accept writes")
            .why("Unless they lead to one server, clients that connect to different ones do not exclude each other.")
            .remedy("Name only one primary and its standbys, and stop a deposed primary.");
    }
    let found = format!("the server has {}", counted(standbys as u64, "standby"));
    match (facts.is_synchronous, standbys) {
        (false, 0) => return ONE_SERVER,
        (false, _) => {
            out.add(Warning, "asynchronous-standby", &format!("{found}, and waits for none"))
                .why("A failover can lose a lock, which is then granted twice.")
                .remedy("Set synchronous_standby_names, or call lockkeeper.fence in the transactions under a lock.");
            return ASYNCHRONOUS;
        }
        (true, _) if !facts.is_confirmed => out
            .add(
                Serious,
                "no-standby",
                "the server waits for a synchronous standby, and has none",
            )
            .why("No lock can be acquired or renewed.")
            .remedy("Start the standby, or correct synchronous_standby_names."),
        (true, ..=1) => {}
        (true, _) => out
            .add(Note, "several-standbys", &found)
            .why("A failover gives two holders if it promotes one that has not confirmed every commit.")
            .remedy("Let the failover tool promote only a synchronous standby."),
    }
    SYNCHRONOUS
}

fn check_server(config: &PostgresConfig, facts: &PostgresFacts, out: &mut Findings) {
    if !facts.missing_rights.is_empty() {
        let found = format!(
            "the role lacks {}; {}",
            facts.missing_rights.join("; "),
            rights_advice(config)
        );
        out.add(Serious, "missing-rights", &found)
            .why("Locks cannot be acquired or released.")
            .remedy("Run these statements as the owner of the database.");
    } else if facts.may_fence == Some(false) {
        out.add(Note, "no-fence", "the role may not call the function fence")
            .why("Locks work, but this role cannot fence its transactions.")
            .remedy("GRANT EXECUTE ON FUNCTION lockkeeper.fence TO the role.");
    }
    if !facts.syncs {
        out.add(Serious, "no-fsync", "fsync is off")
            .why("A power cut can lose a lock, which is then granted twice.")
            .remedy("Set fsync = on.");
    }
    if !facts.vacuums {
        out.add(Warning, "no-autovacuum", "autovacuum is off")
            .why("Each released lock leaves a dead row, so the tables grow.")
            .remedy("Set autovacuum = on.");
    }
    if let Some((pid, age @ OLD_SNAPSHOT..)) = facts.oldest_snapshot {
        let found = format!("the backend with pid {pid} has a snapshot that is {age} transactions old");
        out.add(Warning, "old-snapshot", &found)
            .why("Released locks cannot be vacuumed, so locking gets slower until that transaction ends.")
            .remedy("End the transaction, and set idle_in_transaction_session_timeout.");
    }
}

fn check_security(config: &PostgresConfig, out: &mut Findings) {
    let is_safe = config.driver.get_ssl_mode() == SslMode::Require && config.checks_certificate();
    if !is_safe && !config.session.is_local() {
        out.add(
            Warning,
            "unverified-server",
            "the client does not insist on a verified certificate",
        )
        .why("With sslmode=require or weaker, an attacker on the network can pose as the server.")
        .remedy("Use sslmode=verify-full, with sslrootcert=FILE for a private authority.");
    }
}

fn report_unavailable(error: &str, out: &mut Findings) {
    out.add(Warning, "host-unavailable", error)
        .why("If this host becomes the primary, the keeper cannot follow.")
        .remedy("Start the server if it is down. If it runs, check the network and the cause above.");
}
