//! Removes user names from error messages.
//!
//! An error of the server or of the `redis` crate may quote the user, and such messages end up in logs. So each
//! configured user name is replaced with `<user>`.
//!
//! Passwords are not removed in this way. If a short password was also an ordinary word of the message, the position of
//! the replacement would reveal it. Only the reply to a login can quote a password, and the client never shows that
//! reply.

use super::RedisConfig;
use crate::connect::url::Login;

impl RedisConfig {
    /// The login for the server, and the one for its sentinels if it has any.
    fn logins(&self) -> impl Iterator<Item = &Login> {
        std::iter::once(&self.options.login).chain(self.sentinels().map(|sentinels| &sentinels.login))
    }

    /// Whether the client sends a password to the server or to its sentinels.
    pub(crate) fn sends_password(&self) -> bool {
        self.logins().any(|login| login.password.is_some())
    }

    /// Replaces the user names in a message of the server or of the `redis` crate.
    pub(crate) fn scrub(&self, message: &str) -> String {
        let mut clean = message.to_owned();
        // The application may supply a function that returns changing credentials. Its latest user names count too.
        let source = self.options.credentials.as_ref();
        let mut users = source.map(|source| source.users()).unwrap_or_default();
        users.extend(self.logins().filter_map(|login| login.user.clone()));

        // `default` is the built-in user of Redis. That name is no secret.
        for user in users.iter().filter(|user| !matches!(user.as_str(), "" | "default")) {
            clean = replace_word(&clean, user, "<user>");
        }
        clean
    }
}

/// Replaces `word` wherever it stands alone, and not where it is part of a longer word.
fn replace_word(text: &str, word: &str, with: &str) -> String {
    let is_part = |character: char| character.is_alphanumeric() || character == '_';
    let mut clean = String::with_capacity(text.len());
    let mut rest = text;
    while let Some((before, after)) = rest.split_once(word) {
        clean.push_str(before);
        let inside = before.ends_with(is_part) || after.starts_with(is_part);
        clean.push_str(if inside { word } else { with });
        rest = after;
    }
    clean + rest
}
