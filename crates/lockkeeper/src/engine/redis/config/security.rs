//! Security settings: anonymous access and preloaded scripts.

use std::net::IpAddr;

use redis::{AsyncConnectionConfig, Client, ConnectionAddr};

use super::RedisConfig;
use crate::error::UrlError;

impl RedisConfig {
    /// Allows a remote server without a password or a client certificate.
    ///
    /// By default, connecting to such a server fails, because anyone who can reach it can acquire and release every
    /// lock. In a URL: `allow-anonymous=true`.
    #[must_use]
    pub fn allow_anonymous(mut self, allowed: bool) -> Self {
        self.allow_anonymous = allowed;
        self
    }

    /// Leaves loading the scripts to an administrator (`lockkeeper scripts load`).
    ///
    /// The keeper then needs neither `EVAL` nor `SCRIPT LOAD`. A missing script fails with
    /// [`Refusal::ScriptMissing`](crate::Refusal::ScriptMissing). In a URL: `scripts=preloaded`.
    ///
    /// The scripts must be loaded again after a restart, a failover or `SCRIPT FLUSH`.
    #[must_use]
    pub fn preloaded_scripts(mut self, preloaded: bool) -> Self {
        self.preloaded_scripts = preloaded;
        self
    }

    /// Rejects a remote server without credentials, unless anonymous access is allowed.
    ///
    /// # Errors
    /// [`UrlError::Anonymous`].
    pub(crate) fn check_credentials(&self) -> Result<(), UrlError> {
        let password = self.info.redis_settings().password();
        let authenticated = password.is_some_and(|password| !password.is_empty());
        #[cfg(feature = "tls")]
        let authenticated = authenticated || self.tls.as_ref().is_some_and(|tls| tls.identity.is_some());
        if authenticated || self.allow_anonymous || self.is_local() {
            return Ok(());
        }
        Err(UrlError::Anonymous(self.server()))
    }

    /// Whether the server is on this machine.
    pub(crate) fn is_local(&self) -> bool {
        self.host_and_port().is_none_or(|(host, _)| is_loopback(host))
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        matches!(self.info.addr(), ConnectionAddr::TcpTls { .. })
    }

    /// Creates a client of the driver, with the certificates that are on disk now.
    pub(crate) fn client(&self) -> Result<Client, UrlError> {
        #[cfg(feature = "tls")]
        if let Some(tls) = &self.tls {
            return tls.client(self);
        }
        Client::open(self.info.clone()).map_err(|error| UrlError::Unreadable(self.scrub(&error.to_string())))
    }

    /// The driver's connection settings. Its timeouts are off, because each caller sets its own limit.
    pub(crate) fn connection_config(&self) -> AsyncConnectionConfig {
        let config = AsyncConnectionConfig::new()
            .set_connection_timeout(None)
            .set_response_timeout(None)
            // The requests of many tasks share one write. The defaults, 50 requests and 8 KiB, would split it.
            .set_pipeline_buffer_size(1_024)
            .set_write_backpressure_boundary(64 * 1_024);
        #[cfg(feature = "tls")]
        if let Some(resolver) = self.tls.as_ref().and_then(|tls| tls.resolver(self)) {
            return config.set_dns_resolver(resolver);
        }
        config
    }
}

pub(super) const NEEDS_REDISS: UrlError = UrlError::Tls("TLS settings need a rediss:// URL: this one is in plain text");

fn is_loopback(host: &str) -> bool {
    match host.parse::<IpAddr>() {
        Ok(address) => address.to_canonical().is_loopback(),
        Err(_) => host.eq_ignore_ascii_case("localhost"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(url: &str) -> RedisConfig {
        RedisConfig::from_url(url).unwrap()
    }

    #[test]
    fn a_remote_server_needs_credentials_by_default() {
        for url in [
            "redis://cache.example",
            "redis://10.0.0.7:6380/1",
            "redis://[2001:db8::1]",
            "redis://bob@cache.example",
            "rediss://cache.example?tls-ca=/ca.pem",
            "redis://localhost.example",
        ] {
            let error = config(url).check_credentials().unwrap_err();
            assert!(matches!(error, UrlError::Anonymous(_)), "{url}");
            assert!(error.to_string().contains("allow-anonymous=true"), "{error}");
            let parameter = if url.contains('?') { '&' } else { '?' };
            assert!(
                config(&format!("{url}{parameter}allow-anonymous=true"))
                    .check_credentials()
                    .is_ok()
            );
            assert!(config(url).allow_anonymous(true).check_credentials().is_ok());
            assert!(config(url).password("hunter2").check_credentials().is_ok());
        }
    }

    #[test]
    fn a_local_server_needs_no_credentials() {
        for url in [
            "redis://127.0.0.1",
            "redis://127.8.0.1:7000",
            "redis://[::1]",
            "redis://[::ffff:127.0.0.1]",
            "redis://LocalHost",
            "unix:///r.sock",
        ] {
            assert_eq!(config(url).check_credentials(), Ok(()), "{url}");
        }
        let authenticated = "rediss://cache.example?tls-cert=/c.pem&tls-key=/k.pem";
        assert_eq!(config(authenticated).check_credentials(), Ok(()));
    }

    #[test]
    fn tls_settings_are_for_tls_alone() {
        for url in [
            "redis://host?tls-ca=/ca.pem",
            "redis://host?tls-server-name=a",
            "unix:///r.sock?tls-cert=/c&tls-key=/k",
            "rediss://host?tls-cert=/c",
            "rediss://host?tls-key=/k",
        ] {
            assert!(matches!(RedisConfig::from_url(url), Err(UrlError::Tls(_))), "{url}");
        }
        assert_eq!(config("redis://host").tls_ca("/ca.pem").unwrap_err(), NEEDS_REDISS);
        assert!(config("rediss://host").tls_ca("/ca.pem").is_ok());
    }

    #[test]
    fn a_file_that_cannot_be_used_is_reported_with_its_path() {
        let folder = std::env::temp_dir();
        for url in [
            "rediss://localhost?tls-ca=/no/such/ca.pem".to_owned(),
            format!("rediss://localhost?tls-ca={}", folder.display()),
        ] {
            let error = config(&url).client().unwrap_err();
            assert!(
                matches!(&error, UrlError::Certificate(text) if text.contains('/')),
                "{error}"
            );
        }
    }
}
