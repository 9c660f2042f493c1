//! The embedded engine in virtual time.

mod carrying;
mod manual_clock;
mod observing;
mod virtual_time;
mod wakers;
