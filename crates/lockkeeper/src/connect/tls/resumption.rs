//! Keeps a keeper's TLS sessions, so that a reconnect costs the server no signature.
//!
//! rustls stores sessions in its configuration. A resumed handshake shows no certificates, so a configuration is reused
//! only for as long as the trusted certificates and the client's own stay the same.

use std::fmt;
use std::sync::{Arc, Mutex};

use rustls::ClientConfig;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::base::lock;

/// The contents of the files from which a configuration is built.
#[derive(PartialEq, Eq)]
pub(super) struct TlsMaterial {
    pub(super) trusted: Vec<CertificateDer<'static>>,
    /// The client's certificate chain and key.
    pub(super) identity: Option<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)>,
}

/// The latest configuration, with its sessions.
#[derive(Default)]
pub(super) struct ConfigCache(Mutex<Option<(TlsMaterial, Arc<ClientConfig>)>>);

impl ConfigCache {
    pub(super) fn get(&self, current: &TlsMaterial) -> Option<Arc<ClientConfig>> {
        let latest = lock(&self.0);
        let (material, config) = latest.as_ref()?;
        (material == current).then(|| Arc::clone(config))
    }

    pub(super) fn set(&self, material: TlsMaterial, config: Arc<ClientConfig>) {
        *lock(&self.0) = Some((material, config));
    }

    pub(super) fn clear(&self) {
        *lock(&self.0) = None;
    }
}

impl fmt::Debug for ConfigCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConfigCache").finish_non_exhaustive()
    }
}
