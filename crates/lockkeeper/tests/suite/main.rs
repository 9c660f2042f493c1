//! The library's integration tests, in one binary. `tests/README.md` says how they are sorted.

mod chaos;
mod conformance;
mod faults;
mod fixture;
mod model;
mod repository;
