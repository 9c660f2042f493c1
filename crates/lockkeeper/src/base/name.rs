//! Validates the names of objects, and derives keys and channels from them.
//!
//! On Redis, a lock's name is its key. An object may also need *helper keys*, such as the queue of its waiters. Their
//! names contain the object's name, as in `redisson_lock_queue:{order:1}`. The rules in this file ensure two things:
//!
//! - In a cluster, all keys of an object are in one slot, because a script can use only one slot.
//! - No object's key is a helper key of another object.

use std::fmt;
use std::sync::Arc;

use crate::error::{Error, InvalidInput};

/// The longest name accepted, in bytes. Its prefix counts too.
pub(crate) const MAX_NAME_BYTES: usize = 512;

const MAX_PREFIX_BYTES: usize = 128;

/// The prefixes of Redisson's helper keys.
const REDISSON_HELPERS: [&str; 4] = [
    "redisson_lock_queue:",
    "redisson_lock_timeout:",
    "redisson_lock_token:",
    "redisson_unlock_latch:",
];

/// Follows the name of a job to form a reserved one (see [`Name::with_mark_suffix`]).
pub(crate) const MARK_SUFFIX: &str = ":lockkeeper_mark";

/// The last part of the helper key with a detached hold's note.
pub(crate) const NOTE_SUFFIX: &str = "lockkeeper_note";

/// The advice in the error for an invalid name.
///
/// A corrected name is a different lock. If one client kept the old spelling, that client and the others could hold
/// their locks at the same time.
const RENAME: &str = "correct it in all clients alike, because another spelling is another lock";

/// What a keeper puts before each name on the server, as set by the URL's `prefix`. It is empty by default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Prefix(String);

impl Prefix {
    /// Validates a prefix. It must be empty, or have the form `word:` or `{word}:`.
    ///
    /// With this form, no prefix is the start of another, and none contains a wildcard. An ACL rule or a listing for
    /// one prefix therefore matches no key of another.
    pub(crate) fn new(text: &str) -> Result<Self, Error> {
        Error::check_length(InvalidInput::Prefix, text, MAX_PREFIX_BYTES)?;

        let tag = text.strip_prefix('{').and_then(|rest| rest.strip_suffix("}:"));
        let word = tag.or_else(|| text.strip_suffix(':')).unwrap_or_default();
        let is_allowed = |letter: char| letter.is_alphanumeric() || "-_./".contains(letter);
        if !text.is_empty() && (word.is_empty() || !word.chars().all(is_allowed)) {
            let why = "it must be one word of letters, digits and -_./ with a colon at its end, so that it covers no \
                       other prefix; write it like shop:, prod.shop: or {shop}:";
            return Err(Error::invalid(InvalidInput::Prefix, why));
        }

        check_start(InvalidInput::Prefix, text)?;
        Ok(Self(text.to_owned()))
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    /// Validates a name, and puts it under this prefix.
    ///
    /// This checks the braces of the name alone, and `Prefix::new` has checked those of the prefix. The joined text
    /// needs no further check of its braces, because a cluster uses only a key's first *hash tag*, the text in its
    /// first pair of braces. With the prefix `{shop}:`, that tag is `shop` whatever the name is. With `shop:`, it is
    /// the name's own tag, if the name has one.
    pub(crate) fn name(&self, text: &str) -> Result<Name, Error> {
        check_name(text)?;
        let name = Name::from_parts(&self.0, text);
        let length = name.stored.len();
        if length > MAX_NAME_BYTES {
            let why = format!("with its prefix it has {length} bytes, and at most {MAX_NAME_BYTES} are allowed");
            return Err(Error::invalid(InvalidInput::Name, why));
        }
        check_unreserved(&name.stored)?;
        Ok(name)
    }
}

/// A validated object name, with the prefix of its keeper.
///
/// A cluster must put the name and its helper keys in one slot. It hashes only the text in a key's first pair of
/// braces, the *hash tag*, or the whole key if there is none. So there are three cases:
///
/// - A name without braces, such as `order:1`, appears in its helper keys as `{order:1}`. This is Redisson's rule.
/// - A name with a hash tag, such as `{order}:1`, appears in them unchanged.
/// - A name such as `order{}` or `order}`, whose first braces are empty or unmatched, is rejected. That applies to
///   every deployment, because the application may later move to a cluster.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Name {
    stored: Arc<str>,
    prefix_bytes: usize,
}

impl Name {
    /// Creates a name without a prefix, for internal use. It also accepts reserved names.
    ///
    /// A user's name must go through [`Prefix::name`] instead.
    pub(crate) fn new(text: &str) -> Result<Self, Error> {
        // The suffix of a mark does not count towards the length, so that a job with the longest name can have a mark.
        check_name(text.trim_end_matches(MARK_SUFFIX))?;
        Ok(Self {
            stored: text.into(),
            prefix_bytes: 0,
        })
    }

    fn from_parts(prefix: &str, text: &str) -> Self {
        Self {
            stored: [prefix, text].concat().into(),
            prefix_bytes: prefix.len(),
        }
    }

