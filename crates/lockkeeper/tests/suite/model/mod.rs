//! The embedded engine in virtual time.

mod blocking;
mod carrying;
mod fair;
mod handles;
mod ignored_results;
mod leases;
mod loops;
mod manual_clock;
mod messages;
mod observing;
mod outages;
mod polling;
mod virtual_time;
mod wakers;
