//! Script hashes, and servers that lack the scripts.

use super::*;
use crate::backend::redis::loading::all;

#[test(wire)]
async fn the_server_gives_the_same_hashes() {
    let redis = EngineOnRedis::new().await;
    for script in all() {
        let hash: String = redis.ask(&["SCRIPT", "LOAD", script.ordinary_source()]).await;
        assert_eq!(hash, script.ordinary_hash(), "{}", script.name());
    }
}

#[test(wire, paused)]
async fn a_server_that_forgot_the_scripts_is_given_them_unseen() {
    let _stopped = stop_timers();
    let redis = EngineOnRedis::new().await;
    for layout in BOTH {
        let target = target(layout, &format!("{layout:?}"));
        let owner = owner();
        let forget = || redis.ask::<()>(&["SCRIPT", "FLUSH"]);

        forget().await;
        let acquire = asking(&target, &owner);
        let (first, requests) = redis.counting(redis.granted(&acquire)).await;
        // The call that fails, `SCRIPT LOAD`, and the call again.
        assert_eq!(requests, 3 + redis.connections_made(layout));
        assert_eq!(acquire.requests.open_until(), None);

        // The other steps recover too, starting with a retry of the acquire.
        forget().await;
        assert_eq!(redis.granted(&asking(&target, &owner)).await, first);

        forget().await;
        let results = redis.renew(vec![renewing(&target, &owner)]).await.unwrap();
        assert_eq!(results, [Ok(Renewed::Held)]);

        forget().await;
        assert_eq!(redis.inspect(&target).await.holders.len(), 1);

        forget().await;
        assert_eq!(redis.release(&target, &owner).await, FREED);

        forget().await;
        assert_eq!(redis.force_release(&target).await, Ok(false));
    }
}

/// A restart forgets the scripts, cuts the connections and loses the data, all at once.
#[test(wire)]
async fn a_restarted_server_is_used_again() {
    let redis = EngineOnRedis::new().await;
    let target = target(Layout::Redisson, "a");
    let owner = owner();
    let (first, _) = redis.granted(&asking(&target, &owner)).await;

    redis.server.restart_empty();
    let again = wait_until("a grant", LONG_TIMEOUT, async || {
        match redis.acquire(&asking(&target, &super::owner())).await {
            Ok(Acquired::Granted { first_token, .. }) => Ok(first_token),
            other => Err(other),
        }
    })
    .await;
    assert!(again > first);

    let results = redis.renew(vec![renewing(&target, &owner)]).await.unwrap();
    assert_eq!(results, [Ok(Renewed::Gone)]);
}

impl EngineOnRedis {
    /// The first foreground call makes its connection, which is one request more.
    fn connections_made(&self, layout: Layout) -> u64 {
        u64::from(layout == BOTH[0])
    }
}
