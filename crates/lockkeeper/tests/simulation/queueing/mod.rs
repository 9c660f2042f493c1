//! The callers of one keeper that wait for the same object: who asks for them, and that each is served in its place.

mod leads;
mod order;
mod readers;
mod search;
mod totals;
