//! Tests that the compiler warns about an unused result, if ignoring that result would hide a failure or end a hold.

#![deny(unfulfilled_lint_expectations)]

use lockkeeper::{Error, Keeper};

/// Compiles only if each statement gets the warning. It runs none of them.
macro_rules! assert_warned {
    ($($statement:expr;)*) => {$(
        #[expect(unused_must_use)]
        let _never_called = async || {
            $statement;
            Ok::<(), Error>(())
        };
    )*};
}

#[test]
fn ignoring_these_results_is_a_warning() {
    let keeper = Keeper::embedded();
    assert_warned! {
        keeper.job("a");
        keeper.mutex("a").lock().await?;
        keeper.mutex("a").blocking_lock()?;
        keeper.multi_lock(["a"]).lock().await?;
        keeper.rwlock("a").read().await?;
        keeper.rwlock("a").write().await?;
        keeper.semaphore("a").acquire().await?;
        keeper.latch("a").wait().await?;
        keeper.election("a").stand()?;
        keeper.election("a").observe();
        keeper.scan("*")?;
        Keeper::builder().load_scripts("redis://host").await?;
        Keeper::builder().diagnose("redis://host", None).await?;
    }
}
