//! Chaos runs in which the kernel drops packets. `.ci/packets` runs them.

mod clients;
mod deployment;
mod fleet;
mod one_server;
mod outages;
mod peers;
mod replicas;
mod workload;

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;
use lockkeeper::{Keeper, MutexGuard};
use lockkeeper_testkit::Network;
use tokio::time::sleep;

use super::driver::Run;

/// The default lease. A hold that outlasts it has been renewed.
const DEFAULT_LEASE: Duration = Duration::from_secs(30);

/// Long enough for the kernel to give a silent socket up, and well within the default lease.
const SHORT_CUT: Duration = Duration::from_secs(6);

/// A fault between the servers and all their clients. A hold with the default lease must survive it.
#[derive(Clone, Copy, Debug)]
pub(super) enum ClientFault {
    ShortCut,
    /// A fifth of the packets is lost for a whole lease.
    Loss,
}

impl ClientFault {
    pub(super) const THREE_CUTS: [Self; 3] = [Self::ShortCut; 3];
    pub(super) const CUTS_AND_LOSS: [Self; 4] = [Self::ShortCut, Self::ShortCut, Self::Loss, Self::ShortCut];

    /// Returns once the fault has ended, and the clients have had as long as a cut to recover.
    pub(super) async fn inject(self, network: &Network, servers: &[SocketAddr]) {
        match self {
            Self::ShortCut => {
                network.cut_clients(servers);
                sleep(SHORT_CUT).await;
            }
            Self::Loss => {
                network.lose_client_packets(servers, 20);
                sleep(DEFAULT_LEASE).await;
            }
        }

        network.heal();
        sleep(SHORT_CUT).await;
    }
}

/// Keepers that each hold one mutex with the default lease, and do nothing else.
///
/// Only its renewals show such a keeper that the network has changed.
struct QuietHolders {
    guards: Vec<MutexGuard>,
}

impl QuietHolders {
    /// The keepers take the `urls` in turn. Their names have this hash tag, so a cluster has them on one shard.
    async fn start(urls: &[impl AsRef<str>], tag: &str) -> Self {
        let mut guards = Vec::new();
        for (number, url) in (0..10).zip(urls.iter().cycle()) {
            let keeper = Keeper::connect_lazy(url.as_ref()).unwrap();
            guards.push(keeper.mutex(format!("{{{tag}}}:{number}")).lock().await.unwrap());
        }
        Self { guards }
    }

    /// Extends and unlocks each hold, which fails if the keeper or the servers have lost it.
    async fn assert_all_survived(self) {
        let finish = async |guard: MutexGuard| {
            guard.extend(2 * DEFAULT_LEASE).await?;
            guard.unlock().await
        };

        let mut failures = join_all(self.guards.into_iter().map(finish)).await;
        failures.retain(Result::is_err);
        assert!(failures.is_empty(), "{} holds were lost: {failures:?}", failures.len());
    }
}

/// Adds the callers of three keepers, which take the `urls` in turn, and waits until they are served.
async fn add_keepers(run: &mut Run, urls: &[impl AsRef<str>]) {
    for url in urls.iter().cycle().take(3) {
        run.add(&Keeper::connect_lazy(url.as_ref()).unwrap(), 1);
    }
    run.wait_until_served(1).await;
}
