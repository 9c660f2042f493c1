//! The URL's `prefix`: the server sees it before each name, and the caller never does.

use std::assert_matches;
use std::time::Duration;

use lockkeeper::doctor::Verdict;
use lockkeeper::{Error, Keeper, LatchEnd};
use lockkeeper_testkit::{RedisServer, assert_invalid, wait_until, with_parameters};

use super::doctor::LONG_CONNECT;
use crate::fixture::deployment::{Checkout, Topology};

async fn connect(url: &str, prefix: &str) -> Keeper {
    let url = with_parameters(url, &format!("prefix={prefix}"));
    Keeper::connect(&url).await.unwrap()
}

async fn listed(keeper: &Keeper, pattern: &str) -> Vec<String> {
    let mut scan = keeper.scan(pattern).unwrap();
    let mut names = Vec::new();
    while let Some(found) = scan.next().await.unwrap() {
        names.push(found.name);
    }
    names.sort();
    names
}

#[test(wire = [Topology::Single], stores = [Topology::Sentinel, Topology::Cluster, Topology::Quorum])]
async fn prefixes_keep_names_apart(topology: Topology) {
    let deployment = Checkout::of(topology).await;
    let url = deployment.url();
    let (shop, blog, bare) = tokio::join!(connect(url, "shop:"), connect(url, "{blog}:"), connect(url, ""));

    let of_shop = shop.mutex("a").try_lock().await.unwrap();
    let of_blog = blog.mutex("a").try_lock().await.unwrap();
    // A name that starts like the prefix gets it too.
    let set = ["b", "shop:c", "{d}:1", "{d}:2"];
    let several = shop.multi_lock(set).lock().await.unwrap();
    assert_eq!(of_shop.name(), "a");
    assert!(set.iter().all(|name| several.token_of(name).is_some()));

    assert_eq!(listed(&shop, "*").await, ["a", "b", "shop:c", "{d}:1", "{d}:2"]);
    assert_eq!(listed(&shop, "?").await, ["a", "b"]);
    assert_eq!(listed(&blog, "*").await, ["a"]);
    let stored = [
        "shop:a",
        "shop:b",
        "shop:shop:c",
        "shop:{d}:1",
        "shop:{d}:2",
        "{blog}:a",
    ];
    assert_eq!(listed(&bare, "*").await, stored);

    for (keeper, wanted) in [(&shop, "b"), (&bare, "shop:b")] {
        let error = keeper.mutex(wanted).try_lock().await.unwrap_err();
        assert_matches!(&error, Error::Busy { name, .. } if name == wanted);
    }
    several.unlock().await.unwrap();

    let found = shop.inspect("a").await.unwrap();
    assert_eq!(&*found.name, "a");
    assert_eq!(&*found.holders[0].owner, of_shop.owner());

    assert!(shop.force_unlock("a").await.unwrap());
    assert!(blog.force_unlock_holder("a", of_blog.owner()).await.unwrap());
    assert_eq!(listed(&bare, "*").await, [""; 0]);
}

#[test(wire)]
async fn waiters_listen_on_the_channels_of_the_prefixed_name() {
    let server = RedisServer::start();
    let url = server.url();
    let (shop, bare) = tokio::join!(connect(&url, "shop:"), connect(&url, ""));
    let latch = shop.latch("ready");
    let same_latch = bare.latch("shop:ready");
    let mutex = shop.mutex("a");
    let guard = bare.mutex("shop:a").lock().await.unwrap();
    same_latch.try_set_count(1).await.unwrap();

    let release = async {
        let expected = ["redisson_countdownlatch__channel__{shop:ready}", ":{shop:a}"];
        wait_until("both waiters listen", Duration::from_secs(10), async || {
            let channels = server.pubsub_channels().await;
            expected
                .iter()
                .all(|wanted| channels.iter().any(|channel| channel.contains(wanted)))
        })
        .await;
        same_latch.count_down().await.unwrap();
        guard.unlock().await.unwrap();
    };
    let (opened, locked, ()) = tokio::join!(latch.wait(), mutex.lock(), release);

    assert_eq!(opened.unwrap(), LatchEnd::Open);
    locked.unwrap().unlock().await.unwrap();
}

#[test(stores)]
async fn the_doctor_tries_a_mutex_under_the_prefix() {
    // This user may use the trials' names only with the prefix.
    let rules = "on >secret +@all &* ~*shop:trial:* ~lockkeeper_*";
    let server = RedisServer::builder().user("app", rules).start();
    let url = format!("redis://app:secret@{}?prefix=shop:&{LONG_CONNECT}", server.address());

    let report = Keeper::builder()
        .diagnose(&url, Some("trial"))
        .await
        .unwrap()
        .into_vec()
        .remove(0);
    let verdicts: Vec<_> = report.trials.iter().map(|trial| trial.verdict).collect();
    assert_eq!(verdicts, [Verdict::Works; 2], "{report:#?}");
}

#[test]
async fn the_doctor_counts_the_prefix_before_it_connects() {
    // The name alone is valid. The doctor extends it for its trials, and with the prefix it exceeds 512 bytes.
    let url = format!("redis://127.0.0.1:1?prefix={}:", "p".repeat(100));
    let diagnosed = Keeper::builder().diagnose(&url, Some(&"n".repeat(400))).await;
    assert_invalid(diagnosed, "name: with its prefix it has");
}
