//! The sources of the bearer token that authenticates each request, if the application gives no password.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;

#[cfg(feature = "kubeconfig")]
use super::login::LoginProgram;
use crate::base::file::read_small_file;
use crate::base::lock;
use crate::engine::StepError;

const POD_ADVICE: &str = "the pod needs automountServiceAccountToken: true";

/// Where a token that changes comes from.
#[derive(Debug)]
pub(super) enum TokenSource {
    File(TokenFile),
    #[cfg(feature = "kubeconfig")]
    Program(LoginProgram),
}

impl TokenSource {
    pub(super) async fn token(&self) -> Result<String, StepError> {
        match self {
            Self::File(file) => file.read().map_err(StepError::not_sent),
            #[cfg(feature = "kubeconfig")]
            Self::Program(program) => program.token().await,
        }
    }

    /// Notes that the server has rejected a token, which is kept if it is younger than `min_age`.
    ///
    /// Returns whether the next one may be better.
    #[cfg_attr(not(feature = "kubeconfig"), expect(unused_variables))]
    pub(super) fn replace(&self, rejected: &str, min_age: Duration) -> bool {
        #[cfg(feature = "kubeconfig")]
        if let Self::Program(program) = self {
            return program.forget(rejected, min_age);
        }
        false
    }

    /// Names the program for whose token the requests are waiting, if any.
    pub(super) fn running_program(&self) -> Option<String> {
        match self {
            #[cfg(feature = "kubeconfig")]
            Self::Program(program) if program.is_running() => Some(program.to_string()),
            _ => None,
        }
    }
}

/// A file with a token. Kubernetes rotates a pod's token, so each request reads the file again.
pub(super) struct TokenFile {
    path: PathBuf,
    /// What to do if the file cannot be read.
    advice: &'static str,
    last_token: Mutex<Option<String>>,
}

impl TokenFile {
    /// The token of the service account whose files are in this folder.
    pub(super) fn of_pod(account: &Path) -> Self {
        Self {
            path: account.join("token"),
            advice: POD_ADVICE,
            last_token: Mutex::default(),
        }
    }

    /// The file that a kubeconfig names. Fails if it cannot be read now.
    #[cfg(feature = "kubeconfig")]
    pub(super) fn named(path: PathBuf) -> Result<Self, String> {
        let file = Self {
            path,
            advice: "correct tokenFile in the kubeconfig",
            last_token: Mutex::default(),
        };
        file.read()?;
        Ok(file)
    }

    /// Falls back on the last token, so that a process without a free descriptor can renew on its open connection.
    fn read(&self) -> Result<String, String> {
        let mut last_token = lock(&self.last_token);
        match read_text(&self.path, self.advice) {
            Ok(token) => Ok(last_token.insert(token).clone()),
            Err(error) => last_token.clone().ok_or(error),
        }
    }
}

impl fmt::Debug for TokenFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("TokenFile").field(&self.path).finish()
    }
}

/// The namespace of the service account whose files are in this folder.
pub(super) fn namespace_of_pod(account: &Path) -> Result<String, String> {
    read_text(&account.join("namespace"), POD_ADVICE)
}

/// Kubernetes mounts a service account's files from memory, so the read does not block.
fn read_text(file: &Path, advice: &str) -> Result<String, String> {
    let bytes = read_small_file(file).map_err(|error| format!("cannot read {}: {error}; {advice}", file.display()))?;
    Ok(String::from_utf8_lossy(&bytes).trim().to_owned())
}
