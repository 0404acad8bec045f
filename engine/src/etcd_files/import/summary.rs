//! The figures that `etcdutl snapshot status` prints.

use std::collections::BTreeSet;

use super::{Source, in_record, keys, text};
use crate::etcd_files::{ReadAt, buckets};
use crate::mvcc::Kind;
use crate::types::Revision;

/// The figures of a database, each defined as in etcdutl 3.7.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// The CRC-32C of each bucket's name, keys and values. It is not the hash of `HashKV`.
    pub hash: u32,
    /// The revision of the last record, or 0. A compaction can leave it below the store's revision.
    pub revision: Revision,
    /// The number of live keys. The empty record of a revision bump counts as one.
    pub keys: usize,
    /// The size of all pages in bytes, free ones included.
    pub size: u64,
    /// The storage version. etcd records one from 3.6 on.
    pub storage_version: Option<String>,
}

/// Reads a whole database without keeping its values. `progress` is as for [`super::import`].
///
/// # Errors
/// The file is not a database of etcd, is corrupt, or cannot be read.
pub fn summarize(file: &dyn ReadAt, progress: &mut dyn FnMut(u64)) -> Result<Summary, String> {
    let Source { mut database, buckets } = Source::open(file, progress)?;
    let mut summary = Summary { size: database.layout().size(), ..Summary::default() };
    let mut live = BTreeSet::<Vec<u8>>::new();
    for bucket in &buckets {
        summary.hash = crc32c::crc32c_append(summary.hash, &bucket.name);
        database.scan(bucket, &mut |record| {
            let located = |problem: String| in_record(&bucket.name, record.key, &problem);
            summary.hash = crc32c::crc32c_append(summary.hash, record.key);
            if !record.is_bucket {
                summary.hash = crc32c::crc32c_append(summary.hash, record.value);
            }
            if bucket.name == buckets::KEY {
                let change = keys::decode(record).map_err(located)?;
                summary.revision = change.main;
                if change.kind == Kind::Delete {
                    live.remove(change.key);
                } else if !live.contains(change.key) {
                    live.insert(change.key.to_vec());
                }
            } else if bucket.name == buckets::META && record.key == buckets::STORAGE_VERSION {
                summary.storage_version = Some(text(record.value).map_err(located)?);
            }
            Ok(())
        })?;
    }
    Ok(Summary { keys: live.len(), ..summary })
}
