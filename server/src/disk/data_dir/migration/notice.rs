//! The *notice*, a text file that a conversion to layout 5 left in place of etcd's `member/`, to
//! keep etcd from starting.

use std::path::Path;

use ringbolt_io::process;

use super::locate;
use crate::disk::data_dir::limits::RECORD_BYTES_MAX;
use crate::disk::data_dir::{MEMBER, etcd, files, has_own_member, kept};
use crate::log;
use crate::process::fatal::quoted;

/// The name under which the conversion wrote the notice, before it renamed it.
pub(super) const NEXT: &str = "member.next";
const TEXT_START: &str = "Ringbolt has converted this data directory.";

/// Whether a plain file `member` suggests that `data_dir` was converted to layout 5. Such a store
/// has never been in a mixed cluster.
#[must_use]
pub fn suggests_conversion(data_dir: &Path) -> bool {
    data_dir.join(MEMBER).is_file()
}

/// Whether the file at `path` is a notice, and so may be removed.
#[must_use]
pub fn is_at(path: &Path) -> bool {
    process::read_text(path, RECORD_BYTES_MAX).is_ok_and(|text| text.starts_with(TEXT_START))
}

/// Checks that a `data_dir` without a store is not what is left of a conversion to layout 5.
///
/// # Errors
/// The converted store is missing.
pub fn check_store_not_lost(data_dir: &Path) -> Result<(), String> {
    let is_lost = suggests_conversion(data_dir)
        && !locate(data_dir).must_move
        && kept::newest_etcd(data_dir).is_some();
    if !is_lost {
        return Ok(());
    }
    Err(format!(
        "data directory {} was converted from etcd, but Ringbolt's files are missing; restore \
         them, or remove the file {MEMBER} to start without them, or go back to the data that etcd \
         had with: ringbolt convert --undo --accept-loss --data-dir {}",
        data_dir.display(),
        quoted(data_dir)
    ))
}

/// Makes `member` a folder that etcd refuses (MG4). A notice becomes the record of a conversion,
/// and other files in the way are set aside.
///
/// # Errors
/// An I/O error, formatted with advice for the operator.
pub fn make_member(data_dir: &Path) -> Result<(), String> {
    let member = data_dir.join(MEMBER);
    let is_converted = is_at(&member);
    if member.is_file() || (etcd::has_data(data_dir) && !has_own_member(data_dir)) {
        etcd::raise_guard(data_dir)?;
        if is_converted {
            files::remove_file(&member)?;
        } else {
            let aside = data_dir.join(kept::next_aside(data_dir));
            files::rename(&member, &aside)?;
            // Log the folder's final path: the start goes on to move it into the new `member/`.
            let inside = member.join(aside.file_name().unwrap_or_default());
            let fields = vec![("moved-to", quoted(&inside).into())];
            log::warn("member is not part of this store, and was set aside", fields);
        }
    }
    files::with_room(data_dir, &member, || process::create_private_dir(&member))?;
    etcd::keep_out(data_dir, &member)?;
    if is_converted {
        let record = member.join(etcd::CONVERTED);
        files::with_room(data_dir, &record, || process::write_text(&record, ""))?;
    }
    etcd::lower_guard(data_dir)
}
