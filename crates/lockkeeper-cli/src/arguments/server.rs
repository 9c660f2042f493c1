//! The options that name the server and give its password, which all commands that connect share.
//!
//! The password must never appear in `ps`, logs or errors. So this module also takes it off the CLI's own command line,
//! and out of the environment that child processes inherit.

use super::leaks::{URL_OPTION, misplaced_password};
use super::secret::Secret;
use clap::Args;
use lockkeeper::{Credentials, StoreUrl};
use std::ffi::OsString;
use std::fmt;
use std::future::{Ready, ready};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

type CredentialsResult = Result<Credentials, Box<dyn std::error::Error + Send + Sync>>;

/// The environment variable for the server's password. An option would be visible to other users in `ps`.
pub const PASSWORD_VARIABLE: &str = "LOCKKEEPER_PASSWORD";
/// Environment variable for the server's URL.
const URL_VARIABLE: &str = "LOCKKEEPER_URL";
/// The variable in which the CLI passes itself a `--url` that has a password.
///
/// It is not `LOCKKEEPER_URL`, because a nested `lockkeeper` would then lock on that server too.
pub const HIDDEN_URL_VARIABLE: &str = "LOCKKEEPER_HIDDEN_URL";

/// The options that name a server.
#[derive(Args)]
pub struct ServerArguments {
    /// The server's address.
    #[arg(
        long,
        help = "The server's URL, such as redis://host or postgres://user@host/database",
        long_help = "The server's URL: redis[s]://[user@]host[:port][/database][?prefix=WORD:&tls-ca=FILE..], unix:///path, redis+sentinel://host,host/master, redis+cluster://host,host, quorum://host,host,host, postgres://[user@]host,host/database[?lockkeeper-schema=NAME&sslmode=MODE..], etcd[s]://[user@]host,host,host[/path] or zookeeper[s]://[user@]host,host,host[/path]. For elections only: kubernetes://[/namespace] in a pod, kubernetes://[/namespace]?context=NAME with a kubeconfig, or kubernetes+http://127.0.0.1:8001/namespace through kubectl proxy",
        env = URL_VARIABLE,
        hide_env_values = true,
        value_name = "URL"
    )]
    pub url: Option<String>,

    /// A file whose first line is the server's password, read for each connection (or set LOCKKEEPER_PASSWORD)
    #[arg(long, value_name = "FILE")]
    pub password_file: Option<PathBuf>,
}

impl fmt::Debug for ServerArguments {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("ServerArguments")
            .field("password_file", &self.password_file)
            .finish_non_exhaustive()
    }
}

impl ServerArguments {
    /// Returns the server. The password comes from the file, else from the environment, else from the URL.
    ///
    /// # Errors
    ///
    /// The file cannot be read or is empty, or the URL is missing or invalid. The error never contains the URL.
    pub fn resolve(&self) -> Result<Server, ServerError> {
        let hidden = Secret::from_environment(HIDDEN_URL_VARIABLE);
        let url = hidden.as_ref().map(Secret::reveal).or(self.url.as_deref());
        let url = url.filter(|url| !url.trim().is_empty());
        Server::resolve(url.ok_or(ServerError::NoUrl)?, self.password_file.as_deref())
    }
}

/// A server's URL, and optionally a password that overrides the one in the URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Server {
    /// The server's URL. Printing it leaves out its passwords.
    pub url: StoreUrl,
    /// The password from the file or the environment, at start-up.
    pub password: Option<Secret>,
    /// The password file, unless it can be read only once, like a pipe.
    password_file: Option<PathBuf>,
    /// The program name under which other clients see this holder.
    program: Option<String>,
}

/// The URL or the password file is unusable. The message never contains the URL or the password.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// The password file cannot be used.
    #[error("cannot read the password file {}: {problem}", path.display())]
    PasswordFile {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        problem: std::io::Error,
    },
    /// No URL is given. There is no default, because it could name a different server from the one that other clients
    /// lock on.
    #[error(
        "no server is given; set LOCKKEEPER_URL or pass --url, with the URL that the lock's other users have, such as \
         redis://host or postgres://user@host/database (cron and sudo do not pass your variables on)"
    )]
    NoUrl,
    /// The URL is invalid.
    #[error(transparent)]
    Url(#[from] lockkeeper::Error),
}

impl Server {
    /// Parses a URL. The password comes from the file, else from the environment, else from the URL.
    ///
    /// # Errors
    ///
    /// As for [`ServerArguments::resolve`].
    pub fn resolve(address: &str, password_file: Option<&Path>) -> Result<Self, ServerError> {
        let url = StoreUrl::parse(address)?;
        let password = match password_file {
            Some(path) => Some(read_password(path)?),
            None => Secret::from_environment(PASSWORD_VARIABLE),
        };
        Ok(Self {
            url,
            password,
            password_file: password_file.filter(|path| path.is_file()).map(Path::to_owned),
            program: None,
        })
    }

    /// Makes other clients see this holder as `program`, unless the URL has a `client-name`.
    #[must_use]
    pub fn for_program(mut self, program: &str) -> Self {
        self.program = Some(program.to_owned());
        self
    }

    /// The URL for a keeper that acquires locks. Messages show [`url`](Self::url) instead, which the user has given.
    #[must_use]
    pub fn holder_url(&self) -> StoreUrl {
        match &self.program {
            Some(program) => self.url.or_client_name(program),
            None => self.url.clone(),
        }
    }

