//! `run`, `elect`, `show` and `unlock` as a user types them, against a real server.

mod elections;
mod kinds;
mod limits;
mod messages;
mod orphans;
mod running;
mod several;
mod showing;
mod stage;
