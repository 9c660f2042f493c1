//! Independent masters, of which a majority decides: real servers, each behind a proxy of its own.

mod absent;
mod contention;
mod majority;
mod minority;
mod multi;
mod peers;
mod restarts;
