//! Keeps credentials out of error messages.

use super::RedisConfig;

impl RedisConfig {
    /// Removes users and passwords from a message of the server or the driver.
    pub(crate) fn scrub(&self, message: &str) -> String {
        let mut clean = message.to_owned();
        let source = self.options.credentials.as_ref();
        let mut users = source.map(|source| source.users()).unwrap_or_default();
        let of_sentinels = self.sentinels().map(|sentinels| &sentinels.login);
        for login in std::iter::once(&self.options.login).chain(of_sentinels) {
            if let Some(password) = login.password.as_ref().filter(|password| !password.is_empty()) {
                clean = clean.replace(password, "<password>");
            }
            users.extend(login.user.clone());
        }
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
