//! The doctor's checks of the Redis servers' clocks.
//!
//! Redis expires locks by its clock, and fencing tokens come from that clock too. So a clock that is corrected later,
//! or a failover to a replica with another time, can end a lease early. All offsets here are in microseconds.

use super::facts::ServerFacts;
use super::tokens::TokensAhead;
use crate::doctor::report::Severity::Warning;
use crate::doctor::report::{Findings, report_tokens_ahead};

/// The tolerated difference between the server's clock and the local one.
const MAX_OFFSET: u64 = 1_000_000;
/// The tolerated difference between master and replica. A promoted replica whose clock is ahead expires locks early by
/// that much. So the difference must stay below the margin, which by default is at most a second.
const MAX_REPLICA_OFFSET: u64 = 500_000;

const SYNCHRONIZE: &str = "Synchronize the clocks of all servers and clients, slewing by at most 0.1%, as with chrony's \
    maxslewrate 1000. If a server's clock must step forward, stop all holders first.";

/// Compares the server's clock with this machine's, and with those of its replicas.
pub(super) fn check(facts: &ServerFacts, out: &mut Findings) {
    if let Some(offset) = facts.clock_offset.filter(|offset| offset.unsigned_abs() > MAX_OFFSET) {
        let offset = describe(offset);
        let found = format!("the server's clock is {offset} this machine's");
        let why = if facts.config.is_quorum_node() {
            "Tokens can fall if a node loses its data while the clocks differ. A later step can end leases early."
        } else {
            "A wrong clock may be stepped later, or differ from a replica's. Either can end leases early."
        };
        out.add(Warning, "clock-offset", &found).why(why).remedy(SYNCHRONIZE);
    }

    for replica in &facts.replicas {
        if let Some(offset) = replica.clock_offset
            && offset.unsigned_abs() > MAX_REPLICA_OFFSET
        {
            let offset = describe(offset);
            let replica = &replica.durability.server;
            let found = format!("the clock of replica {replica} is {offset} its master's");
            out.add(Warning, "replica-clock", &found)
                .why("If this replica is promoted, leases expire too early or too late, and tokens may not increase.")
                .remedy(SYNCHRONIZE);
        }
    }
}

/// Warns if the fencing tokens are ahead of the server's clock. `tokens.rs` says how that happens.
pub(super) fn check_tokens(facts: &ServerFacts, out: &mut Findings) {
    if let Some(TokensAhead { key, lead }) = &facts.tokens_ahead {
        report_tokens_ahead(key, *lead, out);
    }
}

/// Formats a time difference with its direction, as in "1.250 s behind".
fn describe(micros: i64) -> String {
    let millis = micros.abs() / 1000;
    let direction = if micros > 0 { "ahead of" } else { "behind" };
    format!("{}.{:03} s {direction}", millis / 1000, millis % 1000)
}
