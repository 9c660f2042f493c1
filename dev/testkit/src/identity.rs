//! The files with which a server or a client proves who it is.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tempfile::TempDir;

/// A certificate and its key, as PEM files.
#[derive(Clone, Debug)]
pub struct Identity {
    _folder: Arc<TempDir>,
    certificate: PathBuf,
    key: PathBuf,
}

impl Identity {
    #[cfg(feature = "full")]
    pub(crate) fn write(folder: Arc<TempDir>, certificate: &str, key: &str) -> Self {
        let number = fs::read_dir(folder.path()).map_or(0, Iterator::count);
        let identity = Self {
            certificate: folder.path().join(format!("{number}.pem")),
            key: folder.path().join(format!("{number}.key")),
            _folder: folder,
        };
        fs::write(&identity.certificate, certificate).expect("the folder can be written to");
        fs::write(&identity.key, key).expect("the folder can be written to");
        identity
    }

    /// The certificate's file.
    #[must_use]
    pub fn certificate(&self) -> &Path {
        &self.certificate
    }

    /// The key's file.
    #[must_use]
    pub fn key(&self) -> &Path {
        &self.key
    }

    /// Overwrites the files with another certificate and key, as a rotation does.
    ///
    /// # Panics
    ///
    /// If the files cannot be written.
    pub fn replace_by(&self, other: &Self) {
        fs::copy(&other.certificate, &self.certificate).expect("the file can be written");
        fs::copy(&other.key, &self.key).expect("the file can be written");
    }

    /// The URL parameters that present this certificate.
    #[must_use]
    pub fn parameters(&self) -> String {
        format!(
            "tls-cert={}&tls-key={}",
            self.certificate().display(),
            self.key().display()
        )
    }
}
