//! The proxy's listener: accepts connections, or refuses them while keeping the port.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, mpsc as std_mpsc};

use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::mpsc;

use super::{Shared, link};

/// How many connections may wait to be accepted.
const BACKLOG: u32 = 1024;

/// A command to the listener, with a channel for its result.
#[derive(Debug)]
pub(super) struct Order {
    pub(super) open: bool,
    pub(super) done: std_mpsc::Sender<io::Result<()>>,
}

enum Listener {
    Open(TcpListener),
    /// Bound but not listening: the port stays ours and connections are refused.
    Shut(TcpSocket),
}

impl Listener {
    fn shut(port: u16) -> io::Result<TcpSocket> {
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        // Allows the refusing socket to bind while the listening socket still has the port.
        socket.set_reuseport(true)?;
        socket.bind(SocketAddr::from((Ipv4Addr::LOCALHOST, port)))?;
        Ok(socket)
    }

    fn turn(self, open: bool) -> (Option<Self>, io::Result<()>) {
        match (self, open) {
            (Self::Shut(socket), true) => match socket.listen(BACKLOG) {
                Ok(listener) => (Some(Self::Open(listener)), Ok(())),
                Err(error) => (None, Err(error)),
            },
            (Self::Open(listener), false) => {
                let shut = listener.local_addr().and_then(|address| Self::shut(address.port()));
                match shut {
                    Ok(socket) => {
                        // Closing is not enough while another thread starts a process, which has a copy of the
                        // descriptor until its `exec`. Only Linux can shut a listener down.
                        let _ = rustix::net::shutdown(&listener, rustix::net::Shutdown::Both);
                        (Some(Self::Shut(socket)), Ok(()))
                    }
                    Err(error) => (Some(Self::Open(listener)), Err(error)),
                }
            }
            (same, _) => (Some(same), Ok(())),
        }
    }

    async fn next(&self) -> Option<TcpStream> {
        match self {
            // Ignore connections that were reset before they were accepted.
            Self::Open(listener) => listener.accept().await.ok().map(|(client, _)| client),
            Self::Shut(_) => std::future::pending().await,
        }
    }
}

/// Reports the proxy's address, then runs the proxy until its command channel closes.
pub(super) async fn run(
    shared: Arc<Shared>,
    mut orders: mpsc::UnboundedReceiver<Order>,
    address: std_mpsc::Sender<io::Result<SocketAddr>>,
) {
    let opened = Listener::shut(0).and_then(|socket| socket.listen(BACKLOG));
    let listener = match opened.and_then(|listener| Ok((listener.local_addr()?, listener))) {
        Ok((bound, listener)) => {
            let _ = address.send(Ok(bound));
            listener
        }
        Err(error) => {
            let _ = address.send(Err(error));
            return;
        }
    };

    let mut socket_state = Listener::Open(listener);
    loop {
        tokio::select! {
            order = orders.recv() => {
                let Some(order) = order else { return };
                let (turned, result) = socket_state.turn(order.open);
                let _ = order.done.send(result);
                let Some(turned) = turned else { return };
                socket_state = turned;
            }
            client = socket_state.next() => {
                if let Some(client) = client {
                    let number = shared.number_connection();
                    tokio::spawn(link::serve(Arc::clone(&shared), number, client));
                }
            }
        }
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::os::fd::AsFd;

    use super::*;

    #[tokio::test]
    async fn connections_are_refused_while_a_copy_of_the_listener_exists() {
        let listener = Listener::shut(0).unwrap().listen(BACKLOG).unwrap();
        let address = listener.local_addr().unwrap();
        let _inherited = listener.as_fd().try_clone_to_owned().unwrap();

        let (_shut, result) = Listener::Open(listener).turn(false);
        result.unwrap();

        let error = TcpStream::connect(address).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
    }
}
