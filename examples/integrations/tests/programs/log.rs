//! One file to which all replicas append, so that the order of its lines is the order of the events.

use std::fs::{self, File};

use tempfile::NamedTempFile;

pub(crate) struct Log(NamedTempFile);

impl Log {
    pub(crate) fn new() -> Self {
        Self(NamedTempFile::new().unwrap())
    }

    pub(crate) fn writer(&self) -> File {
        File::options().append(true).open(&self.0).unwrap()
    }

    pub(crate) fn read(&self) -> String {
        fs::read_to_string(&self.0).unwrap()
    }
}
