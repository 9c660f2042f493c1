//! A keeper on a cluster, of which one shard fails.

use lockkeeper::{HoldState, Lease, Unlocked};
use lockkeeper_redis_model::{DataKept, Fault, NodeId, Restart};
use tokio::time::sleep;

use crate::fixture::{Setup, Site, ms, secs, soon, timed};

/// A name in the shard of this master.
fn name_on(site: &Site, master: NodeId) -> String {
    let mut names = (0..1_000).map(|number| format!("name-{number}"));
    names.find(|name| site.master_for(name) == master).unwrap()
}

/// When a whole shard is down, its locks fail with the reason and all other locks keep working.
#[test(paused)]
async fn a_shard_that_is_down_fails_alone() {
    let site = Site::new(Setup::Cluster, 0);
    let keeper = site.connect("").await.unwrap();
    let names = [0, 1, 2].map(|master| name_on(&site, master));
    let lease = Lease::renewed(secs(2));
    let held = keeper.mutex(&names[0]).lease(lease).lock().await.unwrap();
    let safe = keeper.mutex(&names[1]).lease(lease).lock().await.unwrap();

    site.crash(0);

    // The hash tag puts this name on the dead shard too.
    let neighbour = keeper.mutex(format!("{{{}}}:2", names[0]));
    let error = neighbour.max_wait(ms(500)).lock().await.unwrap_err();
    assert!(!error.is_busy() && error.is_retryable(), "{error:?}");

    soon("the loss", held.lost()).await;
    assert_eq!(safe.state(), HoldState::Held, "renewed beside the shard that is down");

    let guard = keeper.mutex(&names[2]).lock().await.unwrap();
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
    assert_eq!(safe.unlock().await.unwrap(), Unlocked::Freed);
}

/// After a long outage, the attempts to reach the old address are seconds apart.
#[test(paused)]
async fn a_holder_checks_a_node_at_its_new_address_at_once() {
    for outage in (7_000..12_000).step_by(500).map(ms) {
        let site = Site::new(Setup::Cluster, 0);
        let keeper = site.connect("").await.unwrap();
        let guard = keeper.mutex(name_on(&site, 0)).lock().await.unwrap();
        let restart = Restart {
            moves: true,
            ..Restart::keeping(DataKept::Nothing)
        };

        let down = site.begin(Fault::Down(0, restart));
        sleep(outage).await;
        site.end(down);
        // The others tell the new address only when the node has begun to serve.
        let frozen = [1, 2].map(|node| site.begin(Fault::Frozen(node)));
        sleep(ms(2_100)).await;
        for fault in frozen {
            site.end(fault);
        }

        let (_, took) = timed(guard.lost()).await;
        assert!(took < ms(1_500), "{outage:?}: {took:?}");
    }
}
