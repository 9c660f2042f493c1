//! Tests of what lies below the engine.

mod contract;
mod upgrade;
