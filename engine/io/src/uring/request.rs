//! io_uring requests, which own the memory and descriptors that the kernel uses for them.

use std::collections::VecDeque;
use std::os::fd::{AsRawFd, OwnedFd};
use std::ptr;
use std::rc::Rc;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use io_uring::{opcode, squeue, types};
use rustix::io::ReadWriteFlags;
use socket2::{SockAddr, Socket};

use super::buffers::GROUP;
use crate::buffer::AlignedBuffer;
use crate::driver::{HandleId, Token};
use crate::limits::SEND_SLICES_MAX;
use crate::system::open_file::SharedFile;
use crate::system::wake::Wakeup;

/// Starts a disk request on one of the kernel's worker threads (D6). The kernel would first try it
/// on the shard's thread, where ext4 waits for its journal to update the file's times.
const ON_WORKER: squeue::Flags = squeue::Flags::ASYNC;
const READABLE: u32 = libc::POLLIN.cast_unsigned() as u32;

/// One request in flight. Everything its SQE points to is in heap allocations owned by these
/// fields, so the value itself can be moved.
pub(super) enum Request {
    Write(WriteRequest),
    Read(ReadRequest),
    Sync {
        token: Token,
        file: SharedFile,
    },
    Connect {
        handle: HandleId,
        socket: Rc<Socket>,
        target: Box<SockAddr>,
    },
    /// A poll that completes when a connection waits at a listener.
    Arrival {
        handle: HandleId,
        watcher: Rc<OwnedFd>,
    },
    /// A multishot receive into provided buffers.
    Receive {
        handle: HandleId,
        socket: Rc<Socket>,
    },
    Send {
        handle: HandleId,
        socket: Rc<Socket>,
        batch: SendBatch,
    },
    /// A multishot poll of the wakeup eventfd.
    Wake {
        wakeup: Arc<Wakeup>,
    },
}

pub(super) struct WriteRequest {
    pub(super) token: Token,
    pub(super) file: SharedFile,
    pub(super) buffer: AlignedBuffer,
    pub(super) offset: u64,
    pub(super) flags: ReadWriteFlags,
    /// Bytes written by an earlier short write.
    pub(super) written: usize,
}

pub(super) struct ReadRequest {
    pub(super) token: Token,
    pub(super) file: SharedFile,
    pub(super) buffer: AlignedBuffer,
    pub(super) offset: u64,
    /// Bytes read by earlier attempts.
    pub(super) filled: usize,
}

/// The unsent bytes of one `Op::Send`.
pub(super) struct PendingSend {
    pub(super) token: Token,
    pub(super) buffers: VecDeque<Bytes>,
}

/// The oldest pending sends of one stream, combined into a single system call per turn.
#[derive(Default)]
pub(super) struct SendBatch {
    pub(super) sends: VecDeque<PendingSend>,
    slices: Vec<libc::iovec>,
    header: Option<Box<libc::msghdr>>,
}

impl Request {
    /// Builds the SQE for this request. It points into memory that `self` owns (R1).
    pub(super) fn entry(&mut self) -> squeue::Entry {
        match self {
            Request::Write(writing) => {
                let rest = &writing.buffer[writing.written..];
                let flags = writing.flags.bits();
                opcode::Write::new(fd(&writing.file), rest.as_ptr(), length(rest.len()))
                    .offset(offset_after(writing.offset, writing.written))
                    .rw_flags(i32::try_from(flags).expect("RWF_DSYNC is a small number"))
                    .build()
                    .flags(ON_WORKER)
            }
            Request::Read(reading) => {
                let rest = &mut reading.buffer[reading.filled..];
                let (start, len) = (rest.as_mut_ptr(), length(rest.len()));
                opcode::Read::new(fd(&reading.file), start, len)
                    .offset(offset_after(reading.offset, reading.filled))
                    .build()
                    .flags(ON_WORKER)
            }
            Request::Sync { file, .. } => {
                opcode::Fsync::new(fd(file)).flags(types::FsyncFlags::DATASYNC).build()
            }
            Request::Connect { socket, target, .. } => {
                opcode::Connect::new(fd(socket), target.as_ptr().cast(), target.len()).build()
            }
            Request::Arrival { watcher, .. } => opcode::PollAdd::new(fd(watcher), READABLE).build(),
            Request::Receive { socket, .. } => opcode::RecvMulti::new(fd(socket), GROUP).build(),
            Request::Send { socket, batch, .. } => batch.entry(socket),
            Request::Wake { wakeup } => {
                opcode::PollAdd::new(fd(&wakeup.event()), READABLE).multi(true).build()
            }
        }
    }

