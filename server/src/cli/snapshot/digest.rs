//! Verifies the SHA-256 digest that `etcdctl snapshot save` puts after the database.

use ringbolt_engine::etcd_files::ReadAt;

use crate::cli::progress;
use crate::disk::etcd_db::EtcdFile;

/// As `EtcdFile::verify_digest`, with a progress bar.
pub(super) fn verify(file: &EtcdFile) -> Result<(), String> {
    let bar = progress::bytes("verifying", Some(file.size()));
    file.verify_digest(&mut |bytes| bar.inc(bytes))
}
