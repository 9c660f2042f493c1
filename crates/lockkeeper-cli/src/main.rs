//! The `lockkeeper` executable. The implementation is in this package's library.

use std::process::ExitCode;

fn main() -> ExitCode {
    lockkeeper_cli::main()
}
