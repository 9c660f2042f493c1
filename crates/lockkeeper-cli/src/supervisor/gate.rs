//! The message that opens the *gate*: the pipe on which the child waits for its command.
//!
//! The command is not passed in the helpers' arguments, where `pkill -f` would find it and kill the guardian too.
//!
//! Each word of the message ends with a NUL byte. The first two are the numbers of arguments and of variables. The
//! program follows, then its arguments, and then each variable's name and value. An empty value removes the variable.

use super::helper::number;
use std::ffi::{OsStr, OsString};
use std::io::{self, BufRead, ErrorKind};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::process::Command;

pub(super) fn encode(command: &[OsString], variables: &[(OsString, Option<OsString>)]) -> io::Result<Vec<u8>> {
    let (_program, arguments) = command.split_first().ok_or(ErrorKind::InvalidInput)?;
    let counts = [arguments.len(), variables.len()].map(|count| OsString::from(count.to_string()));
    let mut words: Vec<&OsStr> = counts.iter().chain(command).map(OsString::as_os_str).collect();
    for (name, value) in variables {
        words.extend([name, value.as_deref().unwrap_or_default()]);
    }

    let mut message = Vec::new();
    for word in words {
        if word.as_bytes().contains(&0) {
            return Err(io::Error::other(
                "the command or one of its variables contains a NUL byte",
            ));
        }
        message.extend(word.as_bytes());
        message.push(0);
    }
    Ok(message)
}

/// Blocks until the whole message has arrived. Fails if the pipe closes earlier, so that no partial command runs.
pub(super) fn receive(mut gate: impl BufRead) -> io::Result<Command> {
    let arguments = number(&read_word(&mut gate)?)?;
    let variables = number(&read_word(&mut gate)?)?;

    let mut command = Command::new(read_word(&mut gate)?);
    for _ in 0..arguments {
        command.arg(read_word(&mut gate)?);
    }
    for _ in 0..variables {
        let name = read_word(&mut gate)?;
        match read_word(&mut gate)? {
            value if value.is_empty() => command.env_remove(name),
            value => command.env(name, value),
        };
    }
    Ok(command)
}

fn read_word(gate: &mut impl BufRead) -> io::Result<OsString> {
    let mut word = Vec::new();
    gate.read_until(0, &mut word)?;
    word.pop_if(|last| *last == 0).ok_or(ErrorKind::UnexpectedEof)?;
    Ok(OsString::from_vec(word))
}

#[cfg(test)]
mod tests {
    use super::{encode, receive};

    #[test]
    fn a_truncated_message_gives_no_command() {
        let variables = [("NAME".into(), Some("value".into())), ("REMOVED".into(), None)];
        let message = encode(&["echo".into(), "word".into()], &variables).unwrap();
        for length in 0..=message.len() {
            assert_eq!(receive(&message[..length]).is_ok(), length == message.len());
        }
    }
}
