//! Fencing tokens.

use std::fmt;
use std::str::FromStr;

use crate::error::{Error, InvalidInput};

/// A fencing token, which lets a resource reject late writes from former holders.
///
/// Tokens for a given name strictly increase with each grant, across all processes, under the
/// [conditions of your deployment](crate::guide::fencing#when-tokens-can-fall). Store the highest token seen with
/// your data, and reject any write with a lower token. Check, store and write in
/// [one atomic step](crate::guide::fencing#the-rule).
///
/// On Redis and PostgreSQL, tokens are based on the server's time in microseconds, and on the other stores on
/// transaction numbers. So the tokens of different stores [cannot be compared](crate::guide::migration#tokens).
///
/// SQL databases have signed integers, so bind `i64::from(token)`. `Token::try_from` turns a stored `u64` or `i64` back
/// into a token, and fails with [`Error::Invalid`] unless the number is positive and below 2^53. `str::parse` does
/// the same for decimal text, such as the CLI's `LOCKKEEPER_TOKEN`. With the `serde` feature, a token is serialized as
/// a number.
///
/// # Examples
/// ```
/// # tokio_test_like(async {
/// let keeper = lockkeeper::Keeper::embedded();
/// let first = keeper.mutex("lock:report").lock().await?.token();
/// let second = keeper.mutex("lock:report").lock().await?.token();
/// assert!(second > first);
/// let stored = i64::from(first);
/// assert_eq!(lockkeeper::Token::try_from(stored)?, first);
/// assert_eq!(first.to_string().parse::<lockkeeper::Token>()?, first);
/// # Ok::<(), lockkeeper::Error>(()) });
/// # fn tokio_test_like<F: Future<Output = Result<(), lockkeeper::Error>>>(work: F) {
/// #     tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(work).unwrap();
/// # }
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token(u64);

impl Token {
    /// Every token is below this number. A 64-bit float, such as a number in Lua, represents all such integers exactly.
    pub(crate) const LIMIT: u64 = 1 << 53;

    pub(crate) const fn new(value: u64) -> Self {
        Self(value)
    }

    /// Returns `None` for the number 0, which stands for "no token". Read locks and permits are granted with it.
    pub(crate) const fn checked(self) -> Option<Self> {
        if self.0 == 0 { None } else { Some(self) }
    }

    /// The token's value. It is positive and below 2^53, so a 64-bit float represents it exactly.
    #[must_use]
    pub const fn get(self) -> u64 {
        self.0
    }
}

impl From<Token> for u64 {
    fn from(token: Token) -> Self {
        token.0
    }
}

impl From<Token> for i64 {
    fn from(token: Token) -> Self {
        // A token is too large for an `i64` only if an inspection has read it from a corrupt key.
        Self::try_from(token.0).unwrap_or(Self::MAX)
    }
}

impl TryFrom<u64> for Token {
    type Error = Error;

    fn try_from(value: u64) -> Result<Self, Error> {
        match value {
            1..Self::LIMIT => Ok(Self(value)),
            _ => Err(out_of_range(value)),
        }
    }
}

impl TryFrom<i64> for Token {
    type Error = Error;

    fn try_from(value: i64) -> Result<Self, Error> {
        u64::try_from(value).map_err(|_| out_of_range(value))?.try_into()
    }
}

impl FromStr for Token {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        // The error leaves out the text, which may be a secret that was mistaken for this kind of token.
        let not_a_number = |_| Error::invalid(InvalidInput::Token, "it must be a positive decimal integer below 2^53");
        text.parse::<u64>().map_err(not_a_number)?.try_into()
    }
}

fn out_of_range(value: impl fmt::Display) -> Error {
    let detail = format!("it must be positive and below 2^53, but is {value}");
    Error::invalid(InvalidInput::Token, detail)
}

#[cfg(feature = "serde")]
impl serde::Serialize for Token {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_u64(self.0)
    }
}

#[cfg(feature = "serde")]
impl<'de> serde::Deserialize<'de> for Token {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::try_from(u64::deserialize(deserializer)?).map_err(serde::de::Error::custom)
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::Token;
    use lockkeeper_testkit::assert_invalid;

    #[test]
    fn a_token_is_rebuilt_only_from_a_number_in_its_range() {
        for value in [1, Token::LIMIT - 1] {
            let token = Token::try_from(value).unwrap();
            assert_eq!(
                (token.get(), Token::try_from(i64::from(token)).unwrap()),
                (value, token)
            );
        }
        for value in [-1_i64, 0, 1 << 53] {
            assert_invalid(Token::try_from(value), &format!("but is {value}"));
        }
    }

    #[test]
    fn a_token_is_parsed_only_from_a_number_in_its_range() {
        for token in [Token(1), Token(Token::LIMIT - 1)] {
            assert_eq!(token.to_string().parse::<Token>().unwrap(), token);
        }
        for text in [
            "",
            "0",
            "-1",
            "1.0",
            " 1",
            "0x1",
            "9007199254740992",
            "18446744073709551616",
        ] {
            assert_invalid(text.parse::<Token>(), "below 2^53");
        }
    }
}