    /// The reserved name that belongs to this job. It has two uses, which do not collide:
    ///
    /// - A store with sessions keeps the job's mark under it.
    /// - On every store, its own mark is the job's *start mark* (`service/job/start_mark.rs`).
    pub(crate) fn with_mark_suffix(&self) -> Self {
        Self::from_parts(self.prefix(), &[self.as_str(), MARK_SUFFIX].concat())
    }

    /// The reserved name whose mark counts this job's tries (`engine/tries.rs`).
    pub(crate) fn of_tries(&self) -> Self {
        self.with_mark_suffix().with_mark_suffix()
    }

    /// The reserved name whose mark counts those of this job's tries that were returned.
    pub(crate) fn of_returns(&self) -> Self {
        self.of_tries().with_mark_suffix()
    }

    /// The name as its user knows it, without the prefix.
    pub(crate) fn as_str(&self) -> &str {
        &self.stored[self.prefix_bytes..]
    }

    pub(crate) fn prefix(&self) -> &str {
        &self.stored[..self.prefix_bytes]
    }

    /// The name as the server knows it, with the prefix. All keys, channels and slots follow from it.
    pub(crate) fn stored(&self) -> &str {
        &self.stored
    }

    /// Builds a helper key or a channel: `start:{stored}`, or `start:stored` if the stored name has its own hash tag.
    pub(crate) fn prefixed(&self, start: &str) -> String {
        // Each new handle builds several keys, and `format!` would take four times as long.
        if self.has_tag() {
            [start, ":", &self.stored].concat()
        } else {
            [start, ":{", &self.stored, "}"].concat()
        }
    }

    /// Builds a helper key: `{stored}:suffix`, or `stored:suffix` if the stored name has its own hash tag.
    pub(crate) fn suffixed(&self, suffix: &str) -> String {
        if self.has_tag() {
            format!("{}:{suffix}", self.stored)
        } else {
            format!("{{{}}}:{suffix}", self.stored)
        }
    }

    pub(crate) fn has_tag(&self) -> bool {
        self.stored.contains('{')
    }
}

fn check_name(text: &str) -> Result<(), Error> {
    if text.is_empty() {
        return Err(Error::invalid(InvalidInput::Name, "it is empty"));
    }
    Error::check_length(InvalidInput::Name, text, MAX_NAME_BYTES)?;
    if !braces_keep_one_slot(text) {
        let why =
            format!("{text:?} has empty or unmatched braces, but they must enclose some text, as in {{orders}}:42");
        return Err(Error::invalid(InvalidInput::Name, format!("{why}; {RENAME}")));
    }
    Ok(())
}

/// Checks that an object under this key cannot touch the helper keys of another name.
pub(crate) fn check_unreserved(key: &str) -> Result<(), Error> {
    check_start(InvalidInput::Name, key)?;
    if key.ends_with(MARK_SUFFIX) {
        let why = format!("names that end with {MARK_SUFFIX:?} are reserved for the marks of jobs");
        return Err(Error::invalid(InvalidInput::Name, why));
    }

    let Some((before, (tag, after))) = key
        .split_once('{')
        .and_then(|(before, rest)| Some((before, rest.split_once('}')?)))
    else {
        return Ok(());
    };

    // The names `{a}` and `a` would both have the queue `redisson_lock_queue:{a}`.
    if before.is_empty() && after.is_empty() {
        let why = format!("{key:?} would share the queue and other helper keys of the name {tag:?}; {RENAME}");
        return Err(Error::invalid(InvalidInput::Name, why));
    }

    // Three helper keys have no reserved start: `{name}:timeout` of a semaphore, `{name}:<owner
    // id>:rwlock_timeout:<number>` of a reader, and that of a note.
    let without_number = after.trim_end_matches(|letter: char| letter.is_ascii_digit());
    let last_part = after.rsplit_once(':').map(|(_, last)| last);
    if matches!(last_part, Some("timeout" | NOTE_SUFFIX)) || without_number.ends_with(":rwlock_timeout:") {
        let why = format!(
            "{key:?} is reserved, because after braces, :timeout, :rwlock_timeout:N and :{NOTE_SUFFIX} end helper keys"
        );
        return Err(Error::invalid(InvalidInput::Name, format!("{why}; {RENAME}")));
    }
    Ok(())
}

