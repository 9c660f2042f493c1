//! The connection settings for PostgreSQL, with the meanings that libpq gives a URL.

use std::env;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use tokio_postgres::config::{ChannelBinding, SslMode};

use crate::backend::session::config::SessionConfig;
use crate::connect::url::{Login, ServerUrl, UrlParameters, decode, invalid};
use crate::connect::{CertificateCheck, ConnectOptions, TlsSettings};
use crate::error::Error;
use crate::postgres::{DEFAULT_SCHEMA, identifier};

/// The parameters of Lockkeeper beside the common ones, in the order of the documentation.
pub(crate) const OWN_PARAMETERS: [&str; 2] = ["session-timeout", "lockkeeper-schema"];

/// The parameters of libpq that take effect, each with the environment variable that stands in for it.
const LIBPQ_PARAMETERS: [(&str, &str); 14] = [
    ("host", "PGHOST"),
    ("hostaddr", "PGHOSTADDR"),
    ("port", "PGPORT"),
    ("user", "PGUSER"),
    ("password", "PGPASSWORD"),
    ("dbname", "PGDATABASE"),
    ("options", "PGOPTIONS"),
    ("application_name", "PGAPPNAME"),
    ("connect_timeout", "PGCONNECT_TIMEOUT"),
    ("sslmode", "PGSSLMODE"),
    ("sslrootcert", "PGSSLROOTCERT"),
    ("sslcert", "PGSSLCERT"),
    ("sslkey", "PGSSLKEY"),
    ("channel_binding", "PGCHANNELBINDING"),
];

/// The settings of libpq that choose or verify the server, and that a keeper cannot follow.
///
/// Each has its environment variable, the values that change nothing for a keeper, and advice.
const REFUSED_PARAMETERS: [(&str, &str, &[&str], &str); 8] = [
    (
        "service",
        "PGSERVICE",
        &[],
        "write the service's host, port, database and user into the URL",
    ),
    (
        "sslsni",
        "PGSSLSNI",
        &["1"],
        "write the server's IP address as the host",
    ),
    (
        "gssencmode",
        "PGGSSENCMODE",
        &["disable", "prefer"],
        "use sslmode=verify-full in place of GSSAPI",
    ),
    ("requiressl", "PGREQUIRESSL", &["0"], "use sslmode=verify-full"),
    ("require_auth", "PGREQUIREAUTH", &[], "use channel_binding=require"),
    (
        "requirepeer",
        "PGREQUIREPEER",
        &[],
        "let only the server write to the socket's folder",
    ),
    (
        "sslcrl",
        "PGSSLCRL",
        &[],
        "trust only the server's own certificate with sslrootcert",
    ),
    (
        "sslcrldir",
        "PGSSLCRLDIR",
        &[],
        "trust only the server's own certificate with sslrootcert",
    ),
];

/// The parameters that only concern the application's own connections. A keeper always looks for the primary.
const IGNORED_PARAMETERS: [&str; 26] = [
    "schema",
    "currentSchema",
    "target_session_attrs",
    "load_balance_hosts",
    "keepalives",
    "keepalives_idle",
    "keepalives_interval",
    "keepalives_count",
    "tcp_user_timeout",
    "client_encoding",
    "fallback_application_name",
    "gssdelegation",
    "gsslib",
    "krbsrvname",
    "sslcompression",
    "sslnegotiation",
    "statement-cache-capacity",
    "statement_cache_size",
    "prepared_statement_cache_size",
    "socket_timeout",
    "supa",
    "search_path",
    "pgbouncer",
    "connection_limit",
    "pool_timeout",
    "pool_max_conns",
];

const DEFAULT_PORT: u16 = 5432;

/// Where Debian's and Red Hat's servers have their sockets.
const SOCKET_FOLDER: &str = "/var/run/postgresql";

#[derive(Clone, Debug)]
pub(crate) struct PostgresConfig {
    /// A host that starts with a slash is the folder of a unix socket.
    pub(crate) session: SessionConfig,
    /// Everything for the driver but the login.
    pub(crate) driver: tokio_postgres::Config,
    pub(super) schema: String,
    /// The schema as it is written in SQL.
    pub(super) quoted_schema: String,
}

