//! Hundreds of keepers reconnect at once, to a server on which each TLS handshake takes milliseconds.

use std::time::Duration;

use lockkeeper::Keeper;
use lockkeeper_testkit::{Authority, Need, Network, RedisServer, setting, wait_until};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::{ClientFault, DEFAULT_LEASE};
use crate::fixture::HOUR;

const HOLDS_PER_KEEPER: usize = 4;

/// The most connections of one kind that a keeper may open, on average.
const MAX_CONNECTIONS: u64 = 4;

#[derive(Clone, Copy, Debug)]
enum Activity {
    Idle,
    /// Each keeper also waits for one lock, and tries another once a second.
    Busy,
}

async fn wait_and_try(keeper: Keeper, number: u64) {
    let awaited = keeper.mutex(format!("{}:0", number.saturating_sub(1))).max_wait(HOUR);
    let trying = async {
        loop {
            drop(keeper.mutex(format!("free:{number}")).try_lock().await);
            sleep(Duration::from_secs(1)).await;
        }
    };
    drop(tokio::join!(awaited.lock(), trying));
}

/// Reports when the server has come back, which matters for a fleet that is too large to keep its holds.
async fn wait_until_responsive(server: &RedisServer) {
    let began = Instant::now();
    wait_until("a quick reply", 3 * DEFAULT_LEASE, async || {
        timeout(Duration::from_secs(1), connections_so_far(server)).await
    })
    .await;
    note!("the server is responsive after a further {:.0?}", began.elapsed());
}

async fn connections_so_far(server: &RedisServer) -> u64 {
    let count = server.info_field("stats", "total_connections_received").await;
    count.parse().unwrap()
}

#[test(packets = [Activity::Idle, Activity::Busy], multi_thread)]
async fn a_fleet_with_tls_keeps_its_holds_through_a_cut(activity: Activity) {
    Need::Tls.require();
    Need::OpenSsl.require();
    let network = Network::private();
    let authority = Authority::new();
    let server = RedisServer::builder()
        .tls(&authority.issue_rsa(&["127.0.0.1"]), &authority)
        .config("tls-auth-clients", "no")
        .start();
    let url = format!("rediss://{}?{}", server.tls_address(), authority.parameter());

    let keepers = setting("LOCKKEEPER_KEEPERS").unwrap_or(150);
    let mut guards = Vec::new();
    let mut callers = JoinSet::new();
    for number in 0..keepers {
        let keeper = Keeper::connect(&url).await.unwrap();
        for hold in 0..HOLDS_PER_KEEPER {
            guards.push(keeper.mutex(format!("{number}:{hold}")).lock().await.unwrap());
        }
        if matches!(activity, Activity::Busy) {
            callers.spawn(wait_and_try(keeper, number));
        }
    }
    let before = connections_so_far(&server).await;

    ClientFault::ShortCut.inject(&network, &[server.tls_address()]).await;
    sleep(DEFAULT_LEASE).await;

    let lost = guards.iter().filter(|guard| guard.remaining().is_zero()).count();
    note!("{lost} of {} holds were lost", guards.len());
    wait_until_responsive(&server).await;
    let opened = connections_so_far(&server).await - before;
    note!("{keepers} keepers have opened {opened} connections");

    let kinds = match activity {
        Activity::Idle => 1,
        Activity::Busy => 3,
    };
    assert!(opened <= keepers * kinds * MAX_CONNECTIONS);
    assert_eq!(lost, 0);
}
