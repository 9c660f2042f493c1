//! `lockkeeper schema`: prints the SQL that creates Lockkeeper's schema on PostgreSQL.

use super::server::exit_for;
use super::{print_document, print_error};
use crate::exit::Exit;

pub(super) fn print(name: &str) -> Exit {
    match lockkeeper::postgres::schema(name) {
        Ok(statement) => print_document(statement.as_bytes()),
        Err(error) => {
            print_error(&error);
            exit_for(&error)
        }
    }
}
