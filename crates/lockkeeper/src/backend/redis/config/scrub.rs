//! Keeps users out of error messages.
//!
//! Passwords are not removed like this, because the gaps would reveal a short one. Only the reply to a login can quote
//! a password, and the client does not show that reply.

use super::RedisConfig;
use crate::connect::url::Login;

impl RedisConfig {
    fn logins(&self) -> impl Iterator<Item = &Login> {
        std::iter::once(&self.options.login).chain(self.sentinels().map(|sentinels| &sentinels.login))
    }

    /// Whether the client sends a password to the server or to its sentinels.
    pub(crate) fn sends_password(&self) -> bool {
        self.logins().any(|login| login.password.is_some())
    }

    /// Removes users from a message of the server or the driver.
    pub(crate) fn scrub(&self, message: &str) -> String {
        let mut clean = message.to_owned();
        let source = self.options.credentials.as_ref();
        let mut users = source.map(|source| source.users()).unwrap_or_default();
        users.extend(self.logins().filter_map(|login| login.user.clone()));
        for user in users.iter().filter(|user| !matches!(user.as_str(), "" | "default")) {
            clean = replace_word(&clean, user, "<user>");
        }
        clean
    }
}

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
