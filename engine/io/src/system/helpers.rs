//! The part of a driver that deals with other threads: blocking calls on helper threads, their
//! results, and remote wakeups. The epoll and io_uring drivers both use it.

use std::sync::Arc;

use rustix::event::Timespec;

use crate::buffer::AlignedBuffer;
use crate::disk::Durability;
use crate::driver::{Done, FsCall, RemoteWaker, Token};
use crate::limits::DISK_THREADS_MAX;
use crate::system::clock::NO_WAIT;
use crate::system::files;
use crate::system::handles::{Entry, Handles};
use crate::system::open_file::SharedFile;
use crate::system::pool::{Completions, JobOutput, Pool};
use crate::system::wake::Wakeup;

/// One shard's link to its helper threads and to threads that wake it. Lives on the shard's thread.
pub(crate) struct Helpers {
    wakeup: Arc<Wakeup>,
    completions: Arc<Completions>,
    /// The pending `Op::AwaitWake`.
    await_wake: Option<Token>,
    /// The threads for reads, writes and syncs. They are started only when needed.
    disk: Pool,
    /// A single thread, so that file system calls and closes run in submission order.
    fs_calls: Pool,
}

impl Helpers {
    /// The driver must include the eventfd of `wakeup` in its waits.
    pub(crate) fn new(wakeup: Arc<Wakeup>) -> Helpers {
        let completions = Completions::new(wakeup.clone());
        let fs_calls = Pool::new("ringbolt-file", 1, completions.clone());
        let disk = Pool::new("ringbolt-disk", DISK_THREADS_MAX, completions.clone());
        Helpers { wakeup, completions, await_wake: None, disk, fs_calls }
    }

    /// Creates the waker that completes a pending `Op::AwaitWake` from any thread.
    pub(crate) fn remote_waker(&self) -> RemoteWaker {
        let wakeup = self.wakeup.clone();
        Arc::new(move || wakeup.notify())
    }

    /// Submits an `Op::AwaitWake`.
    pub(crate) fn await_wake(&mut self, token: Token) {
        assert!(self.await_wake.is_none(), "one AwaitWake is pending at a time");
        self.await_wake = Some(token);
    }

    /// Runs a blocking disk operation on a helper thread.
    pub(crate) fn disk_op(&mut self, token: Token, op: impl FnOnce() -> Done + Send + 'static) {
        self.disk.run(Box::new(move || Some((token, JobOutput::Done(op())))));
    }

    /// Submits an `Op::Write` to a helper thread.
    pub(crate) fn write(
        &mut self,
        token: Token,
        file: SharedFile,
        buffer: AlignedBuffer,
        offset: u64,
        durability: Durability,
    ) {
        self.disk_op(token, move || Done::Written(file.write(&buffer, offset, durability), buffer));
    }

    /// Submits an `Op::Fs`. A call on an open file finds that file in `handles`.
    pub(crate) fn fs_call<S, L, C>(
        &mut self,
        token: Token,
        call: FsCall,
        handles: &Handles<Entry<S, L, C>>,
    ) {
        let file = call.file().and_then(|file| handles.file(file));
        // An eviction from the page cache runs on a disk thread. Evicting gigabytes takes long, and
        // on the single `fs_calls` thread it could delay the opening of the next WAL segment.
        let is_advice = matches!(call, FsCall::Advise { .. });
        let pool = if is_advice { &mut self.disk } else { &mut self.fs_calls };
        pool.run(Box::new(move || {
            Some((token, JobOutput::Fs(files::execute(&call, file.as_ref()))))
        }));
    }

    /// Closes a file on the helper thread: the last close of an unlinked file frees its blocks,
    /// which can take long.
    pub(crate) fn close_file(&mut self, file: SharedFile) {
        self.fs_calls.run(Box::new(move || {
            drop(file);
            None
        }));
    }

    /// Appends the results of helper threads to `done`, then a pending remote wakeup. Files that
    /// were opened are registered in `handles`.
    pub(crate) fn collect<S, L, C>(
        &mut self,
        handles: &mut Handles<Entry<S, L, C>>,
        done: &mut Vec<(Token, Done)>,
    ) {
        for (token, output) in self.completions.take() {
            let register = |file| handles.insert(Entry::File(file));
            let completion = match output {
                JobOutput::Done(completion) => completion,
                JobOutput::Fs(result) => Done::Fs(result.map(|value| value.into_result(register))),
            };
            done.push((token, completion));
        }
        if let Some(token) = self.await_wake.take_if(|_| self.wakeup.take()) {
            done.push((token, Done::Woken));
        }
    }

    /// Announces that the shard is about to block for `wait` (`None`: indefinitely). Returns the
    /// timeout to use, which is zero if another thread has already left work for the shard.
    #[inline]
    pub(crate) fn begin_park(&self, wait: Option<Timespec>) -> Option<Timespec> {
        if wait != Some(NO_WAIT) {
            self.wakeup.begin_park();
            if self.wakeup.is_notified() || !self.completions.is_empty() {
                return Some(NO_WAIT);
            }
        }
        wait
    }

    /// Announces that the shard is running again.
    #[inline]
    pub(crate) fn end_park(&self) {
        self.wakeup.end_park();
    }
}
