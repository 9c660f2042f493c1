//! TLS handshakes: when they resume a session, and whom a slow one delays.

use std::assert_matches;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lockkeeper::{Error, Keeper};
use lockkeeper_testkit::{Authority, Certificates, Need, RedisServer, Relay, ReplicatedGroup, wait_until};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{HandshakeKind, ServerConfig, ServerConnection, StreamOwned};

use crate::fixture::LONG_TIMEOUT;

#[derive(Clone, Copy, PartialEq)]
enum Handshake {
    Full,
    Resumed,
}

/// A server that records its handshakes, and closes each connection at its first request.
struct RecordingServer {
    url: String,
    handshakes: Arc<Mutex<Vec<Handshake>>>,
    _authority: Authority,
}

impl RecordingServer {
    fn start() -> Self {
        #[allow(deprecated, reason = "ring has no post-quantum algorithms, but is quick to build")]
        let provider = rustls::crypto::ring::default_provider();
        let authority = Authority::new();
        let identity = authority.issue(&["127.0.0.1"]);
        let certificate = CertificateDer::from_pem_file(identity.certificate()).unwrap();
        let config = ServerConfig::builder_with_provider(Arc::new(provider))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![certificate], PrivateKeyDer::from_pem_file(identity.key()).unwrap());
        let config = Arc::new(config.unwrap());

        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let handshakes = Arc::<Mutex<Vec<_>>>::default();
        let recorded = Arc::clone(&handshakes);
        std::thread::spawn(move || {
            for socket in listener.incoming().flatten() {
                let mut stream = StreamOwned::new(ServerConnection::new(Arc::clone(&config)).unwrap(), socket);
                // The flush sends the session tickets.
                if stream.read_exact(&mut [0]).and_then(|()| stream.flush()).is_ok() {
                    let is_resumed = stream.conn.handshake_kind() == Some(HandshakeKind::Resumed);
                    recorded.lock().unwrap().push(if is_resumed {
                        Handshake::Resumed
                    } else {
                        Handshake::Full
                    });
                }
            }
        });

        Self {
            url: format!("rediss://{address}?connect-timeout=20s&{}", authority.parameter()),
            handshakes,
            _authority: authority,
        }
    }

    /// Lets a new keeper retry until the server has seen `count` handshakes of this kind.
    async fn wait_for_handshakes(&self, count: usize, kind: Handshake) {
        let keeper = Keeper::connect_lazy(&self.url).unwrap();
        let seen = || {
            self.handshakes
                .lock()
                .unwrap()
                .iter()
                .filter(|seen| **seen == kind)
                .count()
        };

        wait_until("the handshakes", LONG_TIMEOUT, async || {
            keeper.inspect("a").await.unwrap_err();
            seen() >= count
        })
        .await;
    }
}

#[test(wire)]
async fn a_keeper_resumes_only_its_own_sessions() {
    let server = RecordingServer::start();
    server.wait_for_handshakes(3, Handshake::Resumed).await;

    // Each of the two keepers begins with a full handshake.
    server.wait_for_handshakes(2, Handshake::Full).await;
}

/// A keeper that has sessions with a Redis server, which has this `tls-session-caching`.
async fn keeper_with_sessions(caching: &str) -> (Keeper, RedisServer, Certificates) {
    Need::Tls.require();
    let tls = Certificates::new(&["127.0.0.1"]);
    let builder = RedisServer::builder().config("tls-session-caching", caching);
    let server = builder.tls(&tls.server, &tls.authority).start();

    let url = format!(
        "rediss://{}?connect-timeout=20s&{}",
        server.tls_address(),
        tls.parameters()
    );
    (Keeper::connect(&url).await.unwrap(), server, tls)
}

async fn reconnect(keeper: &Keeper, server: &RedisServer) -> Result<(), Error> {
    server.disconnect_clients().await;
    wait_for_reply(keeper).await
}

/// Retries a call for as long as the server is unreachable.
async fn wait_for_reply(keeper: &Keeper) -> Result<(), Error> {
    wait_until("a reply", LONG_TIMEOUT, async || match keeper.inspect("a").await {
        Err(error @ Error::Unreachable { .. }) => Err(error),
        result => Ok(result.map(drop)),
    })
    .await
}

/// A resumed handshake shows no certificate, so the keeper must forget its sessions.
#[test(stores)]
async fn a_removed_authority_is_no_longer_trusted() {
    let (keeper, server, tls) = keeper_with_sessions("yes").await;
    let trusted = fs::read(tls.authority.file()).unwrap();
    reconnect(&keeper, &server).await.unwrap();

    fs::copy(Authority::new().file(), tls.authority.file()).unwrap();
    let rejected = reconnect(&keeper, &server).await;
    assert_matches!(rejected, Err(Error::Tls { .. }));

    fs::write(tls.authority.file(), trusted).unwrap();
    reconnect(&keeper, &server).await.unwrap();
}

/// Such a Redis still issues tickets. If it checks client certificates, it aborts each handshake that presents one.
#[test(stores)]
async fn a_server_without_session_caching_fails_no_call() {
    let (keeper, server, _tls) = keeper_with_sessions("no").await;
    for _ in 0..5 {
        reconnect(&keeper, &server).await.unwrap();
    }
}

/// The overload after this slow handshake lasts 24 seconds.
#[test(timed, multi_thread)]
async fn a_slow_handshake_does_not_delay_the_keepers_other_connections() {
    Need::Tls.require();
    let tls = Certificates::new(&["127.0.0.1"]);
    let server = RedisServer::builder().tls(&tls.server, &tls.authority).start();
    let relay = Relay::start(server.tls_address());
    let keeper = Keeper::connect_lazy(&format!("rediss://{}?{}", relay.address(), tls.parameters())).unwrap();
    keeper.inspect("a").await.unwrap();

    // Another runtime has a connection of its own.
    relay.delay_new_connections(Duration::from_millis(1_500));
    let clone = keeper.clone();
    let inspect = move || tokio::runtime::Runtime::new().unwrap().block_on(wait_for_reply(&clone));
    tokio::task::spawn_blocking(inspect).await.unwrap().unwrap();

    relay.delay_new_connections(Duration::ZERO);
    relay.forget_connections();
    wait_until("a reply", Duration::from_secs(15), async || keeper.inspect("a").await).await;
}

/// A pool closes each connection that gets no reply, so it has none to fall back on during an overload.
#[test(timed, multi_thread)]
async fn a_slow_handshake_does_not_tie_a_pool_to_an_attempt_that_hangs() {
    Need::Tls.require();
    let tls = Certificates::new(&["127.0.0.1"]);
    let builder = ReplicatedGroup::builder().replicas(1).sentinels(0);
    let group = builder.tls(&tls.server, &tls.authority).start().await;
    let relay = Relay::start(group.nodes()[0].tls_address());
    let url = format!("rediss://{}?replicas=1&{}", relay.address(), tls.parameters());
    let keeper = Keeper::connect_lazy(&url).unwrap();

    relay.delay_new_connections(Duration::from_millis(1_500));
    drop(keeper.mutex("a").max_wait(LONG_TIMEOUT).lock().await.unwrap());

    relay.delay_new_connections(Duration::ZERO);
    relay.hold();
    relay.cut();
    // The first call may still take the connection that was cut.
    for name in ["first", "second"] {
        keeper
            .mutex(name)
            .max_wait(Duration::from_secs(1))
            .lock()
            .await
            .unwrap_err();
    }
    relay.forget_connections();

    drop(
        keeper
            .mutex("b")
            .max_wait(Duration::from_secs(15))
            .lock()
            .await
            .unwrap(),
    );
}