impl PostgresConfig {
    pub(crate) fn from_url(url: &str) -> Result<Self, Error> {
        let url = normalized(url)?;
        let libpq = LIBPQ_PARAMETERS.map(|(name, _)| name);
        let refused = REFUSED_PARAMETERS.map(|(name, ..)| name);
        let url = ServerUrl::parse(
            &url,
            &[&OWN_PARAMETERS[..], &libpq, &refused, &IGNORED_PARAMETERS].concat(),
        )?;
        check_supported(&url.parameters)?;
        let (parameters, login) = (&url.parameters, url.login()?);
        let login = Login {
            user: setting(parameters, "user", login.user).or_else(|| env::var("USER").ok()),
            password: setting(parameters, "password", login.password),
        };
        url.check_path()?;
        let get = |name| setting(parameters, name, None);
        let mut options = ConnectOptions::new(login, parameters, None)?;
        let mut driver = tokio_postgres::Config::new();
        let ssl_mode;
        (ssl_mode, options.tls) = encryption(parameters)?;
        driver.ssl_mode(ssl_mode);
        driver.channel_binding(match get("channel_binding").as_deref() {
            None | Some("prefer") => ChannelBinding::Prefer,
            Some("disable") => ChannelBinding::Disable,
            Some("require") => ChannelBinding::Require,
            Some(_) => return Err(invalid("channel_binding must be disable, prefer or require")),
        });
        if let (Some(seconds), None) = (get("connect_timeout"), parameters.get("connect-limit")) {
            let seconds = seconds.parse::<u16>();
            let limit = seconds.map_err(|_| invalid("connect_timeout must be a number of seconds"))?;
            options.connect_limit = options.connect_limit.max(Duration::from_secs(limit.into()));
        }
        let path = Some(decode(url.path.trim_start_matches('/'))?).filter(|path| !path.is_empty());
        if let Some(database) = setting(parameters, "dbname", path) {
            driver.dbname(database);
        }
        if let Some(server_options) = get("options") {
            driver.options(server_options);
        }
        driver
            .application_name(get("application_name").unwrap_or_else(|| format!("lockkeeper {}", options.client_name)));

        let schema = parameters.get("lockkeeper-schema").unwrap_or(DEFAULT_SCHEMA).to_owned();
        let hosts = hosts(&url, options.tls.as_mut())?;
        Ok(Self {
            session: SessionConfig::new(hosts, parameters, options)?,
            driver,
            quoted_schema: identifier(&schema)?,
            schema,
        })
    }

    pub(crate) fn checks_certificate(&self) -> bool {
        let tls = self.session.options.tls.as_ref();
        tls.is_some_and(|tls| tls.certificate_check != CertificateCheck::None)
    }

    /// Whether a failed TLS handshake is followed by an attempt in plain text.
    pub(super) fn may_be_plain(&self) -> bool {
        self.driver.get_ssl_mode() == SslMode::Prefer && !self.checks_certificate()
    }
}

/// Replaces other drivers' spellings of parameters by those of libpq.
fn normalized(url: &str) -> Result<String, Error> {
    let Some((start, query)) = url.trim().split_once('?') else {
        return Ok(url.to_owned());
    };
    let (mut pairs, mut options) = (Vec::new(), Vec::new());
    for pair in query.split('&') {
        let (name, value) = pair.split_once('=').unwrap_or_default();
        let name = decode(name)?;
        if let Some(option) = name.strip_prefix("options[").and_then(|rest| rest.strip_suffix(']')) {
            // This form is that of sqlx, for which a plus is a space. The server splits options at bare spaces.
            let option = format!("{option}={}", decode(&value.replace('+', " "))?);
            let option = format!("-c {}", option.replace('\\', r"\\").replace(' ', r"\ "));
            options.push(utf8_percent_encode(&option, NON_ALPHANUMERIC).to_string());
            continue;
        }
        match (&*name, value) {
            ("options", _) if value.contains("-c+") => options.push(value.replace('+', "%20")),
            ("options", _) => options.push(value.to_owned()),
            ("ssl", "true") | ("sslmode", "no-verify") => pairs.push("sslmode=require".to_owned()),
            ("ssl", "false") => pairs.push("sslmode=disable".to_owned()),
            ("ssl" | "ssl-mode" | "sslmode", mode) => pairs.push(format!("sslmode={}", mode.to_ascii_lowercase())),
            ("ssl-root-cert" | "ssl-ca", file) => pairs.push(format!("sslrootcert={file}")),
            ("ssl-cert", file) => pairs.push(format!("sslcert={file}")),
            ("ssl-key", file) => pairs.push(format!("sslkey={file}")),
            _ => pairs.push(pair.to_owned()),
        }
    }
    if !options.is_empty() {
        pairs.insert(0, format!("options={}", options.join("%20")));
    }
    // For libpq a plus is not a space.
    Ok(format!("{start}?{}", pairs.join("&").replace('+', "%2B")))
}

fn check_supported(parameters: &UrlParameters) -> Result<(), Error> {
    for (name, variable, harmless, advice) in REFUSED_PARAMETERS {
        let (source, value) = match parameters.get(name) {
            Some(value) => (format!("the parameter {name}"), value.into()),
            None => (
                format!("the variable {variable}"),
                env::var_os(variable).unwrap_or_default(),
            ),
        };
        if !value.is_empty() && !harmless.iter().any(|harmless| value == *harmless) {
            return Err(invalid(format!(
                "{source} chooses or verifies the server in a way that is not supported; {advice}, and then unset it"
            )));
        }
    }
    Ok(())
}

