//! The life of a hold, as far as it needs a real server. The simulation has the rest, in virtual time.

mod cancelled;
mod holders;
mod real_time;
mod remote_handoff;
mod threads;
