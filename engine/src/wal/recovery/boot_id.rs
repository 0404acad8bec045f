//! The kernel's boot id. A changed id means that the page cache was lost, and with it any write
//! that `NoFsync` mode acknowledged but had not flushed. A file system that has failed loses its
//! pages without a reboot, but must be mounted again, so a new mount changes the id too.

use std::path::Path;

use ringbolt_io::{AlignedBuffer, Io, OpenFlags};

use crate::wal::files::io_error;
use crate::wal::format::BLOCK_BYTES;
use crate::wal::types::OpenError;

const BOOT_ID_FILE: &str = "/proc/sys/kernel/random/boot_id";

/// The kernel's boot id, combined with the id of the mount that holds `directory`.
pub async fn boot_id(io: &Io, directory: &Path) -> Result<[u8; 16], OpenError> {
    let file_system = io.disk().file_system(directory).await.map_err(io_error(directory))?;
    let kernel = u128::from_be_bytes(kernel_boot_id(io).await?);
    Ok((kernel ^ u128::from(file_system.mount)).to_be_bytes())
}

/// Reads the boot id. If the system has none, returns a random one, so that every open counts as a
/// reboot and assumes loss. A read error is returned rather than treated that way, because a
/// needless revision fence makes every client re-list.
async fn kernel_boot_id(io: &Io) -> Result<[u8; 16], OpenError> {
    let path = Path::new(BOOT_ID_FILE);
    let file = match io.disk().open(path, OpenFlags::READ).await {
        Ok(file) => file,
        Err(error) if is_unavailable(&error) => return Ok(random_boot_id(io)),
        Err(error) => return Err(io_error(path)(error)),
    };
    let (result, buffer) = file.read_at(AlignedBuffer::zeroed(BLOCK_BYTES), 0).await;
    let count = result.map_err(io_error(path))?;
    Ok(parse_boot_id(&buffer[..count]).unwrap_or_else(|| random_boot_id(io)))
}

/// Whether the error means that the system lacks or hides the boot id file.
fn is_unavailable(error: &std::io::Error) -> bool {
    use std::io::ErrorKind::{NotADirectory, NotFound, PermissionDenied};
    matches!(error.kind(), NotFound | NotADirectory | PermissionDenied)
}

fn random_boot_id(io: &Io) -> [u8; 16] {
    (u128::from(io.random_u64()) << 64 | u128::from(io.random_u64())).to_le_bytes()
}

fn parse_boot_id(text: &[u8]) -> Option<[u8; 16]> {
    let text = std::str::from_utf8(text).ok()?.trim().replace('-', "");
    let id = u128::from_str_radix(&text, 16).ok()?;
    (text.len() == 32).then_some(id.to_be_bytes())
}
