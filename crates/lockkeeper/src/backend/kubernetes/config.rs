//! Finds the API server, the namespace and the token, from the URL or from the pod in which this process runs.
//!
//! In this file, a *token* is the bearer token that authenticates each request, and not a fencing token. It has two
//! possible sources:
//!
//! - The application gives it as the password, in the URL or through the keeper's builder.
//! - Kubernetes gives each pod the token of its service account. The keeper uses that token only if the URL names no
//!   host, so that it never goes to any server but the API server of the pod's own cluster.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::{env, fmt};

use super::lease::is_label;
use crate::base::file::read_small_file;
use crate::base::lock;
use crate::connect::url::{ServerUrl, invalid, is_loopback};
use crate::connect::{ConnectOptions, TlsSettings, authority};
use crate::engine::StepError;
use crate::error::Error;

/// The scheme without TLS, which is meant for `kubectl proxy`.
const PROXY_SCHEME: &str = "kubernetes+http";

const PROXY_PORT: u16 = 8001;
const HTTPS_PORT: u16 = 443;
const MAX_NAMESPACE_BYTES: usize = 63;

const URL_FORMS: &str = "in a pod, use kubernetes:// or kubernetes:///NAMESPACE; elsewhere, run `kubectl proxy` and use \
                         kubernetes+http://127.0.0.1:8001/NAMESPACE";

/// What Kubernetes tells a pod about its API server.
#[derive(Clone, Debug)]
pub(crate) struct PodEnvironment {
    pub(crate) server: (String, u16),
    /// The folder with the files `ca.crt`, `namespace` and `token` of the pod's service account.
    pub(crate) account: PathBuf,
}

impl PodEnvironment {
    /// Returns `None` outside a pod.
    fn current() -> Option<Self> {
        let host = env::var("KUBERNETES_SERVICE_HOST")
            .ok()
            .filter(|host| !host.is_empty())?;
        let port = env::var("KUBERNETES_SERVICE_PORT").ok()?.parse().ok()?;
        Some(Self {
            server: (host, port),
            account: PathBuf::from("/var/run/secrets/kubernetes.io/serviceaccount"),
        })
    }
}

/// The connection settings for one namespace.
#[derive(Clone, Debug)]
pub(crate) struct KubernetesConfig {
    /// The host and port of the API server.
    pub(super) server: (String, u16),
    pub(super) namespace: String,
    /// The file with the pod's token. It is `None` if the URL names a host, which must not receive that token.
    token_file: Option<Arc<TokenFile>>,
    pub(crate) options: ConnectOptions,
}

impl KubernetesConfig {
    pub(crate) fn from_url(url: &str) -> Result<Self, Error> {
        Self::from_url_in(url, PodEnvironment::current())
    }

