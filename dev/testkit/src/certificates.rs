//! Generates TLS certificates for tests.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd};
use tempfile::TempDir;

use crate::Identity;

/// A private certificate authority. Its files are removed when their last user is dropped.
#[derive(Debug)]
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    folder: Arc<TempDir>,
    file: PathBuf,
}

impl Authority {
    /// The URL parameter that trusts this authority.
    #[must_use]
    pub fn parameter(&self) -> String {
        format!("tls-ca={}", self.file().display())
    }

    /// Creates a certificate authority.
    ///
    /// # Panics
    ///
    /// If the files cannot be written.
    #[must_use]
    pub fn new() -> Self {
        let mut params = CertificateParams::new([]).expect("no names are valid names");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, "Lockkeeper's tests");

        let key = KeyPair::generate().expect("a key");
        let certificate = params.self_signed(&key).expect("a certificate");

        let folder = Arc::new(folder());
        let file = folder.path().join("ca.pem");
        fs::write(&file, certificate.pem()).expect("the folder can be written to");

        Self {
            issuer: Issuer::new(params, key),
            folder,
            file,
        }
    }

    /// The CA certificate file that clients and servers should trust.
    #[must_use]
    pub fn file(&self) -> &Path {
        &self.file
    }

    /// A certificate for these names and addresses, valid today.
    #[must_use]
    pub fn issue(&self, names: &[&str]) -> Identity {
        self.sign(names, |_| {})
    }

    /// Issues a client's certificate. Kubernetes reads its organization as the user's group.
    #[must_use]
    pub fn issue_in_organization(&self, organization: &str) -> Identity {
        self.sign(&["a client"], |params| {
            params.distinguished_name.push(DnType::OrganizationName, organization);
        })
    }

    /// Issues an expired certificate.
    #[must_use]
    pub fn issue_expired(&self, names: &[&str]) -> Identity {
        self.sign(names, |params| {
            params.not_before = date_time_ymd(2020, 1, 1);
            params.not_after = date_time_ymd(2020, 2, 1);
        })
    }

    /// Issues a certificate with an RSA key of 2,048 bits, whose handshakes cost a server most. Needs `openssl`.
    #[must_use]
    pub fn issue_rsa(&self, names: &[&str]) -> Identity {
        let arguments = ["genpkey", "-algorithm", "RSA", "-pkeyopt", "rsa_keygen_bits:2048"];
        let output = Command::new("openssl").args(arguments).output().expect("openssl runs");
        let key = KeyPair::from_pem(&String::from_utf8_lossy(&output.stdout)).expect("a key");
        self.certify(&params(names), &key)
    }

    fn sign(&self, names: &[&str], change: impl FnOnce(&mut CertificateParams)) -> Identity {
        let mut params = params(names);
        change(&mut params);
        self.certify(&params, &KeyPair::generate().expect("a key"))
    }

    fn certify(&self, params: &CertificateParams, key: &KeyPair) -> Identity {
        let certificate = params.signed_by(key, &self.issuer).expect("a certificate");
        Identity::write(Arc::clone(&self.folder), &certificate.pem(), &key.serialize_pem())
    }
}

impl Default for Authority {
    fn default() -> Self {
        Self::new()
    }
}

impl Identity {
    /// Creates a self-signed certificate.
    #[must_use]
    pub fn self_signed(names: &[&str]) -> Self {
        let key = KeyPair::generate().expect("a key");
        let certificate = params(names).self_signed(&key).expect("a certificate");
        Self::write(Arc::new(folder()), &certificate.pem(), &key.serialize_pem())
    }
}

fn params(names: &[&str]) -> CertificateParams {
    let names: Vec<_> = names.iter().map(|name| (*name).to_owned()).collect();
    CertificateParams::new(names).expect("the names are valid")
}

fn folder() -> TempDir {
    tempfile::Builder::new()
        .prefix("lockkeeper-certificates-")
        .tempdir()
        .expect("a folder")
}

/// An authority with a certificate for servers and one for their clients.
#[derive(Debug)]
pub struct Certificates {
    /// The issuer of both.
    pub authority: Authority,
    /// What the servers present.
    pub server: Identity,
    /// What their clients present.
    pub client: Identity,
}

impl Certificates {
    /// The servers' certificate is valid for these host names and addresses.
    #[must_use]
    pub fn new(names: &[&str]) -> Self {
        let authority = Authority::new();
        Self {
            server: authority.issue(names),
            client: authority.issue(&["a client"]),
            authority,
        }
    }

    /// The URL parameters that trust the authority and present the client's certificate.
    #[must_use]
    pub fn parameters(&self) -> String {
        format!("{}&{}", self.authority.parameter(), self.client.parameters())
    }
}
