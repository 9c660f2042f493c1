//! `ls`, `watch` and the console against real servers, over HTTP and in a browser.

mod crowds;
mod deployments;
mod foreign;
mod http;
pub(crate) mod listing;
mod monitoring;
mod page;
mod prefix;
mod scene;
pub(crate) mod stage;
mod takeover;
pub(crate) mod unlock;
pub(crate) mod watching;
