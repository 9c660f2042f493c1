//! The connection settings that all stores share: credentials, TLS and timeouts.
//!
//! Each store's configuration contains a [`ConnectOptions`], which is read from the URL. The keeper's builder may then
//! replace the credentials.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::TlsSettings;
use super::credentials::CredentialsSource;
use super::url::{Login, UrlParameters, invalid};
use crate::base::SETUP_TARGET;
use crate::base::process::{Process, label};
use crate::base::timeouts::RESPONSE_TIMEOUT;
use crate::engine::StepError;
use crate::error::Error;

const DEFAULT_CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The settings that the URLs of all stores share.
#[derive(Clone)]
pub(crate) struct ConnectOptions {
    /// The user and password from the URL, unless the keeper's builder has replaced them.
    pub(crate) login: Login,
    /// Called for each new connection. Its result overrides the password of `login`, and may override the user.
    pub(crate) credentials: Option<Arc<CredentialsSource>>,
    /// Whether connecting without a password or a client certificate is an error.
    require_auth: bool,
    /// Set exactly when the connections are encrypted.
    pub(crate) tls: Option<TlsSettings>,
    /// How long the first request of a call waits for its reply. On a slow server, retries get longer.
    pub(crate) response_timeout: Duration,
    /// The timeout of one attempt to connect.
    ///
    /// A credentials function runs before the attempt, with a separate timeout of the same length.
    pub(crate) connect_timeout: Duration,
    /// The program name that other clients see when they inspect a lock of this keeper.
    pub(crate) client_name: String,
}

impl ConnectOptions {
    /// How long a new connection and one reply may take together.
    pub(crate) fn round_trip_timeout(&self) -> Duration {
        self.connect_timeout.saturating_add(self.response_timeout)
    }

    /// Reads the URL parameters that all stores share. The caller has already read those for TLS into `tls`.
    pub(crate) fn new(login: Login, parameters: &UrlParameters, tls: Option<TlsSettings>) -> Result<Self, Error> {
        let response_timeout = parameters.time("response-timeout")?.unwrap_or(RESPONSE_TIMEOUT);
        if response_timeout > RESPONSE_TIMEOUT {
            return Err(invalid("response-timeout must be at most 2s"));
        }

        Ok(Self {
            login,
            credentials: None,
            require_auth: parameters.flag("require-auth")?,
            tls,
            response_timeout,
            connect_timeout: parameters.time("connect-timeout")?.unwrap_or(DEFAULT_CONNECT_TIMEOUT),
            client_name: (parameters.get("client-name")).map_or_else(|| Process::current().program, label),
        })
    }

    /// Checks the credentials and the TLS files. Call it only after the keeper's builder has applied its settings,
    /// because the builder may supply credentials that the URL lacks.
    ///
    /// It also logs a warning if a server that is not local is used without credentials.
    pub(crate) fn check(&self, server: &str, is_local: bool) -> Result<(), Error> {
        if self.require_auth && !self.has_credentials() {
            return Err(invalid(format!(
                "no credentials for the server {server}, but require-auth is set; give a password or a client certificate"
            )));
        }
        if !is_local && !self.has_credentials() {
            tracing::warn!(
                target: SETUP_TARGET,
                %server,
                "connecting without a password: any client that reaches this server can acquire and release every lock"
            );
        }

        self.tls.as_ref().map_or(Ok(()), TlsSettings::check)
    }

    /// The options of a stranger, who has neither a password nor a client certificate.
    pub(crate) fn anonymous(&self) -> Self {
        Self {
            login: Login::default(),
            credentials: None,
            require_auth: false,
            tls: self.tls.as_ref().map(TlsSettings::without_identity),
            ..self.clone()
        }
    }

    pub(crate) fn has_credentials(&self) -> bool {
        self.credentials.is_some() || self.authenticates(&self.login)
    }

    /// Whether a connection with `login` has a password or a client certificate.
    fn authenticates(&self, login: &Login) -> bool {
        login.password.as_ref().is_some_and(|password| !password.is_empty())
            || self.tls.as_ref().is_some_and(|tls| tls.identity.is_some())
    }

    /// Returns the login for one new connection to `server`, from the credentials function if there is one.
    pub(crate) async fn current_login(&self, server: &str) -> Result<Login, StepError> {
        let Some(source) = &self.credentials else {
            return Ok(self.login.clone());
        };

        let credentials = source.fetch(server, self.connect_timeout).await?;
        let login = Login {
            user: credentials.user.or_else(|| self.login.user.clone()),
            password: Some(credentials.password),
        };

        if self.require_auth && !self.authenticates(&login) {
            let why = "the credentials function returned no password, but require-auth is set";
            return Err(StepError::not_sent(why));
        }
        Ok(login)
    }
}

impl fmt::Debug for ConnectOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConnectOptions").finish_non_exhaustive()
    }
}
