//! Reads requests and writes replies in RESP3.

use std::io::Write;

/// What a server sends.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// A missing value.
    Null,
    /// A simple string, such as `OK`.
    Status(String),
    /// An error, beginning with its code.
    Error(String),
    /// An integer.
    Integer(i64),
    /// A bulk string.
    Bulk(Vec<u8>),
    /// A verbatim string, as from `INFO`.
    Text(String),
    /// An array.
    Array(Vec<Self>),
    /// A map with fixed names.
    Map(Vec<(&'static str, Self)>),
    /// A message, or the confirmation of a subscription.
    Push(Vec<Self>),
}

impl Reply {
    pub(crate) fn ok() -> Self {
        Self::Status("OK".to_owned())
    }

    pub(crate) fn error(message: impl Into<String>) -> Self {
        Self::Error(message.into())
    }

    /// A bulk string with the text of a value.
    pub(crate) fn bulk(value: impl std::fmt::Display) -> Self {
        Self::Bulk(value.to_string().into_bytes())
    }

    pub(crate) fn integer(number: impl TryInto<i64>) -> Self {
        Self::Integer(number.try_into().unwrap_or(i64::MAX))
    }

    /// The bytes on the wire.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.write(&mut bytes).expect("memory takes any bytes");
        bytes
    }

    fn write(&self, out: &mut Vec<u8>) -> std::io::Result<()> {
        match self {
            Self::Null => write!(out, "_\r\n"),
            Self::Status(text) => write!(out, "+{text}\r\n"),
            Self::Error(text) => write!(out, "-{text}\r\n"),
            Self::Integer(number) => write!(out, ":{number}\r\n"),
            Self::Bulk(bytes) => {
                write!(out, "${}\r\n", bytes.len())?;
                out.extend(bytes);
                write!(out, "\r\n")
            }
            Self::Text(text) => write!(out, "={}\r\ntxt:{text}\r\n", "txt:".len() + text.len()),
            Self::Array(items) | Self::Push(items) => {
                let kind = if matches!(self, Self::Push(_)) { '>' } else { '*' };
                write!(out, "{kind}{}\r\n", items.len())?;
                items.iter().try_for_each(|item| item.write(out))
            }
            Self::Map(fields) => {
                write!(out, "%{}\r\n", fields.len())?;
                for (name, value) in fields {
                    write!(out, "${}\r\n{name}\r\n", name.len())?;
                    value.write(out)?;
                }
                Ok(())
            }
        }
    }
}

/// Removes the first request from `input`, and returns its words. Returns `None` while it is incomplete.
pub(crate) fn take_request(input: &mut Vec<u8>) -> Option<Vec<Vec<u8>>> {
    let mut rest = &input[..];
    let mut words = Vec::new();
    for _ in 0..take_length(&mut rest)? {
        let length = take_length(&mut rest)?;
        words.push(rest.get(..length)?.to_vec());
        rest = rest.get(length + "\r\n".len()..)?;
    }

    input.drain(..input.len() - rest.len());
    Some(words)
}

/// Reads a line such as `*3` or `$5`.
fn take_length(rest: &mut &[u8]) -> Option<usize> {
    let end = rest.iter().position(|byte| *byte == b'\n')?;
    let length = str::from_utf8(&rest[1..end])
        .ok()
        .and_then(|line| line.trim().parse().ok());
    *rest = &rest[end + 1..];
    Some(length.expect("the client speaks RESP"))
}
