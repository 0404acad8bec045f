//! Reads a report that `--json` has written.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use serde::Deserialize;

use super::document::{Document, FORMAT_VERSION};

/// The largest report. One run takes less than a megabyte.
const REPORT_BYTES_MAX: u64 = 1 << 30;

/// Returns the report in a file, or a message that names the file.
pub fn read(path: &Path) -> Result<Document, String> {
    let mut bytes = Vec::new();
    let read =
        File::open(path).and_then(|file| file.take(REPORT_BYTES_MAX).read_to_end(&mut bytes));
    let document = match read {
        Ok(size) if size as u64 == REPORT_BYTES_MAX => Err("it is too large for a report".into()),
        Ok(_) => parse(&bytes),
        Err(error) => Err(error.to_string()),
    };
    document.map_err(|reason| format!("cannot read {}: {reason}", path.display()))
}

/// Returns the report in a text, or the reason why it is none.
pub fn parse(bytes: &[u8]) -> Result<Document, String> {
    #[derive(Deserialize)]
    struct Head {
        format_version: u64,
    }
    let explain = |error: serde_json::Error| match error.is_eof() {
        true => format!("it is empty or cut short ({error}); repeat the run that wrote it"),
        false => format!("it is not a report of ringbolt-bench --json ({error})"),
    };
    match serde_json::from_slice::<Head>(bytes).map_err(explain)?.format_version {
        FORMAT_VERSION => serde_json::from_slice(bytes).map(Document::summarized).map_err(explain),
        other => Err(format!(
            "its format is version {other}, and this program reads version {FORMAT_VERSION}; use \
             the ringbolt-bench that wrote it"
        )),
    }
}
