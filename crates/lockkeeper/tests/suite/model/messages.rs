//! Tests that an object without a holder says what its caller was waiting for.

use lockkeeper::Keeper;

use crate::fixture::ms;

#[test(paused)]
async fn a_barrier_that_times_out_lacks_participants() {
    let barrier = Keeper::embedded().barrier("a", 2).max_wait(ms(500));
    let error = barrier.wait().await.unwrap_err();
    assert!(error.to_string().ends_with("it lacks participants"), "{error}");
}

#[test(paused)]
async fn a_counting_semaphore_may_never_have_been_set() {
    let semaphore = Keeper::embedded().counting_semaphore("a");
    for wait in [ms(0), ms(500)] {
        let error = semaphore.clone().max_wait(wait).acquire().await.unwrap_err();
        assert!(error.to_string().contains("may never have been set"), "{error}");
    }
}
