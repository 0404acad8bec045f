//! Finds out whether a file shares blocks with another (the `FS_IOC_FIEMAP` ioctl).

use std::fs::File;
use std::io;
use std::path::Path;

use rustix::ioctl::{Opcode, Updater, ioctl, opcode};

use crate::system::file_systems;

/// The extents that one call returns at most.
const EXTENTS_MAX: u32 = 64;
const FIEMAP_EXTENT_SHARED: u32 = 0x2000;
const FS_IOC_FIEMAP: Opcode = opcode::read_write::<Header>(b'f', 11);

/// `struct fiemap` of linux/fiemap.h, without its extents.
#[repr(C)]
#[derive(Default)]
struct Header {
    start: u64,
    length: u64,
    flags: u32,
    mapped_extents: u32,
    extent_count: u32,
    reserved: u32,
}

/// `struct fiemap_extent` of linux/fiemap.h.
#[repr(C)]
#[derive(Clone, Copy, Default)]
struct Extent {
    logical: u64,
    physical: u64,
    length: u64,
    reserved64: [u64; 2],
    flags: u32,
    reserved: [u32; 3],
}

#[repr(C)]
struct Fiemap {
    header: Header,
    extents: [Extent; EXTENTS_MAX as usize],
}

/// Whether another file uses any block of `path`. Fails with `Unsupported` except on XFS: the other
/// common file systems either share no blocks, or never overwrite one in place.
pub(super) fn shares_blocks(path: &Path) -> io::Result<bool> {
    if !file_systems::is_xfs(path)? {
        return Err(io::ErrorKind::Unsupported.into());
    }
    let (file, mut start) = (File::open(path)?, 0);
    loop {
        let header =
            Header { start, length: u64::MAX, extent_count: EXTENTS_MAX, ..Header::default() };
        let mut map = Fiemap { header, extents: [Extent::default(); _] };
        // SAFETY: `Fiemap` has the kernel's layout, and room for the `extent_count` extents that
        // the call may write. All of its fields are integers.
        // JUSTIFICATION: neither std nor rustix wraps FS_IOC_FIEMAP.
        unsafe { ioctl(&file, Updater::<FS_IOC_FIEMAP, Fiemap>::new(&mut map)) }?;
        // The extents that the call has not filled have no flags.
        let is_shared = map.extents.iter().any(|it| it.flags & FIEMAP_EXTENT_SHARED != 0);
        if is_shared || map.header.mapped_extents < EXTENTS_MAX {
            return Ok(is_shared);
        }
        let [.., last] = map.extents;
        start = last.logical + last.length;
    }
}
