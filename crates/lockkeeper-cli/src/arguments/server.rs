//! The server's URL and password. The password must never appear in `ps`, logs or errors.

use super::address::{Address, has_parameter};
use super::secret::Secret;
use clap::Args;
use lockkeeper::Credentials;
use std::ffi::OsString;
use std::fmt;
use std::future::{Ready, ready};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

type CredentialsResult = Result<Credentials, Box<dyn std::error::Error + Send + Sync>>;

/// Environment variable for the password, which `ps` must not show.
pub const PASSWORD_VARIABLE: &str = "LOCKKEEPER_PASSWORD";
/// Environment variable for the server's URL.
pub const URL_VARIABLE: &str = "LOCKKEEPER_URL";
const URL_OPTION: &str = "--url";

/// The options that name a server.
#[derive(Args)]
pub struct ServerArguments {
    /// The server's address.
    #[arg(
        long,
        help = "The server's URL: redis[s]://[user@]host[:port][/database][?prefix=TEXT&tls-ca=FILE..], unix:///path, redis+sentinel://host,host/master, redis+cluster://host,host, quorum://host,host,host, postgres://[user@]host,host/database[?schema=NAME&sslmode=MODE..], etcd[s]://[user@]host,host,host[/path] or zookeeper[s]://[user@]host,host,host[/path]",
        env = URL_VARIABLE,
        hide_env_values = true,
        value_name = "URL",
        default_value = "redis://127.0.0.1:6379"
    )]
    pub url: String,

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
    /// The file cannot be read or is empty, or the URL is invalid. The error never contains the URL.
    pub fn resolve(&self) -> Result<Server, ServerError> {
        Server::resolve(&self.url, self.password_file.as_deref())
    }
}

/// A server's address and password, kept apart.
#[derive(Clone, PartialEq, Eq)]
pub struct Server {
    /// The URL without the main password. Do not print it: it may contain other passwords, such as the sentinels'.
    pub url: String,
    /// The URL without any password, safe to print.
    pub redacted: String,
    /// The password at start-up, if there is one.
    pub password: Option<Secret>,
    /// The password file, unless it can be read only once, like a pipe.
    password_file: Option<PathBuf>,
}

impl fmt::Debug for Server {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("Server").field(&self.redacted).finish()
    }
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
    /// The URL is invalid.
    #[error(
        "invalid server URL: expected a form like redis://host:6379/0 \
         (in a password, write characters such as / and @ as %2F and %40, or use LOCKKEEPER_PASSWORD)"
    )]
    Address,
}

impl Server {
    /// Parses a URL. The password comes from the file, else from the environment, else from the URL.
    ///
    /// # Errors
    ///
    /// As for [`ServerArguments::resolve`].
    pub fn resolve(address: &str, password_file: Option<&Path>) -> Result<Self, ServerError> {
        let address = Address::read(address).ok_or(ServerError::Address)?;
        let password = match password_file {
            Some(path) => Some(read_password(path)?),
            None => Secret::from_environment(PASSWORD_VARIABLE).or(address.password),
        };
        Ok(Self {
            url: address.url,
            redacted: address.redacted,
            password,
            password_file: password_file.filter(|path| path.is_file()).map(Path::to_owned),
        })
    }

    /// Whether the URL names PostgreSQL, etcd or ZooKeeper.
    pub(crate) fn has_sessions(&self) -> bool {
        let scheme = self.url.split(':').next().unwrap_or_default().to_ascii_lowercase();
        matches!(
            &*scheme,
            "postgres" | "postgresql" | "etcd" | "etcds" | "zookeeper" | "zookeepers"
        )
    }

    /// The URL, with `default` as its session timeout if the store has sessions and the URL sets none.
    pub(crate) fn url_with_session_timeout(&self, default: Duration) -> String {
        if !self.has_sessions() || has_parameter(&self.url, "session-timeout") {
            return self.url.clone();
        }
        let separator = if self.url.contains('?') { '&' } else { '?' };
        format!("{}{separator}session-timeout={}ms", self.url, default.as_millis())
    }

