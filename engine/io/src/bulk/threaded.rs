//! The shard's side of a bulk job that runs on a worker thread.

use std::io;
use std::path::Path;
use std::sync::Arc;

use super::job::{Job, Request, RequestQueue, Response};
use super::{Throttle, worker};
use crate::buffer::AlignedBuffer;
use crate::driver::BulkPlane;
use crate::exec::Io;
use crate::limits::{BULK_CHUNK_BYTES, BULK_CHUNKS_MAX, DIRECT_ALIGN_BYTES};
use crate::mailbox::{Receiver, mailbox};

/// Capacity of the response mailbox: one response per chunk, plus `Opened` and `Finished`.
const RESPONSES_MAX: usize = BULK_CHUNKS_MAX + 2;

/// The channels to a job's worker thread. Dropping the handle ends the job.
struct JobHandle {
    requests: Arc<RequestQueue>,
    responses: Receiver<Response>,
}

impl JobHandle {
    fn start(
        io: &Io,
        plane: BulkPlane,
        target: &Path,
        reserve: Option<&Path>,
    ) -> io::Result<JobHandle> {
        let (target, reserve) = (target.into(), reserve.map(Path::to_path_buf));
        let (sender, responses) = mailbox(io, RESPONSES_MAX);
        let requests = Arc::new(RequestQueue::default());
        worker::start(
            plane,
            Job { target, reserve, requests: requests.clone(), responses: sender },
        )?;
        Ok(JobHandle { requests, responses })
    }

    async fn opened(&self) -> io::Result<()> {
        match self.responses.receive().await {
            Some(Response::Opened(result)) => result,
            Some(_) => unreachable!("a job's first response is Opened"),
            None => Err(thread_died()),
        }
    }

    async fn chunk(&self) -> io::Result<AlignedBuffer> {
        match self.responses.receive().await {
            Some(Response::Chunk(result)) => result,
            Some(_) => unreachable!("the response to a chunk is Chunk"),
            None => Err(thread_died()),
        }
    }

    async fn finished(&self) -> io::Result<u64> {
        match self.responses.receive().await {
            Some(Response::Finished(result)) => result,
            Some(_) => unreachable!("a job's last response is Finished"),
            None => Err(thread_died()),
        }
    }
}

impl Drop for JobHandle {
    fn drop(&mut self) {
        self.requests.close();
    }
}

/// The error for a worker thread that panicked, as glommio does when it cannot get a file
/// descriptor or memory. It counts as a resource shortage, so the job can be retried. Callers that
/// retry forever log only the first failure, so every occurrence is logged here.
fn thread_died() -> io::Error {
    let error = "a bulk I/O thread exited before finishing its job";
    tracing::warn!("{error}; see standard error");
    io::Error::new(io::ErrorKind::WouldBlock, error)
}

/// The threaded backend of `BulkWriter`.
pub(super) struct ThreadedWriter {
    job: JobHandle,
    /// Number of chunks that the worker thread has not returned yet.
    in_flight: usize,
    /// Returned chunk buffers, ready for reuse.
    spare: Vec<AlignedBuffer>,
    buffer: Option<AlignedBuffer>,
    filled: usize,
    pub(super) throttle: Throttle,
}

impl ThreadedWriter {
    pub(super) async fn create(
        io: &Io,
        plane: BulkPlane,
        target: &Path,
        reserve: Option<&Path>,
    ) -> io::Result<ThreadedWriter> {
        let job = JobHandle::start(io, plane, target, reserve)?;
        job.opened().await?;
        Ok(ThreadedWriter {
            job,
            in_flight: 0,
            spare: Vec::new(),
            buffer: None,
            filled: 0,
            throttle: Throttle::Rate,
        })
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

    /// Returns a free chunk buffer. Waits for one if `BULK_CHUNKS_MAX` are in flight
    /// (backpressure).
    async fn empty_chunk(&mut self) -> io::Result<AlignedBuffer> {
        if let Some(buffer) = self.spare.pop() {
            return Ok(buffer);
        }
        if self.in_flight < BULK_CHUNKS_MAX {
            return Ok(AlignedBuffer::zeroed(BULK_CHUNK_BYTES));
        }
        self.reclaim_chunk().await?;
        Ok(self.spare.pop().expect("a chunk was just reclaimed"))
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
        self.job.requests.push(Request::Write { buffer, filled, throttle: self.throttle });
    }

    pub(super) async fn finish(mut self) -> io::Result<u64> {
        self.flush();
        while self.in_flight > 0 {
            if let Err(error) = self.reclaim_chunk().await {
                self.close().await;
                return Err(error);
            }
        }
        self.job.requests.push(Request::Finish);
        self.job.finished().await
    }

    /// Waits until the worker thread has closed the unfinished file.
    pub(super) async fn close(mut self) {
        while self.in_flight > 0 {
            // The file is being removed, so write errors no longer matter.
            let _ = self.reclaim_chunk().await;
        }
        self.job.requests.push(Request::Close);
        let _ = self.job.finished().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A worker thread that panics for lack of file descriptors must count as a resource shortage.
    /// The WAL retries after a shortage, but stops the member on any other error.
    #[test]
    fn a_job_whose_thread_died_can_be_retried() {
        assert!(crate::is_resource_shortage(&thread_died()));
    }
}
