//! The worker thread of a bulk job. It uses a glommio executor, or blocking I/O when io_uring is
//! unavailable or the file is not opened for direct I/O.
//!
//! A thread with a glommio executor is kept for later jobs: glommio never closes an executor's
//! eventfd, so a member that created thousands of executors would run out of file descriptors.
//! Other threads exit with their job.
//!
//! A checkpoint write runs at low priority (`BULK_NICE` and the lowest best-effort I/O priority),
//! but never in an idle class, where it could starve (`docs/decisions/scheduling.md`).

use std::future::Future;
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::mpsc::{SendError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use glommio::GlommioError;
use glommio::io::{DmaFile, OpenOptions};

use super::job::{Job, Request, RequestQueue, Response};
use super::{Throttle, executor, temporary_path};
use crate::disk::{Durability, OpenFlags};
use crate::driver::{BulkPlane, FsCall};
use crate::limits::{
    BULK_BURST, BULK_CHUNK_BYTES, BULK_NICE, BULK_RATE_BYTES_PER_S, BULK_SYNC_BYTES,
    BULK_TRUNCATE_BYTES, BULK_WRITE_BYTES, DIRECT_ALIGN_BYTES,
};
use crate::mailbox::Sender;
use crate::system::files;
use crate::system::open_file::{OpenFile, short_write};
use crate::system::seccomp::Feature;

/// Idle glommio threads.
static IDLE: Mutex<Vec<SyncSender<Job>>> = Mutex::new(Vec::new());

/// Runs a job on an idle glommio thread if it can use one, otherwise on a new thread.
pub(super) fn start(plane: BulkPlane, mut job: Job) -> io::Result<()> {
    let use_blocking = plane != BulkPlane::Glommio;
    while !use_blocking && let Some(idle) = idle_threads().pop() {
        match idle.send(job) {
            Ok(()) => return Ok(()),
            // The idle thread has panicked. Try the next one.
            Err(SendError(unsent)) => job = unsent,
        }
    }
    crate::threads::spawn("ringbolt-bulk", move || {
        lower_priority();
        if use_blocking { block_on(serve::<Blocking>(job)) } else { run_glommio_thread(job) }
    })?;
    Ok(())
}

fn idle_threads() -> MutexGuard<'static, Vec<SyncSender<Job>>> {
    IDLE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs `job`, then registers the thread as idle and runs later jobs.
fn run_glommio_thread(job: Job) {
    let Some(executor) = executor::make() else { return block_on(serve::<Blocking>(job)) };
    let (sender, jobs) = sync_channel(1);
    let mut next = Ok(job);
    while let Ok(job) = next {
        if glommio_supports(&job.target) {
            executor.run(serve::<Dma>(job));
        } else {
            block_on(serve::<Blocking>(job));
        }
        idle_threads().push(sender.clone());
        next = jobs.recv();
    }
}

/// Whether the job's file may use direct I/O and glommio can find its block device. An error is
/// ignored here; it surfaces when the job opens the file.
fn glommio_supports(target: &Path) -> bool {
    let opened = OpenFile::open(&temporary_path(target), Blocking::CREATE);
    opened.is_ok_and(|(file, _)| {
        file.is_direct() && glommio_finds_device(&file) && stable_path(&file).exists()
    })
}

/// A path that leads to `file` even if its directory is moved. glommio looks a path up a second
/// time after opening it, and panics if it is gone by then.
fn stable_path(file: &OpenFile) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_fd().as_raw_fd()).into()
}

/// glommio assumes that a file's disk is the device with minor number 0. It panics if that device
/// is a partition, for example on a partitioned RAID array.
fn glommio_finds_device(file: &OpenFile) -> bool {
    let Ok(stat) = rustix::fs::fstat(file) else { return false };
    let disk = format!("/sys/dev/block/{}:0", rustix::fs::major(stat.st_dev));
    match std::fs::canonicalize(disk) {
        Ok(disk) => std::fs::read_to_string(disk.join("queue/rotational")).is_ok(),
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    }
}

