//! Tests the upgrade of a read hold that was extended.

use std::assert_matches;

use futures_util::poll;
use lockkeeper::{HoldState, Lease};

use crate::fixture::fleet::{Fleet, STORES, Store};
use crate::fixture::{secs, within_an_hour};

/// The reader's work still relies on its view, because the caller has not seen the reply to the upgrade.
#[test(paused, model = STORES)]
async fn a_pending_upgrade_keeps_others_out_until_the_readers_deadline(store: Store) {
    let fleet = Fleet::on(store);
    let lock = fleet.keeper().rwlock("a").lease(Lease::fixed(secs(3)));
    let reader = lock.read().await.unwrap();
    reader.extend(secs(60)).await.unwrap();
    let view = reader.view();

    let mut upgrade = Box::pin(reader.try_upgrade());
    assert!(poll!(&mut upgrade).is_pending());
    let _writer = within_an_hour(fleet.keeper().rwlock("a").write()).await.unwrap();

    assert_matches!(view.state(), HoldState::Lost(_), "two holders: {view:?}");
}
