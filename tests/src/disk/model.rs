//! An in-memory disk that replies with the latency of a cloud volume or an SD card.
//!
//! ```text
//! request ─► waits for the device ─► starts ─► latency + transfer ─► reply
//!                                       └─► the next one starts, as IOPS and bandwidth allow
//! ```
//! Requests start and complete in the order of their arrival. Reads cost as much as writes. There
//! is no write cache, no burst credit and no erase pause.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

use fuser::{ReplyData, ReplyEmpty, ReplyWrite};
use rustix::fs::{MemfdFlags, memfd_create};

use super::fuse::Device;

/// The capacity of the queue of delayed replies. It exceeds the number of requests that the kernel
/// ever has outstanding.
const PENDING_MAX: usize = 1024;
/// A reply that is more than this behind its modelled time distorts a measurement.
const LATENESS_MAX: Duration = Duration::from_micros(300);

/// A kind of device.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub enum Model {
    /// A cloud volume: 1 ms, 3 000 IOPS, 125 MiB/s
    Gp3,
    /// An SD card: one request at a time, 2 ms plus 20 MB/s
    Sd,
    /// A small cloud volume: 2 ms, 500 IOPS, 125 MiB/s
    Iops500,
}

impl Model {
    /// Returns when a request completes, and advances `free`, the earliest start of the next.
    fn schedule(self, free: &mut Instant, arrival: Instant, size: usize) -> Instant {
        let (latency_ms, bytes_per_s, iops) = match self {
            Model::Gp3 => (1, 125 << 20, Some(3000)),
            Model::Sd => (2, 20_000_000, None),
            Model::Iops500 => (2, 125 << 20, Some(500)),
        };
        let transfer = Duration::from_secs(size as u64) / bytes_per_s;
        let start = arrival.max(*free);
        let end = start + Duration::from_millis(latency_ms) + transfer;
        *free = iops.map_or(end, |iops| start + transfer.max(Duration::from_secs(1) / iops));
        end
    }
}

type Reply = Box<dyn FnOnce() + Send>;

/// A modelled disk. Clones refer to the same disk.
#[derive(Clone)]
pub struct ModelDisk {
    size: u64,
    contents: Arc<File>,
    /// The model, and when its device can start a request.
    timing: Arc<Mutex<Option<(Model, Instant)>>>,
    pending: SyncSender<(Instant, Reply)>,
    lateness: Arc<Mutex<Lateness>>,
}

/// How much later than the model's times the replies were sent.
#[derive(Default)]
struct Lateness {
    replies: u32,
    over_max: u32,
    total: Duration,
}

impl ModelDisk {
    /// Creates a disk of `size` bytes, initially without delays. Only written blocks use memory.
    ///
    /// # Errors
    /// The memory file cannot be created.
    pub fn new(size: u64) -> io::Result<ModelDisk> {
        let contents = Arc::new(File::from(memfd_create("disk", MemfdFlags::CLOEXEC)?));
        contents.set_len(size)?;
        let (pending, replies) = sync_channel::<(Instant, Reply)>(PENDING_MAX);
        let disk =
            ModelDisk { size, contents, timing: Arc::default(), pending, lateness: Arc::default() };
        let lateness = Arc::clone(&disk.lateness);
        spawn(move || {
            for (due, reply) in replies {
                sleep(due.saturating_duration_since(Instant::now()));
                let late = due.elapsed();
                reply();
                let mut lateness = lock(&lateness);
                lateness.replies += 1;
                lateness.over_max += u32::from(late > LATENESS_MAX);
                lateness.total += late;
            }
        });
        Ok(disk)
    }

    /// Delays further requests as `model` does, or not at all.
    pub fn set_model(&self, model: Option<Model>) {
        *lock(&self.timing) = model.map(|model| (model, Instant::now()));
    }

    /// Describes how far the replies were behind the model's times.
    #[must_use]
    pub fn lateness(&self) -> String {
        let Lateness { replies, over_max, total } = *lock(&self.lateness);
        format!(
            "{replies} replies, {:.2} ms late on average, {:.1} % by more than {:.1} ms",
            (total / replies.max(1)).as_secs_f64() * 1e3,
            f64::from(over_max) * 100.0 / f64::from(replies.max(1)),
            LATENESS_MAX.as_secs_f64() * 1e3,
        )
    }

    fn complete(&self, arrival: Instant, size: usize, reply: impl FnOnce() + Send + 'static) {
        // Sending under the lock keeps the queue sorted by time.
        match &mut *lock(&self.timing) {
            Some((model, free)) => {
                let due = model.schedule(free, arrival, size);
                self.pending.send((due, Box::new(reply))).expect("the thread outlives its senders");
            }
            None => reply(),
        }
    }
}

impl Device for ModelDisk {
    // One thread is enough, since no handler waits, and a second could reorder requests.
    const THREADS: usize = 1;

    fn size(&self) -> u64 {
        self.size
    }

    fn read(&self, offset: u64, size: usize, reply: ReplyData) {
        let arrival = Instant::now();
        let mut data = vec![0; size];
        match self.contents.read_at(&mut data, offset) {
            Ok(size) => self.complete(arrival, size, move || reply.data(&data[..size])),
            Err(error) => reply.error(error.into()),
        }
    }

    fn write(&self, offset: u64, data: &[u8], reply: ReplyWrite) {
        let arrival = Instant::now();
        let size = u32::try_from(data.len()).unwrap_or(u32::MAX);
        match self.contents.write_all_at(data, offset) {
            Ok(()) => self.complete(arrival, data.len(), move || reply.written(size)),
            Err(error) => reply.error(error.into()),
        }
    }

    fn flush(&self, reply: ReplyEmpty) {
        reply.ok();
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Three requests arrive together, and a fourth at an idle device. Times are in microseconds.
    #[test]
    fn requests_overlap_as_far_as_the_device_allows() {
        let ends = |model: Model, size| {
            let zero = Instant::now();
            let mut free = zero;
            [0, 0, 0, 100_000].map(|arrival| {
                let arrival = zero + Duration::from_micros(arrival);
                (model.schedule(&mut free, arrival, size) - zero).as_micros()
            })
        };
        assert_eq!(ends(Model::Gp3, 4096), [1031, 1364, 1697, 101_031]);
        assert_eq!(ends(Model::Gp3, 1 << 20), [9000, 17_000, 25_000, 109_000]);
        assert_eq!(ends(Model::Iops500, 4096), [2031, 4031, 6031, 102_031]);
        assert_eq!(ends(Model::Sd, 4096), [2204, 4409, 6614, 102_204]);
    }
}
