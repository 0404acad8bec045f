//! The file of a recording: gzip around lines of JSON, so that its owner can read what it reveals.
//!
//! ```text
//! {"format":"ringbolt-recording","version":1}
//! {"resource":"pods"}
//! {"write":{"changes":[{"put":{"key":1,"new":{"resource":0,"after":0,"bytes":40},"bytes":900}}]}}
//! {"write":{"ms":5,"changes":[{"put":{"key":1,"bytes":910,"copies":[[30,0,20,880]]}}]}}
//! {"write":{"ms":8,"changes":[{"delete":{"key":1}}]}}
//! {"end":{"ms":10}}
//! ```
//!
//! A file without its last line was cut, and is valid up to its last line break.

use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write as _};
use std::path::Path;

use flate2::Compression;
use flate2::bufread::GzDecoder;
use flate2::write::GzEncoder;
use indicatif::ProgressBar;
use serde::{Deserialize, Serialize};

use crate::driver::progress;
use crate::limits::RECORDING_LINE_BYTES_MAX;

const FORMAT: &str = "ringbolt-recording";
const VERSION: u64 = 1;
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

#[derive(Serialize, Deserialize)]
struct Header {
    format: String,
    version: u64,
}

/// A line after the first.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Line {
    /// The next resource, with its name if Kubernetes has it built in. They count from 0.
    Resource(Option<String>),
    /// A stored key, or a revision.
    Write(Write),
    /// A reason to doubt the recording.
    Flaw(Flaw),
    /// The last line, with the length of the recording.
    End { ms: u32 },
}

/// The changes of one revision.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Write {
    /// The time of the write in the recording. Writes without a time come first, and recreate the
    /// store as it was when the recording began.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ms: Option<u32>,
    /// The lease whose end has deleted these keys, or 0.
    #[serde(default, skip_serializing_if = "is_default")]
    pub revokes: u32,
    /// The changes to keys in this revision. There is at least one.
    pub changes: Vec<Change>,
}

/// What happened to one key. Keys and leases count from 1, in the order of their first use.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Change {
    /// The key got a value of `bytes`.
    Put {
        key: u32,
        #[serde(default, skip_serializing_if = "is_default")]
        new: Option<NewKey>,
        bytes: usize,
        #[serde(default, skip_serializing_if = "is_default")]
        lease: u32,
        #[serde(default, skip_serializing_if = "is_default")]
        copies: Vec<Copied>,
    },
    /// The key is gone, and its number is not used again. It is `adjacent` if the previous change
    /// has deleted the key before it, as in a range.
    Delete {
        key: u32,
        #[serde(default, skip_serializing_if = "is_default")]
        adjacent: bool,
    },
}

/// What is known of a key in place of its name.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct NewKey {
    /// The number of the key's resource.
    pub resource: usize,
    /// The number of the key that sorts before this key, or 0.
    pub after: u32,
    /// The length of the key's name.
    pub bytes: usize,
}

/// A run of bytes that an earlier value has too: `[new bytes before it, source, offset, length]`.
/// The source is the value that many puts ago, or with 0 the key's last version.
pub type Copied = [usize; 4];

/// A way in which a recording differs from what happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Flaw {
    Stale,
    Gap,
    Reconnected,
    Behind,
}

impl Flaw {
    /// Returns the warning for the user.
    pub fn warning(self) -> &'static str {
        match self {
            Flaw::Stale => {
                "a compaction overtook the listing, so the recording may lack keys that \
                 were created meanwhile, and keep deleted ones"
            }
            Flaw::Gap => "a compaction overtook the watch, so the recording may lack some writes",
            Flaw::Reconnected => {
                "the recording lost its connection, and has the writes of that time evenly spaced"
            }
            Flaw::Behind => {
                "the recorder fell behind, so some writes are late, or missing at the end"
            }
        }
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Writes a recording.
pub struct Writer(GzEncoder<File>);

impl Writer {
    /// Creates the file, which must not exist.
    pub fn create(path: &Path) -> io::Result<Writer> {
        let mut writer = Writer(GzEncoder::new(File::create_new(path)?, Compression::default()));
        let header = Header { format: FORMAT.to_owned(), version: VERSION };
        let written = writer.append_json(&header).and_then(|()| writer.flush());
        // The file is new and has no data. If it stayed, the next attempt would refuse its name.
        written.map(|()| writer).inspect_err(|_| drop(std::fs::remove_file(path)))
    }

    /// Appends a line.
    pub fn append(&mut self, line: &Line) -> io::Result<()> {
        self.append_json(line)
    }

    /// Makes the lines so far outlast this process.
    pub fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }

    /// Appends the last line, and makes the file durable.
    pub fn finish(&mut self, ms: u32) -> io::Result<()> {
        self.append(&Line::End { ms })?;
        self.0.try_finish()?;
        self.0.get_ref().sync_all()
    }

    fn append_json(&mut self, line: &impl Serialize) -> io::Result<()> {
        let mut text = serde_json::to_vec(line)?;
        text.push(b'\n');
        self.0.write_all(&text)
    }
}

/// Reads a recording, compressed or not. No error quotes the file.
pub struct Reader {
    input: Box<dyn BufRead>,
    text: Vec<u8>,
    line_number: u64,
}

impl Reader {
    /// Checks the first line. With a title, a progress bar follows the reading.
    pub fn open(path: &Path, title: Option<&str>) -> io::Result<Reader> {
        let metadata = path.metadata()?;
        if !metadata.is_file() {
            return Err(io::Error::other("it is read several times, so give a regular file"));
        }
        let bar = title.map_or_else(ProgressBar::hidden, |it| progress::bar(it, metadata.len()));
        let mut file = BufReader::new(bar.wrap_read(File::open(path)?));
        let input: Box<dyn BufRead> = if file.fill_buf()?.starts_with(&GZIP_MAGIC) {
            Box::new(BufReader::new(GzDecoder::new(file)))
        } else {
            Box::new(file)
        };
        let mut reader = Reader { input, text: Vec::new(), line_number: 0 };
        reader.read_line()?;
        let header = serde_json::from_slice::<Header>(&reader.text).ok();
        match header.filter(|header| header.format == FORMAT).map(|header| header.version) {
            Some(VERSION) => Ok(reader),
            Some(version) => Err(io::Error::other(format!(
                "it has format version {version}, and this program reads version {VERSION}; use \
                 the ringbolt-bench that recorded it, or a newer one"
            ))),
            None => {
                Err(io::Error::other("it is no recording; make one with `ringbolt-bench record`"))
            }
        }
    }

    /// Returns the next line, or `None` at the end of the file or at a cut.
    pub fn next(&mut self) -> io::Result<Option<Line>> {
        if !self.read_line()? {
            return Ok(None);
        }
        serde_json::from_slice(&self.text).map(Some).map_err(|_| self.damaged("it is malformed"))
    }

    /// Returns the error for a fault in the current line.
    pub fn damaged(&self, cause: &str) -> io::Error {
        let line = self.line_number;
        io::Error::other(format!(
            "the recording is damaged at line {line}: {cause}; copy or record it again"
        ))
    }

    fn read_line(&mut self) -> io::Result<bool> {
        self.text.clear();
        self.line_number += 1;
        let mut input = self.input.by_ref().take(RECORDING_LINE_BYTES_MAX);
        match input.read_until(b'\n', &mut self.text) {
            Ok(_) if input.limit() == 0 => Err(self.damaged("it is too long")),
            Ok(_) => Ok(self.text.ends_with(b"\n")),
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(false),
            Err(error) => Err(self.damaged(&error.to_string())),
        }
    }
}
