//! One exact fault at a time, on real servers, sorted by back end.

mod certificates;
mod kubernetes;
mod lost_replies;
pub(crate) mod redis;
pub(crate) mod session;
mod slow;
