//! `ls`, `watch` and the console against real servers, over HTTP and in a browser.

mod crowds;
mod deployments;
#[cfg(feature = "__browser-tests")]
mod dialog;
pub(crate) mod fixture;
mod foreign;
mod http;
pub(crate) mod listing;
mod monitoring;
#[cfg(feature = "__browser-tests")]
mod on_call;
#[cfg(feature = "__browser-tests")]
mod page;
#[cfg(feature = "__browser-tests")]
mod paging;
mod prefix;
#[cfg(feature = "__browser-tests")]
mod restarts;
#[cfg(feature = "__browser-tests")]
mod screenshots;
#[cfg(feature = "__browser-tests")]
mod search;
#[cfg(feature = "__browser-tests")]
mod successors;
mod takeover;
mod undecided;
pub(crate) mod unlock;
mod views;
pub(crate) mod watching;