/// Lowers the CPU and I/O priority of this thread. On failure the job runs at normal priority.
fn lower_priority() {
    const WHO_PROCESS: libc::c_int = 1;
    const CLASS_SHIFT: libc::c_int = 13;
    const CLASS_BEST_EFFORT: libc::c_int = 2;
    const LOWEST: libc::c_int = 7;
    crate::process::lower_thread_priority(BULK_NICE);
    if Feature::IoPriority.is_fatal() {
        return;
    }
    let priority = (CLASS_BEST_EFFORT << CLASS_SHIFT) | LOWEST;
    // SAFETY: the arguments are three integers, no pointers; 0 selects the calling thread.
    // JUSTIFICATION: neither rustix nor libc wraps ioprio_set.
    let _ = unsafe { libc::syscall(libc::SYS_ioprio_set, WHO_PROCESS, 0, priority) };
}

/// A sequentially written file, implemented with blocking I/O and with glommio.
trait SequentialFile: Sized {
    /// Opens a file for writing, creating it if necessary. Existing contents are kept.
    async fn create(path: &Path) -> io::Result<Self>;
    /// Writes `bytes`, which must be whole blocks.
    async fn write(&self, bytes: &[u8], offset: u64) -> io::Result<()>;
    async fn sync(&self) -> io::Result<()>;
    async fn truncate(&self, size: u64) -> io::Result<()>;
    async fn close(self) -> io::Result<()>;
    async fn sleep(wait: Duration);
}

async fn serve<F: SequentialFile>(job: Job) {
    let Job { target, reserve, requests, responses } = job;
    match OutputFile::<F>::create(target, reserve).await {
        Ok(output) => {
            respond(&responses, Response::Opened(Ok(())));
            serve_writes(output, &requests, &responses).await;
        }
        Err(error) => respond(&responses, Response::Opened(Err(error))),
    }
}

/// The mailbox has capacity for all outstanding responses, so a send fails only if the shard has
/// dropped the job and needs no response.
fn respond(responses: &Sender<Response>, response: Response) {
    let _ = responses.try_send(response);
}

async fn serve_writes<F: SequentialFile>(
    mut output: OutputFile<F>,
    requests: &RequestQueue,
    responses: &Sender<Response>,
) {
    // After a failed write all later writes fail too, so that the file cannot have a hole.
    let mut failed: Option<io::ErrorKind> = None;
    while let Some(request) = requests.next().await {
        match (request, failed) {
            (Request::Write { .. }, Some(kind)) => {
                respond(responses, Response::Chunk(Err(kind.into())))
            }
            (Request::Write { buffer, filled, throttle }, None) => {
                let result = output.append(&buffer, filled, throttle).await;
                failed = result.as_ref().err().map(io::Error::kind);
                respond(responses, Response::Chunk(result.map(|()| buffer)));
            }
            (Request::Finish, Some(kind)) => {
                let _ = output.file.close().await;
                respond(responses, Response::Finished(Err(kind.into())));
                return;
            }
            (Request::Finish, None) => {
                respond(responses, Response::Finished(output.finish().await));
                return;
            }
            (Request::Close, _) => {
                let closed = output.file.close().await;
                respond(responses, Response::Finished(closed.map(|()| output.size)));
                return;
            }
        }
    }
    let _ = output.file.close().await;
}

/// A file that is being written under its temporary name.
struct OutputFile<F> {
    file: F,
    temporary: PathBuf,
    size: u64,
    unsynced: u64,
    limiter: RateLimiter,
}

impl<F: SequentialFile> OutputFile<F> {
    async fn create(target: PathBuf, reserve: Option<PathBuf>) -> io::Result<OutputFile<F>> {
        let temporary = temporary_path(&target);
        // Always use a new inode: the thread of an abandoned job may still write to the old one.
        match files::execute(&FsCall::Remove(temporary.clone()), None) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        if let Some(from) = reserve {
            // If the reserve file is missing, the new file allocates its own space.
            let _ = files::execute(&FsCall::Rename { from, to: temporary.clone() }, None);
        }
        let file = match F::create(&temporary).await {
            Ok(file) => file,
            Err(error) => {
                // The file may be the renamed reserve. Free its space, so that the owner can
                // reserve it again.
                let _ = files::execute(&FsCall::Remove(temporary), None);
                return Err(error);
            }
        };
        Ok(OutputFile { file, temporary, size: 0, unsynced: 0, limiter: RateLimiter::new() })
    }

