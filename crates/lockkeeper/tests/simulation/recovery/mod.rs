//! Tests that waits and rates return to normal after a disturbance, although new calls keep arriving.
//!
//! In the other tests, a caller makes its next call only after the last has ended. Such a workload slows down with the
//! library, so it never builds a backlog, and any bad state ends with the last call.

mod load;
mod random;
mod scripted;
