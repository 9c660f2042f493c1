//! Tests that run on both engines.

mod differential;
mod fair;
