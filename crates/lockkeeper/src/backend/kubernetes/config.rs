//! Finds the API server, the namespace and the login: in the URL, in the pod in which this process runs, or in a
//! context of the user's kubeconfig.
//!
//! In this file, a *token* is the bearer token that authenticates each request, and not a fencing token. The
//! application can give it as the password. Otherwise the keeper uses that of the pod or of the context, which goes to
//! no server but their own. So a URL that names a host gets neither.

use std::env;
use std::path::PathBuf;
use std::sync::Arc;

use hyper::HeaderMap;

#[cfg(feature = "kubeconfig")]
use super::kubeconfig::read_context;
use super::lease::is_label;
use super::server::{ApiServer, HTTPS_PORT, KubeContext};
use super::token::{TokenFile, TokenSource, namespace_of_pod};
use crate::connect::url::{ServerUrl, invalid, is_loopback};
use crate::connect::{ConnectOptions, PemSource, TlsSettings, authority};
use crate::engine::{Cause, StepError};
use crate::error::Error;

/// The scheme without TLS, which is meant for `kubectl proxy`.
const PROXY_SCHEME: &str = "kubernetes+http";

const PROXY_PORT: u16 = 8001;
const MAX_NAMESPACE_BYTES: usize = 63;

const URL_FORMS: &str = "in a pod, use kubernetes:// or kubernetes:///NAMESPACE; elsewhere, name a context of your \
                         kubeconfig, as in kubernetes://?context=NAME, or run `kubectl proxy` and use \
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

    fn into_server(self, mut tls: TlsSettings) -> Result<ApiServer, Error> {
        tls.ca.get_or_insert(PemSource::File(self.account.join("ca.crt")));
        Ok(ApiServer {
            namespace: namespace_of_pod(&self.account).map_err(invalid)?,
            token_source: Some(TokenSource::File(TokenFile::of_pod(&self.account))),
            ..ApiServer::at(self.server, Some(tls))
        })
    }
}

fn find_server(url: &ServerUrl<'_>, pod: Option<PodEnvironment>) -> Result<ApiServer, Error> {
    let is_encrypted = url.scheme != PROXY_SCHEME;
    let tls = match TlsSettings::read(&url.parameters, PROXY_SCHEME, is_encrypted) {
        // `read` rejects parameters such as `tls-ca` in an unencrypted URL. Its message would advise the scheme
        // `kubernetes+https://`, which does not exist, so the message is replaced.
        Err(_) if !is_encrypted => return Err(invalid("TLS settings need a URL with kubernetes://")),
        tls => tls?,
    };

    let (_, hosts) = url.login_and_hosts();
    match (tls, url.parameters.get("context")) {
        (Some(tls), Some(context)) if hosts.is_empty() => read_context(context, tls),
        (_, Some(_)) => Err(invalid(
            "a context names its own server; write kubernetes://?context=NAME or \
                 kubernetes:///NAMESPACE?context=NAME",
        )),
        // The kubeconfig's current context is no default: it is whichever cluster was used last.
        (Some(tls), None) if hosts.is_empty() => match pod {
            Some(pod) => pod.into_server(tls),
            None => Err(invalid(format!("this process does not run in a pod; {URL_FORMS}"))),
        },
        (tls, None) => match &*url.hosts(if is_encrypted { HTTPS_PORT } else { PROXY_PORT })? {
            [address] => Ok(ApiServer::at(address.clone(), tls)),
            _ => Err(invalid("a Kubernetes URL has one host")),
        },
    }
}

#[cfg(not(feature = "kubeconfig"))]
fn read_context(_: &str, _: TlsSettings) -> Result<ApiServer, Error> {
    Err(invalid(
        "this program was built without support for contexts; enable Lockkeeper's cargo feature \"kubeconfig\"",
    ))
}

/// The connection settings for one namespace.
#[derive(Clone, Debug)]
pub(crate) struct KubernetesConfig {
    /// The host and port of the API server.
    pub(super) server: (String, u16),
    pub(super) namespace: String,
    /// What precedes each request's path, as on a gateway that serves several clusters.
    pub(super) base_path: String,
    /// Further headers of each request, with which a context's user impersonates another.
    pub(super) headers: HeaderMap,
    token_source: Option<Arc<TokenSource>>,
    context: Option<KubeContext>,
    pub(crate) options: ConnectOptions,
}

