//! Schedules the tests: only one lane runs at a time, with a limit on the number of concurrent tests.

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

use super::Lane;

/// The gate of this process.
pub(super) static GATE: Gate = Gate::new();

/// Panics in a test of [`Lane::Model`], which must pass on a machine without servers.
pub(super) fn assert_servers_are_allowed() {
    let lane = GATE.state().running.first().map(|(lane, _)| *lane);
    assert!(
        lane != Some(Lane::Model),
        "a test of the lane `model` started a server: give it another lane, as in #[test(wire)]"
    );
}

/// Admits tests in the order of their arrival.
pub(super) struct Gate {
    state: Mutex<State>,
    changed: Condvar,
}

struct State {
    arrivals: u64,
    admissions: u64,
    /// The lane and the width of each running test. They are all equal.
    running: Vec<(Lane, usize)>,
}

/// The right to run, until it is dropped.
pub(super) struct Admission<'a>(&'a Gate);

impl Gate {
    const fn new() -> Self {
        Self {
            state: Mutex::new(State {
                arrivals: 0,
                admissions: 0,
                running: Vec::new(),
            }),
            changed: Condvar::new(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until fewer than `width` tests run, all of this lane and this width.
    pub(super) fn enter(&self, lane: Lane, width: usize) -> Admission<'_> {
        let mut state = self.state();
        let number = state.arrivals;
        state.arrivals += 1;

        let must_wait = |state: &mut State| {
            let running = &state.running;
            state.admissions < number || running.len() >= width || running.iter().any(|other| *other != (lane, width))
        };
        let mut state = self
            .changed
            .wait_while(state, must_wait)
            .unwrap_or_else(PoisonError::into_inner);

        state.admissions += 1;
        state.running.push((lane, width));
        self.changed.notify_all();
        Admission(self)
    }
}

impl Drop for Admission<'_> {
    fn drop(&mut self) {
        self.0.state().running.pop();
        self.0.changed.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[test]
    fn a_test_runs_only_beside_its_like() {
        let gate = Gate::new();

        thread::scope(|scope| {
            for (lane, width) in [(Lane::Wire, 3), (Lane::Wire, 1), (Lane::Timed, 3)].repeat(4) {
                let gate = &gate;
                scope.spawn(move || {
                    for _ in 0..200 {
                        let _admission = gate.enter(lane, width);
                        thread::yield_now();
                        let running = gate.state().running.clone();
                        assert!(running.len() <= width);
                        assert!(running.iter().all(|test| *test == (lane, width)));
                    }
                });
            }
        });

        // This would hang if a test had not left the gate.
        let _two_at_once = (gate.enter(Lane::Wire, 2), gate.enter(Lane::Wire, 2));
    }
}
