//! A limited stock, sold over HTTP to many buyers at once, under Lockkeeper's locks or without them.
//!
//! ```text
//! main        the program                  arguments   its command line and environment
//! service     startup and shutdown         connections limits on clients
//! app         the routes and their layers  layers      timeout, headers, cross-site, metrics
//! api/        the handlers                 problem     errors as RFC 9457 JSON
//! sale/       how a ticket is sold: one file per strategy
//! stock/      the stock and the sales in the database
//! deployment  the kinds of lock deployment and the strategies they support
//! waiting_room  tracks and limits the buyers in this process
//! load/       the load generator           run/        runs that the page starts and watches
//! meters      metrics                      open_files  the limit on open files
//! ```

pub mod app;
pub mod arguments;
pub mod deployment;
pub mod load;
pub mod open_files;
pub mod sale;
pub mod service;
pub mod stock;

mod api;
mod connections;
mod layers;
mod meters;
mod problem;
mod run;
mod waiting_room;

/// Runs the code in the repository's README as doctests. The library's package cannot include that file.
#[cfg(doctest)]
#[doc = include_str!("../../../README.md")]
struct Readme;