    /// Returns a credentials function that reads the password file again, or `None` if the password is fixed.
    ///
    /// If the file was removed or is being rewritten, the function returns the last password.
    pub(crate) fn credentials(&self) -> Option<impl Fn(String) -> Ready<CredentialsResult> + use<>> {
        let (path, last) = (self.password_file.clone()?, Mutex::new(self.password.clone()?));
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
    let refused = |problem| ServerError::PasswordFile {
        path: path.to_owned(),
        problem,
    };
    let text = std::fs::read_to_string(path).map_err(refused)?;
    match text.lines().next() {
        Some(line) if !line.is_empty() => Ok(Secret::new(line.to_owned())),
        _ => Err(refused(std::io::Error::new(
            std::io::ErrorKind::InvalidData,
            "its first line is empty",
        ))),
    }
}

/// A command line without passwords, and the variables that hold them instead.
pub type CleanCommandLine = (Vec<OsString>, Vec<(&'static str, Secret)>);

/// Removes the passwords from the URLs on a command line.
///
/// The program then re-executes itself with the result, so that `ps` no longer shows them. Returns `None` if there are
/// no passwords.
#[must_use]
pub fn hide_passwords(words: &[OsString]) -> Option<CleanCommandLine> {
    let mut clean = Vec::with_capacity(words.len());
    let mut hidden = Vec::new();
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
        match Address::read(address) {
            // One variable cannot hold several passwords, so the whole URL moves to the environment.
            Some(read) if read.has_other_passwords() => {
                hidden.push((URL_VARIABLE, Secret::new(address.to_owned())));
            }
            Some(Address {
                url,
                password: Some(password),
                ..
            }) => {
                hidden.push((PASSWORD_VARIABLE, password));
                clean.push(format!("{URL_OPTION}={url}").into());
            }
            _ => clean.push(format!("{URL_OPTION}={address}").into()),
        }
    }
    clean.extend(words.cloned());
    (!hidden.is_empty()).then_some((clean, hidden))
}

/// The variables that may hold the password, each with the value that a child may inherit.
#[must_use]
pub fn inheritable() -> [(&'static str, Option<String>); 2] {
    let url = std::env::var(URL_VARIABLE).ok();
    let redacted = url.and_then(|url| Address::read(&url)).map(|address| address.redacted);
    [(PASSWORD_VARIABLE, None), (URL_VARIABLE, redacted)]
}

#[cfg(test)]
mod tests {
    use super::{PASSWORD_VARIABLE, Server, ServerArguments, URL_VARIABLE, hide_passwords, read_password};
    use std::ffi::OsString;

    #[test]
    fn malformed_addresses_are_refused_without_being_repeated() {
        for address in [
            "canary",
            "redis:canary",
            "redis://:can/ary@host",
            "redis://:canary%4@host",
        ] {
            let refusal = Server::resolve(address, None).expect_err(address).to_string();
            assert!(!refusal.contains("ary"), "{refusal}");
        }
    }

    #[test]
    fn debug_output_hides_the_password() {
        let arguments = ServerArguments {
            url: "redis://:canary@host".to_owned(),
            password_file: None,
        };
        assert!(!format!("{arguments:?}").contains("canary"));
        for address in [
            "redis://:canary@host",
            "quorum://a:canary@one,b:canary@two,c:canary@three",
            "redis+sentinel://one/m?sentinel-login=:canary",
            "postgres://u:canary@one,two/shop?sslmode=require",
            "postgresql:///shop?user=u&password=canary",
            "etcd://u:canary@one,two/locks",
            "zookeepers://u:canary@one,two?session-timeout=9s",
        ] {
            let server = Server::resolve(address, None).expect("an address");
            assert!(!format!("{server:?}").contains("canary"), "{server:?}");
        }
    }

    #[test]
    fn the_file_gives_its_first_line() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("password");
        std::fs::write(&path, "canary\nmore\n").expect("written");
        assert_eq!(read_password(&path).expect("read").reveal(), "canary");
        std::fs::write(&path, "\n").expect("written");
        assert!(read_password(&path).is_err());
    }

    #[test]
    fn passwords_on_the_command_line_are_hidden_and_the_commands_words_left_alone() {
        let words = |line: &str| line.split(' ').map(OsString::from).collect::<Vec<_>>();
        let sharded = "quorum://a:canary@one,b:canary@two,three";
        let sentinels = "redis+sentinel://:canary@one/m?sentinel-login=:canary";
        for (typed, clean, variable, secret) in [
            (
                "lockkeeper run --url redis://:canary@host n -- x --url redis://:kept@host".to_owned(),
                "lockkeeper run --url=redis://host n -- x --url redis://:kept@host",
                PASSWORD_VARIABLE,
                "canary",
            ),
            (
                "lockkeeper ls --url=redis://u:canary@host".to_owned(),
                "lockkeeper ls --url=redis://u@host",
                PASSWORD_VARIABLE,
                "canary",
            ),
            (
                format!("lockkeeper run --url {sharded} n -- x"),
                "lockkeeper run n -- x",
                URL_VARIABLE,
                sharded,
            ),
            (
                format!("lockkeeper show --url={sentinels} n"),
                "lockkeeper show n",
                URL_VARIABLE,
                sentinels,
            ),
        ] {
            let (cleaned, hidden) = hide_passwords(&words(&typed)).expect("something to hide");
            assert_eq!(cleaned, words(clean));
            let [(name, value)] = &hidden[..] else {
                panic!("{typed}: {hidden:?}")
            };
            assert_eq!((*name, value.reveal()), (variable, secret));
        }
        assert_eq!(hide_passwords(&words("lockkeeper run --url redis://host n -- x")), None);
        assert_eq!(hide_passwords(&words("lockkeeper run --url")), None);
    }
}
