//! Where objects are kept: a directory or an S3 bucket.
//!
//! * OS1: an object appears under its name completely or not at all.
//! * OS2: an object is durable when the call that stores it returns.
//! * OS3: no message contains a credential, nor a URL that might hold one.

mod directory;
mod download;
mod s3;
mod volume;

use std::ffi::OsStr;
use std::fmt;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use bytes::Bytes;
use percent_encoding::percent_decode_str;

use super::name::{format_time, now_ns};
use directory::{Directory, TemporaryFile};
pub(super) use download::{Deferred, Download};
use s3::{Bucket, Multipart};

const FORMS: &str = "the location must be a path such as /var/backups or ./backups, \
                     file:///ABSOLUTE/PATH or s3://BUCKET/PREFIX";

/// The flags of an `s3://` location. Credentials come from the `AWS_*` variables.
#[derive(clap::Args, Clone, Debug, Default)]
#[command(next_help_heading = "S3 (credentials: AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY)")]
pub struct StoreOptions {
    /// URL of the S3 server [default: AWS_ENDPOINT_URL, or Amazon's]
    #[arg(long, value_name = "URL")]
    pub s3_endpoint: Option<String>,
    /// Region of the bucket [default: AWS_REGION, or us-east-1]
    #[arg(long, value_name = "REGION")]
    pub s3_region: Option<String>,
    /// PEM file with further CAs to trust [default: AWS_CA_BUNDLE]
    #[arg(long, value_name = "FILE")]
    pub s3_cacert: Option<PathBuf>,
    /// Put the bucket in the path, not in the host name [default: true with an endpoint]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true")]
    pub s3_path_style: Option<bool>,
    /// Send a SHA-256 with each upload, as Object Lock needs [default: true, until it is refused]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true")]
    pub s3_checksum: Option<bool>,
    /// If the environment has no S3 credentials, get them from the metadata service of the instance
    /// or container
    #[arg(long)]
    pub s3_instance_credentials: bool,
}

/// Where the backups are.
#[derive(Clone, Default)]
pub struct Location {
    /// A path, `file:///PATH` or `s3://BUCKET/PREFIX`.
    pub url: String,
    /// How to reach an S3 server.
    pub options: StoreOptions,
}

/// An open location. Names are relative to it.
#[derive(Clone)]
pub(super) enum Store {
    Directory(Directory),
    S3(Bucket),
}

/// An object that is being stored in parts. Dropping it removes the parts.
pub(super) enum Upload {
    Directory(TemporaryFile),
    S3(Multipart),
}

/// The answer to the read of a range.
pub(super) enum Piece {
    /// The bytes, or fewer if the object ends before; `None` if it does not exist.
    Read(Option<Bytes>),
    /// The server serves no ranges, so this one cannot be read ahead.
    Deferred(Box<Deferred>),
}

/// An object in a listing.
pub(super) struct Listed {
    pub(super) name: String,
    pub(super) bytes: u64,
}

impl Store {
    pub(super) fn open(location: &Location) -> Result<Store, String> {
        let (url, options) = (&location.url, &location.options);
        // A colon before the first slash is a scheme, even a mistyped one, or a remote host.
        if !url.split('/').next().is_some_and(|first| first.contains(':')) {
            return plain_path(url, options).map(|path| Store::Directory(Directory::new(path)));
        }
        if url.contains(['?', '#']) {
            return Err("the location must not have a query or fragment; write ? as %3F".into());
        }
        if let Some(rest) = url.strip_prefix("s3://") {
            return Bucket::open(rest, options).map(Store::S3);
        }
        let Some(path) = url.strip_prefix("file://").filter(|path| path.starts_with('/')) else {
            return Err(FORMS.into());
        };
        if options.is_set() {
            eprintln!("warning: the --s3 flags have no effect on a file:// location");
        }
        let path: Vec<u8> = percent_decode_str(path).collect();
        Ok(Store::Directory(Directory::new(OsStr::from_bytes(&path).into())))
    }

    pub(super) async fn prepare(&self) -> Result<(), String> {
        match self {
            Store::Directory(directory) => directory.create().await,
            Store::S3(_) => Ok(()),
        }
    }

    /// The objects in a folder. While objects are added in the order of their names, the result
    /// has no holes.
    pub(super) async fn list(&self, folder: &'static str) -> Result<Vec<Listed>, String> {
        match self {
            Store::Directory(directory) => directory.list(folder).await,
            Store::S3(bucket) => bucket.list(folder).await,
        }
    }

