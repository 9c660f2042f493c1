//! Runs tonic's HTTP/2 client on a stream that Lockkeeper has opened.

use std::future::{Ready, ready};
use std::io;
use std::task::{Context, Poll};

use hyper_util::rt::TokioIo;
use tonic::codegen::Service;
use tonic::transport::{Channel, Endpoint, Uri};

use super::status::transport_error;
use crate::connect::url::invalid;
use crate::connect::{HostAddress, ServerStream, TlsSettings};
use crate::engine::{Cause, StepError};
use crate::error::Error;

/// Gives tonic one stream. It would otherwise reconnect unnoticed, without resolving the name or probing the member.
struct SingleStream(Option<ServerStream>);

impl Service<Uri> for SingleStream {
    type Response = TokioIo<ServerStream>;
    type Error = io::Error;
    type Future = Ready<io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let closed = || io::Error::other("the connection was closed");
        ready(self.0.take().map(TokioIo::new).ok_or_else(closed))
    }
}

/// Tonic's settings. With `https` it would encrypt again, so only the requests carry that scheme.
pub(super) fn endpoint(authority: &str, tls: Option<&TlsSettings>) -> Result<Endpoint, Error> {
    let uri = |scheme: &str| {
        let uri = format!("{scheme}://{authority}").parse::<Uri>();
        uri.map_err(|_| invalid("a member's host is not a valid host name"))
    };
    Ok(Endpoint::from(uri("http")?).origin(uri(if tls.is_some() { "https" } else { "http" })?))
}

/// Connects without a time limit.
pub(super) async fn open(address: &HostAddress, tls: Option<&TlsSettings>) -> Result<Channel, StepError> {
    let member = address.to_string();
    let endpoint = endpoint(&address.authority(), tls).map_err(|error| StepError::not_sent(error.to_string()))?;
    let stream = address.open(tls).await.map_err(|error| {
        // Only a TLS handshake reads while connecting. A proxy may also close it during an outage, so this is transient.
        let advice = match error.kind() {
            io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset => " (if this port has no TLS, use etcd://)",
            _ => "",
        };
        let cause = tls.and_then(|tls| tls.cause(&member, &error));
        StepError::none(cause.unwrap_or_else(|| Cause::Unreachable(format!("{member}: {error}{advice}"))))
    })?;
    let channel = endpoint.connect_with_connector(SingleStream(Some(stream))).await;
    channel.map_err(|error| StepError::none(transport_error(&member, &error).cause))
}
