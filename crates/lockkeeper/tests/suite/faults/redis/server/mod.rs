//! A server that fails, refuses or loses data, and a network that loses requests and replies.
//!
//! These tests need the real driver or a real server. Those of the client's logic and timing are in `simulation`.

mod corrupt_data;
mod dropped_calls;
mod input;
mod outages;
mod refusals;
mod replicas;
mod restarts;
mod scripts;
mod second_connections;
mod signal_connection;
mod signals;
mod silent_connections;
mod startup_probe;
mod unknown_outcomes;
