//! Reads one context of the user's kubeconfig, with the crate `kube`.
//!
//! `kube` only parses and merges the files.

use std::env;
use std::path::{MAIN_SEPARATOR, Path, PathBuf};
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures_util::FutureExt;
use hyper::Uri;
use kube::Config;
use kube::client::ConfigExt;
use kube::config::{AuthInfo, Cluster, Kubeconfig, KubeconfigError};
use secrecy::ExposeSecret;

use super::layers::headers_of;
use super::login::LoginProgram;
use super::server::{ApiServer, HTTPS_PORT, KubeContext};
use super::token::{TokenFile, TokenSource};
use crate::connect::url::invalid;
use crate::connect::{ClientIdentity, PemSource, TlsSettings};
use crate::error::Error;

const HTTP_PORT: u16 = 80;

/// How many of the kubeconfig's contexts an error lists.
const MAX_LISTED_CONTEXTS: usize = 10;

/// Reads the files that `KUBECONFIG` lists, or else `~/.kube/config`.
pub(super) fn read_context(name: &str, tls: TlsSettings) -> Result<ApiServer, Error> {
    let files: Vec<_> = match env::var_os("KUBECONFIG").filter(|list| !list.is_empty()) {
        Some(list) => env::split_paths(&list).collect(),
        None => vec![env::home_dir().unwrap_or_default().join(".kube/config")],
    };
    if !files.iter().any(|file| file.exists()) {
        return Err(invalid(format!(
            "there is no kubeconfig at {files:?}; name yours in KUBECONFIG"
        )));
    }

    // Like kubectl, and unlike `Kubeconfig::read`, skip a listed file that does not exist.
    let mut merged = Kubeconfig::default();
    for file in files.iter().filter(|file| file.exists()) {
        let read = Kubeconfig::read_from(file).and_then(|next| merged.merge(next));
        merged = read.map_err(|error| unreadable(file, error))?;
    }
    context_in(merged, name, tls)
}

/// Finds the server of a context. `tls` has the URL's settings, which win over those of the context.
pub(super) fn context_in(mut kubeconfig: Kubeconfig, name: &str, tls: TlsSettings) -> Result<ApiServer, Error> {
    tidy(&mut kubeconfig);
    let cluster = cluster_of(&kubeconfig, name)?.clone();
    let unusable = |problem: &str| invalid(format!("the context {name:?} cannot be used: {problem}"));
    if cluster.proxy_url.is_some() {
        return Err(unusable("Lockkeeper supports no proxy-url; use `kubectl proxy`"));
    }

    kubeconfig.current_context = Some(name.to_owned());
    let config = Config::try_from(kubeconfig).map_err(|error| unusable(&error.to_string()))?;
    let url = &config.cluster_url;
    let (default_port, is_encrypted) = match url.scheme_str() {
        Some("https") => (HTTPS_PORT, true),
        Some("http") => (HTTP_PORT, false),
        _ => return Err(unusable("its server must begin with https://")),
    };

    let impersonation = config.extra_headers_layer().ok();
    let impersonation = impersonation.and_then(|layer| headers_of(&layer).now_or_never()?.ok());
    let mut server = ApiServer {
        base_path: url.path().trim_end_matches('/').to_owned(),
        headers: impersonation.ok_or_else(|| unusable("HTTP does not allow a character of the user to impersonate"))?,
        namespace: namespace_of(&config),
        context: Some(KubeContext {
            has_proxy: config.proxy_url.is_some(),
        }),
        ..ApiServer::at(address_of(url, default_port), None)
    };

    // Like kubectl, send no login in plain text.
    if is_encrypted {
        server.tls = Some(complete_tls(tls, &cluster, &config.auth_info).map_err(|problem| unusable(&problem))?);
        add_token(&mut server, config.auth_info).map_err(|problem| unusable(&problem))?;
    }
    Ok(server)
}

/// Like kubectl, takes an empty field for an unset one, and lets Base64 have line breaks.
fn tidy(kubeconfig: &mut Kubeconfig) {
    let tidy_text = |field: &mut Option<String>| drop(field.take_if(|text| text.is_empty()));
    // `kube` has turned an empty path into the kubeconfig's folder.
    let tidy_path =
        |field: &mut Option<String>| drop(field.take_if(|path| path.is_empty() || path.ends_with(MAIN_SEPARATOR)));
    let tidy_data = |data: &str| Some(data.split_whitespace().collect::<String>()).filter(|data| !data.is_empty());

    for cluster in kubeconfig
        .clusters
        .iter_mut()
        .filter_map(|named| named.cluster.as_mut())
    {
        tidy_text(&mut cluster.proxy_url);
        tidy_text(&mut cluster.tls_server_name);
        tidy_path(&mut cluster.certificate_authority);
        cluster.certificate_authority_data = cluster.certificate_authority_data.as_deref().and_then(tidy_data);
    }
    for user in kubeconfig
        .auth_infos
        .iter_mut()
        .filter_map(|named| named.auth_info.as_mut())
    {
        user.token.take_if(|token| token.expose_secret().is_empty());
        tidy_text(&mut user.impersonate);
        tidy_text(&mut user.impersonate_uid);
        tidy_path(&mut user.token_file);
        tidy_path(&mut user.client_certificate);
        tidy_path(&mut user.client_key);
        user.client_certificate_data = user.client_certificate_data.as_deref().and_then(tidy_data);
        let key = user.client_key_data.as_ref().map(ExposeSecret::expose_secret);
        user.client_key_data = key.and_then(tidy_data).map(Into::into);
    }
}

