//! The short session with which a keeper probes a member before it opens its own.

use std::cell::Cell;

use futures_util::{StreamExt, stream};
use lockkeeper::{Error, Keeper};
use lockkeeper_testkit::{Store, free_address, with_parameters};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};

use super::connect;
use crate::fixture::{LASTING, RelayedNamespace};

/// What a busy member does with a probe whose session has expired.
#[derive(Clone, Copy, Debug)]
enum Expiry {
    /// It replies with [`SESSION_EXPIRED`].
    Reported,
    /// It closes the connection without a reply.
    Closed,
}

/// An error reply: the length, the request number, the last zxid and the code of an expired session.
const SESSION_EXPIRED: [i32; 5] = [16, 0, 0, 0, -112];

/// Plays a member that lets the probe on this connection expire.
async fn expire_probe(mut client: TcpStream, expiry: Expiry) {
    // The request is read first, because closing with unread bytes would reset the connection.
    let length = client.read_u32().await.unwrap();
    let mut request = vec![0; length.try_into().unwrap()];
    client.read_exact(&mut request).await.unwrap();

    if matches!(expiry, Expiry::Reported) {
        let reply = SESSION_EXPIRED.map(i32::to_be_bytes).concat();
        client.write_all(&reply).await.unwrap();
    }
}

async fn forward_to_real_member(mut client: TcpStream, namespace: &RelayedNamespace) {
    let mut server = TcpStream::connect(namespace.ensemble().address(0)).await.unwrap();
    drop(copy_bidirectional(&mut client, &mut server).await);
}

/// Connects a keeper to a fake member. The first connections end as `expiries` says. Later ones reach a real member.
///
/// Also returns how many connections the keeper has made.
async fn connect_after(expiries: &[Expiry]) -> (Result<Keeper, Error>, usize) {
    let namespace = RelayedNamespace::on(Store::ZooKeeper).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let connections = Cell::new(0);

    let serve = async |client: TcpStream| {
        let number = connections.get();
        connections.set(number + 1);

        match expiries.get(number) {
            Some(expiry) => expire_probe(client, *expiry).await,
            None => forward_to_real_member(client, &namespace).await,
        }
    };

    let clients = stream::repeat(()).then(async |()| listener.accept().await.unwrap().0);
    let url = with_parameters(&namespace.url_of(&[listener.local_addr().unwrap()]), LASTING);
    tokio::select! {
        () = clients.for_each_concurrent(None, serve) => unreachable!("the stream has no end"),
        connected = Keeper::connect(&url) => (connected, connections.get()),
    }
}

#[test(wire = [
    &[Expiry::Reported; 3][..],
    &[Expiry::Closed][..],
    &[Expiry::Reported, Expiry::Closed, Expiry::Reported][..],
])]
async fn a_probe_that_expires_is_retried(expiries: &'static [Expiry]) {
    let (connected, _) = connect_after(expiries).await;
    connected.unwrap();
}

/// A member without a quorum closes every connection.
#[test(wire)]
async fn a_member_that_closes_twice_is_given_up() {
    let (connected, connections) = connect_after(&[Expiry::Closed; 3]).await;
    let text = connected.unwrap_err().to_string();
    assert!(text.contains("the server closed the connection"), "{text}");
    assert_eq!(connections, 2);
}

#[test(stores)]
async fn each_unusable_member_is_named_with_its_reason() {
    let namespace = RelayedNamespace::on(Store::ZooKeeper).await;
    let dead = free_address();
    let silent = namespace.ensemble().relay(0);
    silent.hold();

    // One usable member is enough.
    let members = [dead, silent.address(), namespace.ensemble().address(0)];
    connect(&namespace.ensemble().url_of(&members)).await;

    // Without it, the error names the other two.
    let url = namespace.ensemble().url_of(&members[..2]);
    let text = Keeper::connect(&url).await.unwrap_err().to_string();
    assert!(text.contains(&format!("{dead}: Connection refused")), "{text}");
    assert!(text.contains(&format!("{}: timed out", silent.address())), "{text}");
}
