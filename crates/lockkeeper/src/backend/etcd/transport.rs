//! Opens the HTTP/2 channel to an etcd member.
//!
//! The gRPC library, tonic, would normally connect by itself. Lockkeeper instead opens the TCP or TLS stream with the
//! code that all stores share (`connect/`), and lets tonic run on that stream.

use std::future::{Ready, ready};
use std::io;
use std::task::{Context, Poll};

use hyper_util::rt::TokioIo;
use tonic::codegen::Service;
use tonic::transport::{Channel, Endpoint, Uri};

use super::status::transport_error;
use crate::connect::url::invalid;
use crate::connect::{ConnectPace, HostAddress, ServerStream, TlsSettings};
use crate::engine::{Cause, StepError};
use crate::error::Error;

/// A connector that gives tonic one open stream, and fails from then on.
///
/// Otherwise tonic would reconnect unnoticed, without resolving the host name again or checking that the member still
/// reaches a majority.
struct SingleStream(Option<ServerStream>);

impl Service<Uri> for SingleStream {
    type Response = TokioIo<ServerStream>;
    type Error = io::Error;
    type Future = Ready<io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        ready(
            self.0
                .take()
                .map(TokioIo::new)
                .ok_or_else(|| io::Error::other("the connection was closed")),
        )
    }
}

/// Builds tonic's settings for a member. `authority` is its `host:port`.
///
/// The address always has the scheme `http`, because with `https` tonic would encrypt the encrypted stream again. Only
/// the requests' headers say `https`.
pub(super) fn endpoint(authority: &str, tls: Option<&TlsSettings>) -> Result<Endpoint, Error> {
    let scheme = if tls.is_some() { "https" } else { "http" };
    Ok(Endpoint::from(uri("http", authority)?).origin(uri(scheme, authority)?))
}

fn uri(scheme: &str, authority: &str) -> Result<Uri, Error> {
    format!("{scheme}://{authority}")
        .parse()
        .map_err(|_| invalid("a member's host is not a valid host name"))
}

/// Connects to a member, without a timeout.
pub(super) async fn open(
    address: &HostAddress,
    pace: Option<&ConnectPace>,
    tls: Option<&TlsSettings>,
) -> Result<Channel, StepError> {
    let member = address.to_string();
    let endpoint = endpoint(&address.authority(), tls).map_err(|error| StepError::not_sent(error.to_string()))?;

    let stream = address.open_for(pace, tls).await.map_err(|error| {
        // These two errors can come only from a TLS handshake, and suggest that the port has no TLS. But a proxy may
        // also close the stream during an outage, so they still count as transient.
        let advice = match (error.kind(), tls) {
            (io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset, Some(tls)) => tls.unanswered_note(),
            _ => String::new(),
        };
        let cause = tls.and_then(|tls| tls.cause(&member, &error));
        StepError::none(cause.unwrap_or_else(|| Cause::Unreachable(format!("{member}: {error}{advice}"))))
    })?;

    let channel = endpoint.connect_with_connector(SingleStream(Some(stream))).await;
    channel.map_err(|error| StepError::none(transport_error(&member, &error).cause))
}
