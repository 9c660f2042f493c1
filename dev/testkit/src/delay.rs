//! A relay that adds latency, as a network would. It uses threads, because tokio's timers count whole milliseconds.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

/// Returns an address that passes each request to `server` after at least `delay`. It serves until the program ends.
#[must_use]
pub fn delayed(server: SocketAddr, delay: Duration) -> SocketAddr {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
    let address = listener.local_addr().expect("the listener has an address");
    thread::spawn(move || {
        for client in listener.incoming().map_while(Result::ok) {
            // After an error the client finds its connection closed.
            thread::spawn(move || relay(&client, &TcpStream::connect(server)?, delay));
        }
    });
    address
}

/// Relays one connection until the client closes it.
fn relay(mut client: &TcpStream, mut server: &TcpStream, delay: Duration) -> io::Result<()> {
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;

    let (sender, requests) = mpsc::channel::<(Instant, Vec<u8>)>();
    thread::scope(move |scope| {
        scope.spawn(move || io::copy(&mut server, &mut client));
        scope.spawn(move || {
            for (due, request) in requests {
                thread::sleep(due.saturating_duration_since(Instant::now()));
                server.write_all(&request)?;
            }
            server.shutdown(Shutdown::Both)
        });

        let mut buffer = [0; 16 * 1024];
        while let Ok(length @ 1..) = client.read(&mut buffer) {
            let due = Instant::now() + delay;
            if sender.send((due, buffer[..length].to_vec())).is_err() {
                break;
            }
        }
        drop(sender);
    });

    Ok(())
}