/// The value of a parameter, or else that from another part of the URL, or else that of the environment.
fn setting(parameters: &UrlParameters, name: &str, in_url: Option<String>) -> Option<String> {
    let (_, variable) = LIBPQ_PARAMETERS.iter().find(|(known, _)| *known == name)?;
    let value = parameters.get(name).map(str::to_owned).or(in_url);
    value
        .or_else(|| env::var(variable).ok())
        .filter(|value| !value.is_empty())
}

/// Returns where to connect. If `hostaddr` replaces a host, `tls` gets the host's name.
fn hosts(url: &ServerUrl<'_>, tls: Option<&mut TlsSettings>) -> Result<Vec<(String, u16)>, Error> {
    let (parameters, (hosts_in_url, ports_in_url)) = (&url.parameters, hosts_and_ports(url)?);
    let list = |name, in_url| {
        let values = setting(parameters, name, in_url);
        Vec::from_iter(values.iter().flat_map(|values| values.split(',')).map(str::to_owned))
    };
    let names_host = hosts_in_url.is_some() || parameters.get("host").is_some();
    let (mut hosts, addresses) = (list("host", hosts_in_url), list("hostaddr", None));
    if names_host && !addresses.is_empty() && parameters.get("hostaddr").is_none() && hosts != addresses {
        return Err(invalid(
            "libpq would connect to PGHOSTADDR, and sqlx to the URL's host; add hostaddr= with the address that the \
             application uses, or unset the variable",
        ));
    }
    if hosts.is_empty() {
        hosts.resize(addresses.len().max(1), String::new());
    }
    if !addresses.is_empty() {
        replace_by_addresses(&mut hosts, addresses, tls)?;
    }
    for host in hosts.iter_mut().filter(|host| host.is_empty()) {
        let is_local = Path::new(SOCKET_FOLDER).is_dir();
        host.push_str(if is_local { SOCKET_FOLDER } else { "localhost" });
    }
    if hosts.len() > 1 && hosts.iter().any(|host| host.starts_with('/')) {
        return Err(invalid("a unix socket must be the only host"));
    }
    let number = |port: &String| match &**port {
        "" => Some(DEFAULT_PORT),
        port => port.parse().ok().filter(|port| *port > 0),
    };
    let ports: Option<Vec<u16>> = list("port", ports_in_url).iter().map(number).collect();
    let ports = match ports.as_deref() {
        Some([]) => &[DEFAULT_PORT][..],
        Some(ports) if ports.len() == 1 || ports.len() == hosts.len() => ports,
        _ => return Err(invalid("port must be one number, or one number for each host")),
    };
    Ok(hosts.into_iter().zip(ports.iter().copied().cycle()).collect())
}

/// Turns `one:1,two` into the values `one,two` and `1,` of the parameters `host` and `port`, as libpq does.
fn hosts_and_ports(url: &ServerUrl<'_>) -> Result<(Option<String>, Option<String>), Error> {
    let (_, authority) = url.login_and_hosts();
    if authority.is_empty() || authority.starts_with(':') {
        return Ok((None, authority.strip_prefix(':').map(str::to_owned)));
    }
    let hosts = Vec::from_iter(url.hosts(DEFAULT_PORT)?.into_iter().map(|(host, _)| host)).join(",");
    let ports = authority.split(',').map(|address| match address.rsplit_once(':') {
        Some((_, port)) if !port.ends_with(']') => port,
        _ => "",
    });
    let ports = Vec::from_iter(ports).join(",");
    Ok((Some(decode(&hosts)?), Some(ports).filter(|ports| !ports.is_empty())))
}

/// Applies `hostaddr`, with which a host is only the name that the server's certificate must have.
fn replace_by_addresses(
    hosts: &mut [String],
    addresses: Vec<String>,
    tls: Option<&mut TlsSettings>,
) -> Result<(), Error> {
    let is_valid = |address: &String| address.is_empty() || address.parse::<IpAddr>().is_ok();
    if addresses.len() != hosts.len() || !addresses.iter().all(is_valid) {
        return Err(invalid("hostaddr must have one IP address for each host"));
    }
    if let Some(tls) = tls.filter(|tls| tls.server_name.is_none()) {
        if hosts.iter().all(|host| *host == hosts[0]) {
            tls.server_name = Some(hosts[0].clone()).filter(|host| !host.is_empty() && !host.starts_with('/'));
        } else if tls.certificate_check == CertificateCheck::IssuerAndName {
            return Err(invalid(
                "with hostaddr, the certificates of all hosts must share one name; give it as tls-server-name",
            ));
        }
    }
    for (host, address) in hosts
        .iter_mut()
        .zip(addresses)
        .filter(|(_, address)| !address.is_empty())
    {
        *host = address;
    }
    Ok(())
}