    /// Reads a range of an object's bytes.
    pub(super) async fn read(&self, name: &str, range: Range<u64>) -> Result<Piece, String> {
        match self {
            Store::Directory(directory) => directory.read(name, range).await.map(Piece::Read),
            Store::S3(bucket) => bucket.read(name, range).await,
        }
    }

    /// Whether the credentials lack the right to read an object.
    pub(super) async fn denies_reading(&self, name: &str) -> bool {
        match self {
            Store::Directory(_) => false,
            Store::S3(bucket) => bucket.denies_reading(name).await,
        }
    }

    pub(super) async fn begin(&self, name: &str) -> Result<Upload, String> {
        match self {
            Store::Directory(directory) => directory.begin(name).await.map(Upload::Directory),
            Store::S3(bucket) => Ok(Upload::S3(bucket.begin(name))),
        }
    }

    /// Deletes objects, in any order. One that is gone already is no error.
    pub(super) async fn delete(&self, names: Vec<String>) -> Result<(), String> {
        match self {
            Store::Directory(directory) => directory.delete(names).await,
            Store::S3(bucket) => bucket.delete(&names).await,
        }
    }

    /// The uploads whose writer was killed.
    pub(super) async fn leftovers(&self) -> Result<Vec<Listed>, String> {
        match self {
            Store::Directory(directory) => directory.leftovers().await,
            Store::S3(bucket) => bucket.leftovers().await,
        }
    }

    pub(super) async fn delete_leftover(&self, leftover: &Listed) -> Result<(), String> {
        match self {
            Store::Directory(directory) => directory.delete(vec![leftover.name.clone()]).await,
            Store::S3(bucket) => bucket.delete_leftover(leftover).await,
        }
    }
}

impl fmt::Display for Store {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Store::Directory(directory) => directory.fmt(out),
            Store::S3(bucket) => bucket.fmt(out),
        }
    }
}

/// Makes a path absolute. Refuses what is more likely a mistake, since backups in an unintended
/// directory look like a success.
fn plain_path(text: &str, options: &StoreOptions) -> Result<PathBuf, String> {
    if text.is_empty() || text.starts_with(['~', '$', '-', ' ']) || text.contains("://") {
        return Err(FORMS.into());
    }
    if options.is_set() {
        return Err("the --s3 flags need a location of the form s3://BUCKET/PREFIX".into());
    }
    std::path::absolute(text).map_err(|error| format!("{text:?}: {error}"))
}

impl StoreOptions {
    fn is_set(&self) -> bool {
        self.s3_endpoint.is_some()
            || self.s3_region.is_some()
            || self.s3_cacert.is_some()
            || self.s3_path_style.is_some()
            || self.s3_checksum.is_some()
            || self.s3_instance_credentials
    }
}

impl Upload {
    /// Adds a part of `PART_BYTES`.
    pub(super) async fn part(&mut self, part: Bytes) -> Result<(), String> {
        match self {
            Upload::Directory(file) => file.append(part).await,
            Upload::S3(upload) => upload.part(part).await,
        }
    }

    /// Adds the last bytes, and makes the object appear (OS1, OS2).
    pub(super) async fn finish(self, rest: Bytes) -> Result<(), String> {
        match self {
            Upload::Directory(file) => file.finish(rest).await,
            Upload::S3(upload) => upload.finish(rest).await,
        }
    }
}

/// A new name in the folder of uploads: the time, and a random number against other writers.
fn upload_name() -> String {
    format!("{}/{}_{:016x}", super::name::UPLOADS, format_time(now_ns()), crate::random_id())
}

/// When the upload of this name began. `None` if [`upload_name`] did not make the name.
fn upload_time_ns(name: &str) -> Option<u64> {
    let (time, random) = name.split_once('/')?.1.split_once('_')?;
    u64::from_str_radix(random, 16).ok()?;
    super::name::parse_time(time)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plain_path_is_literal_and_a_mistyped_url_is_no_path() {
        let open = |url: &str| Store::open(&Location { url: url.into(), ..Location::default() });
        let expected = format!("file://{}/a:%41?#", std::env::current_dir().unwrap().display());
        assert_eq!(open("./a:%41?#").unwrap().to_string(), expected);
        for url in ["", "-", "~", "s3:/b", "gs://b", "file:/b", "host:b"] {
            assert!(open(url).is_err(), "{url}");
        }
        let runtime = crate::runtime().unwrap();
        for url in ["s3//b", "/no/mount", "file:///no/mount"] {
            assert!(runtime.block_on(open(url).unwrap().prepare()).is_err(), "{url}");
        }
    }
}