/// Checks that `text` does not start like a helper key. `what` names the text in an error.
fn check_start(what: InvalidInput, text: &str) -> Result<(), Error> {
    let start = text.split_inclusive(':').next().unwrap_or_default();
    if start.starts_with("lockkeeper_") && start.ends_with(':') || REDISSON_HELPERS.contains(&start) {
        let why = format!("keys that start with {start:?} are reserved for the helper keys of other names");
        return Err(Error::invalid(what, format!("{why}; {RENAME}")));
    }
    Ok(())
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
        for character in self.as_str().chars() {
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
    fn names_that_would_split_are_rejected() {
        for bad in ["a{b", "a}b", "}x", "{}", "{}a{b}", "x{"] {
            assert_invalid(Name::new(bad), &format!("name: {bad:?} has empty or unmatched braces"));
        }
        assert_invalid(Name::new(""), "name: it is empty");
        assert_invalid(Name::new(&"x".repeat(513)), "name: it has 513 bytes");
        assert!(Name::new(&"x".repeat(512)).is_ok());
    }

    #[test]
    fn a_prefix_is_in_the_keys_and_not_in_the_messages() {
        let shop = Prefix::new("shop:").unwrap();
        let name = shop.name("order:1").unwrap();
        assert_eq!((name.prefix(), name.as_str()), ("shop:", "order:1"));
        assert_eq!(name.stored(), "shop:order:1");
        assert_eq!(name.prefixed("x"), "x:{shop:order:1}");
        assert_eq!(name.suffixed("x"), "{shop:order:1}:x");
        assert_eq!(format!("{name} {name:?}"), "order:1 \"order:1\"");

        let tagged = shop.name("{orders}:42").unwrap();
        assert_eq!(tagged.prefixed("x"), "x:shop:{orders}:42");
    }

    #[test]
    fn invalid_prefixes_are_rejected() {
        let covering = ["shop", "shop-", "a:b:", "{a:b}:", "{a}:b:", "a{b}:", "{shop}", ":"];
        let patterns = ["a*:", "a?:", "[ab]:", "a\\:"];
        let malformed = ["{shop:", "shop}:", "{}:", "a b:", "a\n:", "a\0:", "a\":"];
        for bad in [&covering[..], &patterns, &malformed].concat() {
            assert_invalid(Prefix::new(bad), "prefix: it must be one word");
        }

        for good in ["", "shop:", "{shop}:", "eu-1/prod.shop_2:", "café:"] {
            assert!(Prefix::new(good).is_ok(), "{good}");
        }

        assert_invalid(Prefix::new(&"x".repeat(129)), "prefix: it has 129 bytes");
        assert!(Prefix::new(&("x".repeat(127) + ":")).is_ok());
    }

    #[test]
    fn a_name_must_be_valid_with_and_without_its_prefix() {
        let shop = Prefix::new("{shop}:").unwrap();
        assert_invalid(shop.name(""), "name: it is empty");
        assert_invalid(shop.name("a}b"), "unmatched braces");
        assert_invalid(shop.name(&"x".repeat(506)), "name: with its prefix it has 513 bytes");
        assert!(shop.name(&"x".repeat(505)).is_ok());
    }

    #[test]
    fn the_whole_key_decides_whether_a_name_is_reserved() {
        let name = |prefix, text| Prefix::new(prefix).unwrap().name(text);
        assert_invalid(Prefix::new("lockkeeper_clock:"), "prefix: keys that start with");
        assert_invalid(name("{shop}:", "job:timeout"), "is reserved, because after braces");
        assert_invalid(name("", "{job}"), "name: \"{job}\" would share");
        assert_invalid(name("", "job:lockkeeper_mark"), "name: names that end with");

        for (prefix, text) in [
            ("", "job:timeout"),
            ("", "lockkeeper_tests"),
            ("", "redisson_lock:job"),
            ("shop:", "{job}"),
            ("shop:", "redisson_lock_token:{job}"),
        ] {
            assert!(name(prefix, text).is_ok(), "{prefix}{text}");
        }
    }

    /// Another spelling is another key, which would not exclude a client that keeps the first.
    #[test]
    fn a_rejected_name_must_change_in_every_client() {
        for text in ["{job}", "{a}:timeout", "lockkeeper_jobs:a", "a{b"] {
            let error = Prefix::default().name(text).unwrap_err().to_string();
            assert!(error.contains("in all clients alike"), "{error}");
        }
    }

    #[test]
    fn control_characters_cannot_forge_a_log_line() {
        let name = Name::new("a\r\nERROR x\0").unwrap();
        assert_eq!(name.to_string(), "a\\r\\nERROR x\\u{0}");
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: proptest::test_runner::RngSeed::Fixed(lockkeeper_testkit::first_seed()),
            ..ProptestConfig::default()
        })]

        #[test]
        fn every_accepted_name_keeps_its_keys_in_one_slot(prefix in "[a{}é]{0,4}:", text in "[a-c{}:é\\r ]{1,12}") {
            if let Ok(name) = Prefix::new(&prefix).unwrap_or_default().name(&text) {
                let key = name.prefixed("lockkeeper_token");
                prop_assert_eq!(slot_text(name.stored()), slot_text(&key));
            }
        }

        #[test]
        fn distinct_names_have_distinct_keys(a in "[a{}]{1,4}", b in "[a{}]{1,4}") {
            if let (Ok(first), Ok(second)) = (Prefix::default().name(&a), Prefix::default().name(&b)) {
                prop_assert_eq!(a == b, first.prefixed("x") == second.prefixed("x"));
            }
        }
    }
}
