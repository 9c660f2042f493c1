//! What a URL's host, a pod or a context says about an API server.

use hyper::HeaderMap;

use super::token::TokenSource;
use crate::connect::TlsSettings;

pub(super) const HTTPS_PORT: u16 = 443;

/// An API server, and what its pod or context adds to the URL.
pub(super) struct ApiServer {
    pub(super) address: (String, u16),
    pub(super) tls: Option<TlsSettings>,
    /// The namespace for a URL without a path. It is empty if there is none.
    pub(super) namespace: String,
    pub(super) fixed_token: Option<String>,
    pub(super) token_source: Option<TokenSource>,
    pub(super) base_path: String,
    pub(super) headers: HeaderMap,
    pub(super) context: Option<KubeContext>,
}

/// The server is that of a kubeconfig's context. `kubectl proxy` can then do whatever Lockkeeper cannot.
#[derive(Clone, Copy, Debug)]
#[cfg_attr(not(feature = "kubeconfig"), expect(dead_code))]
pub(super) struct KubeContext {
    /// Whether `HTTPS_PROXY` is set, which Lockkeeper ignores.
    pub(super) has_proxy: bool,
}

impl ApiServer {
    /// A server of which only the address is known.
    pub(super) fn at(address: (String, u16), tls: Option<TlsSettings>) -> Self {
        Self {
            address,
            tls,
            namespace: String::new(),
            fixed_token: None,
            token_source: None,
            base_path: String::new(),
            headers: HeaderMap::new(),
            context: None,
        }
    }
}
