//! The client's own rules, on the embedded engine. Most of these tests run in virtual time or on a manual clock.

mod blocking;
mod carrying;
mod default_lease;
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
