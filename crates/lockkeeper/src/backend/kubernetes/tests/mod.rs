//! Tests that need the inside of the engine. The others are in `tests/simulation/` and `tests/suite/`.

mod config;
mod contract;
mod http;
mod kubeconfig;
mod lease;
