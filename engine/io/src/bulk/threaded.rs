//! Bulk jobs on a thread of their own, seen from the shard.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::job::{Job, Kind, Request, RequestQueue, Response};
use super::worker;
use crate::buffer::AlignedBuffer;
use crate::driver::BulkPlane;
use crate::exec::Io;
use crate::limits::{BULK_CHUNK_BYTES, BULK_CHUNKS_MAX, DIRECT_ALIGN_BYTES};
use crate::mailbox::{Receiver, mailbox};

/// Replies that may wait: one for each chunk, of the opening and of the end.
const RESPONSES_MAX: usize = BULK_CHUNKS_MAX + 2;

/// The line to a job's thread. The thread ends when it is dropped.
struct JobHandle {
    requests: Arc<RequestQueue>,
    responses: Receiver<Response>,
}

impl JobHandle {
    fn start(io: &Io, plane: BulkPlane, kind: Kind) -> io::Result<JobHandle> {
        let (sender, responses) = mailbox(io, RESPONSES_MAX);
        let requests = Arc::new(RequestQueue::default());
        worker::start(plane, Job { kind, requests: requests.clone(), responses: sender })?;
        Ok(JobHandle { requests, responses })
    }

    async fn opened(&self) -> io::Result<u64> {
        match self.responses.receive().await {
            Some(Response::Opened(result)) => result,
            Some(_) => unreachable!("a job first says whether its file is open"),
            None => Err(thread_died()),
        }
    }

    async fn chunk(&self) -> io::Result<AlignedBuffer> {
        match self.responses.receive().await {
            Some(Response::Chunk(result)) => result,
            Some(_) => unreachable!("each chunk is answered by a chunk"),
            None => Err(thread_died()),
        }
    }

    async fn finished(&self) -> io::Result<u64> {
        match self.responses.receive().await {
            Some(Response::Finished(result)) => result,
            Some(_) => unreachable!("the end is answered last"),
            None => Err(thread_died()),
        }
    }
}

impl Drop for JobHandle {
    fn drop(&mut self) {
        self.requests.close();
    }
}

/// The thread panicked: for want of a descriptor or of memory, where its executor takes no refusal.
/// That is a shortage, and the job may be tried again. Whoever tries for ever says so only once, so
/// each time is told here.
fn thread_died() -> io::Error {
    let error = "the thread of a bulk job ended before its job";
    tracing::warn!("{error}; see standard error");
    io::Error::new(io::ErrorKind::WouldBlock, error)
}

/// Writes one file.
pub(super) struct ThreadedWriter {
    job: JobHandle,
    /// Chunks that the thread has.
    in_flight: usize,
    /// Chunks that came back.
    spare: Vec<AlignedBuffer>,
    buffer: Option<AlignedBuffer>,
    filled: usize,
}

impl ThreadedWriter {
    pub(super) async fn create(
        io: &Io,
        plane: BulkPlane,
        target: &Path,
        reserve: Option<&Path>,
    ) -> io::Result<ThreadedWriter> {
        let (target, reserve) = (target.to_path_buf(), reserve.map(Path::to_path_buf));
        let job = JobHandle::start(io, plane, Kind::Write { target, reserve })?;
        job.opened().await?;
        Ok(ThreadedWriter { job, in_flight: 0, spare: Vec::new(), buffer: None, filled: 0 })
    }