    /// Appends `blocks`, of which the first `filled` bytes are data and the rest is padding.
    async fn append(&mut self, blocks: &[u8], filled: usize, throttle: Throttle) -> io::Result<()> {
        assert!(
            self.size.is_multiple_of(DIRECT_ALIGN_BYTES as u64),
            "append after a partial block"
        );
        let is_throttled = throttle != Throttle::Off;
        let step = if is_throttled { BULK_WRITE_BYTES } else { BULK_CHUNK_BYTES };
        for (number, slice) in blocks.chunks(step).enumerate() {
            let start = Instant::now();
            self.file.write(slice, self.size + (number * step) as u64).await?;
            let rest = throttle.rest_after(start.elapsed());
            if is_throttled && let Some(wait) = self.limiter.delay_after(slice.len()).max(rest) {
                F::sleep(wait).await;
            }
        }
        self.size += filled as u64;
        self.unsynced += filled as u64;
        if self.unsynced >= BULK_SYNC_BYTES {
            let start = Instant::now();
            self.file.sync().await?;
            self.unsynced = 0;
            if let Some(rest) = throttle.rest_after(start.elapsed()) {
                F::sleep(rest).await;
            }
        }
        Ok(())
    }

    /// Cuts off the preallocated space beyond the data, in steps of `BULK_TRUNCATE_BYTES`, and
    /// syncs the file. Pauses between the steps leave the device to other I/O. The caller is
    /// waiting, so each pause lasts only as long as the preceding step.
    async fn truncate_gradually(&self) -> io::Result<()> {
        let mut size = std::fs::metadata(&self.temporary)?.len();
        if files::free_bytes(&self.temporary).is_ok_and(|free| free < size) {
            // The disk is nearly full and writes are waiting for this space: free it in one step.
            size = self.size;
        }
        loop {
            let start = Instant::now();
            size = size.saturating_sub(BULK_TRUNCATE_BYTES).max(self.size);
            self.file.truncate(size).await?;
            self.file.sync().await?;
            if size == self.size {
                return Ok(());
            }
            F::sleep(start.elapsed()).await;
        }
    }

    async fn finish(self) -> io::Result<u64> {
        let durable = self.truncate_gradually().await;
        // Close even after an error: glommio does not close files once its executor has ended.
        let closed = self.file.close().await;
        durable.and(closed).map(|()| self.size)
    }
}

/// Limits one job to `BULK_RATE_BYTES_PER_S`, with bursts of up to `BULK_BURST`.
struct RateLimiter {
    /// The time at which the bytes written so far are within the rate limit.
    due: Instant,
}

impl RateLimiter {
    fn new() -> RateLimiter {
        RateLimiter { due: Instant::now() }
    }

    /// Records a write of `bytes` and returns how long to sleep, if at all.
    fn delay_after(&mut self, bytes: usize) -> Option<Duration> {
        let now = Instant::now();
        let earliest = now.checked_sub(BULK_BURST).unwrap_or(now);
        let cost = bytes as u64 * 1_000_000_000 / BULK_RATE_BYTES_PER_S;
        self.due = self.due.max(earliest) + Duration::from_nanos(cost);
        self.due.checked_duration_since(now).filter(|wait| !wait.is_zero())
    }
}

/// A file accessed with blocking system calls.
struct Blocking {
    file: OpenFile,
}

impl Blocking {
    const CREATE: OpenFlags =
        OpenFlags { create: true, exclusive: false, write: true, direct: true };
}

impl SequentialFile for Blocking {
    async fn create(path: &Path) -> io::Result<Blocking> {
        Ok(Blocking { file: OpenFile::open(path, Blocking::CREATE)?.0 })
    }

    async fn write(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.file.write(bytes, offset, Durability::System)
    }

    async fn sync(&self) -> io::Result<()> {
        self.file.sync()
    }

    async fn truncate(&self, size: u64) -> io::Result<()> {
        Ok(rustix::fs::ftruncate(&self.file, size)?)
    }

    async fn close(self) -> io::Result<()> {
        Ok(())
    }

    async fn sleep(wait: Duration) {
        thread::sleep(wait);
    }
}

/// A file accessed with glommio's direct I/O.
struct Dma {
    file: DmaFile,
}

