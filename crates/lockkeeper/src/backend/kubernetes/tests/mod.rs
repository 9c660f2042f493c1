//! Tests that need the inside of the engine. The others are in `tests/simulation/` and `tests/suite/`.

#[cfg(feature = "__full-tests")]
mod config;
#[cfg(feature = "__full-tests")]
mod contract;
#[cfg(feature = "__full-tests")]
mod http;
#[cfg(feature = "__full-tests")]
mod kubeconfig;
mod lease;