    /// Returns a function that reads the password file again for each connection, so that the password can be rotated.
    ///
    /// Returns `None` if there is no file that can be read again.
    ///
    /// If the file was removed or is being rewritten, the function returns the last password that it has read.
    pub(crate) fn credentials(&self) -> Option<impl Fn(String) -> Ready<CredentialsResult> + use<>> {
        let path = self.password_file.clone()?;
        let last = Mutex::new(self.password.clone()?);
        Some(move |_| {
            let mut last = last.lock().unwrap_or_else(PoisonError::into_inner);
            if let Ok(password) = read_password(&path) {
                *last = password;
            }
            ready(Ok(Credentials::password(last.reveal())))
        })
    }
}

pub(super) fn read_password(path: &Path) -> Result<Secret, ServerError> {
    Secret::from_file(path).map_err(|problem| ServerError::PasswordFile {
        path: path.to_owned(),
        problem,
    })
}

/// The result of [`hide_passwords`]: the command line without its `--url` option, and the URL that was removed.
pub type CleanCommandLine = (Vec<OsString>, Secret);

/// Removes `--url` from a command line if that URL contains a password.
///
/// Other users can read a command line with `ps`. So the CLI re-executes itself with the cleaned command line, and
/// passes the URL in the environment. Returns `None` if there is no password to hide.
#[must_use]
pub fn hide_passwords(words: &[OsString]) -> Option<CleanCommandLine> {
    // `--url` before the subcommand is a usage error. Removing the option would hide that error.
    if words.get(1)?.to_string_lossy().starts_with(URL_OPTION) {
        return None;
    }

    // The usage error for a misplaced password gives its position, which must not shift.
    if misplaced_password(words).is_some() {
        return None;
    }

    let mut clean = Vec::with_capacity(words.len());
    let mut hidden = None;
    let mut words = words.iter();
    while let Some(word) = words.next() {
        if word == "--" {
            clean.push(word.clone());
            break;
        }

        let text = word.to_str().unwrap_or_default();
        let joined = text.strip_prefix(URL_OPTION).and_then(|rest| rest.strip_prefix('='));
        let apart = || words.as_slice().first().filter(|_| text == URL_OPTION)?.to_str();
        let Some(address) = joined.or_else(apart) else {
            clean.push(word.clone());
            continue;
        };
        if joined.is_none() {
            words.next();
        }

        if StoreUrl::parse(address).is_ok_and(|url| url.has_password()) {
            hidden = Some(Secret::new(address.to_owned()));
        } else {
            // An earlier `--url` must not win over this one.
            hidden = None;
            clean.push(format!("{URL_OPTION}={address}").into());
        }
    }

    clean.extend(words.cloned());
    Some((clean, hidden?))
}

/// Lists the environment variables that may contain the password, each with a value that is safe for a child process.
///
/// `None` means that the variable must be removed.
#[must_use]
pub fn inheritable() -> [(&'static str, Option<String>); 3] {
    let url = std::env::var(URL_VARIABLE).ok();
    let redacted = url.and_then(|url| StoreUrl::parse(&url).ok()).map(|url| {
        if url.has_password() {
            url.to_string()
        } else {
            // Printing would drop the user of `redis://USER@host`, which a nested `lockkeeper` needs.
            url.reveal().to_owned()
        }
    });
    [
        (PASSWORD_VARIABLE, None),
        (HIDDEN_URL_VARIABLE, None),
        (URL_VARIABLE, redacted),
    ]
}

#[cfg(test)]
mod tests {
    use super::{ServerArguments, hide_passwords, read_password};
    use std::ffi::OsString;

    #[test]
    fn debug_output_hides_the_password() {
        let arguments = ServerArguments {
            url: Some("redis://:canary@host".to_owned()),
            password_file: None,
        };
        assert!(!format!("{arguments:?}").contains("canary"));
        assert!(!format!("{:?}", arguments.resolve().expect("a URL")).contains("canary"));
    }

    #[test]
    fn the_file_gives_its_first_line() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("password");
        for text in ["canary\nmore\n", "\u{feff}canary\r\n", "canary\r"] {
            std::fs::write(&path, text).expect("written");
            assert_eq!(read_password(&path).expect("read").reveal(), "canary");
        }

        std::fs::write(&path, "\n").expect("written");
        assert!(read_password(&path).is_err());
    }

    #[test]
    fn passwords_on_the_command_line_are_hidden_and_the_commands_words_left_alone() {
        let words = |line: &str| line.split(' ').map(OsString::from).collect::<Vec<_>>();
        for url in ["redis://:canary@host", "redis+sentinel://one/m?sentinel-login=:canary"] {
            for separator in [' ', '='] {
                let typed = format!("lockkeeper run --url{separator}{url} n -- x --url redis://:kept@host");
                let (cleaned, hidden) = hide_passwords(&words(&typed)).expect("something to hide");
                assert_eq!(cleaned, words("lockkeeper run n -- x --url redis://:kept@host"));
                assert_eq!(hidden.reveal(), url);
            }
        }

        assert_eq!(hide_passwords(&words("lockkeeper run --url redis://host n -- x")), None);
        assert_eq!(hide_passwords(&words("lockkeeper run --url")), None);
        assert_eq!(
            hide_passwords(&words("lockkeeper ls --url redis://:pw@a --url redis://b")),
            None
        );
        assert_eq!(hide_passwords(&words("lockkeeper --url redis://:pw@host ls")), None);
    }
}
