//! Security settings: credentials and preloaded scripts.

use super::RedisConfig;
use crate::connect::TlsSettings;
use crate::connect::url::{is_loopback, warn_of_anonymous};
use crate::engine::{Credentials, CredentialsResult, CredentialsSource, StepError};
use crate::error::UrlError;

impl RedisConfig {
    /// Sets a function that provides the credentials for each new connection.
    ///
    /// See [`KeeperBuilder::credentials`](crate::KeeperBuilder::credentials). With this method, each node of a quorum
    /// can have its own function.
    #[must_use]
    pub fn credentials<F>(mut self, function: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = CredentialsResult> + Send + 'static,
    {
        self.credentials = Some(CredentialsSource::new(function));
        self
    }

    /// Refuses to connect without a password or a client certificate.
    ///
    /// Connecting then fails with [`UrlError::Anonymous`], even to a server on this machine. By default the keeper only
    /// logs a warning, and only for a remote server. In a URL: `require-auth=yes`.
    #[must_use]
    pub fn require_auth(mut self, required: bool) -> Self {
        self.require_auth = required;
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

    /// Returns the configuration for one new connection, with the result of the credentials function if there is one.
    pub(crate) async fn with_current_credentials(&self) -> Result<Self, StepError> {
        let Some(source) = &self.credentials else {
            return Ok(self.clone());
        };
        let Credentials { user, password } = source.fetch(self.connect_limit).await?;
        let mut config = self.clone().password(&password);
        if let Some(user) = user {
            config = config.user(&user);
        }
        let empty = |_| StepError::not_sent("the credentials function returned no password, but require-auth is set");
        config.check_credentials().map_err(empty)?;
        Ok(config)
    }

    /// Returns this configuration with the user, password and database of `other`.
    pub(crate) fn with_login_of(&self, other: &Self) -> Self {
        self.clone().with_login(|_| other.info.redis_settings().clone())
    }

    fn has_credentials(&self) -> bool {
        if self.tls.as_ref().is_some_and(|tls| tls.identity.is_some()) {
            return true;
        }
        let password = self.info.redis_settings().password();
        self.credentials.is_some() || password.is_some_and(|password| !password.is_empty())
    }

    /// Rejects a configuration that requires credentials and has none.
    ///
    /// # Errors
    /// [`UrlError::Anonymous`].
    pub(crate) fn check_credentials(&self) -> Result<(), UrlError> {
        if self.require_auth && !self.has_credentials() {
            return Err(UrlError::Anonymous(self.server()));
        }
        Ok(())
    }

    /// Whether the client connects to another machine without credentials.
    pub(crate) fn is_remote_and_anonymous(&self) -> bool {
        !self.has_credentials() && !self.is_local()
    }

    /// Logs a warning for a remote server without credentials, unless that is an error anyway.
    pub(crate) fn warn_if_anonymous(&self) {
        if self.is_remote_and_anonymous() && !self.require_auth {
            warn_of_anonymous(&self.server());
        }
    }

    /// Whether the server, or else each of its sentinels, is on this machine.
    pub(crate) fn is_local(&self) -> bool {
        match self.sentinels() {
            Some(sentinels) => sentinels.hosts.iter().all(|(host, _)| is_loopback(host)),
            None => self.host_and_port().is_none_or(|(host, _)| is_loopback(host)),
        }
    }

    pub(crate) const fn is_encrypted(&self) -> bool {
        self.tls.is_some()
    }

    /// Checks the TLS files that are on disk now.
    pub(crate) fn check_tls(&self) -> Result<(), UrlError> {
        self.tls.as_ref().map_or(Ok(()), TlsSettings::check)
    }
}

pub(super) const NEEDS_REDISS: UrlError = UrlError::Tls("TLS settings need a rediss:// URL: this one is in plain text");

#[cfg(test)]
mod tests {
    use super::*;

    fn config(url: &str) -> RedisConfig {
        RedisConfig::from_url(url).unwrap()
    }

    #[test]
    fn a_remote_server_without_credentials_is_refused_only_on_request() {
        for url in [
            "redis://cache.example",
            "redis://10.0.0.7:6380/1",
            "redis://[2001:db8::1]",
            "redis://bob@cache.example",
            "rediss://cache.example?tls-ca=/ca.pem",
            "redis://localhost.example",
            "redis+sentinel://localhost,two.example/master",
        ] {
            assert!(config(url).is_remote_and_anonymous(), "{url}");
            assert_eq!(config(url).check_credentials(), Ok(()), "{url}");
            let strict = config(url).require_auth(true);
            assert!(
                matches!(strict.check_credentials(), Err(UrlError::Anonymous(_))),
                "{url}"
            );
            let function = || async { Ok(Credentials::password("hunter2")) };
            for config in [strict.clone().password("hunter2"), strict.credentials(function)] {
                assert!(
                    config.check_credentials().is_ok() && !config.is_remote_and_anonymous(),
                    "{url}"
                );
            }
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
            "redis+sentinel://localhost/master",
        ] {
            assert!(!config(url).is_remote_and_anonymous(), "{url}");
        }
        let authenticated = "rediss://cache.example?tls-cert=/c.pem&tls-key=/k.pem&require-auth=yes";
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
            let error = config(&url).check_tls().unwrap_err();
            assert!(
                matches!(&error, UrlError::Certificate(text) if text.contains('/')),
                "{error}"
            );
        }
    }
}