    pub(super) async fn write(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let mut buffer = match self.buffer.take() {
                Some(buffer) => buffer,
                None => self.empty_chunk().await?,
            };
            let take = bytes.len().min(BULK_CHUNK_BYTES - self.filled);
            buffer[self.filled..self.filled + take].copy_from_slice(&bytes[..take]);
            self.filled += take;
            bytes = &bytes[take..];
            self.buffer = Some(buffer);
            if self.filled == BULK_CHUNK_BYTES {
                self.flush();
            }
        }
        Ok(())
    }

    /// Waits for a chunk to come back when all are away.
    async fn empty_chunk(&mut self) -> io::Result<AlignedBuffer> {
        if let Some(buffer) = self.spare.pop() {
            return Ok(buffer);
        }
        if self.in_flight < BULK_CHUNKS_MAX {
            return Ok(AlignedBuffer::zeroed(BULK_CHUNK_BYTES));
        }
        self.reclaim_chunk().await?;
        Ok(self.spare.pop().expect("it came back in the line above"))
    }

    async fn reclaim_chunk(&mut self) -> io::Result<()> {
        let result = self.job.chunk().await;
        self.in_flight -= 1;
        let mut buffer = result?;
        buffer.set_len(BULK_CHUNK_BYTES);
        self.spare.push(buffer);
        Ok(())
    }

    fn flush(&mut self) {
        let Some(mut buffer) = self.buffer.take() else { return };
        let filled = std::mem::take(&mut self.filled);
        let padded = filled.next_multiple_of(DIRECT_ALIGN_BYTES);
        buffer[filled..padded].fill(0);
        buffer.set_len(padded);
        self.in_flight += 1;
        self.job.requests.push(Request::Write { buffer, filled });
    }

    pub(super) async fn finish(mut self) -> io::Result<u64> {
        self.flush();
        while self.in_flight > 0 {
            if let Err(error) = self.reclaim_chunk().await {
                let _ = self.discard().await;
                return Err(error);
            }
        }
        self.job.requests.push(Request::Finish);
        self.job.finished().await
    }

    pub(super) async fn discard(mut self) -> io::Result<()> {
        while self.in_flight > 0 {
            // The file goes; why some of it failed was told before, or is of no more use.
            let _ = self.reclaim_chunk().await;
        }
        self.job.requests.push(Request::Discard);
        self.job.finished().await.map(drop)
    }
}

/// Reads one file, ahead of its reader.
pub(super) struct ThreadedReader {
    job: JobHandle,
    size: u64,
    /// Bytes handed out.
    position: u64,
    /// Bytes asked for.
    requested: u64,
}

impl ThreadedReader {
    pub(super) async fn open(io: &Io, plane: BulkPlane, path: &Path) -> io::Result<ThreadedReader> {
        let job = JobHandle::start(io, plane, Kind::Read { path: path.to_path_buf() })?;
        let size = job.opened().await?;
        let mut reader = ThreadedReader { job, size, position: 0, requested: 0 };
        for _ in 0..BULK_CHUNKS_MAX {
            reader.request_chunk(None);
        }
        Ok(reader)
    }

    pub(super) fn size(&self) -> u64 {
        self.size
    }

    fn request_chunk(&mut self, recycled: Option<AlignedBuffer>) {
        if self.requested < self.size {
            self.requested += BULK_CHUNK_BYTES as u64;
            self.job.requests.push(Request::Read(super::read_buffer(recycled, u64::MAX)));
        }
    }

    pub(super) async fn next(
        &mut self,
        recycled: Option<AlignedBuffer>,
    ) -> io::Result<Option<AlignedBuffer>> {
        if self.position >= self.size {
            return Ok(None);
        }
        let buffer = self.job.chunk().await?;
        self.position += buffer.len() as u64;
        // A short chunk before the end: the file was cut while it was read.
        if buffer.is_empty() || (buffer.len() < BULK_CHUNK_BYTES && self.position < self.size) {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.request_chunk(recycled);
        Ok(Some(buffer))
    }
}

pub(super) async fn zero_file(
    io: &Io,
    plane: BulkPlane,
    target: &Path,
    size: u64,
) -> io::Result<()> {
    let kind = Kind::Zero { target: PathBuf::from(target), size };
    let job = JobHandle::start(io, plane, kind)?;
    job.opened().await?;
    job.finished().await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A thread that panicked for want of a descriptor ended the member: the log, which waits for
    /// what is short, took the disk for broken.
    #[test]
    fn a_job_whose_thread_died_can_be_retried() {
        assert!(crate::is_resource_shortage(&thread_died()));
    }
}
