//! `run`, `elect`, `show` and `unlock` as a user types them, against a real server.

mod blocked_log;
mod detached;
mod elections;
pub(crate) mod fixture;
mod jobs;
mod kinds;
mod messages;
mod orphans;
mod passwords;
mod pipeline;
mod replicas;
mod running;
pub(crate) mod script;
mod server_load;
mod several;
mod showing;
mod stalls;
mod timeouts;
mod warnings;