    /// Whether this is disk I/O, which completes in bounded time without being cancelled.
    pub(super) fn is_disk_io(&self) -> bool {
        matches!(self, Request::Write(_) | Request::Read(_) | Request::Sync { .. })
    }
}

impl SendBatch {
    /// Builds the SQE. With MSG_WAITALL the kernel continues after a partial send by itself,
    /// without a round trip through the driver.
    fn entry(&mut self, socket: &Rc<Socket>) -> squeue::Entry {
        let flags = libc::MSG_NOSIGNAL | libc::MSG_WAITALL;
        let mut slices = self.sends.iter().flat_map(|send| &send.buffers);
        if let (Some(only), None) = (slices.next(), slices.next()) {
            return opcode::Send::new(fd(socket), only.as_ptr(), length(only.len()))
                .flags(flags)
                .build();
        }
        self.slices.clear();
        let slices = self.sends.iter().flat_map(|send| &send.buffers).take(SEND_SLICES_MAX);
        self.slices.extend(slices.map(|bytes| libc::iovec {
            iov_base: bytes.as_ptr().cast_mut().cast(),
            iov_len: bytes.len(),
        }));
        let header = self.header.get_or_insert_with(|| Box::new(empty_header()));
        header.msg_iov = self.slices.as_mut_ptr();
        header.msg_iovlen = self.slices.len();
        let flags = u32::try_from(flags).expect("flags are positive");
        opcode::SendMsg::new(fd(socket), ptr::from_ref(&**header)).flags(flags).build()
    }

    /// Removes the first `sent` bytes. Returns the tokens of the sends that are now complete, in
    /// order.
    pub(super) fn advance(&mut self, mut sent: usize) -> Vec<Token> {
        let mut whole = Vec::new();
        while let Some(send) = self.sends.front_mut() {
            while let Some(front) = send.buffers.front_mut() {
                if sent < front.len() {
                    front.advance(sent);
                    return whole;
                }
                sent -= front.len();
                send.buffers.pop_front();
            }
            whole.push(send.token);
            self.sends.pop_front();
        }
        whole
    }
}

fn empty_header() -> libc::msghdr {
    // SAFETY: zero is a valid value for every field: they are pointers and integers.
    // JUSTIFICATION: the struct has private padding and no constructor.
    unsafe { std::mem::zeroed() }
}

fn fd(file: &impl AsRawFd) -> types::Fd {
    types::Fd(file.as_raw_fd())
}

fn offset_after(offset: u64, count: usize) -> u64 {
    offset.saturating_add(u64::try_from(count).unwrap_or(u64::MAX))
}

/// Saturates: the kernel caps an operation at 2 GiB anyway, and the result then counts as short.
fn length(len: usize) -> u32 {
    u32::try_from(len).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A partial send completes exactly the sends it covers, whether it ends inside a slice or
    /// between two.
    #[test]
    fn a_batch_advances_across_slices_and_sends() {
        let send = |token, parts: &[&'static str]| PendingSend {
            token: Token(token),
            buffers: parts.iter().map(|part| Bytes::from_static(part.as_bytes())).collect(),
        };
        let mut batch = SendBatch::default();
        batch.sends.push_back(send(1, &["abc", "de"]));
        batch.sends.push_back(send(2, &["f"]));
        batch.sends.push_back(send(3, &["ghij"]));
        assert_eq!(batch.advance(4), []);
        assert_eq!(batch.sends[0].buffers[0], "e");
        assert_eq!(batch.advance(2), [Token(1), Token(2)]);
        assert_eq!(batch.advance(3), []);
        assert_eq!(batch.sends[0].buffers[0], "j");
        assert_eq!(batch.advance(1), [Token(3)]);
        assert!(batch.sends.is_empty());
    }
}
