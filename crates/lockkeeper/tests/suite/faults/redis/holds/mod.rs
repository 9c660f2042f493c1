//! The tests of a hold's life that need a real server. The simulation tests the rest, in virtual time.

mod cancelled;
mod holders;
mod real_time;
mod remote_handoff;
mod threads;
