//! The round trips of a set of locks, which depend on how each driver groups its writes.

use std::time::Duration;

use lockkeeper::Keeper;
use lockkeeper_testkit::wait_until;
use tokio::time::sleep;

use super::{ETCD, LONG_TIMEOUT};
use crate::fixture::{LASTING, RelayedNamespace, SessionStore};

/// Runs `call`, and counts the requests that it sends only after it has got a reply.
///
/// The server may reply to the first request while the keeper is still sending the others, which need no reply. So the
/// replies are held back until the keeper has stopped sending.
async fn count_later_requests<T>(
    namespace: &RelayedNamespace,
    keeper: &Keeper,
    call: impl Future<Output = T>,
) -> (T, u64) {
    namespace.relay.hold_replies();
    let release_replies = async {
        wait_until("the first reply", LONG_TIMEOUT, async || {
            namespace.relay.held_bytes() > 0
        })
        .await;

        let sent = wait_until("the keeper to stop sending", LONG_TIMEOUT, async || {
            let before = keeper.round_trips();
            // untimed: a keeper that stalls for longer only makes this attempt count too many
            sleep(Duration::from_millis(50)).await;
            if keeper.round_trips() == before {
                Ok(before)
            } else {
                Err(before)
            }
        })
        .await;

        namespace.relay.release();
        sent
    };

    let (output, at_first_reply) = tokio::join!(call, release_replies);
    (output, keeper.round_trips() - at_first_reply)
}

/// A stall can delay a name until after the first reply, so one good attempt is enough.
#[test(multi_thread, stores = [ETCD, SessionStore::Postgres])]
async fn ten_free_names_take_at_most_two_round_trips(store: SessionStore) {
    let namespace = RelayedNamespace::on(store).await;
    let keeper = namespace.relayed(LASTING).await;
    let ten = keeper.multi_lock((0..10).map(|number| number.to_string()));

    // This opens the connections.
    ten.lock().await.unwrap().unlock().await.unwrap();

    wait_until("at most one later request", LONG_TIMEOUT, async || {
        let (guard, locking) = count_later_requests(&namespace, &keeper, ten.lock()).await;
        let (unlocked, unlocking) = count_later_requests(&namespace, &keeper, guard.unwrap().unlock()).await;
        unlocked.unwrap();
        if locking.max(unlocking) <= 1 {
            Ok(())
        } else {
            Err((locking, unlocking))
        }
    })
    .await;
}
