//! The Redis server that `--redis` names.

use crate::arguments::Arguments;
use crate::error::SaleError;
use lockkeeper::Keeper;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::path::Path;

/// The environment variable for the password. Unlike an argument, it is not shown by `ps`.
const PASSWORD_VARIABLE: &str = "LOCKKEEPER_PASSWORD";

/// A server's URL and password.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Server {
    /// The URL. Do not print it, because it may contain a password.
    pub(crate) url: String,
    /// The password from the file or the environment. It overrides the one in the URL.
    pub(crate) password: Option<String>,
}

impl Server {
    /// Returns the server of the command line, or `None` for the embedded engine.
    pub(crate) fn of(arguments: &Arguments) -> Result<Option<Self>, SaleError> {
        let Some(url) = arguments.redis.clone() else {
            if arguments.processes > 1 {
                let advice = "--processes above 1 needs --redis: processes cannot share the embedded engine";
                return Err(SaleError::Usage(advice.to_owned()));
            }
            return Ok(None);
        };
        if let Err(error) = redis::Client::open(url.as_str()) {
            return Err(SaleError::Usage(
                if url.starts_with("rediss:") && !cfg!(feature = "tls") {
                    "this build has no TLS; build ticket-sale with --features tls".to_owned()
                } else {
                    format!("the stock is kept in Redis, so --redis needs a URL such as redis://host:6379/0: {error}")
                },
            ));
        }
        let password = match &arguments.password_file {
            Some(path) => Some(read_password(path)?),
            None => std::env::var(PASSWORD_VARIABLE).ok().filter(|text| !text.is_empty()),
        };
        Ok(Some(Self { url, password }))
    }

    /// Connects a keeper that leaves no process record on the server.
    pub(crate) async fn connect(&self) -> Result<Keeper, lockkeeper::Error> {
        let mut builder = Keeper::builder().record_process(false);
        if let Some(password) = &self.password {
            builder = builder.password(password);
        }
        builder.connect(&self.url).await
    }
}

impl fmt::Debug for Server {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Server").finish_non_exhaustive()
    }
}

fn read_password(path: &Path) -> Result<String, SaleError> {
    let refused = |why: String| SaleError::Usage(format!("cannot read the password file {}: {why}", path.display()));
    let text = std::fs::read_to_string(path).map_err(|error| refused(error.to_string()))?;
    match text.lines().next() {
        Some(line) if !line.is_empty() => Ok(line.to_owned()),
        _ => Err(refused("its first line is empty".to_owned())),
    }
}
