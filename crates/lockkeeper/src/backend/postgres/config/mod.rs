//! Parses a PostgreSQL URL into connection settings.
//!
//! An application should be able to give Lockkeeper the URL that it already uses for its own connections. So the URL
//! and the `PG*` environment variables mean what they mean to libpq, PostgreSQL's standard client library, as far as
//! Lockkeeper supports them (`parameters.rs`). Lockkeeper's own parameters have hyphens, such as `tls-ca`, and win over
//! their libpq counterparts.

mod hosts;
pub(super) mod parameters;

use std::env;
use std::time::Duration;

use tokio_postgres::config::{ChannelBinding, SslMode};

use self::hosts::hosts;
use self::parameters::{normalized, parse, setting};
use crate::backend::session::config::SessionConfig;
use crate::connect::url::{Login, UrlParameters, decode, invalid};
use crate::connect::{CertificateCheck, ConnectOptions, TlsParameters, TlsSettings};
use crate::error::Error;
use crate::postgres::{DEFAULT_SCHEMA, identifier};

#[derive(Clone, Debug)]
pub(crate) struct PostgresConfig {
    /// The hosts, the login and the timeouts. A host that starts with a slash is the folder of a unix socket.
    pub(crate) session: SessionConfig,
    /// The settings for `tokio-postgres`. The login is missing, because it is looked up for each new connection.
    pub(crate) driver: tokio_postgres::Config,
    pub(super) schema: String,
    /// The schema as it is written in SQL.
    pub(super) quoted_schema: String,
}

impl PostgresConfig {
    pub(crate) fn from_url(url: &str) -> Result<Self, Error> {
        let url = normalized(url)?;
        let url = parse(&url)?;
        let parameters = &url.parameters;
        let login = url.login()?;
        let login = Login {
            user: setting(parameters, "user", login.user).or_else(|| env::var("USER").ok()),
            password: setting(parameters, "password", login.password),
        };
        url.check_path()?;

        let get = |name| setting(parameters, name, None);
        let mut options = ConnectOptions::new(login, parameters, None)?;
        let (ssl_mode, tls) = encryption(parameters)?;
        options.tls = tls;

        let mut driver = tokio_postgres::Config::new();
        driver.ssl_mode(ssl_mode);
        driver.channel_binding(match get("channel_binding").as_deref() {
            None | Some("prefer") => ChannelBinding::Prefer,
            Some("disable") => ChannelBinding::Disable,
            Some("require") => ChannelBinding::Require,
            Some(_) => return Err(invalid("channel_binding must be disable, prefer or require")),
        });

        // Two parameters set the connect timeout. Lockkeeper's own `connect-timeout` is already in `options`, and wins
        // if it is given. Otherwise libpq's `connect_timeout` applies, but only if it is longer than the default.
        if let (Some(seconds), None) = (get("connect_timeout"), parameters.get("connect-timeout")) {
            let seconds = seconds.parse::<u16>();
            let timeout = seconds.map_err(|_| invalid("connect_timeout must be a number of seconds"))?;
            options.connect_timeout = options.connect_timeout.max(Duration::from_secs(timeout.into()));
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
            session: SessionConfig::new(hosts, options),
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
    ///
    /// That needs `sslmode=prefer`. It is never done if the certificate is checked, because a server that fails the
    /// check would then be accepted in plain text.
    pub(super) fn may_be_plain(&self) -> bool {
        self.driver.get_ssl_mode() == SslMode::Prefer && !self.checks_certificate()
    }
}

/// Reads the TLS settings. As in libpq, the server's certificate is checked only if the URL asks for that, with
/// `sslmode` or by naming a certificate authority.
fn encryption(parameters: &UrlParameters) -> Result<(SslMode, Option<TlsSettings>), Error> {
    let get = |ours, libpq| (parameters.get(ours).map(str::to_owned)).or_else(|| setting(parameters, libpq, None));
    let ca = get("tls-ca", "sslrootcert");
    let server_name = parameters.get("tls-server-name");

    // Three settings ask for a full check of the certificate, its issuer and its host name, even if `sslmode` does not:
    // Lockkeeper's `tls-ca` and `tls-server-name`, and libpq's `sslrootcert=system`. The value `system` stands for the
    // certificate authorities of the operating system.
    let must_verify = ca.as_deref() == Some("system") || parameters.get("tls-ca").or(server_name).is_some();

    // The check for `allow`, `prefer` and `require`, which do not demand one. As in libpq, the issuer is still checked
    // if `sslrootcert` names a certificate authority.
    let default_check = ca.as_ref().map_or(CertificateCheck::None, |_| CertificateCheck::Issuer);
    let (mode, check) = match setting(parameters, "sslmode", None).as_deref() {
        Some("disable") if must_verify => return Err(invalid("sslmode is disable, but TLS settings are given")),
        Some("disable") => return Ok((SslMode::Disable, None)),
        Some("verify-full") => (SslMode::Require, CertificateCheck::IssuerAndName),
        None | Some("allow" | "prefer" | "require" | "verify-ca") if must_verify => {
            (SslMode::Require, CertificateCheck::IssuerAndName)
        }
        // TLS is optional in these modes. So if rustls has no cryptography provider, connect in plain text.
        None | Some("allow" | "prefer") if !TlsSettings::has_provider() => return Ok((SslMode::Disable, None)),
        None | Some("allow" | "prefer") => (SslMode::Prefer, default_check),
        Some("require") => (SslMode::Require, default_check),
        Some("verify-ca") if ca.is_some() => (SslMode::Require, CertificateCheck::Issuer),
        Some("verify-ca") => return Err(invalid("sslmode=verify-ca needs sslrootcert=FILE")),
        Some(_) => {
            let modes = "disable, allow, prefer, require, verify-ca or verify-full";
            return Err(invalid(format!("sslmode must be {modes}")));
        }
    };

    let certificate = get("tls-cert", "sslcert");
    let key = get("tls-key", "sslkey");
    let ca = ca.as_deref().filter(|ca| *ca != "system");
    let values = TlsParameters {
        ca,
        certificate: certificate.as_deref(),
        key: key.as_deref(),
        server_name,
    };
    let mut tls = TlsSettings::new(values, "postgres")?;
    tls.certificate_check = check;
    Ok((mode, Some(tls)))
}

#[cfg(test)]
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
