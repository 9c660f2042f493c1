//! The TLS settings of the driver and of the probe.

use std::io;
use std::path::Path;

use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use zookeeper_client::TlsOptions;

use crate::engine::consensus::config::ConsensusTls;
use crate::engine::consensus::tls::unusable;
use crate::engine::redis::tls::{classify, read, remedy};
use crate::engine::{Cause, StepError};
use crate::error::{TlsFault, UrlError};

/// The contents of the TLS files, which are read again for each connection.
pub(super) struct ZooKeeperTls {
    pub(super) options: TlsOptions,
    probe: TlsConnector,
}

impl ZooKeeperTls {
    pub(super) fn load(files: &ConsensusTls) -> Result<Self, UrlError> {
        if files.server_name.is_some() {
            return Err(UrlError::Tls(
                "tls-server-name is not supported on ZooKeeper; use host names from the servers' certificates",
            ));
        }
        let ca = read_text(files.ca.as_deref().ok_or(UrlError::Tls(
            "zookeepers:// needs tls-ca=FILE, which may be the system's bundle of certificate authorities",
        ))?)?;
        let probe = files.connector()?;
        let mut options = TlsOptions::new().with_pem_ca(&ca).map_err(unusable)?;
        if let Some((certificate, key)) = &files.identity {
            options = options
                .with_pem_identity(&read_text(certificate)?, &read_text(key)?)
                .map_err(unusable)?;
        }
        Ok(Self { options, probe })
    }

    pub(super) async fn handshake(&self, host: &str, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        self.probe.connect(name, stream).await
    }
}

fn read_text(file: &Path) -> Result<String, UrlError> {
    String::from_utf8(read(file)?).map_err(unusable)
}

/// Converts a TLS error. Returns `None` for other errors, such as network failures.
pub(super) fn step_error(error: &io::Error, address: &str) -> Option<StepError> {
    let fault = classify(error.get_ref()?.downcast_ref()?);
    let remedy = match fault {
        TlsFault::WrongName => "use a host name from the server's certificate",
        TlsFault::UnknownIssuer => "trust the server's certificate authority with tls-ca=FILE",
        TlsFault::NotTls => "use zookeeper:// for plain text, or connect to the server's secureClientPort",
        TlsFault::ClientCertificate => "set tls-cert=FILE and tls-key=FILE to a certificate that the server trusts",
        _ => remedy(fault),
    };
    Some(StepError::none(Cause::Tls(
        fault,
        format!("{address}: {error}; {remedy}"),
    )))
}