impl SequentialFile for Dma {
    async fn create(path: &Path) -> io::Result<Dma> {
        // Open write-only. glommio probes with a read whether the device supports polled
        // completions. On an empty file that probe always succeeds, and every write would then
        // busy-poll a core.
        let created = Blocking::create(path).await?.file;
        let opened = OpenOptions::new().write(true).dma_open(stable_path(&created)).await;
        Ok(Dma { file: opened.map_err(to_io_error)? })
    }

    async fn write(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut written = 0;
        while written < bytes.len() {
            let rest = &bytes[written..];
            let mut buffer = self.file.alloc_dma_buffer(rest.len());
            buffer.as_bytes_mut()[..rest.len()].copy_from_slice(rest);
            let from = offset + written as u64;
            let count = self.file.write_at(buffer, from).await.map_err(to_io_error)?;
            written += count;
            // After an unaligned short write, the remainder cannot be written with direct I/O.
            if count == 0 || !written.is_multiple_of(DIRECT_ALIGN_BYTES) {
                return Err(short_write(written, bytes.len()));
            }
        }
        Ok(())
    }

    async fn sync(&self) -> io::Result<()> {
        self.file.fdatasync().await.map_err(to_io_error)
    }

    async fn truncate(&self, size: u64) -> io::Result<()> {
        self.file.truncate(size).await.map_err(to_io_error)
    }

    async fn close(self) -> io::Result<()> {
        self.file.close().await.map_err(to_io_error)
    }

    async fn sleep(wait: Duration) {
        // A blocking sleep is fine: nothing else runs on this thread, and glommio's timer costs a
        // dozen system calls.
        thread::sleep(wait);
    }
}

/// Unwraps the underlying OS error, so that its errno is preserved.
fn to_io_error(error: GlommioError<()>) -> io::Error {
    match error {
        GlommioError::IoError(source) | GlommioError::EnhancedIoError { source, .. } => source,
        other => other.into(),
    }
}

/// Runs a future to completion on the calling thread.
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
    use procfs::FromRead;
    use procfs::process::Status;
    use ringbolt_test_support::skip;

    use super::*;
    use crate::buffer::AlignedBuffer;
    use crate::tests::temporary_directory;

    /// The number of times this thread has slept.
    fn voluntary_switches() -> u64 {
        Status::from_file("/proc/thread-self/status").unwrap().voluntary_ctxt_switches.unwrap()
    }

    /// The unused end of a preallocated file is freed in steps with pauses. Freeing it all at once
    /// would stall WAL writes.
    #[test]
    fn unused_reserve_is_truncated_gradually() {
        const STEPS: u64 = 16;
        let directory = temporary_directory();
        let [target, reserve] = ["cut", "reserve"].map(|name| directory.path().join(name));
        std::fs::File::create(&reserve).unwrap().set_len(STEPS * BULK_TRUNCATE_BYTES).unwrap();
        block_on(async {
            let mut output =
                OutputFile::<Blocking>::create(target.clone(), Some(reserve)).await.unwrap();
            output
                .append(&AlignedBuffer::zeroed(DIRECT_ALIGN_BYTES), 7, Throttle::Rate)
                .await
                .unwrap();
            let before = voluntary_switches();
            output.truncate_gradually().await.unwrap();
            assert!(voluntary_switches() - before >= STEPS / 2);
            output.finish().await.unwrap();
        });
        assert_eq!(std::fs::read(temporary_path(&target)).unwrap(), [0; 7]);
    }

    /// A bulk write must sleep, not busy-poll: polling would take CPU time from the shard.
    #[test]
    fn a_bulk_write_sleeps_until_the_device_is_done() {
        const STEPS: u64 = 32;
        if crate::tests::lacks_io_uring() {
            return;
        }
        let directory = temporary_directory();
        let Some(executor) = crate::bulk::executor::make() else {
            return skip::report("glommio gets no ring; raise the memlock limit: ulimit -l 8192");
        };
        executor.run(async {
            let file = Dma::create(&directory.path().join("file")).await.unwrap();
            let slice = vec![1; BULK_WRITE_BYTES];
            let before = voluntary_switches();
            for number in 0..STEPS {
                file.write(&slice, number * BULK_WRITE_BYTES as u64).await.unwrap();
            }
            let slept = voluntary_switches() - before;
            file.close().await.unwrap();
            assert!(slept >= STEPS / 2, "slept {slept} times in {STEPS} writes");
        });
    }
}
