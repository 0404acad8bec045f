//! The SHA-256 digest that `etcdctl snapshot save` puts after the database.

use aws_lc_rs::digest::{Context, SHA256, SHA256_OUTPUT_LEN};
use ringbolt_engine::etcd_files::ReadAt;
use ringbolt_io::error_text;

use crate::cli::progress;
use crate::etcd_db::EtcdFile;

/// A database is a whole number of these, so the file's size shows whether a digest follows.
const SECTOR_BYTES: u64 = 512;
const DIGEST_BYTES: u64 = SHA256_OUTPUT_LEN as u64;

pub(super) fn is_present(file: &EtcdFile) -> bool {
    file.size() % SECTOR_BYTES == DIGEST_BYTES
}

/// Compares the digest of a file that has one with the file's content.
pub(super) fn verify(file: &EtcdFile) -> Result<(), String> {
    assert!(is_present(file));
    let (size, mut context) = (file.size() - DIGEST_BYTES, Context::new(&SHA256));
    let mut stored = [0; SHA256_OUTPUT_LEN];
    let bar = progress::bytes("verifying", Some(size));
    let read = file.read_through(size, &mut |piece| {
        context.update(piece);
        bar.inc(piece.len() as u64);
    });
    bar.finish_and_clear();
    let read = read.and_then(|()| file.read_at(&mut stored, size));
    read.map_err(|error| format!("cannot read it: {}", error_text(&error)))?;
    let computed = context.finish();
    if computed.as_ref() == stored {
        return Ok(());
    }
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    Err(format!(
        "it is corrupt: expected sha256 {}, got {}; use another copy",
        hex(&stored),
        hex(computed.as_ref())
    ))
}
