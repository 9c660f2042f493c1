//! The drivers on a server that needs longer than the response timeout for each request.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use lockkeeper::{HoldState, Keeper};
use lockkeeper_testkit::{RedisServer, Relay};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::fixture::{RelayedNamespace, SessionStore, spawn};

/// More than the response timeout of 2 s, and less than a tenth of the default lease, which a hold must survive.
const DELAY: Duration = Duration::from_millis(2_650);

/// Delays all requests of one connection once `delay` is set.
async fn forward(mut client: TcpStream, server: SocketAddr, delay: Arc<OnceLock<Duration>>) -> std::io::Result<u64> {
    let mut server = TcpStream::connect(server).await?;
    let (mut from_client, mut to_client) = client.split();
    let (mut from_server, mut to_server) = server.split();
    let (queue, mut queued) = mpsc::unbounded_channel();

    let reading = async move {
        let mut buffer = vec![0; 16 << 10];
        while let Ok(count @ 1..) = from_client.read(&mut buffer).await {
            let due = Instant::now() + delay.get().copied().unwrap_or_default();
            drop(queue.send((due, buffer[..count].to_vec())));
        }
    };

    let writing = async {
        while let Some((due, bytes)) = queued.recv().await {
            sleep_until(due).await;
            drop(to_server.write_all(&bytes).await);
        }
    };

    tokio::select! {
        _ = async { tokio::join!(reading, writing) } => Ok(0),
        copied = copy(&mut from_server, &mut to_client) => copied,
    }
}

/// Slows down each request to `relay`. Holds from before and after must be renewed, and a later call must succeed.
async fn assert_holds_and_locks_behind(relay: &Relay, url_of: impl FnOnce(SocketAddr) -> String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let delay = Arc::new(OnceLock::new());
    let url = url_of(listener.local_addr().unwrap());

    let server = relay.address();
    let shared_delay = Arc::clone(&delay);
    spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            spawn(forward(client, server, Arc::clone(&shared_delay)));
        }
    });

    let keeper = Keeper::connect(&url).await.unwrap();
    let first = keeper.mutex("first").lock().await.unwrap();

    // The sleep outlasts the default lease of 30 s.
    delay.set(DELAY).unwrap();
    let second = keeper.mutex("second").lock().await.unwrap();
    sleep(Duration::from_secs(40)).await;
    for guard in [first, second] {
        assert!(!matches!(guard.state(), HoldState::Lost(_)), "{:?}", guard.state());
        guard.unlock().await.unwrap();
    }

    // A session closes after ten idle seconds, so the last call must open one on the slow server.
    sleep(Duration::from_secs(15)).await;
    let third = timeout(Duration::from_mins(2), keeper.mutex("third").lock()).await;
    drop(third.unwrap().unwrap());
}

#[test(multi_thread, long = SessionStore::ALL)]
async fn a_slow_store_with_sessions_costs_no_hold(store: SessionStore) {
    let namespace = RelayedNamespace::on(store).await;
    assert_holds_and_locks_behind(&namespace.relay, |address| namespace.url_of(&[address])).await;
}

#[test(multi_thread, long)]
async fn a_slow_redis_costs_no_hold() {
    let server = RedisServer::start();
    assert_holds_and_locks_behind(&Relay::start(server.address()), |address| format!("redis://{address}")).await;
}
