//! The options of each store's sockets. The lane `packets` shows what they do in a cut.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::Duration;

use lockkeeper_testkit::RedisServer;
#[cfg(feature = "__full-tests")]
use lockkeeper_testkit::{Ensemble, PostgresServer, Store};
use socket2::SockRef;
use tokio::net::TcpStream;

use crate::Keeper;

/// After how much silence the kernel gives a socket up.
#[derive(Clone, Copy)]
struct SocketTimeouts {
    while_idle: Duration,
    while_sending: Option<Duration>,
}

/// The timeouts of the latest socket to each server.
static OPENED: Mutex<BTreeMap<SocketAddr, SocketTimeouts>> = Mutex::new(BTreeMap::new());

pub(super) fn record(server: SocketAddr, stream: &TcpStream) {
    let socket = SockRef::from(stream);
    let probing = socket.tcp_keepalive_interval().unwrap() * socket.tcp_keepalive_retries().unwrap();
    let timeouts = SocketTimeouts {
        while_idle: socket.tcp_keepalive_time().unwrap() + probing,
        while_sending: socket.tcp_user_timeout().unwrap(),
    };
    OPENED.lock().unwrap().insert(server, timeouts);
}

async fn assert_socket_lasts(url: &str, server: SocketAddr, silence: Duration) {
    let _keeper = Keeper::connect(url).await.unwrap();

    let timeouts = OPENED.lock().unwrap()[&server];
    assert_eq!(timeouts.while_idle, silence);
    assert_eq!(timeouts.while_sending, Some(silence));
}

#[test(stores)]
async fn a_socket_to_postgres_outlasts_a_short_cut() {
    let server = PostgresServer::shared().await;
    assert_socket_lasts(&server.fresh_url(), server.address(), Duration::from_mins(1)).await;
}

#[test(stores)]
async fn a_silent_socket_to_redis_ends_soon() {
    let server = RedisServer::start();
    assert_socket_lasts(&server.url(), server.address(), Duration::from_secs(4)).await;
}

#[test(stores = Store::ALL)]
async fn a_silent_socket_to_an_ensemble_ends_soon(store: Store) {
    let ensemble = Ensemble::shared(store).await;
    assert_socket_lasts(&ensemble.fresh_url(), ensemble.address(0), Duration::from_secs(4)).await;
}
