//! Campaigns with one of two crates until standard input ends, and then resigns. It prints "leading" when it is
//! elected.
//!
//! The arguments are the crate, the server's URL, the namespace, the Lease's name, and its duration in seconds.

use std::time::Duration;

use kube_leader_election::{LeaseLock, LeaseLockParams, LeaseLockResult};
use kube_lease_manager::LeaseManagerBuilder;

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let arguments: Vec<String> = std::env::args().collect();
    let [_, library, url, namespace, name, seconds] = arguments.try_into().unwrap();
    let client = kube::Client::try_from(kube::Config::new(url.parse().unwrap())).unwrap();
    let identity = format!("peer-{}", std::process::id());
    let seconds = seconds.parse().unwrap();

    if library == "kube-leader-election" {
        let parameters = LeaseLockParams {
            holder_id: identity,
            lease_name: name,
            lease_ttl: Duration::from_secs(seconds),
        };
        let lock = LeaseLock::new(client, &namespace, parameters);

        until_input_ends(async || {
            tokio::time::sleep(Duration::from_secs(seconds) / 6).await;
            matches!(lock.try_acquire_or_renew().await, Ok(LeaseLockResult::Acquired(_)))
        })
        .await;
        lock.step_down().await.unwrap();
    } else {
        let manager = LeaseManagerBuilder::new(client, name)
            .with_namespace(namespace)
            .with_identity(identity)
            .with_duration(seconds)
            .with_grace(seconds / 2)
            .build()
            .await
            .unwrap();

        until_input_ends(async || manager.changed().await.unwrap_or(false)).await;
        manager.release().await.unwrap();
    }
}

/// Repeats `campaign`, which returns whether this process leads.
async fn until_input_ends(campaign: impl AsyncFn() -> bool) {
    let campaigning = async {
        loop {
            if campaign().await {
                println!("leading");
            }
        }
    };

    let mut input = tokio::io::stdin();
    let mut sink = tokio::io::sink();
    tokio::select! {
        _ = tokio::io::copy(&mut input, &mut sink) => {}
        () = campaigning => {}
    }
}