fn cluster_of<'a>(kubeconfig: &'a Kubeconfig, name: &str) -> Result<&'a Cluster, Error> {
    let named = kubeconfig.contexts.iter().find(|context| context.name == name);
    let Some(context) = named.and_then(|named| named.context.as_ref()) else {
        let listed = kubeconfig.contexts.iter().take(MAX_LISTED_CONTEXTS);
        let listed: Vec<_> = listed.map(|context| &context.name).collect();
        let escaping = if name.contains(' ') { "; write + as %2B" } else { "" };
        return Err(invalid(format!(
            "the kubeconfig has no context {name:?}, but for example {listed:?}; see `kubectl config \
             get-contexts`{escaping}"
        )));
    };

    // `kube` would connect without a login.
    let is_missing =
        |user: &&String| !user.is_empty() && kubeconfig.auth_infos.iter().all(|known| known.name != **user);
    if let Some(user) = context.user.as_ref().filter(is_missing) {
        return Err(invalid(format!(
            "the kubeconfig lacks the user {user:?} of the context {name:?}"
        )));
    }

    let wanted = &context.cluster;
    let named = kubeconfig.clusters.iter().find(|cluster| cluster.name == *wanted);
    let cluster = named.and_then(|named| named.cluster.as_ref());
    cluster.ok_or_else(|| {
        invalid(format!(
            "the kubeconfig lacks the cluster {wanted:?} of the context {name:?}"
        ))
    })
}

/// `kubectl config set-context --namespace=` leaves an empty namespace, which means the default too.
fn namespace_of(config: &Config) -> String {
    match &*config.default_namespace {
        "" => "default".to_owned(),
        namespace => namespace.to_owned(),
    }
}

fn address_of(url: &Uri, default_port: u16) -> (String, u16) {
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    (host.to_owned(), url.port_u16().unwrap_or(default_port))
}

/// Adds what the URL has left open. An error is the end of a sentence about the context.
fn complete_tls(mut tls: TlsSettings, cluster: &Cluster, user: &AuthInfo) -> Result<TlsSettings, String> {
    let ca = pem(
        "certificate-authority-data",
        cluster.certificate_authority_data.as_deref(),
        cluster.certificate_authority.as_deref(),
    )?;
    tls.ca = tls.ca.or(ca);
    tls.server_name = tls.server_name.or_else(|| cluster.tls_server_name.clone());
    if cluster.insecure_skip_tls_verify == Some(true) && tls.ca.is_none() {
        let advice = "trust the server's certificate with tls-ca=FILE";
        return Err(format!(
            "it sets insecure-skip-tls-verify, but certificates are always verified; {advice}"
        ));
    }

    let certificate = pem(
        "client-certificate-data",
        user.client_certificate_data.as_deref(),
        user.client_certificate.as_deref(),
    )?;
    let key = pem(
        "client-key-data",
        user.client_key_data.as_ref().map(ExposeSecret::expose_secret),
        user.client_key.as_deref(),
    )?;
    let identity = match (certificate, key) {
        (Some(certificate), Some(key)) => Some(ClientIdentity { certificate, key }),
        (None, None) => None,
        _ => return Err("its user needs both a client certificate and a key, or neither".to_owned()),
    };
    tls.identity = tls.identity.or(identity);
    Ok(tls)
}

/// A kubeconfig has each certificate or key as Base64 in `field`, or names its file.
fn pem(field: &'static str, data: Option<&str>, file: Option<&str>) -> Result<Option<PemSource>, String> {
    let Some(data) = data else {
        return Ok(file.map(PemSource::from));
    };
    let text = STANDARD.decode(data).map_err(|_| format!("{field} is not Base64"))?;
    let text = Arc::from(text);
    Ok(Some(PemSource::Inline { field, text }))
}

/// Gives the server the token of the context's user. The order of the sources is kubectl's.
fn add_token(server: &mut ApiServer, user: AuthInfo) -> Result<(), String> {
    if let Some(file) = &user.token_file {
        server.token_source = Some(TokenSource::File(TokenFile::named(PathBuf::from(file))?));
    } else if let Some(token) = &user.token {
        server.fixed_token = Some(token.expose_secret().to_owned());
    } else if let Some(exec) = user.exec {
        server.token_source = Some(TokenSource::Program(LoginProgram::new(exec)));
    } else if let Some(mut provider) = user.auth_provider {
        // Only the provider `oidc` stores a token, which kubectl refreshes.
        let token = provider.config.remove("id-token");
        server.fixed_token = Some(token.ok_or("its auth-provider has no id-token; use `kubectl proxy`")?);
    }
    Ok(())
}

fn unreadable(file: &Path, error: KubeconfigError) -> Error {
    let problem = match error {
        // The parser's message quotes the file, which has tokens and keys.
        KubeconfigError::Parse(error) => match error.location() {
            Some(location) => format!("line {} is malformed; see `kubectl config view`", location.line()),
            None => "it is malformed; see `kubectl config view`".to_owned(),
        },
        KubeconfigError::ReadConfig(error, _) => error.to_string(),
        other => other.to_string(),
    };
    invalid(format!("cannot read the kubeconfig {}: {problem}", file.display()))
}
