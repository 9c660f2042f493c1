//! Glob patterns for listing names, with the same rules as Redis' `SCAN MATCH`.
//!
//! The client matches them, and a store sees only their literal start. A pattern thus means the same on every store.

use crate::error::{Error, InvalidInput};

use super::name::{MAX_NAME_BYTES, Prefix};

/// A Redis glob pattern: `*`, `?`, `[abc]`, `[^a-z]`, and backslash escapes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Pattern {
    glob: String,
    /// Whether a listing also includes string keys that may be other libraries' locks. It does not affect matching.
    pub(crate) includes_foreign: bool,
}

impl Pattern {
    pub(crate) fn new(text: &str) -> Result<Self, Error> {
        if text.is_empty() {
            return Err(Error::invalid(InvalidInput::Name, "it is empty"));
        }
        // A pattern may be twice as long as a name, because each byte may need a backslash.
        Error::check_length(InvalidInput::Name, text, 2 * MAX_NAME_BYTES)?;
        Ok(Self {
            glob: text.to_owned(),
            includes_foreign: false,
        })
    }

    /// Prepends the keeper's prefix, so that the pattern matches the stored names. A prefix has no wildcards to escape.
    pub(crate) fn under(&self, prefix: &Prefix) -> Self {
        Self {
            glob: [prefix.as_str(), &self.glob].concat(),
            ..*self
        }
    }

    /// The part before the first special character. Every match starts with it.
    pub(crate) fn literal_start(&self) -> &str {
        self.glob.split(['*', '?', '[', '\\']).next().unwrap_or_default()
    }

    /// Whether the pattern matches every string.
    pub(crate) fn is_everything(&self) -> bool {
        self.glob.bytes().all(|byte| byte == b'*')
    }

    /// Whether `text` matches. Like the server, this compares bytes and not characters.
    pub(crate) fn matches(&self, text: &str) -> bool {
        let mut pattern = self.glob.as_bytes();
        let mut text = text.as_bytes();

        // The backtracking point: the pattern after the last star, and the text that this star has not consumed. After
        // a mismatch, the star consumes one more byte, and matching resumes from there.
        let mut star: Option<(&[u8], &[u8])> = None;
        loop {
            if let [b'*', rest @ ..] = pattern {
                star = Some((rest, text));
                pattern = rest;
                continue;
            }

            match (match_byte(pattern, text.first().copied()), text) {
                (Some(rest), [_, later @ ..]) => (pattern, text) = (rest, later),
                _ if pattern.is_empty() && text.is_empty() => return true,
                _ => match star {
                    Some((behind, [_, later @ ..])) => {
                        star = Some((behind, later));
                        (pattern, text) = (behind, later);
                    }
                    _ => return false,
                },
            }
        }
    }
}

/// Matches `byte` against the first element of the pattern, and returns the rest of the pattern.
fn match_byte(pattern: &[u8], byte: Option<u8>) -> Option<&[u8]> {
    let byte = byte?;
    match pattern {
        [] => None,
        [b'?', rest @ ..] => Some(rest),
        [b'\\', literal, rest @ ..] => (*literal == byte).then_some(rest),
        [b'[', class @ ..] => {
            let (fits, rest) = in_class(class, byte);
            fits.then_some(rest)
        }
        [literal, rest @ ..] => (*literal == byte).then_some(rest),
    }
}

/// Returns whether a class such as `[a-z]` contains `byte`, and the rest of the pattern. `class` starts after the `[`.
/// Without a `]`, the class extends to the end of the pattern.
fn in_class(class: &[u8], byte: u8) -> (bool, &[u8]) {
    let (negated, mut rest) = match class {
        [b'^', rest @ ..] => (true, rest),
        rest => (false, rest),
    };

    let mut fits = false;
    loop {
        rest = match rest {
            [] => return (fits != negated, rest),
            [b']', rest @ ..] => return (fits != negated, rest),
            [b'\\', literal, rest @ ..] => {
                fits |= *literal == byte;
                rest
            }
            [first, b'-', last, rest @ ..] => {
                fits |= (*first.min(last)..=*first.max(last)).contains(&byte);
                rest
            }
            [literal, rest @ ..] => {
                fits |= *literal == byte;
                rest
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Pattern;

    #[test]
    fn texts_match_as_on_a_server() {
        for (pattern, fits, does_not) in [
            ("*", &["a", "", "é"][..], &[][..]),
            ("order:*", &["order:", "order:7"], &["orders", "xorder:1"]),
            ("*:7", &["order:7", ":7", "7:7:7"], &["order:77"]),
            ("a*b*c", &["abc", "axbxbxc"], &["acb", "abcx"]),
            ("h?llo", &["hello", "hallo"], &["hllo", "heello"]),
            ("h[ae]llo", &["hello", "hallo"], &["hillo"]),
            ("h[^e]llo", &["hallo"], &["hello"]),
            ("[a-c]x", &["ax", "cx"], &["dx", "x"]),
            ("[c-a]x", &["bx"], &["dx"]),
            ("a\\*b", &["a*b"], &["axb"]),
            ("[\\]]", &["]"], &["\\"]),
            ("[ab", &["a", "b"], &["c"]),
            ("a\\", &["a\\"], &["a"]),
            ("é?*", &["éa"], &["é"]),
        ] {
            let made = Pattern::new(pattern).unwrap();
            for text in fits {
                assert!(made.matches(text), "{pattern} {text}");
            }
            for text in does_not {
                assert!(!made.matches(text), "{pattern} {text}");
            }
        }

        assert!(Pattern::new("").is_err());
    }

    #[test]
    fn many_stars_cost_no_more_than_their_number_times_the_text() {
        let pattern = Pattern::new(&"a*".repeat(200)).unwrap();
        assert!(!pattern.matches(&format!("{}b", "a".repeat(150))));
    }
}
