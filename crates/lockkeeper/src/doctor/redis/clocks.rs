//! Checks of the servers' clocks. All times are in microseconds.

use super::facts::{ClockSample, ServerFacts};
use super::tokens::LeadingMark;
use crate::doctor::report::Findings;
use crate::doctor::report::Severity::{Serious, Warning};

/// The tolerated difference between the server's clock and the local one.
const MAX_OFFSET: u64 = 1_000_000;
/// The tolerated difference between master and replica. It must be below the holders' margin of at most a second.
const MAX_REPLICA_OFFSET: u64 = 500_000;
/// The tolerated jump of the server's clock between two samples.
const MAX_STEP: u64 = 5_000;

pub(super) fn check(facts: &ServerFacts, out: &mut Findings) {
    let step = largest_step(&facts.clock_samples);
    if step.unsigned_abs() > MAX_STEP {
        let jump = describe(step, "forward", "back");
        let found = format!("the server's clock jumped {jump} during the diagnosis");
        out.add(Serious, "clock-steps", &found)
            .why("Leases expire by the server's wall clock, so a forward jump frees locks that are still in use.")
            .remedy("Let chrony or ntpd slew the clock, never step it. Do not suspend or migrate the machine.");
    }
    if let Some(offset) = offset(&facts.clock_samples).filter(|offset| offset.unsigned_abs() > MAX_OFFSET) {
        let offset = describe(offset, "ahead of", "behind");
        let found = format!("the server's clock is {offset} this machine's");
        out.add(Warning, "clock-offset", &found)
            .why("The offset itself is harmless, but a wrong clock may be stepped later or differ from a replica's.")
            .remedy("Synchronize the clocks of all machines.");
    }
    for (replica, offset) in &facts.replica_clocks {
        if offset.unsigned_abs() > MAX_REPLICA_OFFSET {
            let offset = describe(*offset, "ahead of", "behind");
            let found = format!("the clock of replica {replica} is {offset} its master's");
            out.add(Warning, "replica-clock", &found)
                .why("If this replica is promoted, leases expire too early or too late, and tokens may not increase.")
                .remedy("Synchronize the clocks of all machines.");
        }
    }
}

pub(super) fn check_tokens(facts: &ServerFacts, out: &mut Findings) {
    if let Some(LeadingMark { key, lead }) = &facts.leading_mark {
        let found = format!(
            "the fencing tokens from {key} are {} s ahead of the server's clock",
            lead.as_secs()
        );
        out.add(Warning, "tokens-ahead", &found)
            .why(
                "A clock was ahead during a grant. Tokens still rise, but only while this key survives restarts and \
                 flushes.",
            )
            .remedy(
                "Keep the key until the clock has caught up. If you remove it, tokens fall back to the clock, and \
                 fences reject new holders but accept old ones. So first stop all holders, and reset your fences.",
            );
    }
}

/// How far the server's clock is ahead of the local one, or 0 if network latency can explain the difference.
fn offset(samples: &[ClockSample]) -> Option<i64> {
    let fastest = samples.iter().min_by_key(|sample| sample.received - sample.sent)?;
    let latency = (fastest.received - fastest.sent) / 2;
    let offset = fastest.server.saturating_sub(fastest.wall);
    Some(if offset.abs() <= latency { 0 } else { offset })
}

/// The largest jump of the server's clock between two samples, beyond what network latency can explain.
fn largest_step(samples: &[ClockSample]) -> i64 {
    let steps = samples.iter().zip(samples.iter().skip(1)).map(|(before, after)| {
        let elapsed = after.server - before.server;
        // The true elapsed time lies between these bounds.
        let (shortest, longest) = (after.sent - before.received, after.received - before.sent);
        (elapsed - shortest).min(0) + (elapsed - longest).max(0)
    });
    steps.max_by_key(|step| step.abs()).unwrap_or(0)
}

/// A time difference with the word for its sign: "1.250 s behind".
fn describe(micros: i64, positive: &str, negative: &str) -> String {
    let millis = micros.abs() / 1000;
    let direction = if micros > 0 { positive } else { negative };
    format!("{}.{:03} s {direction}", millis / 1000, millis % 1000)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(at: i64, server: i64, wall: i64) -> ClockSample {
        ClockSample {
            sent: at,
            received: at + 1_000,
            server,
            wall,
        }
    }

    #[test]
    fn only_a_clock_that_jumps_has_a_step() {
        const BEGIN: i64 = 5_000_000_000;
        let steady: Vec<_> = (0..5).map(|i| sample(i * 80_000, BEGIN + i * 80_090, 0)).collect();
        assert_eq!(largest_step(&steady), 0);
        for jump in [-3_600_000_000_i64, -20_000, 20_000, 60_000_000] {
            let mut samples = steady.clone();
            for later in &mut samples[3..] {
                later.server += jump;
            }
            let step = largest_step(&samples);
            assert!(
                step.signum() == jump.signum() && step.unsigned_abs() > MAX_STEP,
                "{jump}: {step}"
            );
        }
    }

    #[test]
    fn an_offset_within_the_latency_is_ignored() {
        assert_eq!(offset(&[]), None);
        assert_eq!(offset(&[sample(0, 10_000_400, 10_000_000)]), Some(0));
        assert_eq!(offset(&[sample(0, 13_000_000, 10_000_000)]), Some(3_000_000));
        assert_eq!(offset(&[sample(0, 7_000_000, 10_000_000)]), Some(-3_000_000));
    }
}
