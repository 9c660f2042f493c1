//! The doctor's checks of a PostgreSQL server's settings.
//!
//! Keepers usually share the server with the application. So this also checks where the two can get in each other's
//! way: the connections, the log, vacuum and a pooler.

use super::facts::{ConnectionLimit, PostgresFacts, TransactionSnapshot};
use crate::doctor::report::Findings;
use crate::doctor::report::Severity::{Note, Serious, Warning};

/// The age, in transactions, from which a snapshot of another PostgreSQL transaction is reported.
///
/// Vacuum cannot remove the rows of released locks while an older snapshot exists. At this age, a contended name is
/// several times slower.
const OLD_SNAPSHOT: u64 = 10_000;

/// The number of connections that one keeper uses under load. It is reported if fewer than this, or fewer than a tenth
/// of all allowed connections, are free.
const MIN_FREE_CONNECTIONS: i64 = 4;

pub(super) fn check(facts: &PostgresFacts, out: &mut Findings) {
    if facts.is_read_only {
        out.add(Serious, "read-only", "the database is read-only for this role")
            .why("Locks can be inspected, but not acquired, renewed or released.")
            .remedy("Find out why default_transaction_read_only is on. Providers set it when the disk is full.");
    }

    if !facts.syncs {
        out.add(Serious, "no-fsync", "fsync is off")
            .why("A power cut can lose a lock, which is then granted twice.")
            .remedy("Set fsync = on. Earlier writes are safe only once you have run sync on the server's machine.");
    }

    if !facts.vacuums {
        out.add(Warning, "no-autovacuum", "autovacuum is off")
            .why("Each released lock leaves a dead row, so the tables grow.")
            .remedy("Set autovacuum = on.");
    }

    if let Some(TransactionSnapshot { owner, age }) = &facts.oldest_snapshot
        && *age >= OLD_SNAPSHOT
    {
        let found = format!("{owner} has a snapshot that is {age} transactions old");
        out.add(Warning, "old-snapshot", &found)
            .why("Released locks cannot be vacuumed, so locking gets slower until that snapshot ends.")
            .remedy("Run dumps at a quiet time. End forgotten transactions with idle_in_transaction_session_timeout.");
    }

    if !facts.logging.is_empty() {
        let found = format!("the server logs every statement ({})", facts.logging.join(", "));
        out.add(Warning, "log-volume", &found)
            .why("Each lock, unlock, heartbeat and poll is written to the log.")
            .remedy("Give the keeper a role of its own, and turn these settings off for it with ALTER ROLE.");
    }

    for ConnectionLimit { setting, allowed, used } in &facts.connection_limits {
        if allowed - used < MIN_FREE_CONNECTIONS.max(allowed / 10) {
            let found = format!("other clients use {used} of the {allowed} connections that {setting} allows");
            out.add(Warning, "few-connections", &found)
                .why("A keeper that cannot reconnect loses its holds, and keepers may leave the application no room.")
                .remedy("Allow one connection for each process that holds or waits, and four for each busy one.");
        }
    }
}

/// Adds the findings for a connection that delivers no notifications, which is the sign of a pooler in transaction
/// mode.
pub(super) fn report_pooler(facts: &PostgresFacts, out: &mut Findings) {
    let found = "notifications do not arrive, as behind a pooler in transaction mode";
    out.add(Note, "pooler", found)
        .why("Locks work. Waiters poll, so a lock passes between processes more slowly.")
        .remedy("Give the keeper a role, and so a pool, of its own. For speed, give it the server's own address.");

    // A pooler keeps one pool for each role.
    if let Some(table) = &facts.application_table {
        let found = format!("the role may also write {table}, so it seems to share the application's pool");
        out.add(Warning, "shared-pool", &found)
            .why("While the application's transactions fill the pool, no lock can be acquired or renewed.")
            .remedy("Give the keeper a role of its own in the same database. A pooler keeps a pool for each role.");
    }
}
