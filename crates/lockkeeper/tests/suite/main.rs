//! The library's integration tests, in one binary. `tests/README.md` maps cases to tests.

mod attacks;
mod callers;
mod catalogue;
mod cluster;
mod cluster_mixed;
mod cluster_multi;
mod conformance;
mod fairness;
mod faults;
mod lifecycle;
mod listing;
mod observing;
mod quorum;
mod scripts;
mod security;
mod structure;
mod topologies;
mod virtual_time;