/// As in libpq, a certificate is checked only on request: by `sslmode`, or by naming an authority.
fn encryption(parameters: &UrlParameters) -> Result<(SslMode, Option<TlsSettings>), Error> {
    let get = |ours, libpq| (parameters.get(ours).map(str::to_owned)).or_else(|| setting(parameters, libpq, None));
    let (ca, server_name) = (get("tls-ca", "sslrootcert"), parameters.get("tls-server-name"));
    let must_verify = ca.as_deref() == Some("system") || parameters.get("tls-ca").or(server_name).is_some();
    let unless_asked = ca.as_ref().map_or(CertificateCheck::None, |_| CertificateCheck::Issuer);
    let (mode, check) = match setting(parameters, "sslmode", None).as_deref() {
        Some("disable") if must_verify => return Err(invalid("sslmode is disable, but TLS settings are given")),
        Some("disable") => return Ok((SslMode::Disable, None)),
        Some("verify-full") => (SslMode::Require, CertificateCheck::IssuerAndName),
        None | Some("allow" | "prefer" | "require" | "verify-ca") if must_verify => {
            (SslMode::Require, CertificateCheck::IssuerAndName)
        }
        None | Some("allow" | "prefer") if !TlsSettings::has_provider() => return Ok((SslMode::Disable, None)),
        None | Some("allow" | "prefer") => (SslMode::Prefer, unless_asked),
        Some("require") => (SslMode::Require, unless_asked),
        Some("verify-ca") if ca.is_some() => (SslMode::Require, CertificateCheck::Issuer),
        Some("verify-ca") => return Err(invalid("sslmode=verify-ca needs sslrootcert=FILE")),
        Some(_) => {
            let modes = "disable, allow, prefer, require, verify-ca or verify-full";
            return Err(invalid(format!("sslmode must be {modes}")));
        }
    };
    let (certificate, key) = (get("tls-cert", "sslcert"), get("tls-key", "sslkey"));
    let ca = ca.as_deref().filter(|ca| *ca != "system");
    let mut tls = TlsSettings::new([ca, certificate.as_deref(), key.as_deref(), server_name], "postgres")?;
    tls.certificate_check = check;
    Ok((mode, Some(tls)))
}

#[cfg(all(test, repository))]
mod tests {
    use super::*;

    #[test]
    fn the_urls_of_other_drivers_and_of_providers_are_understood() {
        use SslMode::{Disable, Prefer, Require};
        for (url, servers, mode, is_checked) in [
            (
                "postgres://u@a,b:1/db?target_session_attrs=any",
                "a:5432,b:1",
                Prefer,
                false,
            ),
            ("postgresql+asyncpg://u@a/db?ssl=require", "a:5432", Require, false),
            (
                "postgresql://u@a/db?ssl=true&channel_binding=require",
                "a:5432",
                Require,
                false,
            ),
            (
                "postgres://u@a:6543/db?pgbouncer=true&schema=chatbot",
                "a:6543",
                Prefer,
                false,
            ),
            ("postgres://u@a/db?sslrootcert=system", "a:5432", Require, true),
            (
                "postgres://u@a/db?ssl-mode=require&ssl-root-cert=/ca",
                "a:5432",
                Require,
                true,
            ),
            (
                "postgres://u@:5433/db?host=/pg&sslmode=disable",
                "/pg:5433",
                Disable,
                false,
            ),
            ("postgres://u@%2Frun%2Fpg/db?port=7", "/run/pg:7", Prefer, false),
        ] {
            let config = PostgresConfig::from_url(url).unwrap();
            let found = (config.driver.get_ssl_mode(), config.checks_certificate());
            assert_eq!(
                (&*config.session.servers(), found),
                (servers, (mode, is_checked)),
                "{url}"
            );
            assert_eq!(
                (config.driver.get_dbname(), &*config.schema),
                (Some("db"), DEFAULT_SCHEMA)
            );
        }
    }

    #[test]
    fn invalid_urls_are_rejected_without_being_quoted() {
        for (url, advice) in [
            ("postgres://u:1/hunter2@/db?host=/run", "%2F"),
            ("postgres://a?sslmode=hunter2", "sslmode must be"),
            ("postgres://a?sslmode=verify-ca", "sslrootcert"),
            ("postgres://a?sslmode=disable&tls-ca=hunter2", "TLS settings"),
            ("postgres://a?gssencmode=require", "GSSAPI"),
            ("postgres://a?lockkeeper-schema=hunter2;drop", "a-z"),
            ("postgres://a?host=/run,b", "only host"),
        ] {
            let message = PostgresConfig::from_url(url).unwrap_err().to_string();
            assert!(
                message.contains(advice) && !message.contains("hunter2"),
                "{url}: {message}"
            );
        }
    }
}
