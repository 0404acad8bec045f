//! The number of shards, and the CPUs on which threads run (`sched_setaffinity(2)`).
//!
//! A shard may be pinned to one CPU. A new thread inherits the CPUs of the thread that spawns it,
//! so every thread that a shard starts must come from [`spawn`].

use std::cell::Cell;
use std::io;
use std::sync::OnceLock;
use std::thread::{Builder, JoinHandle};

use procfs::process::Process;
use rustix::thread::{CpuSet, Pid, sched_getaffinity, sched_setaffinity};

use crate::limits::{EXTRA_SHARD_MEMORY_BYTES, EXTRA_SHARDS_MAX};
use crate::system::seccomp::Feature;

/// CPU numbers are below this. Source: `CPU_SETSIZE`.
pub const CPUS_MAX: usize = CpuSet::MAX_CPU;

/// The CPUs of all threads that are not pinned. Unset unless `confine` was called.
static SHARED_CPUS: OnceLock<Vec<usize>> = OnceLock::new();

thread_local! {
    static PINNED_CPU: Cell<Option<usize>> = const { Cell::new(None) };
}

/// The default number of shards: one per keyspace, up to the number of cores, and a few extra ones
/// for connections. The extra shards leave one core free for clients, the kernel and other threads.
#[must_use]
pub fn default_shards(keyspaces: usize, cores: usize, memory_bytes: u64) -> usize {
    let homes = keyspaces.min(cores).max(1);
    let affordable = usize::try_from(memory_bytes / EXTRA_SHARD_MEMORY_BYTES).unwrap_or(usize::MAX);
    homes + cores.saturating_sub(homes + 1).min(affordable).min(EXTRA_SHARDS_MAX)
}

/// The CPUs on which the calling thread may run, in ascending order.
///
/// # Errors
/// Any OS error; `EINVAL` on a machine with more than [`CPUS_MAX`] CPUs.
pub fn allowed_cpus() -> io::Result<Vec<usize>> {
    let set = sched_getaffinity(None)?;
    Ok((0..CPUS_MAX).filter(|cpu| set.is_set(*cpu)).collect())
}

/// Moves all present and future threads to `cpus`, until one of them calls [`pin`]. Call it once,
/// before any shard starts.
///
/// # Errors
/// Any OS error.
pub fn confine(cpus: &[usize]) -> io::Result<()> {
    if Feature::Pinning.is_fatal() {
        return Err(io::Error::other("a seccomp filter forbids sched_setaffinity"));
    }
    // `cores` counts the caller's CPUs and caches the result, so call it before they are
    // restricted.
    let _counted = crate::process::cores();
    let set = cpu_set(SHARED_CPUS.get_or_init(|| cpus.to_vec()));
    sched_setaffinity(None, &set)?;
    for task in Process::myself().and_then(|own| own.tasks()).into_iter().flatten().flatten() {
        let _may_have_ended = sched_setaffinity(Pid::from_raw(task.tid), &set);
    }
    Ok(())
}

/// Pins the calling thread to one CPU below [`CPUS_MAX`].
///
/// # Errors
/// Any OS error; `EINVAL` if the CPU is offline or outside the process's cpuset.
pub fn pin(cpu: usize) -> io::Result<()> {
    sched_setaffinity(None, &cpu_set(&[cpu]))?;
    PINNED_CPU.set(Some(cpu));
    Ok(())
}

/// Spawns a named thread that does not inherit the caller's pinning.
///
/// # Errors
/// The thread cannot be spawned.
pub fn spawn<T: Send + 'static>(
    name: &str,
    body: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    let builder = Builder::new().name(name.to_owned());
    let (Some(own), Some(shared)) = (PINNED_CPU.get(), shared_cpus()) else {
        return builder.spawn(body);
    };
    // Widen the caller's affinity during the spawn. A thread that inherited only the caller's CPU
    // would have to preempt the caller before it could move elsewhere. These calls fail only if the
    // cpuset has changed, and the kernel then chooses the CPUs.
    let _ = sched_setaffinity(None, &cpu_set(&[shared, &[own]].concat()));
    let spawned = builder.spawn(move || {
        let _ = sched_setaffinity(None, &cpu_set(shared));
        body()
    });
    let _ = sched_setaffinity(None, &cpu_set(&[own]));
    spawned
}

/// The CPUs for the kernel's io_uring workers of the calling thread: the shared CPUs without the
/// one to which the caller is pinned. If the set included that CPU, the workers would be confined
/// to it, because the kernel intersects the set with the affinity that they inherit.
pub(crate) fn kernel_worker_cpus() -> Option<Vec<usize>> {
    let mut cpus = shared_cpus()?.to_vec();
    if cpus.len() > 1 {
        cpus.retain(|cpu| Some(*cpu) != PINNED_CPU.get());
    }
    Some(cpus)
}

/// The CPUs that were passed to [`confine`].
fn shared_cpus() -> Option<&'static [usize]> {
    SHARED_CPUS.get().map(Vec::as_slice)
}

fn cpu_set(cpus: &[usize]) -> CpuSet {
    let mut set = CpuSet::new();
    cpus.iter().for_each(|cpu| set.set(*cpu));
    set
}
