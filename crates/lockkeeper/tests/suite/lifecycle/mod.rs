//! The life cycle of holds and holders: renewal, loss, pauses, crashes, cancelled calls and local hand-off.
//!
//! Each test uses a real server, and a second process if it needs a crash or a pause. `tests/README.md` maps cases to
//! tests. To run [`mixed`] for longer:
//!
//! ```sh
//! LOCKKEEPER_SOAK_SECONDS=600 cargo test -p lockkeeper --test suite lifecycle::mixed -- --nocapture
//! ```

mod abandoned;
mod barrier;
mod cancelled;
mod clocks;
mod election;
mod input;
mod job_lock;
mod kinds;
mod late_grants;
mod local_handoff;
mod mixed;
mod ownership;
mod pauses;
mod process_exit;
mod renewal;
mod stage;
mod worker;

use crate::in_both_layouts;
