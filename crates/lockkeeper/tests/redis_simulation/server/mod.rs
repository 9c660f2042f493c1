//! A keeper's connections to one master, which restarts, falls silent or moves.

mod host_names;
mod proxies;
mod restart_pause;
mod silent_connections;
mod two_masters;
