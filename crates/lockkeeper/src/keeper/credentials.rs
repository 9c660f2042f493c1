//! The builder's settings for authentication.

use super::KeeperBuilder;
use crate::connect::ConnectOptions;
use crate::connect::credentials::{Credentials, CredentialsSource};

impl KeeperBuilder {
    /// Sets the password. Prefer this to a password in the URL, since URLs often end up in logs.
    ///
    /// It replaces an earlier [credentials function](Self::credentials).
    pub fn password(mut self, password: impl Into<String>) -> Self {
        self.password = Some(Credentials::password(password));
        self.credentials = None;
        self
    }

    /// Sets a function that provides the credentials for each new connection.
    ///
    /// Use it for passwords that are rotated or expire. It replaces any fixed password, for all servers but the
    /// sentinels. Open connections are not authenticated again: if the server closes one, the keeper opens another.
    ///
    /// The keeper calls the function before each attempt to connect. Calls may overlap, and there are several a second
    /// during an outage. So cache a token that is expensive to get. The argument is the server's address: `host:port`
    /// for one Redis server or one node of a quorum or cluster, and otherwise the list of members or sentinels.
    ///
    /// The function runs on a thread with its own tokio runtime, so it also works with the
    /// [blocking API](crate::KeeperBuilder::blocking_connect). If it blocks, it delays only new connections.
    ///
    /// An attempt fails if the function returns an error, panics, or exceeds the
    /// [`connect-limit`](crate::guide::choosing#connecting), which cancels it. The keeper treats that like an
    /// [unreachable](crate::Error::is_unreachable) server. It never logs the credentials. It does report the
    /// function's error, so keep secrets out of that.
    ///
    /// ```
    /// use lockkeeper::{Credentials, Keeper};
    ///
    /// let keeper = Keeper::builder()
    ///     .credentials(|_server| async {
    ///         let token = tokio::fs::read_to_string("/run/secrets/redis-token").await?;
    ///         Ok(Credentials::password(token.trim()).user("shop"))
    ///     })
    ///     .connect_lazy("redis://127.0.0.1:6379")?;
    /// # drop(keeper); Ok::<(), lockkeeper::Error>(())
    /// ```
    pub fn credentials<F>(mut self, function: impl Fn(String) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Credentials, Box<dyn std::error::Error + Send + Sync>>> + Send + 'static,
    {
        self.credentials = Some(CredentialsSource::new(function));
        self
    }

    /// Overrides the credentials of the URL.
    pub(super) fn add_credentials(&self, options: &mut ConnectOptions) {
        if let Some(fixed) = &self.password {
            options.login.password = Some(fixed.password.clone());
        }
        options.credentials.clone_from(&self.credentials);
    }
}
