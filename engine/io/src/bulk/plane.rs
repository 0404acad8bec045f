//! The thread of a bulk job: a glommio executor for what is written; plain calls for what is read,
//! and where io_uring is refused.
//!
//! One with an executor waits for the next job when its own is done: glommio never closes the file
//! by which an executor is woken, and a member that makes thousands would run out of files. The
//! others exist as long as their job.
//!
//! A job that writes a checkpoint gives way to everything else
//! (`BULK_NICE`, the lowest best-effort I/O priority), yet is never starved
//! (`docs/decisions/bulk-threads-give-way-but-never-starve.md`). Jobs that somebody waits for keep
//! their priority: a start that loads, and the zeroing of segments, without which writes stop.

use std::future::Future;
use std::io;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::mpsc::{SendError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use glommio::GlommioError;
use glommio::io::{DmaFile, OpenOptions};

use super::job::{Job, Kind, Reply, Request, Requests};
use super::{directory, executor, temporary};
use crate::buffer::AlignedBuffer;
use crate::disk::{Durability, OpenHow};
use crate::driver::{BulkPlane, Call};
use crate::limits::{
    BULK_BURST, BULK_CHUNK_BYTES, BULK_CUT_BYTES, BULK_NICE, BULK_PIECE_BYTES,
    BULK_RATE_BYTES_PER_S, BULK_SYNC_BYTES, DIRECT_ALIGN_BYTES,
};
use crate::mailbox::Sender;
use crate::system::files::{self, Outcome, SharedFile, short_write};

/// Threads with an executor that wait for a job: those that give way, and those that do not.
static IDLE: [Mutex<Vec<SyncSender<Job>>>; 2] = [Mutex::new(Vec::new()), Mutex::new(Vec::new())];

/// Gives a job to a thread.
pub(super) fn start(plane: BulkPlane, mut job: Job) -> io::Result<()> {
    let gives_way = matches!(job.kind, Kind::Write { .. });
    // One read at a time, straight into the buffer that the shard gets: there is nothing to
    // schedule, and no copy.
    let on_plain = plane != BulkPlane::Glommio || matches!(job.kind, Kind::Read { .. });
    while !on_plain && let Some(idle) = idle(gives_way, Vec::pop) {
        match idle.send(job) {
            Ok(()) => return Ok(()),
            // It has panicked.
            Err(SendError(unsent)) => job = unsent,
        }
    }
    let thread = thread::Builder::new().name("ringbolt-bulk".into());
    thread.spawn(move || {
        if gives_way {
            step_back();
        }
        if on_plain { block_on(serve::<Plain>(job)) } else { on_glommio(job, gives_way) }
    })?;
    Ok(())
}

fn idle<T>(gives_way: bool, act: impl FnOnce(&mut Vec<SyncSender<Job>>) -> T) -> T {
    act(&mut IDLE[usize::from(gives_way)].lock().unwrap_or_else(PoisonError::into_inner))
}

/// Runs a job, and those that come later.
fn on_glommio(job: Job, gives_way: bool) {
    let Some(executor) = executor::make() else { return block_on(serve::<Plain>(job)) };
    let (sender, jobs) = sync_channel(1);
    let mut next = Ok(job);
    while let Ok(job) = next {
        if is_for_glommio(&job.kind) {
            executor.run(serve::<Dma>(job));
        } else {
            block_on(serve::<Plain>(job));
        }
        idle(gives_way, |idle| idle.push(sender.clone()));
        next = jobs.recv();
    }
}

/// Whether the job's file system takes direct I/O, and glommio finds its device. What else is
/// wrong, opening the file will tell.
fn is_for_glommio(kind: &Kind) -> bool {
    let (Kind::Write { target, .. } | Kind::Zero { target, .. }) = kind else { return false };
    match files::execute(&Call::Open { path: temporary(target), how: Plain::CREATE }, None) {
        Ok(Outcome::File { direct, file, .. }) => direct && finds_device(&file),
        _ => true,
    }
}

/// glommio takes the device with minor number 0 for the disk of a file, and panics where that is a
/// partition: on a partitioned array of disks, for example.
fn finds_device(file: &SharedFile) -> bool {
    let Ok(stat) = rustix::fs::fstat(file) else { return false };
    let disk = format!("/sys/dev/block/{}:0", rustix::fs::major(stat.st_dev));
    match std::fs::canonicalize(disk) {
        Ok(disk) => std::fs::read_to_string(disk.join("queue/rotational")).is_ok(),
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    }
}

/// Gives way to every other thread. Failure leaves the job at normal priority.
fn step_back() {
    const WHO_PROCESS: libc::c_int = 1;
    const CLASS_SHIFT: libc::c_int = 13;
    const CLASS_BEST_EFFORT: libc::c_int = 2;
    const LOWEST: libc::c_int = 7;
    const NICE_MAX: i32 = 19;
    // Beside the others of this process, however nice they are.
    let own = rustix::process::getpriority_process(None).unwrap_or_default();
    let nice = (own + BULK_NICE).min(NICE_MAX);
    let _ = rustix::process::setpriority_process(Some(rustix::thread::gettid()), nice);
    let priority = (CLASS_BEST_EFFORT << CLASS_SHIFT) | LOWEST;
    // SAFETY: three plain numbers; 0 names the calling thread.
    // JUSTIFICATION: neither rustix nor libc wraps ioprio_set.
    let _ = unsafe { libc::syscall(libc::SYS_ioprio_set, WHO_PROCESS, 0, priority) };
}

/// A file that is written front to back.
trait Sequential: Sized {
    /// Makes a file, or takes one over with its content, to write.
    async fn create(path: &Path) -> io::Result<Self>;
    /// Writes whole blocks.
    async fn write(&self, bytes: &[u8], offset: u64) -> io::Result<()>;
    async fn sync(&self) -> io::Result<()>;
    /// Finds the space of a file that will be `size` bytes long.
    async fn allocate(&self, size: u64) -> io::Result<()>;
    async fn truncate(&self, size: u64) -> io::Result<()>;
    async fn close(self) -> io::Result<()>;
    async fn pause(wait: Duration);
}

async fn serve<F: Sequential>(job: Job) {
    let Job { kind, requests, replies } = job;
    match kind {
        Kind::Write { target, room } => match Writing::<F>::create(target, room).await {
            Ok(writing) => {
                reply(&replies, Reply::Opened(Ok(0)));
                serve_writes(writing, &requests, &replies).await;
            }
            Err(error) => reply(&replies, Reply::Opened(Err(error))),
        },
        Kind::Read { path } => match Plain::opened(&path, Plain::READ) {
            Ok((plain, size)) => {
                reply(&replies, Reply::Opened(Ok(size)));
                serve_reads(&plain.file, &requests, &replies).await;
            }
            Err(error) => reply(&replies, Reply::Opened(Err(error))),
        },
        Kind::Zero { target, size } => match Writing::<F>::create(target, None).await {
            Ok(writing) => {
                reply(&replies, Reply::Opened(Ok(0)));
                reply(&replies, Reply::Ended(zero(writing, size).await));
            }
            Err(error) => reply(&replies, Reply::Opened(Err(error))),
        },
    }
}

/// There is room for every reply that can be outstanding. A shard that is gone needs none.
fn reply(replies: &Sender<Reply>, reply: Reply) {
    let _ = replies.try_send(reply);
}

async fn serve_writes<F: Sequential>(
    mut writing: Writing<F>,
    requests: &Requests,
    replies: &Sender<Reply>,
) {
    // After a failure nothing is written any more: a later chunk must not close the gap.
    let mut failed: Option<io::ErrorKind> = None;
    while let Some(request) = requests.next().await {
        match (request, failed) {
            (Request::Write { .. }, Some(kind)) => reply(replies, Reply::Chunk(Err(kind.into()))),
            (Request::Write { buffer, filled }, None) => {
                let result = writing.append(&buffer, filled).await;
                failed = result.as_ref().err().map(io::Error::kind);
                reply(replies, Reply::Chunk(result.map(|()| buffer)));
            }
            (Request::Finish, Some(kind)) => {
                let _ = writing.discard().await;
                reply(replies, Reply::Ended(Err(kind.into())));
                return;
            }
            (Request::Finish, None) => {
                reply(replies, Reply::Ended(writing.finish().await));
                return;
            }
            (Request::Discard, _) => {
                reply(replies, Reply::Ended(writing.discard().await));
                return;
            }
            (Request::Read(_), _) => unreachable!("a writer does not read"),
        }
    }
    let _ = writing.file.close().await;
}

async fn serve_reads(file: &SharedFile, requests: &Requests, replies: &Sender<Reply>) {
    let mut offset = 0u64;
    while let Some(request) = requests.next().await {
        let Request::Read(mut buffer) = request else {
            unreachable!("a reader only reads");
        };
        let result = files::read(file, &mut buffer, offset);
        offset += BULK_CHUNK_BYTES as u64;
        reply(
            replies,
            Reply::Chunk(result.map(|count| {
                buffer.set_len(count);
                buffer
            })),
        );
    }
}

async fn zero<F: Sequential>(mut writing: Writing<F>, size: u64) -> io::Result<u64> {
    // A disk without room for all of it is found out before any of it is filled.
    match writing.file.allocate(size).await {
        Err(error) if error.kind() != io::ErrorKind::Unsupported => {
            let _ = writing.discard().await;
            return Err(error);
        }
        _ => {}
    }
    let zeros = AlignedBuffer::zeroed(BULK_CHUNK_BYTES);
    while writing.size < size {
        let left = usize::try_from(size - writing.size).unwrap_or(usize::MAX);
        let filled = left.min(BULK_CHUNK_BYTES);
        let padded = filled.next_multiple_of(DIRECT_ALIGN_BYTES);
        if let Err(error) = writing.append(&zeros[..padded], filled).await {
            let _ = writing.discard().await;
            return Err(error);
        }
    }
    writing.finish().await
}

/// A file on its way to its name.
struct Writing<F> {
    file: F,
    temporary: PathBuf,
    target: PathBuf,
    size: u64,
    unsynced: u64,
    pace: Pace,
}

impl<F: Sequential> Writing<F> {
    async fn create(target: PathBuf, room: Option<PathBuf>) -> io::Result<Writing<F>> {
        let temporary = temporary(&target);
        // A fresh file: the thread of a job that was given up may still write to the old one.
        match files::execute(&Call::Remove(temporary.clone()), None) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        if let Some(from) = room {
            // Where it is gone the file finds its own space.
            let _ = files::execute(&Call::Rename { from, to: temporary.clone() }, None);
        }
        let file = match F::create(&temporary).await {
            Ok(file) => file,
            Err(error) => {
                // It may hold the space of `room`, which its owner then has to find again.
                let _ = files::execute(&Call::Remove(temporary), None);
                return Err(error);
            }
        };
        Ok(Writing { file, temporary, target, size: 0, unsynced: 0, pace: Pace::new() })
    }

    /// Appends whole blocks of which the first `filled` bytes count.
    async fn append(&mut self, blocks: &[u8], filled: usize) -> io::Result<()> {
        assert!(self.size.is_multiple_of(DIRECT_ALIGN_BYTES as u64), "only the last is not full");
        for (number, piece) in blocks.chunks(BULK_PIECE_BYTES).enumerate() {
            let offset = self.size + (number * BULK_PIECE_BYTES) as u64;
            self.file.write(piece, offset).await?;
            if let Some(wait) = self.pace.after(piece.len()) {
                F::pause(wait).await;
            }
        }
        self.size += filled as u64;
        self.unsynced += filled as u64;
        if self.unsynced >= BULK_SYNC_BYTES {
            self.file.sync().await?;
            self.unsynced = 0;
        }
        Ok(())
    }

    async fn finish(self) -> io::Result<u64> {
        let (temporary, target) = (self.temporary.clone(), self.target.clone());
        let ended = self.end().await;
        if ended.is_err() {
            for path in [target, temporary] {
                let _ = files::execute(&Call::Remove(path), None);
            }
        }
        ended
    }

    /// Cuts off what its room had beyond it, in pieces, and makes it durable. The file is waited
    /// for, so the device is left to others only for as long as each piece took.
    async fn cut_to_size(&self) -> io::Result<()> {
        let mut size = std::fs::metadata(&self.temporary)?.len();
        if files::free_bytes(&self.temporary).is_ok_and(|free| free < size) {
            // On a disk that is nearly full writes wait for this space.
            size = self.size;
        }
        loop {
            let start = Instant::now();
            size = size.saturating_sub(BULK_CUT_BYTES).max(self.size);
            self.file.truncate(size).await?;
            self.file.sync().await?;
            if size == self.size {
                return Ok(());
            }
            F::pause(start.elapsed()).await;
        }
    }

    async fn end(self) -> io::Result<u64> {
        let durable = self.cut_to_size().await;
        // In any case: glommio closes no file by itself once its executor ends.
        let closed = self.file.close().await;
        durable.and(closed)?;
        let rename = Call::Rename { from: self.temporary, to: self.target.clone() };
        files::execute(&rename, None)?;
        files::execute(&Call::SyncDir(directory(&self.target).to_path_buf()), None)?;
        Ok(self.size)
    }

    async fn discard(self) -> io::Result<u64> {
        let _ = self.file.close().await;
        files::execute(&Call::Remove(self.temporary), None)?;
        Ok(self.size)
    }
}

/// The rate limit of one job.
struct Pace {
    /// When the bytes so far are due.
    due: Instant,
}

impl Pace {
    fn new() -> Pace {
        Pace { due: Instant::now() }
    }

    /// How long to wait after `bytes` were written.
    fn after(&mut self, bytes: usize) -> Option<Duration> {
        let now = Instant::now();
        let earliest = now.checked_sub(BULK_BURST).unwrap_or(now);
        let cost = bytes as u64 * 1_000_000_000 / BULK_RATE_BYTES_PER_S;
        self.due = self.due.max(earliest) + Duration::from_nanos(cost);
        self.due.checked_duration_since(now).filter(|wait| !wait.is_zero())
    }
}

/// Blocking calls.
struct Plain {
    file: SharedFile,
}

impl Plain {
    const CREATE: OpenHow = OpenHow { create: true, exclusive: false, write: true, direct: true };
    const READ: OpenHow = OpenHow { direct: true, ..OpenHow::READ };

    fn opened(path: &Path, how: OpenHow) -> io::Result<(Plain, u64)> {
        match files::execute(&Call::Open { path: path.to_path_buf(), how }, None)? {
            Outcome::File { file, size, .. } => Ok((Plain { file }, size)),
            _ => unreachable!("an open gives a file"),
        }
    }
}

impl Sequential for Plain {
    async fn create(path: &Path) -> io::Result<Plain> {
        Plain::opened(path, Plain::CREATE).map(|(plain, _)| plain)
    }

    async fn write(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        files::write(&self.file, bytes, offset, Durability::System)
    }

    async fn sync(&self) -> io::Result<()> {
        Ok(rustix::fs::fdatasync(&self.file)?)
    }

    async fn allocate(&self, size: u64) -> io::Result<()> {
        files::allocate(&self.file, size)
    }

    async fn truncate(&self, size: u64) -> io::Result<()> {
        Ok(rustix::fs::ftruncate(&self.file, size)?)
    }

    async fn close(self) -> io::Result<()> {
        Ok(())
    }

    async fn pause(wait: Duration) {
        thread::sleep(wait);
    }
}

/// glommio's DMA files.
struct Dma {
    file: DmaFile,
}

impl Sequential for Dma {
    async fn create(path: &Path) -> io::Result<Dma> {
        // Not to be read: glommio finds out by a read whether it can poll a device for its results,
        // an empty file lets that pass everywhere, and each write then keeps a core busy.
        let mut options = OpenOptions::new();
        options.write(true).create(true).mode(0o600);
        let file = options.dma_open(path).await.map_err(plain_error)?;
        Ok(Dma { file })
    }

    async fn write(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut written = 0;
        while written < bytes.len() {
            let rest = &bytes[written..];
            let mut buffer = self.file.alloc_dma_buffer(rest.len());
            buffer.as_bytes_mut()[..rest.len()].copy_from_slice(rest);
            let from = offset + written as u64;
            let count = self.file.write_at(buffer, from).await.map_err(plain_error)?;
            written += count;
            // A rest that is no whole block could not be written directly.
            if count == 0 || !written.is_multiple_of(DIRECT_ALIGN_BYTES) {
                return Err(short_write(written, bytes.len()));
            }
        }
        Ok(())
    }

    async fn sync(&self) -> io::Result<()> {
        self.file.fdatasync().await.map_err(plain_error)
    }

    async fn allocate(&self, size: u64) -> io::Result<()> {
        match self.file.pre_allocate(size, false).await.map_err(plain_error) {
            Err(error) if error.raw_os_error() == Some(libc::EOPNOTSUPP) => {
                Err(io::ErrorKind::Unsupported.into())
            }
            other => other,
        }
    }

    async fn truncate(&self, size: u64) -> io::Result<()> {
        self.file.truncate(size).await.map_err(plain_error)
    }

    async fn close(self) -> io::Result<()> {
        self.file.close().await.map_err(plain_error)
    }

    async fn pause(wait: Duration) {
        // Nothing else runs on this thread, and glommio's own timer takes a dozen calls.
        thread::sleep(wait);
    }
}

/// The system's own error, with its number, out of glommio's wrapping.
fn plain_error(error: GlommioError<()>) -> io::Error {
    match error {
        GlommioError::IoError(source) | GlommioError::EnhancedIoError { source, .. } => source,
        other => other.into(),
    }
}

/// Runs a future on the calling thread.
fn block_on(future: impl Future<Output = ()>) {
    struct Unpark(Thread);
    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    let mut future = pin!(future);
    while future.as_mut().poll(&mut Context::from_waker(&waker)) == Poll::Pending {
        thread::park();
    }
}

#[cfg(test)]
mod tests {
    use glommio::{LocalExecutorBuilder, Placement};

    use super::*;

    /// Times that this thread slept.
    fn sleeps() -> u64 {
        let status = std::fs::read_to_string("/proc/thread-self/status").unwrap();
        let count = status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"));
        count.unwrap().trim().parse().unwrap()
    }

    /// What a checkpoint left of its room was freed in one go, and the log waited behind that.
    #[test]
    fn what_is_left_of_a_room_goes_in_pieces() {
        const PIECES: u64 = 16;
        let target = std::env::current_exe().unwrap().with_extension("bulk-cut");
        let room = target.with_extension("bulk-room");
        std::fs::File::create(&room).unwrap().set_len(PIECES * BULK_CUT_BYTES).unwrap();
        block_on(async {
            let mut writing = Writing::<Plain>::create(target.clone(), Some(room)).await.unwrap();
            writing.append(&AlignedBuffer::zeroed(DIRECT_ALIGN_BYTES), 7).await.unwrap();
            let before = sleeps();
            writing.cut_to_size().await.unwrap();
            assert!(sleeps() - before >= PIECES / 2);
            writing.finish().await.unwrap();
        });
        assert_eq!(std::fs::read(&target).unwrap(), [0; 7]);
        std::fs::remove_file(target).unwrap();
    }

    /// A core that polls for the end of a write is taken from the shard.
    #[test]
    fn a_bulk_write_sleeps_until_the_device_is_done() {
        const PIECES: u64 = 32;
        let path = std::env::current_exe().unwrap().with_extension("bulk-write");
        let executor = LocalExecutorBuilder::new(Placement::Unbound).make().unwrap();
        executor.run(async {
            let file = Dma::create(&path).await.unwrap();
            let piece = vec![1; BULK_PIECE_BYTES];
            let before = sleeps();
            for number in 0..PIECES {
                file.write(&piece, number * BULK_PIECE_BYTES as u64).await.unwrap();
            }
            let slept = sleeps() - before;
            file.close().await.unwrap();
            assert!(slept >= PIECES / 2, "slept {slept} times in {PIECES} writes");
        });
        std::fs::remove_file(path).unwrap();
    }
}
