//! Tests that another application's data below a name is not downloaded.

use std::assert_matches;

use lockkeeper::ObjectKind;
use lockkeeper_testkit::Relay;

use super::*;

const VALUE_BYTES: usize = 10_000;

#[test(wire)]
async fn calls_stop_at_the_first_unrelated_keys() {
    let server = Ensemble::shared(Store::Etcd).await;
    let root = server.fresh_root();
    let value = "x".repeat(VALUE_BYTES);
    // These sort before the key of any entry.
    for number in 0..64 {
        etcdctl(server, &format!("put {root}/data/-{number} {value}"));
    }

    let relay = Relay::start(server.address(0));
    let [keeper] = keepers(&format!("etcd://{}{root}", relay.address())).await;
    let mutex = keeper.mutex("data");
    assert_matches!(mutex.try_lock().await, Err(Error::WrongKind { .. }));
    assert_matches!(mutex.lock().await, Err(Error::WrongKind { .. }));
    let found = keeper.inspect("data").await.unwrap();
    assert_eq!(found.kind, Some(ObjectKind::Other("string")));

    assert!(relay.reply_bytes() < 3 * 20 * VALUE_BYTES, "{}", relay.reply_bytes());
    assert_eq!(stored_keys(server, &format!("{root}/data/")).len(), 64);
}
