//! Macros for tests about lost holds.

/// Asserts that a result is `Err(lockkeeper::Error::Lost { .. })` with the given `LossReason`.
///
/// It is a macro because the test kit does not depend on the library.
#[macro_export]
macro_rules! assert_lost {
    ($result:expr, $reason:expr $(,)?) => {
        match &$result {
            Err(::lockkeeper::Error::Lost { reason, .. }) => assert_eq!(*reason, $reason),
            other => panic!("expected a lost hold, but got {other:?}"),
        }
    };
}

/// Moves a guard into a task that drops it once it is lost, as a holder should. The task returns the `LossReason`.
#[macro_export]
macro_rules! drop_when_lost {
    ($guard:expr) => {{
        let guard = $guard;
        ::tokio::spawn(async move { guard.lost().await })
    }};
}
