//! The Redis server that `--redis` names.

use crate::arguments::Arguments;
use crate::error::SaleError;
use lockkeeper::Keeper;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// The environment variable for the password. Unlike an argument, it is not shown by `ps`.
pub(crate) const PASSWORD_VARIABLE: &str = "LOCKKEEPER_PASSWORD";
/// The environment variable that gives a worker the URL.
const URL_VARIABLE: &str = "TICKET_SALE_WORKER_URL";

const MAX_PASSWORD_FILE_BYTES: u64 = 1 << 20;

/// A server's URL and password.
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
            None => variable(PASSWORD_VARIABLE),
        };
        Ok(Some(Self { url, password }))
    }

    /// The environment that passes this server to a worker.
    pub(crate) fn to_environment(&self) -> [(&str, &str); 2] {
        [
            (URL_VARIABLE, &self.url),
            (PASSWORD_VARIABLE, self.password.as_deref().unwrap_or_default()),
        ]
    }

    /// The server that a worker was given.
    pub(crate) fn from_environment() -> Option<Self> {
        Some(Self {
            url: variable(URL_VARIABLE)?,
            password: variable(PASSWORD_VARIABLE),
        })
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

fn variable(name: &str) -> Option<String> {
    let text = std::env::var(name).ok()?.trim_end_matches(['\r', '\n']).to_owned();
    (!text.is_empty()).then_some(text)
}

fn read_password(path: &Path) -> Result<String, SaleError> {
    let unusable = |why: String| SaleError::Usage(format!("cannot read the password file {}: {why}", path.display()));
    let text = File::open(path).and_then(|file| io::read_to_string(file.take(MAX_PASSWORD_FILE_BYTES)));
    let text = text.map_err(|error| unusable(error.to_string()))?;
    if text.len() as u64 == MAX_PASSWORD_FILE_BYTES {
        return Err(unusable("it is too large".to_owned()));
    }

    match text.trim_start_matches('\u{feff}').lines().next() {
        Some(line) if !line.is_empty() => Ok(line.to_owned()),
        _ => Err(unusable("its first line is empty".to_owned())),
    }
}
