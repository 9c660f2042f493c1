//! Finding the master through a majority of the sentinels.

use std::assert_matches;

use lockkeeper::{Error, HoldState, Keeper, Lease};
use lockkeeper_testkit::replicated::MASTER_NAME;
use lockkeeper_testkit::{Proxy, RedisServer, ReplicatedGroup, delayed, wait_until};
use redis::cmd;

use crate::fixture::sentinel::{SOON, keeper, soon};
use crate::fixture::{HOUR, ms};

/// Master and sentinels have separate credentials. The master's password may also come from the builder.
#[test(stores, multi_thread)]
async fn the_master_is_found_by_url_and_by_builder() {
    let group = ReplicatedGroup::builder()
        .replicas(1)
        .password("inside")
        .sentinel_password("outside")
        .down_after(SOON)
        .start()
        .await;

    let hosts: Vec<String> = group
        .sentinels()
        .iter()
        .map(|sentinel| sentinel.address().to_string())
        .collect();
    let url = format!(
        "redis+sentinel://:inside@{}/{MASTER_NAME}/2?sentinel-login=:outside",
        hosts.join(",")
    );
    let by_url = Keeper::connect(&url).await.unwrap();
    let builder = Keeper::builder().password("inside");
    let by_builder = builder.connect(&url.replace(":inside@", "")).await.unwrap();

    let guard = by_url.mutex("found").lock().await.unwrap();
    assert_matches!(by_builder.mutex("found").try_lock().await, Err(Error::Busy { .. }));

    let mut connection = group.nodes()[0].connection_for_db(2).await;
    let found: bool = cmd("EXISTS").arg("found").query_async(&mut connection).await.unwrap();
    assert!(found, "in database 2 of the master");
    guard.unlock().await.unwrap();

    // The sentinels' login is missing or wrong, or the master's password is wrong.
    for wrong in [
        format!("redis+sentinel://:inside@{}/{MASTER_NAME}", hosts.join(",")),
        format!(
            "redis+sentinel://:inside@{}/{MASTER_NAME}?sentinel-login=:canary",
            hosts.join(",")
        ),
        format!(
            "redis+sentinel://:canary@{}/{MASTER_NAME}?sentinel-login=:outside",
            hosts.join(",")
        ),
    ] {
        let error = soon("a refusal", Keeper::connect(&wrong)).await.unwrap_err();
        assert_matches!(error, Error::Refused { .. });
        let shown = format!("{error} {error:?}");
        assert!(!shown.contains("canary") && !shown.contains("outside"), "{shown}");
        let is_from_sentinel = !wrong.ends_with(":outside");
        assert_eq!(shown.contains("sentinel-login="), is_from_sentinel, "{shown}");
    }
}

#[test(stores, multi_thread)]
async fn sentinels_that_cannot_lead_to_a_master_are_reported_as_unreachable() {
    let group = ReplicatedGroup::builder().replicas(0).down_after(SOON).start().await;

    let unknown = group.url().replace(MASTER_NAME, "nobody");
    let error = soon("an answer", Keeper::connect(&unknown)).await.unwrap_err();
    assert!(error.is_unreachable(), "{error:?}");
    let reported = error.to_string();
    assert!(
        reported.contains("nobody") && reported.contains("know no master of this name"),
        "{reported}"
    );

    // The address of a sentinel in the place of a server's.
    let error = Keeper::connect(&group.sentinels()[0].url()).await.unwrap_err();
    assert!(
        !error.is_retryable() && error.to_string().contains("redis+sentinel://"),
        "{error}"
    );

    let port = lockkeeper_testkit::free_address().port();
    let nowhere = format!("redis+sentinel://127.0.0.1:{port}/{MASTER_NAME}");
    let error = soon("an answer", Keeper::connect(&nowhere)).await.unwrap_err();
    assert!(error.is_unreachable(), "{error:?}");
}

#[test(stores, multi_thread)]
async fn an_unreachable_master_is_named_in_the_error() {
    let group = ReplicatedGroup::builder().replicas(0).down_after(SOON).start().await;
    let master = &group.nodes()[0];
    let announced = format!("{} (the address that the sentinels", master.address());

    for fault in [RedisServer::freeze, RedisServer::kill] {
        fault(master);
        let error = Keeper::connect(&group.url()).await.unwrap_err();
        assert!(
            error.is_unreachable() && error.to_string().contains(&announced),
            "{error}"
        );
    }
}

