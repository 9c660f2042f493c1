//! The compiler warns of each result that hides a failure, or that ends a hold if it is dropped.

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
    let (keeper, fallible) = (Keeper::embedded(), async |_| Err::<(), _>("failed"));
    assert_warned! {
        keeper.job_lock("a").run(fallible).await?;
        keeper.job_lock("a").run(fallible).await?.started();
        keeper.job_lock("a").run(fallible).await?.into_result();
        keeper.job_lock("a").try_start().await?;
        keeper.mutex("a").run(fallible).await?;
        keeper.mutex("a").lock().await?;
        keeper.mutex("a").blocking_lock()?;
        keeper.multi_mutex(["a"]).lock().await?;
        keeper.rwlock("a").read().await?;
        keeper.rwlock("a").write().await?;
        keeper.semaphore("a").acquire().await?;
        keeper.latch("a").wait().await?;
        keeper.barrier("a", 1).wait_with(async || Err("failed")).await?;
        keeper.election("a").stand()?;
        keeper.election("a").observe();
        keeper.scan("*")?;
        Keeper::builder().load_scripts("redis://host").await?;
        Keeper::builder().diagnose("redis://host", None).await?;
    }
}
