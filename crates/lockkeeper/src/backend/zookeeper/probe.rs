//! Tests a ZooKeeper member before it is asked to open or resume the real session. `members.rs` runs this *probe* on
//! each member that it considers.
//!
//! The probe opens a session with the shortest possible timeout, and closes it again. That serves three purposes:
//!
//! - It estimates the *tick*, the servers' `tickTime`. The keeper needs the tick to space its heartbeats, but ZooKeeper
//!   does not report it. By default the shortest session timeout is two ticks.
//! - It shows that the member is running and has a leader.
//! - It finds out why a member is unusable, for the error message.
//!
//! The second purpose matters for safety. Suppose that the client asked a frozen member A to resume the real session,
//! got no reply, and resumed it on member B. When A wakes up, it would process the old request, and take the session
//! back from B. A could then apply a delayed write, although the client has concluded that this write can never take
//! effect. So only a member that has just passed the probe is asked.
//!
//! The probe encodes its two requests, connect and `closeSession`, by hand. The driver would hide connection errors,
//! and would derive its own timeouts from the tiny session timeout.

use std::io::{self, ErrorKind};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

use crate::base::timeouts::NO_REPLY_AFTER;

/// The length of a session's password, with which a client resumes the session. It is all zeros for a new session.
const PASSWORD_BYTES: u32 = 16;

/// The length of a connect request in bytes. Its fields are the protocol version, the last zxid (transaction id) that
/// the client has seen, the timeout, the session id, the password with its length, and the read-only flag.
const REQUEST_BYTES: u32 = 4 + 8 + 4 + 8 + (4 + PASSWORD_BYTES) + 1;

/// The reply has the same fields except the zxid.
const REPLY_BYTES: u32 = REQUEST_BYTES - 8;

/// The length of an error reply: request number, last zxid and error code.
const ERROR_BYTES: u32 = 4 + 8 + 4;

/// ZooKeeper's error code for an expired session.
const SESSION_EXPIRED: i32 = -112;

/// The length, the request number and the operation code of `closeSession`.
const CLOSE_SESSION: [i32; 3] = [8, 1, -11];

/// Returns the shortest session timeout that the member grants.
///
/// Returns `None` if the member was so overloaded that the probe's short session expired before the member could reply.
pub(super) async fn shortest_timeout(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
) -> io::Result<Option<Duration>> {
    // The member raises this timeout to its minimum.
    let timeout_ms = 1;

    // In words of 32 bits: the length, the version, the zxid (two words), the timeout, the session id (two words, 0 for
    // a new session), and the password's length. `resize` adds zeros for the password and the read-only flag.
    let mut request = [REQUEST_BYTES, 0, 0, 0, timeout_ms, 0, 0, PASSWORD_BYTES]
        .map(u32::to_be_bytes)
        .concat();
    request.resize(4 + REQUEST_BYTES as usize, 0);
    stream.write_all(&request).await?;
    stream.flush().await?;

    let length = stream.read_u32().await?;
    let mut reply = [0; REPLY_BYTES as usize];
    if length == ERROR_BYTES {
        let error = &mut reply[..ERROR_BYTES as usize];
        stream.read_exact(error).await?;
        if error.ends_with(&SESSION_EXPIRED.to_be_bytes()) {
            return Ok(None);
        }
    }
    if length != REPLY_BYTES {
        return Err(io::Error::other(
            "the reply is not ZooKeeper's; check the port, and use zookeepers:// for TLS",
        ));
    }
    stream.read_exact(&mut reply).await?;

    // The timeout follows the four bytes of the protocol version. Zero means that the member has granted no session.
    // That is reported as `UnexpectedEof`, as if the member had closed the connection.
    let granted_ms = (&reply[4..]).read_u32().await?;
    if granted_ms == 0 {
        return Err(ErrorKind::UnexpectedEof.into());
    }

    stream.write_all(&CLOSE_SESSION.map(i32::to_be_bytes).concat()).await?;
    stream.flush().await?;

    // Wait for the server's reply, because it logs a warning if the client disconnects first. But do not wait long for
    // that.
    drop(timeout(NO_REPLY_AFTER, stream.read(&mut reply)).await);
    Ok(Some(Duration::from_millis(granted_ms.into())))
}

/// Explains why a probe failed.
pub(super) fn describe(error: &io::Error) -> String {
    match error.kind() {
        ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe => {
            "the server closed the connection (it has no quorum, is overloaded, has reached maxClientCnxns, or needs \
             other TLS settings)"
                .to_owned()
        }
        _ => error.to_string(),
    }
}
