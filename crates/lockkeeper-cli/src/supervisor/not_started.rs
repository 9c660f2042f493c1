//! Explains why a command could not be started.

use std::path::Path;
use std::{env, io};

use crate::arguments::split_program;
use crate::output::print_error;

/// Prints the problem with advice. Of the word `program`, it shows only the part that cannot be a password.
pub(super) fn report(program: &str, problem: &io::Error) {
    let (path, rest) = split_program(program);
    let advice = match rest.chars().next() {
        // The word names a real file, such as a script with a space in its name.
        _ if problem.kind() != io::ErrorKind::NotFound => "",
        _ if exists(program) => {
            "; the file exists, but its interpreter does not; check its #! line, and that it has no Windows line endings"
        }
        _ if program.ends_with('\r') => "; it ends with a carriage return, as in a file that was saved on Windows",
        None => "",
        Some('=') => "; to set a variable, put env before it, or quote the whole line and add --shell before the '--'",
        Some(_) => "; if this is a whole line in quotes, add --shell before the '--'",
    };
    let hidden = if rest.is_empty() { "" } else { "…" };
    print_error(format_args!("cannot run {path}{hidden}: {problem}{advice}"));
}

fn exists(program: &str) -> bool {
    if program.contains('/') {
        return Path::new(program).is_file();
    }
    let folders = env::var_os("PATH").unwrap_or_default();
    env::split_paths(&folders).any(|folder| folder.join(program).is_file())
}
