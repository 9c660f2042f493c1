//! Two rules that keep a password on the command line out of messages and off the server.
//!
//! - The CLI's own arguments are printed and stored, so only `--url` may contain a password.
//! - The user's command may contain anything, so only the path of its program is shown.

use std::ffi::OsString;

use lockkeeper::DetachedHold;

/// The only option that may contain a password.
pub(super) const URL_OPTION: &str = "--url";

/// What precedes a password in an assignment, a connection string or the query of a URL.
const PASSWORD_KEYS: [&str; 6] = ["password=", "passwd=", "pwd=", "?pass=", "&pass=", "sentinel-login="];

/// The position of the first argument that must not contain a password, but does. `words` is the whole command line.
pub(super) fn misplaced_password(words: &[OsString]) -> Option<usize> {
    let words: Vec<_> = words.iter().map(|word| word.to_string_lossy()).collect();
    let separator = words.iter().position(|word| word == "--").unwrap_or(words.len());

    let is_allowed = |position: usize| {
        if position < separator {
            return words[position - 1] == URL_OPTION || words[position].split('=').next() == Some(URL_OPTION);
        }
        // An operator must be able to unlock any name that a program has locked.
        matches!(&*words[1], "run" | "elect" | "unlock")
    };
    (1..words.len()).find(|&position| has_password(&words[position]) && !is_allowed(position))
}

/// Whether a password seems to be anywhere in `text`. A URL need not be valid, nor that of a supported store.
pub(crate) fn has_password(text: &str) -> bool {
    if has_hold(text) {
        return true;
    }
    let text = text.to_ascii_lowercase();
    let parts: Vec<_> = text.split("://").collect();
    PASSWORD_KEYS.iter().any(|key| text.contains(key)) || parts.windows(2).any(|url| login_has_password(url[0], url[1]))
}

/// Whether `text`, or its value after `=`, is that of a detached hold, which is as secret as a password.
pub(super) fn has_hold(text: &str) -> bool {
    text.split('=').any(|part| part.parse::<DetachedHold>().is_ok())
}

/// Takes the text before and after the `://` of a URL.
fn login_has_password(scheme: &str, rest: &str) -> bool {
    let Some((login, _)) = rest.rsplit_once('@') else {
        return false;
    };

    match login.split_once('/') {
        // The slash is part of the password in `user:pa/ss@host`, but begins the path in `host:5000/image@digest`.
        Some((start, _)) => start
            .split_once(':')
            .is_some_and(|(_, port)| port.parse::<u16>().is_err()),
        // For `redis-cli`, a login without a colon is the password.
        None => login.contains(':') || ["redis", "valkey"].iter().any(|store| scheme.contains(store)),
    }
}

/// Splits the first word of a command into the path that may be shown, and the rest.
///
/// There is a rest if the word is an assignment such as `PGPASSWORD=secret`, or a whole line in quotes.
pub(crate) fn split_program(word: &str) -> (&str, &str) {
    let is_of_path = |character: char| character.is_alphanumeric() || "/._-+~@".contains(character);
    word.split_at(word.find(|character| !is_of_path(character)).unwrap_or(word.len()))
}
