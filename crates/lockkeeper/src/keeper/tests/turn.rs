//! Lets one thread run while another is paused.

use std::sync::mpsc::{self, Receiver, Sender};

use super::lock_under_test::BLOCKED_AFTER;
use crate::base::preemption::{Point, end_plan, plan_pause};

/// One thread's side. It sends a message when its turn begins, and drops its sender when that ends.
pub(super) struct Turn {
    own: Sender<()>,
    other: Receiver<()>,
}

impl Turn {
    pub(super) fn pair() -> (Self, Self) {
        let (first, of_first) = mpsc::channel();
        let (second, of_second) = mpsc::channel();
        (
            Self {
                own: first,
                other: of_second,
            },
            Self {
                own: second,
                other: of_first,
            },
        )
    }

    /// Begins the turn of the calling thread, which gives the other thread its turn at `point`.
    pub(super) fn take_until(self, point: usize) {
        let _ = self.own.send(());
        plan_pause(point, move || {
            drop(self.own);
            wait_for_turn(&self.other);
        });
    }

    /// Runs `call`, and gives the other thread its turn at `point`, or else at the end.
    pub(super) fn run_first<T>(self, point: usize, call: impl FnOnce() -> T) -> (T, Point) {
        self.take_until(point);
        (call(), end_plan())
    }

    /// Runs `call` once the other thread has paused, has finished or is blocked.
    pub(super) fn run_second<T>(self, call: impl FnOnce() -> T) -> T {
        wait_for_turn(&self.other);
        let _ = self.own.send(());
        call()
    }
}

fn wait_for_turn(other: &Receiver<()>) {
    let _begun = other.recv();
    let _ended_or_blocked = other.recv_timeout(BLOCKED_AFTER);
}
