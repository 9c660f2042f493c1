//! Whole keepers on a simulated network, in virtual time. No test here needs a server.

mod fixture;
mod network;
