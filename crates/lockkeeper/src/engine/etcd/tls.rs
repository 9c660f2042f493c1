//! TLS for `etcds://`. The files are read for each new connection.

use std::error::Error;
use std::io;

use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::transport::{Certificate, ClientTlsConfig, Endpoint, Identity};

use crate::engine::Cause;
use crate::engine::consensus::config::{ConsensusConfig, ConsensusTls};
use crate::engine::redis::tls::{classify, read, remedy};
use crate::error::{TlsFault, UrlError};

pub(super) fn secure(endpoint: Endpoint, tls: &ConsensusTls, host: &str) -> Result<Endpoint, UrlError> {
    let mut config = ClientTlsConfig::new().domain_name(tls.server_name.as_deref().unwrap_or(host));
    config = match &tls.ca {
        Some(ca) => config.ca_certificate(Certificate::from_pem(read(ca)?)),
        None => config.with_native_roots(),
    };
    if let Some((certificate, key)) = &tls.identity {
        config = config.identity(Identity::from_pem(read(certificate)?, read(key)?));
    }
    endpoint.tls_config(config).map_err(|error| {
        UrlError::Certificate(format!(
            "a TLS setting cannot be used: {}",
            error.source().unwrap_or(&error)
        ))
    })
}

/// Classifies a TLS error. Returns `None` for other errors.
pub(super) fn cause(error: &(dyn Error + 'static), detail: &str) -> Option<Cause> {
    let fault = classify(error.downcast_ref::<io::Error>()?.get_ref()?.downcast_ref()?);
    let advice = match fault {
        TlsFault::UnknownIssuer => "trust the server's certificate authority with tls-ca=FILE",
        TlsFault::NotTls => "use etcd:// for plain text, or connect to the server's TLS port",
        TlsFault::ClientCertificate => "set tls-cert=FILE and tls-key=FILE to a certificate that the server trusts",
        _ => remedy(fault),
    };
    Some(Cause::Tls(fault, format!("{detail}; {advice}")))
}

/// Finds out whether a member rejects the client's certificate.
///
/// In TLS 1.3 the rejection follows the handshake. A client that is already writing mostly sees only a broken
/// connection, so this one only reads.
pub(super) async fn rejection(config: &ConsensusConfig, member: usize) -> Option<Cause> {
    let (tls, (host, port)) = (config.tls.as_ref()?, &config.members[member]);
    let name = tls.server_name.as_ref().unwrap_or(host).clone().try_into().ok()?;
    let stream = TcpStream::connect((host.as_str(), *port)).await.ok()?;
    let mut stream = tls.connector().ok()?.connect(name, stream).await.ok()?;
    let error = timeout(config.connect_limit / 2, stream.read_u8()).await.ok()?.err()?;
    cause(&error, &format!("{}: {error}", config.addresses()[member]))
}
