//! [`DetachedHold`], and its text.
//!
//! The text has seven parts with dots between them: the version, the two halves of the owner id, the token, the end of
//! the validity in Unix milliseconds, a checksum of the name, and a checksum of all that. It needs no escaping in JSON
//! or a shell.

use std::fmt;
use std::str::FromStr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::base::name::Name;
use crate::base::owner::{Owner, checksum, is_own_id};
use crate::base::token::Token;
use crate::engine::mark_time;
use crate::error::{Error, InvalidInput};
use crate::service::wait_queue::MAX_NOTE_BYTES;

const START: &str = "lockkeeper";
const VERSION: &str = "1";
const MAX_TEXT_BYTES: usize = 256;

/// The hold of a mutex that belongs to no process, from [`MutexGuard::detach`](crate::MutexGuard::detach).
///
/// It stays on the server until its time is up. Until then, any process that has this value can
/// [extend](crate::Mutex::extend), [release](crate::Mutex::release) or [resume](crate::Mutex::resume) it. Dropping the
/// value does nothing. The [guide](crate::guide::detached_holds) shows its uses.
///
/// To store or send it, use [`to_text`](Self::to_text) and `str::parse`. With the `serde` feature, it is serialized as
/// that text. **The text is a secret**, because whoever has it can release the lock. It is not signed, so keep it on
/// your servers. `Debug` does not show it.
///
/// Parsing ignores whitespace around the text. It fails with [`Error::Invalid`] for a text that Lockkeeper has not
/// written, that is damaged, or that has more than 256 bytes.
///
/// # Examples
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), lockkeeper::Error> {
/// use lockkeeper::{DetachedHold, Keeper};
/// use std::time::Duration;
///
/// let mutex = Keeper::embedded().mutex("lock:document:7");
/// let text = mutex.try_lock().await?.detach(Duration::from_mins(10)).await?.to_text();
///
/// // In a later request, on any replica:
/// let detached: DetachedHold = text.parse()?;
/// mutex.release(&detached).await?;
/// # Ok(()) }
/// ```
#[derive(Clone, PartialEq, Eq)]
pub struct DetachedHold {
    owner: Owner,
    token: Token,
    valid_until: SystemTime,
    name_checksum: u32,
}

impl DetachedHold {
    /// The longest [note](crate::MutexGuard::detach_with_note), in bytes.
    pub const MAX_NOTE_BYTES: usize = MAX_NOTE_BYTES;

    pub(super) fn new(name: &Name, owner: Owner, token: Token, valid_until: SystemTime) -> Self {
        Self {
            owner,
            token,
            valid_until: UNIX_EPOCH + Duration::from_millis(unix_ms(valid_until)),
            name_checksum: checksum(name.stored()),
        }
    }

    /// The fencing token, which is that of the guard that was detached.
    #[must_use]
    pub const fn token(&self) -> Token {
        self.token
    }

    /// Until when you may rely on the hold, unless it is released or resumed first.
    ///
    /// Like a guard's deadline, this is a little before the end of the hold's time. It is by the clock of the machine
    /// that has detached or extended the hold. Only the value that an extension returns has the new time.
    #[must_use]
    pub const fn valid_until(&self) -> SystemTime {
        self.valid_until
    }

    /// Returns the secret text, which has about 120 letters, digits, dots and hyphens.
    #[must_use]
    pub fn to_text(&self) -> String {
        let id: Vec<_> = self.owner.as_str().split(':').take(2).collect();
        let (id, token, until) = (id.join("."), self.token, unix_ms(self.valid_until));
        let content = format!("{START}{VERSION}.{id}.{token}.{until}.{:08x}", self.name_checksum);
        format!("{content}.{:08x}", checksum(&content))
    }

    /// Returns the owner id, if the hold is one of the lock `name`.
    pub(super) fn owner_for(&self, name: &Name) -> Result<&Owner, Error> {
        if self.name_checksum != checksum(name.stored()) {
            let detail = format!("it belongs to another lock than \"{name}\"; check the name, and the URL's prefix");
            return Err(invalid(&detail));
        }
        Ok(&self.owner)
    }

    /// Reads the parts after the version.
    fn of_parts(parts: &str) -> Option<Self> {
        let [uuid, number, token, until, name_checksum, _checksum] = *parts.split('.').collect::<Vec<_>>() else {
            return None;
        };
        let id = format!("{uuid}:{number}");
        Some(Self {
            owner: is_own_id(&id).then(|| Owner::from_text(&id).detached())?,
            token: token.parse().ok()?,
            valid_until: mark_time(until.parse().ok()?)?,
            name_checksum: u32::from_str_radix(name_checksum, 16).ok()?,
        })
    }
}

impl FromStr for DetachedHold {
    type Err = Error;

    /// No error repeats the text, because it may be a secret.
    fn from_str(text: &str) -> Result<Self, Error> {
        Error::check_length(InvalidInput::DetachedHold, text, MAX_TEXT_BYTES)?;
        let text = text.trim();
        match text.strip_prefix(START).and_then(|rest| rest.split_once('.')) {
            Some((VERSION, parts)) => {
                let hold = Self::of_parts(parts).filter(|hold| hold.to_text() == text);
                hold.ok_or_else(|| invalid("its text is damaged or incomplete"))
            }
            Some((version, _)) if version.parse::<u32>().is_ok() => Err(invalid(
                "another version of Lockkeeper has written it; upgrade this program",
            )),
            _ if text.is_empty() => Err(invalid("its text is empty")),
            _ => Err(invalid(
                "its text must start with \"lockkeeper1.\", without quotes or a label",
            )),
        }
    }
}

fn invalid(detail: &str) -> Error {
    Error::invalid(InvalidInput::DetachedHold, detail)
}

fn unix_ms(time: SystemTime) -> u64 {
    let since_epoch = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    since_epoch.as_millis().try_into().unwrap_or(u64::MAX)
}

impl fmt::Debug for DetachedHold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DetachedHold")
            .field("owner", &self.owner)
            .field("token", &self.token)
            .field("valid_until", &self.valid_until)
            .finish_non_exhaustive()
    }
}

