//! Four ways to buy a ticket. Each reads the stock and then writes it; they differ in how they synchronize buyers.

pub(super) mod mutex;
pub(super) mod none;
pub(super) mod optimistic;
pub(super) mod spin;
