//! An operator releases semaphore permits by force.

use lockkeeper::{Error, Lease, LossReason};
use lockkeeper_testkit::assert_invalid;

use super::{Stage, on_both_engines};
use crate::fixture::{soon, until};

on_both_engines!(
    #![needs(OtherObjects)]
    one_permit_is_released_by_its_id,
    all_permits_are_released_and_counted,
    other_kinds_are_left_alone,
);

async fn one_permit_is_released_by_its_id(stage: Stage) {
    let (keeper, other) = (stage.keeper().await, stage.keeper().await);
    let semaphore = keeper.semaphore("one").lease(Lease::renewed(stage.ms(1_000)));
    semaphore.set_permits(2).await.unwrap();
    let (stuck, kept) = (semaphore.acquire().await.unwrap(), semaphore.acquire().await.unwrap());
    let waiting = {
        let semaphore = other.semaphore("one");
        tokio::spawn(async move { semaphore.acquire().await })
    };
    let id = stuck.ids().next().unwrap().to_owned();
    assert_eq!(other.semaphore("one").force_release(&id).await, Ok(true));
    let permit = soon("the waiter's turn", waiting).await.unwrap().unwrap();
    assert_eq!(soon("the loss", stuck.lost()).await, LossReason::GoneOnServer);
    assert_eq!(stuck.unlock().await, Err(Error::Lost(LossReason::GoneOnServer)));
    assert_eq!(other.semaphore("one").force_release(&id).await, Ok(false), "once");
    assert_eq!(semaphore.acquired_permits().await, Ok(2));
    kept.unlock().await.unwrap();
    permit.unlock().await.unwrap();
    assert_eq!(semaphore.available_permits().await, Ok(2));
}

async fn all_permits_are_released_and_counted(stage: Stage) {
    let (keeper, operator) = (stage.keeper().await, stage.keeper().await);
    let semaphore = keeper.semaphore("all").lease(Lease::renewed(stage.ms(1_000)));
    semaphore.set_permits(130).await.unwrap();
    let many = semaphore.acquire_many(123).await.unwrap();
    let one = semaphore.acquire().await.unwrap();
    assert_eq!(operator.semaphore("all").force_release_all().await, Ok(124));
    assert_eq!(operator.semaphore("all").force_release_all().await, Ok(0));
    assert_eq!(semaphore.available_permits().await, Ok(130));
    for lost in [many.lost(), one.lost()] {
        assert_eq!(soon("the loss", lost).await, LossReason::GoneOnServer);
    }
    drop((many, one));
    let again = semaphore.acquire_many(130).await.unwrap();
    // Releases by the former holders must not add permits.
    until("their clean-up", async || {
        semaphore.available_permits().await == Ok(0) && semaphore.acquired_permits().await == Ok(130)
    })
    .await;
    again.unlock().await.unwrap();
}

async fn other_kinds_are_left_alone(stage: Stage) {
    let keeper = stage.keeper().await;
    let semaphore = keeper.semaphore("none");
    semaphore.set_permits(1).await.unwrap();
    for bad in [
        "",
        "x",
        &"A".repeat(32),
        &"a".repeat(31),
        &"a".repeat(64),
        &"\0".repeat(32),
    ] {
        let refused = semaphore.force_release(bad).await;
        assert_invalid(refused, "a permit id is");
    }
    assert_eq!(semaphore.force_release(&"a".repeat(32)).await, Ok(false));
    assert_eq!(semaphore.available_permits().await, Ok(1));
    let guard = keeper.mutex("a mutex").lock().await.unwrap();
    let mutex = keeper.semaphore("a mutex");
    for refused in [
        mutex.force_release(&"a".repeat(32)).await.map(u64::from),
        mutex.force_release_all().await,
    ] {
        assert!(matches!(refused, Err(Error::WrongKind { .. })), "{refused:?}");
    }
    guard.unlock().await.unwrap();
    let nameless = keeper.semaphore("").force_release_all().await;
    assert!(
        matches!(nameless, Err(Error::Invalid { what: "name", .. })),
        "{nameless:?}"
    );
}
