//! `ls`, `watch` and the console against real servers, over HTTP and in a browser.

mod crowds;
mod deployments;
mod foreign;
mod http;
pub(crate) mod listing;
mod monitoring;
#[cfg(feature = "__browser-tests")]
mod page;
mod prefix;
#[cfg(feature = "__browser-tests")]
mod scene;
pub(crate) mod stage;
mod takeover;
pub(crate) mod unlock;
pub(crate) mod watching;