impl KubernetesConfig {
    pub(crate) fn from_url(url: &str) -> Result<Self, Error> {
        Self::from_url_in(url, PodEnvironment::current())
    }

    /// Parses `kubernetes://[:TOKEN@][HOST:PORT][/NAMESPACE][?context=NAME]` or
    /// `kubernetes+http://HOST:PORT/NAMESPACE`.
    pub(crate) fn from_url_in(url: &str, pod: Option<PodEnvironment>) -> Result<Self, Error> {
        let url = ServerUrl::parse(url, &["context"])?;
        url.check_path()?;
        Self::new(&url, find_server(&url, pod)?)
    }

    pub(super) fn new(url: &ServerUrl<'_>, server: ApiServer) -> Result<Self, Error> {
        let namespace = match url.path.trim_matches('/') {
            "" => server.namespace,
            path => path.to_owned(),
        };
        if namespace.is_empty() {
            return Err(invalid(format!("the URL has a host, but no namespace; {URL_FORMS}")));
        }
        if namespace.len() > MAX_NAMESPACE_BYTES || !is_label(&namespace) {
            return Err(invalid(format!(
                "the path must be a namespace, which has lower-case letters, digits and \"-\"; {URL_FORMS}"
            )));
        }

        let mut login = url.login()?;
        login.password = login.password.or(server.fixed_token);
        if login.user.is_some() {
            return Err(invalid(
                "Kubernetes takes a token and no user; write kubernetes://:TOKEN@HOST/NAMESPACE",
            ));
        }

        Ok(Self {
            server: server.address,
            namespace,
            base_path: server.base_path,
            headers: server.headers,
            context: server.context,
            token_source: server.token_source.map(Arc::new),
            options: ConnectOptions::new(login, &url.parameters, server.tls)?,
        })
    }

    /// Checks the credentials and the TLS files. Call it after the keeper's builder has applied its settings, because
    /// the builder may supply credentials that the URL lacks.
    pub(crate) fn check(&self) -> Result<(), Error> {
        let mut checked = match (&self.options.tls, &self.token_source) {
            (None, _) if self.options.has_credentials() => Err(invalid(
                "kubernetes+http:// never sends a token, because it is not encrypted; leave the password out, or use \
                 kubernetes://",
            )),
            // `ConnectOptions::check`, in the last arm, warns or fails if there are no credentials. It does not know
            // that the token of a pod or a context is one. So with that token, only the TLS files are checked.
            (Some(tls), Some(_)) => tls.check(),
            _ => self.options.check(&self.address(), is_loopback(&self.server.0)),
        };
        if let Err(Error::Invalid { detail, .. }) = &mut checked {
            detail.push_str(self.kubectl_advice());
        }
        checked
    }

    /// The end of an error about a certificate or a login.
    pub(super) const fn kubectl_advice(&self) -> &'static str {
        match self.context {
            Some(_) => "; if kubectl works with this context, use `kubectl proxy`",
            None => "",
        }
    }

    /// Adds what helps with a context to a failure to reach its server.
    pub(super) fn with_advice(&self, mut cause: Cause) -> Cause {
        match &mut cause {
            Cause::Tls(_, detail) => detail.push_str(self.kubectl_advice()),
            Cause::Unreachable(detail) | Cause::NoReply(detail, _) if self.context.is_some_and(|it| it.has_proxy) => {
                detail.push_str("; Lockkeeper ignores HTTPS_PROXY, so use `kubectl proxy` if the server needs it");
            }
            _ => {}
        }
        cause
    }

    /// The server as `host:port`.
    pub(crate) fn address(&self) -> String {
        authority(&self.server.0, self.server.1)
    }

    /// The source of the tokens, unless the application or a client certificate provides the login.
    pub(super) fn token_source(&self) -> Option<&TokenSource> {
        self.token_source.as_deref().filter(|_| !self.options.has_credentials())
    }

    /// Returns the token for one request.
    pub(super) async fn current_token(&self) -> Result<Option<String>, StepError> {
        match self.token_source() {
            Some(source) => source.token().await.map(Some),
            None => Ok(self.options.current_login(&self.address()).await?.password),
        }
    }
}
