//! The objects other than the mutex, on one server behind a proxy.

mod barrier;
mod cooldown;
mod election;
mod fair;
mod kinds;
mod latch;
mod multi;
mod rwlock;
mod semaphores;
mod sets;
mod wrong_kind;
