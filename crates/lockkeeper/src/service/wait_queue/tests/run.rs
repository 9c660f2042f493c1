//! Restarts of the hand-off budget while no other client waits.

use std::sync::Arc;
use std::time::Duration;

use super::{Bench, waiting};
use crate::base::lease::Lease;
use crate::engine::{MUTEX, PLAIN_MUTEX};
use crate::object::options::Options;
use crate::service::attempt::Request;
use crate::service::hold::Hold;

/// Hands a new hold off every millisecond until its budget of 3 ms ends. Returns the numbers of guards and checks.
fn run(mut bench: Bench, request: &Request, mut reply: impl FnMut(&mut Bench, &Arc<Hold>)) -> (u32, u32) {
    bench.settings.handoff.time = Duration::from_millis(3);
    let hold = bench.grant_tokens(request, 1, bench.settings.handoff.block());
    let (mut guards, mut checks) = (0, 0);
    bench.queued(request);
    while bench.state.hand_off(&hold, &bench.settings, bench.now()).is_some() {
        guards += 1;
        if let Some(hold) = bench.state.commands.check_waiters.take() {
            checks += 1;
            reply(&mut bench, &hold);
        }
        bench.queued(request);
        bench.now += 1;
    }
    (guards, checks)
}

fn no_waiters(bench: &mut Bench, hold: &Arc<Hold>) {
    bench.state.found_no_waiters(hold, bench.now());
}

#[test]
fn the_budget_restarts_for_a_limited_time() {
    assert_eq!(run(Bench::new(&MUTEX), &waiting(), no_waiters), (22, 9));
}

#[test]
fn a_restart_adds_no_tokens() {
    let mut bench = Bench::new(&MUTEX);
    bench.settings.handoff.count = 7;
    assert_eq!(run(bench, &waiting(), no_waiters).0, 7);
}

#[test]
fn the_budget_ends_unless_the_check_of_this_hold_succeeds() {
    assert_eq!(run(Bench::new(&MUTEX), &waiting(), |_, _| {}), (4, 1));
    let mut bench = Bench::new(&MUTEX);
    let earlier = bench.grant(&waiting());
    bench.state.end_hold(&earlier, false, bench.now());
    assert_eq!(run(bench, &waiting(), |bench, _| no_waiters(bench, &earlier)), (4, 1));
}

#[test]
fn there_is_no_check_for_a_fixed_lease_or_the_plain_layout_or_after_a_refusal() {
    let fixed = Options {
        lease: Lease::fixed(Duration::from_secs(5)),
        ..Options::default()
    };
    assert_eq!(run(Bench::new(&MUTEX), &fixed.waiting().unwrap(), no_waiters), (4, 0));
    assert_eq!(run(Bench::new(&PLAIN_MUTEX), &waiting(), no_waiters), (4, 0));
    let mut bench = Bench::new(&MUTEX);
    let waiter = bench.state.enqueue_first(&waiting(), bench.now()).unwrap();
    bench.refuse(&waiter);
    assert_eq!(run(bench, &waiting(), no_waiters), (4, 0));
}
