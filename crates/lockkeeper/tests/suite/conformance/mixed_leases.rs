//! Holds of one keeper with different leases must still exclude each other.
//!
//! On the stores with sessions, a keeper opens a session for each length of lease. These holds have two sessions.

use std::assert_matches;
use std::time::Duration;

use lockkeeper::{Error, Lease};

use super::capability::Capability;
use super::{StoreSet, StoreUnderTest};

const SHORTER: Duration = Duration::from_secs(200);
const LONGER: Duration = Duration::from_mins(15);

#[test(on = StoreSet::ONE_LAYOUT.needing(&[Capability::OtherObjects]))]
async fn each_hold_has_its_own_lease_and_all_count_together(store: StoreUnderTest) {
    let keeper = store.keeper().await;
    let leases = [Lease::renewed(SHORTER), Lease::renewed(LONGER)];
    let [short, long] = leases.map(|lease| keeper.semaphore("permits").permits(2).lease(lease));

    // The two permits of a semaphore, each with its own lease, leave none for a third caller.
    let first = short.acquire().await.unwrap();
    let second = long.acquire().await.unwrap();
    assert!(first.remaining() < SHORTER, "the first permit has the shorter lease");
    assert!(second.remaining() > SHORTER, "the second permit has the longer lease");

    assert_matches!(long.try_acquire().await, Err(Error::Busy { .. }), "two holders");
    first.unlock().await.unwrap();
    drop(long.try_acquire().await.unwrap());

    // A reader cannot upgrade beside a reader with the other lease.
    let [short, long] = leases.map(|lease| keeper.rwlock("rwlock").lease(lease));
    let first = short.read().await.unwrap();
    let second = long.read().await.unwrap();
    let error = Error::from(first.try_upgrade().await.expect_err("two holders"));
    assert!(error.is_busy(), "{error:?}");
    drop(second);

    // A writer excludes a reader with the other lease, until it downgrades. It keeps its own lease then.
    let writer = long.write().await.unwrap();
    assert_matches!(short.try_read().await, Err(Error::Busy { .. }), "two holders");
    let reader = writer.downgrade().await.unwrap();
    assert!(reader.remaining() > SHORTER);
    drop(short.read().await.unwrap());
}
