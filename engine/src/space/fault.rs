//! Tells a full disk from other reasons for which a file cannot be created.

use std::cell::RefCell;
use std::io;

use ringbolt_io::{error_text, is_disk_full};

/// The error of the last attempt to create a file, unless that was a lack of space.
#[derive(Debug, Default)]
pub struct Fault(RefCell<Option<String>>);

impl Fault {
    /// Notes how an attempt has ended.
    pub fn note(&self, error: Option<&io::Error>) {
        self.0.replace(error.filter(|error| !is_disk_full(error)).map(error_text));
    }

    /// The text of the error.
    pub fn text(&self) -> Option<String> {
        self.0.borrow().clone()
    }
}
