//! Object names, and the keys and channels derived from them.

use std::fmt;
use std::sync::Arc;

use crate::error::Error;

/// The longest name accepted, in bytes.
pub(crate) const MAX_NAME_BYTES: usize = 512;

/// A validated object name.
///
/// Helper keys contain the name in braces (Redisson's rule), so a cluster puts them in the name's slot. A name whose
/// own braces would break this is rejected on every deployment, because the service may later move to a cluster.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Name(Arc<str>);

impl Name {
    pub(crate) fn new(text: &str) -> Result<Self, Error> {
        if text.is_empty() {
            return Err(Error::invalid("name", "it is empty"));
        }
        Error::check_length("name", text, MAX_NAME_BYTES)?;
        if !braces_keep_one_slot(text) {
            return Err(Error::invalid(
                "name",
                "its braces are not a valid hash tag, so a cluster would put its helper keys in another slot; omit \
                 them, or write one non-empty pair as in {orders}:42",
            ));
        }
        Ok(Self(text.into()))
    }

    /// A display name for a set of names. It is unique to the set, and never used as a key.
    pub(crate) fn joined(names: &[Self]) -> Self {
        let text = |name: &Self| name.as_str().replace('\\', "\\\\").replace(',', "\\,");
        Self(names.iter().map(text).collect::<Vec<_>>().join(", ").into())
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    pub(crate) const fn text(&self) -> &Arc<str> {
        &self.0
    }

    /// `prefix:{name}`, or `prefix:name` if the name has its own hash tag.
    pub(crate) fn prefixed(&self, prefix: &str) -> String {
        // Each new handle builds several keys, and `format!` would take four times as long.
        let mut key = String::with_capacity(prefix.len() + self.0.len() + 3);
        key.push_str(prefix);
        key.push(':');
        if self.has_tag() {
            key.push_str(&self.0);
        } else {
            key.extend(["{", &self.0, "}"]);
        }
        key
    }

    /// `{name}:suffix`, or `name:suffix` if the name has its own hash tag.
    pub(crate) fn suffixed(&self, suffix: &str) -> String {
        if self.has_tag() {
            format!("{}:{suffix}", self.0)
        } else {
            format!("{{{}}}:{suffix}", self.0)
        }
    }

    fn has_tag(&self) -> bool {
        self.0.contains('{')
    }
}

/// Whether the name and its helper keys share a slot. That requires a valid hash tag or no braces at all.
fn braces_keep_one_slot(text: &str) -> bool {
    match text.split_once('{') {
        None => !text.contains('}'),
        Some((before, rest)) => !before.contains('}') && rest.split_once('}').is_some_and(|(tag, _)| !tag.is_empty()),
    }
}

/// Escapes control characters, so that an untrusted name cannot forge a log line.
impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for character in self.0.chars() {
            if character.is_control() {
                write!(f, "{}", character.escape_default())?;
            } else {
                write!(f, "{character}")?;
            }
        }
        Ok(())
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{self}\"")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lockkeeper_testkit::assert_invalid;
    use proptest::prelude::*;

    /// The hashed part of a key: the text between the first `{` and the next `}` if not empty, else the whole key.
    fn slot_text(key: &str) -> &str {
        key.split_once('{')
            .and_then(|(_, rest)| rest.split_once('}'))
            .map(|(tag, _)| tag)
            .filter(|tag| !tag.is_empty())
            .unwrap_or(key)
    }

    #[test]
    fn keys_follow_redissons_rule() {
        let literal = Name::new("order:1").unwrap();
        assert_eq!(
            literal.prefixed("redisson_lock__channel"),
            "redisson_lock__channel:{order:1}"
        );
        let tagged = Name::new("{orders}:42").unwrap();
        assert_eq!(
            tagged.prefixed("redisson_lock__channel"),
            "redisson_lock__channel:{orders}:42"
        );
    }

    #[test]
    fn names_that_would_split_are_refused() {
        for bad in ["a{b", "a}b", "}x", "{}", "{}a{b}", "x{"] {
            assert_invalid(Name::new(bad), "name: its braces");
        }
        assert_invalid(Name::new(""), "name: it is empty");
        assert_invalid(Name::new(&"x".repeat(513)), "name: it has 513 bytes");
        assert!(Name::new(&"x".repeat(512)).is_ok());
    }

    #[test]
    fn control_characters_cannot_forge_a_log_line() {
        let name = Name::new("a\r\nERROR x\0").unwrap();
        assert_eq!(name.to_string(), "a\\r\\nERROR x\\u{0}");
    }

    proptest! {
        #[test]
        fn every_accepted_name_keeps_its_keys_in_one_slot(text in "[a-c{}:é\\r ]{1,12}") {
            if let Ok(name) = Name::new(&text) {
                let key = name.prefixed("lockkeeper_token");
                prop_assert_eq!(slot_text(name.as_str()), slot_text(&key));
            }
        }

        /// Redisson's rule lets `x` and `{x}` share helper keys, and no other two names.
        #[test]
        fn distinct_names_have_distinct_keys(a in "[a-c{}:]{1,8}", b in "[a-c{}:]{1,8}") {
            if let (Ok(first), Ok(second)) = (Name::new(&a), Name::new(&b)) {
                let wrapped = a == format!("{{{b}}}") || b == format!("{{{a}}}");
                prop_assert_eq!(a == b || wrapped, first.prefixed("x") == second.prefixed("x"));
            }
        }
    }
}
