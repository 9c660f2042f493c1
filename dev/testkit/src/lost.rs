//! Checks that a call has failed because its hold was lost.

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
