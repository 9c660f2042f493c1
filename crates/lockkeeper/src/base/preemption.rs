//! Lets a unit test pause its own thread inside the library, as the operating system could.
//!
//! A thread passes a *preemption point* before it locks one of the library's mutexes, and another after it has unlocked
//! that mutex. `keeper/tests/` pauses a thread at each of its points in turn.

use std::cell::Cell;
use std::ops::{Deref, DerefMut};
use std::sync::{Mutex, MutexGuard};

use super::lock_std;

thread_local! {
    static PLANNED: Cell<Option<PlannedPause>> = const { Cell::new(None) };
}

struct PlannedPause {
    points_before: usize,
    pause: Box<dyn FnOnce()>,
}

/// Whether a thread has got as far as the point of its pause.
pub(crate) enum Point {
    Reached,
    NotReached,
}

/// Makes this thread run `pause` when it reaches its preemption point number `point`, counted from 0.
pub(crate) fn plan_pause(point: usize, pause: impl FnOnce() + 'static) {
    PLANNED.set(Some(PlannedPause {
        points_before: point,
        pause: Box::new(pause),
    }));
}

/// Drops this thread's planned pause if it has not run yet.
pub(crate) fn end_plan() -> Point {
    PLANNED.take().map_or(Point::Reached, |_| Point::NotReached)
}

fn pass_point() {
    // The destructors of other thread-local values lock too, perhaps after this one is gone.
    let Ok(Some(mut planned)) = PLANNED.try_with(Cell::take) else {
        return;
    };

    if planned.points_before == 0 {
        (planned.pause)();
    } else {
        planned.points_before -= 1;
        PLANNED.set(Some(planned));
    }
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> Locked<'_, T> {
    pass_point();
    Locked {
        guard: lock_std(mutex),
        _after_unlock: PointOnDrop,
    }
}

/// A mutex's guard. Its fields are dropped in order, so the point follows the unlock.
pub(crate) struct Locked<'a, T> {
    guard: MutexGuard<'a, T>,
    _after_unlock: PointOnDrop,
}

struct PointOnDrop;

impl Drop for PointOnDrop {
    fn drop(&mut self) {
        pass_point();
    }
}

impl<T> Deref for Locked<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.guard
    }
}

impl<T> DerefMut for Locked<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.guard
    }
}