#[cfg(feature = "serde")]
impl serde::Serialize for DetachedHold {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.to_text())
    }
}

#[cfg(feature = "serde")]
impl<'de> serde::Deserialize<'de> for DetachedHold {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use lockkeeper_testkit::assert_invalid;

    use super::*;

    /// A text of version 1, which every later release must read.
    const TEXT: &str =
        "lockkeeper1.3f1b2c4d-0000-4000-8000-00000000beef.4611686018427387905.7.1800000000000.e8b7be43.2e9dac0a";

    #[test]
    fn a_stored_text_is_read_with_any_line_ending() {
        for ending in ["", "\n", "\r\n", " "] {
            let hold: DetachedHold = [TEXT, ending].concat().parse().unwrap();
            assert_eq!(
                (hold.token().get(), unix_ms(hold.valid_until())),
                (7, 1_800_000_000_000)
            );
            assert_eq!(hold.to_text(), TEXT);
            assert!(hold.owner_for(&Name::new("a").unwrap()).unwrap().is_detached());
            assert_invalid(hold.owner_for(&Name::new("b").unwrap()), "another lock than \"b\"");
        }
    }

    #[test]
    fn any_other_text_is_rejected_without_being_repeated() {
        let cut = (0..TEXT.len()).map(|end| TEXT[..end].to_owned());
        let changed = (0..TEXT.len()).map(|at| [&TEXT[..at], "z", &TEXT[at + 1..]].concat());
        for text in cut.chain(changed) {
            let error = text.parse::<DetachedHold>().unwrap_err().to_string();
            assert!(
                error.starts_with("invalid detached hold") && !error.contains("3f1b"),
                "{error}"
            );
        }

        let parse = str::parse::<DetachedHold>;
        assert_invalid(parse(""), "is empty");
        assert_invalid(parse(&format!("\"{TEXT}\"")), "without quotes");
        assert_invalid(parse(&TEXT.replacen('1', "2", 1)), "another version");
        assert_invalid(parse(&TEXT.replace(".7.", ".8.")), "damaged");
        assert_invalid(parse(&TEXT.repeat(3)), "at most 256");
    }

    #[test]
    fn debug_hides_the_owner_id() {
        let shown = format!("{:?}", TEXT.parse::<DetachedHold>().unwrap());
        assert!(!shown.contains("3f1b") && !shown.contains("461168"), "{shown}");
    }
}