/// A single sentinel that names another master is ignored, in its messages and in its replies.
#[test(long, multi_thread)]
async fn a_failover_that_only_one_sentinel_knows_is_ignored() {
    let group = ReplicatedGroup::builder().replicas(1).start().await;
    let holder = keeper(&group).await;
    let guard = holder.mutex("kept").lock().await.unwrap();

    group.sentinels()[1].freeze();
    group.sentinels()[2].freeze();
    // A forced failover needs no agreement from other sentinels.
    let mut forced = cmd("SENTINEL");
    forced.arg("FAILOVER").arg(MASTER_NAME);
    let () = group.sentinels()[0].query(&forced).await;

    // That sentinel demotes the old master, which closes our connections. Now no master has a majority.
    wait_until("two opinions", SOON, async || {
        let (_, port) = group.sentinels()[0]
            .query::<(String, u16)>(cmd("SENTINEL").arg("GET-MASTER-ADDR-BY-NAME").arg(MASTER_NAME))
            .await;
        port == group.nodes()[1].address().port()
    })
    .await;
    wait_until("the end of the old master", SOON, async || {
        group.masters_by_role().await == [1]
    })
    .await;

    let scripts_before = group.nodes()[1].calls("evalsha").await;
    let error = soon("an answer", holder.mutex("free").max_wait(ms(2500)).lock())
        .await
        .unwrap_err();
    assert!(
        error.is_unreachable() || matches!(error, Error::Refused { .. }),
        "nobody says that it is busy: {error:?}"
    );
    assert_eq!(
        group.nodes()[1].calls("evalsha").await,
        scripts_before,
        "nothing was asked of it"
    );

    // The same keeper recovers once a majority agrees.
    group.sentinels()[1].thaw();
    group.sentinels()[2].thaw();
    let free = soon("the lock", holder.mutex("free").lock()).await.unwrap();
    free.unlock().await.unwrap();
    assert!(group.nodes()[1].calls("evalsha").await > scripts_before);
    wait_until("the hold, confirmed", SOON, async || match guard.state() {
        HoldState::Held => Ok(()),
        other => Err(other),
    })
    .await;
}

/// `RESET` makes a sentinel forget its peers and the replicas, and `REMOVE` the master too.
#[test(stores, multi_thread)]
async fn sentinels_that_were_reset_cost_no_hold() {
    let group = ReplicatedGroup::builder().replicas(0).down_after(SOON).start().await;
    let holder = Keeper::connect(&group.url()).await.unwrap();
    let guard = holder.mutex("kept").lease(Lease::fixed(HOUR)).lock().await.unwrap();

    for (sentinel, change) in group.sentinels().iter().zip(["REMOVE", "RESET", "RESET"]) {
        let () = sentinel.query(cmd("SENTINEL").arg(change).arg(MASTER_NAME)).await;
    }
    // A new connection needs a majority of the sentinels.
    group.nodes()[0].disconnect_clients().await;

    guard.extend(HOUR * 2).await.unwrap();
    assert_eq!(guard.state(), HoldState::Held);
    drop(soon("a new lock", holder.mutex("new").lock()).await.unwrap());
}

/// A query takes two round trips, one for the login and one for the address.
#[test(stores, multi_thread)]
async fn a_distant_majority_gets_the_connect_timeout_and_a_silent_sentinel_delays_nothing() {
    let group = ReplicatedGroup::builder().replicas(0).down_after(SOON).start().await;
    let distant = |sentinel: &RedisServer| delayed(sentinel.address(), ms(600)).to_string();
    let hosts: Vec<_> = group.sentinels().iter().map(distant).collect();
    let url = format!("redis+sentinel://{}/{MASTER_NAME}?connect-timeout=1m", hosts.join(","));
    group.sentinels()[0].freeze();

    let keeper = soon("a connection", Keeper::connect(&url)).await.unwrap();

    drop(soon("a lock", keeper.mutex("a").lock()).await.unwrap());
}

/// The retired sentinel keeps running, as it would for other masters, so the subscription to it stays open.
#[test(stores, multi_thread)]
async fn a_retired_sentinels_address_is_followed_to_its_successor() {
    let group = ReplicatedGroup::builder().replicas(0).start().await;
    let retired = &group.sentinels()[0];
    let listed = Proxy::start(retired.address());
    let url = format!("redis+sentinel://{}/{MASTER_NAME}", listed.address());
    let keeper = Keeper::connect(&url).await.unwrap();
    wait_until("the subscription", SOON, async || listed.requests_of("SUBSCRIBE") > 0).await;

    listed.set_upstream(group.sentinels()[1].address());
    let () = retired.query(cmd("SENTINEL").arg("REMOVE").arg(MASTER_NAME)).await;
    group.nodes()[0].disconnect_clients().await;

    drop(keeper.mutex("a").lock().await.unwrap());
}
