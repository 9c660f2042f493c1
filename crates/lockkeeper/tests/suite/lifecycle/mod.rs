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

/// Runs each named case in both layouts on a server of its own.
macro_rules! in_both_layouts {
    ($($case:ident),* $(,)?) => {
        mod redisson { $(
            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn $case() { super::$case(lockkeeper::Layout::Redisson).await; }
        )* }
        mod plain { $(
            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn $case() { super::$case(lockkeeper::Layout::Plain).await; }
        )* }
    };
}
use in_both_layouts;
