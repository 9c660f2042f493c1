//! Four ways to buy a ticket. Each reads the stock and then writes it; they differ in how they synchronize buyers.

pub(crate) mod mutex;
pub(crate) mod none;
pub(crate) mod optimistic;
pub(crate) mod spin;
