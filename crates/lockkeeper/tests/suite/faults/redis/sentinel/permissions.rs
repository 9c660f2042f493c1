//! The permissions that a master and its sentinels need in addition to those of the objects.

use std::assert_matches;

use lockkeeper::{Error, Keeper, Lease, Refusal};
use lockkeeper_testkit::{RedisFeature, RedisServer, ReplicatedGroup};
use redis::cmd;

use crate::fixture::ms;
use crate::fixture::sentinel::{SOON, soon};

/// What a mutex needs; see the guide's chapter on security.
const MUTEX: &str = "~* &* +hello +evalsha +script|load +time +ping +subscribe +unsubscribe +client|setname \
    +exists +getrange +hdel +hexists +hget +hkeys +hlen +hset +hstrlen +lrange +pexpire +pttl \
    +publish +pubsub|numsub +set +type +unlink +zadd +zcard +zcount +zrange +zrank +zrem +zremrangebyrank +zscore";

async fn set_user(server: &RedisServer, rules: &str) {
    let mut command = cmd("ACL");
    command.arg("SETUSER").arg("app").arg("reset").arg("on").arg(">inside");
    command.arg("-@all");
    for rule in rules.split_whitespace() {
        command.arg(rule);
    }
    server.query::<()>(&command).await;
}

async fn use_mutex(group: &ReplicatedGroup) -> Result<(), Error> {
    let url = group.url().replace("://", "://app:inside@");
    let url = format!("{url}?replicas=1&sentinel-login=app:inside");
    let keeper = Keeper::connect(&url).await?;

    let mutex = keeper.mutex("name").lease(Lease::fixed(ms(500))).max_wait(SOON);
    let guard = mutex.lock().await?;
    guard.extend(ms(500)).await?;
    guard.unlock().await.map(drop)
}

/// The listed permissions suffice. The master's additional ones are necessary, and so is the query for its address.
#[test(long, multi_thread)]
async fn each_permission_for_a_replicated_group_is_needed() {
    RedisFeature::SentinelUsers.require();
    let group = ReplicatedGroup::builder().replicas(1).sentinels(1).start().await;
    let master = &group.nodes()[0];
    let sentinel = &group.sentinels()[0];
    let of_master = ["+role", "+wait"];
    let of_sentinel = "+sentinel|get-master-addr-by-name +subscribe &+switch-master";

    set_user(sentinel, of_sentinel).await;
    set_user(master, &format!("{MUTEX} {}", of_master.join(" "))).await;
    soon("a lock", use_mutex(&group)).await.unwrap();

    for missing in of_master {
        let rest: Vec<_> = of_master.into_iter().filter(|rule| *rule != missing).collect();
        set_user(master, &format!("{MUTEX} {}", rest.join(" "))).await;
        let error = soon("a refusal", use_mutex(&group)).await.unwrap_err();
        let is_reported = matches!(
            error,
            Error::Refused {
                refusal: Refusal::Permission,
                ..
            }
        );
        assert!(is_reported, "{missing}: {error:?}");
    }

    // The user may no longer ask the sentinel for the master's address.
    set_user(master, &format!("{MUTEX} {}", of_master.join(" "))).await;
    set_user(sentinel, "+subscribe &+switch-master").await;
    let error = soon("a refusal", use_mutex(&group)).await.unwrap_err();
    assert_matches!(error, Error::Refused { .. });
}
