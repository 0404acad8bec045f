//! The report of corrupt data in a WAL, manifest or checkpoint file.

use std::fmt;
use std::path::{Path, PathBuf};

/// The location and description of corrupt data.
///
/// The code that reads the data creates the report and leaves the file unchanged; the code that
/// handles the error logs it. The operator can restore the member, or drop the data from that point
/// on with `ringbolt recover --accept-loss`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Corruption {
    /// The corrupt or missing file.
    pub file: PathBuf,
    /// Byte offset in the file.
    pub offset: u64,
    /// A noun phrase for the valid content, shown after "expected".
    pub expected: String,
    /// A noun phrase for the actual content.
    pub found: String,
}

impl Corruption {
    /// A report that displays as `FILE @ OFFSET: FOUND, expected EXPECTED`.
    #[must_use]
    pub fn new(
        file: &Path,
        offset: u64,
        expected: impl Into<String>,
        found: impl Into<String>,
    ) -> Corruption {
        let file = file.to_path_buf();
        Corruption { file, offset, expected: expected.into(), found: found.into() }
    }
}

impl fmt::Display for Corruption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Corruption { file, offset, expected, found } = self;
        write!(f, "{} @ {offset:#x}: {found}, expected {expected}", file.display())
    }
}
