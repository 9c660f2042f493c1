//! A server that fails, refuses or loses data, and a network that loses requests and replies.

mod closing;
mod corrupt_data;
mod data;
mod dropped_calls;
mod input;
mod outages;
mod pauses;
mod refusals;
mod scripts;
mod short_waits;
mod signal_connection;
mod signals;
mod silent_connections;
mod unknown_outcomes;
mod unlimited_waits;