    /// Parses `kubernetes://[:TOKEN@][HOST:PORT][/NAMESPACE]` or `kubernetes+http://HOST:PORT/NAMESPACE`.
    pub(crate) fn from_url_in(url: &str, pod: Option<PodEnvironment>) -> Result<Self, Error> {
        let url = ServerUrl::parse(url, &[])?;
        url.check_path()?;

        let is_encrypted = url.scheme != PROXY_SCHEME;
        let mut tls = match TlsSettings::read(&url.parameters, PROXY_SCHEME, is_encrypted) {
            // `read` rejects parameters such as `tls-ca` in an unencrypted URL. Its message would advise the scheme
            // `kubernetes+https://`, which does not exist, so the message is replaced.
            Err(_) if !is_encrypted => return Err(invalid("TLS settings need a URL with kubernetes://")),
            tls => tls?,
        };

        let mut namespace = url.path.trim_matches('/').to_owned();
        let (_, hosts) = url.login_and_hosts();
        let (server, token_file) = match &mut tls {
            // `kubernetes://` without a host: the pod supplies the server, the token, and the defaults for the rest.
            Some(tls) if hosts.is_empty() => {
                let pod = pod.ok_or_else(|| invalid(format!("this process does not run in a pod; {URL_FORMS}")))?;
                let own_namespace = read_account_file(&pod.account.join("namespace")).map_err(invalid)?;
                if namespace.is_empty() {
                    namespace = own_namespace;
                }
                tls.ca.get_or_insert(pod.account.join("ca.crt"));
                (pod.server, Some(TokenFile::at(pod.account.join("token"))))
            }
            _ => match &*url.hosts(if is_encrypted { HTTPS_PORT } else { PROXY_PORT })? {
                [server] => (server.clone(), None),
                _ => return Err(invalid("a Kubernetes URL has one host")),
            },
        };

        if namespace.is_empty() {
            return Err(invalid(format!("the URL has a host, but no namespace; {URL_FORMS}")));
        }
        if namespace.len() > MAX_NAMESPACE_BYTES || !is_label(&namespace) {
            return Err(invalid(format!(
                "the path must be a namespace, which has lower-case letters, digits and \"-\"; {URL_FORMS}"
            )));
        }

        let login = url.login()?;
        if login.user.is_some() {
            return Err(invalid(
                "Kubernetes takes a token and no user; write kubernetes://:TOKEN@HOST/NAMESPACE",
            ));
        }

        Ok(Self {
            server,
            namespace,
            token_file,
            options: ConnectOptions::new(login, &url.parameters, tls)?,
        })
    }

    /// Checks the credentials and the TLS files. Call it after the keeper's builder has applied its settings, because
    /// the builder may supply credentials that the URL lacks.
    pub(crate) fn check(&self) -> Result<(), Error> {
        match (&self.options.tls, &self.token_file) {
            (None, _) if self.options.has_credentials() => Err(invalid(
                "kubernetes+http:// never sends a token, because it is not encrypted; leave the password out, or use \
                 kubernetes://",
            )),
            // `ConnectOptions::check`, in the last arm, warns or fails if there are no credentials. It does not know
            // that the pod's token is one. So with that token, only the TLS files are checked.
            (Some(tls), Some(_)) => tls.check(),
            _ => self.options.check(&self.address(), is_loopback(&self.server.0)),
        }
    }

    /// The server as `host:port`.
    pub(crate) fn address(&self) -> String {
        authority(&self.server.0, self.server.1)
    }

    /// Returns the token for one request: the password that the application has given, or else the pod's token.
    pub(super) async fn current_token(&self) -> Result<Option<String>, StepError> {
        match &self.token_file {
            Some(file) if !self.options.has_credentials() => file.read().map(Some).map_err(StepError::not_sent),
            _ => Ok(self.options.current_login(&self.address()).await?.password),
        }
    }
}

/// The file with the pod's token. Kubernetes rotates that token, so each request reads it again.
struct TokenFile {
    path: PathBuf,
    last_token: Mutex<Option<String>>,
}

impl TokenFile {
    fn at(path: PathBuf) -> Arc<Self> {
        let last_token = Mutex::default();
        Arc::new(Self { path, last_token })
    }

    /// Falls back on the last token, so that a process without a free descriptor can renew on its open connection.
    fn read(&self) -> Result<String, String> {
        let mut last_token = lock(&self.last_token);
        match read_account_file(&self.path) {
            Ok(token) => Ok(last_token.insert(token).clone()),
            Err(error) => last_token.clone().ok_or(error),
        }
    }
}

impl fmt::Debug for TokenFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("TokenFile").field(&self.path).finish()
    }
}

/// Reads a file of the service account. Kubernetes mounts these files from memory, so the read does not block.
fn read_account_file(file: &Path) -> Result<String, String> {
    let bytes = read_small_file(file).map_err(|error| {
        let file = file.display();
        format!("cannot read {file}: {error}; the pod needs automountServiceAccountToken: true")
    })?;
    Ok(String::from_utf8_lossy(&bytes).trim().to_owned())
}
