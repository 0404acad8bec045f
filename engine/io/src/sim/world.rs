//! [`World`]: the API through which tests run the simulation and inject faults.

use std::cell::RefCell;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use super::core::{Core, CrashAtWrite, ShardRef, Shared, WriteHook};
use super::disk::{Damage, DiskFaults, FaultCounts, FileBytes};
use super::driver::SimDriver;
use super::limits::TURNS_WITHOUT_TIME_MAX;
use super::net::{LinkShape, address_of};
use super::{CrashKind, SimConfig};
use crate::exec::{Executor, Io};
use crate::net::Address;
use crate::time::{MonoTime, WallTime};

/// Identifies a machine within its world.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct MachineId(pub usize);

/// A seeded simulation. It stays on the thread that created it; separate worlds can run on separate
/// threads.
pub struct World {
    core: Shared,
    machines: Vec<Vec<Shard>>,
    turns: u64,
    last_turn: MachineId,
}

/// The world's own time, for checkers. No machine's drift, jump or restart affects it.
pub struct WorldClock(Shared);

impl WorldClock {
    /// Returns the virtual time since the world was created.
    #[must_use]
    pub fn now(&self) -> MonoTime {
        let core = self.0.borrow();
        MonoTime(core.now + core.spent)
    }
}

struct Shard {
    executor: Executor,
    at: ShardRef,
    busy_until: u64,
    /// Whether the last turn ended with tasks still ready.
    more: bool,
}

impl World {
    /// Creates a world without machines, at virtual time zero.
    #[must_use]
    pub fn new(seed: u64, config: SimConfig) -> World {
        let sector = config.sector_bytes;
        assert!(sector == 512 || sector == 4096, "a sector has 512 or 4096 bytes, not {sector}");
        let core = Rc::new(RefCell::new(Core::new(seed, config)));
        World { core, machines: Vec::new(), turns: 0, last_turn: MachineId(0) }
    }

    /// Adds a machine with an empty disk, accurate clocks and no process.
    pub fn add_machine(&mut self) -> MachineId {
        self.machines.push(Vec::new());
        MachineId(self.core.borrow_mut().add_machine())
    }

    /// Starts a single-shard process on a machine, initially or after a crash. `main` spawns its
    /// first tasks.
    pub fn start(&mut self, machine: MachineId, main: impl FnOnce(&Io)) {
        let mut main = Some(main);
        self.start_shards(machine, 1, |_, io| {
            if let Some(main) = main.take() {
                main(io);
            }
        });
    }

    /// Starts a process with `count` shards. `main` is called for each shard with its index.
    pub fn start_shards(
        &mut self,
        machine: MachineId,
        count: usize,
        mut main: impl FnMut(usize, &Io),
    ) {
        let run = self.core.borrow_mut().begin_run(machine.0, count);
        for shard in 0..count {
            let at = ShardRef { machine: machine.0, shard, run };
            let driver = SimDriver { core: self.core.clone(), shard: at };
            let executor = Executor::new(Rc::new(driver));
            main(shard, &executor.io());
            self.machines[machine.0].push(Shard { executor, at, busy_until: 0, more: true });
        }
    }

    /// Like `start`, for use after a crash. Panics if the machine still has a process.
    pub fn restart(&mut self, machine: MachineId, main: impl FnOnce(&Io)) {
        assert!(!self.is_running(machine), "the machine still has a process");
        self.start(machine, main);
    }

    /// Whether the machine has a live process.
    #[must_use]
    pub fn is_running(&self, machine: MachineId) -> bool {
        self.core.borrow().machines[machine.0].alive
    }

    /// Crashes the machine's process immediately, without any cleanup.
    pub fn crash(&mut self, machine: MachineId, kind: CrashKind) {
        {
            let mut core = self.core.borrow_mut();
            let run = core.machines[machine.0].run;
            let fields = [core.now, machine.0 as u64, run, kind as u64];
            core.trace.fold_all(&fields);
            let now = core.now;
            let state = &mut core.machines[machine.0];
            state.ended_at = state.clock.mono(now);
            core.drop_sockets(machine.0, kind == CrashKind::Process);
            match kind {
                CrashKind::Process => core.kill_process(machine.0),
                CrashKind::Power => core.cut_power(machine.0),
            }
        }
        // Drop the tasks outside the borrow: closing their files calls into the driver.
        drop(std::mem::take(&mut self.machines[machine.0]));
    }

    /// Returns the machine's monotonic time at its last crash.
    #[must_use]
    pub fn ended_at(&self, machine: MachineId) -> MonoTime {
        self.core.borrow().machines[machine.0].ended_at
    }

    /// Schedules a crash while the machine's `count`-th operation from now (1 is the next) is in
    /// flight. Use `is_running` to detect it. An earlier crash cancels the schedule.
    pub fn crash_after_ops(&mut self, machine: MachineId, count: u64, kind: CrashKind) {
        assert!(count > 0, "the next operation is number 1");
        let mut core = self.core.borrow_mut();
        let machine = &mut core.machines[machine.0];
        machine.crash_at = Some((machine.ops + count, kind));
    }

    /// Like `crash_after_ops`, but counts only writes of at least `bytes_min` bytes: `skip` of them
    /// pass, and the crash happens while the next one is in flight.
    pub fn crash_at_write(
        &mut self,
        machine: MachineId,
        bytes_min: usize,
        skip: u64,
        kind: CrashKind,
    ) {
        let due = CrashAtWrite { bytes_min, skip, kind };
        self.core.borrow_mut().machines[machine.0].crash_at_write = Some(due);
    }

    /// Calls `hook` for each later write on the machine at submission, so the write may never
    /// complete. The hook must not access the world.
    pub fn on_write(&mut self, machine: MachineId, hook: WriteHook) {
        self.core.borrow_mut().machines[machine.0].on_write = Some(hook);
    }

    /// Runs the simulation for `span` of virtual time.
    pub fn run_for(&mut self, span: Duration) {
        self.run_until(span, |_| false);
    }

    /// Runs until `done` returns true, checking it before each step. Returns false if `span` of
    /// virtual time passes first.
    pub fn run_until(&mut self, span: Duration, mut done: impl FnMut(&World) -> bool) -> bool {
        let end = self.core.borrow().now.saturating_add(nanos(span));
        loop {
            if done(self) {
                return true;
            }
            if !self.step(end) {
                return false;
            }
        }
    }

    /// Processes the next event or shard turn, whichever is due first. If nothing is due by `end`,
    /// advances the time to `end` and returns false.
    fn step(&mut self, end: u64) -> bool {
        let now = self.core.borrow().now;
        let event = self.core.borrow().next_event();
        let turn = self.next_turn();
        let turn_first = match (turn, event) {
            (Some((due, _, _)), Some(event)) => due <= event,
            (turn, _) => turn.is_some(),
        };
        let due = if turn_first { turn.map(|(due, _, _)| due) } else { event };
        let Some(due) = due.filter(|due| *due <= end) else {
            self.core.borrow_mut().now = now.max(end);
            return false;
        };
        self.turns = if due > now { 0 } else { self.turns + 1 };
        assert!(self.turns < TURNS_WITHOUT_TIME_MAX, "livelock: virtual time is stuck at {now} ns");
        match turn {
            Some((_, machine, shard)) if turn_first => self.turn(machine, shard, due),
            _ => self.core.borrow_mut().process_next_event(),
        }
        true
    }

    /// Returns the earliest due turn, as (time, machine, shard).
    fn next_turn(&self) -> Option<(u64, usize, usize)> {
        let core = self.core.borrow();
        let mut first: Option<(u64, usize, usize)> = None;
        for (machine, shards) in self.machines.iter().enumerate() {
            let state = &core.machines[machine];
            for (index, shard) in shards.iter().enumerate() {
                let due = if shard.more || state.ports[index].has_events() {
                    Some(core.now)
                } else {
                    shard.executor.next_timer().map(|when| state.clock.world_time(when, core.now))
                };
                let due = due.map(|due| (due.max(shard.busy_until), machine, index));
                first = match (first, due) {
                    (Some(first), Some(due)) => Some(first.min(due)),
                    (first, due) => first.or(due),
                };
            }
        }
        first
    }

    fn turn(&mut self, machine: usize, index: usize, due: u64) {
        self.last_turn = MachineId(machine);
        let shard = &mut self.machines[machine][index];
        {
            let mut core = self.core.borrow_mut();
            (core.now, core.spent) = (due, 0);
            let span = core.config.turn_ns;
            shard.busy_until = due + core.rng.between(span);
            core.trace.fold_all(&[due, machine as u64, index as u64]);
        }
        shard.more = shard.executor.turn();
        let spent = std::mem::take(&mut self.core.borrow_mut().spent);
        shard.busy_until = shard.busy_until.max(due + spent);
        let crash = self.core.borrow().machines[machine].crash_due;
        if let Some(kind) = crash {
            self.crash(MachineId(machine), kind);
        }
    }

    /// Suspends the machine's process for `span`, like SIGSTOP. Its clocks and I/O continue.
    pub fn pause(&mut self, machine: MachineId, span: Duration) {
        let until = self.core.borrow().now + nanos(span);
        for shard in &mut self.machines[machine.0] {
            shard.busy_until = shard.busy_until.max(until);
        }
    }

    /// Makes the machine's clocks run fast by `ppm` parts per million, or slow if it is negative.
    pub fn set_clock_drift(&mut self, machine: MachineId, ppm: i64) {
        let mut core = self.core.borrow_mut();
        let now = core.now;
        core.machines[machine.0].clock.set_drift(now, ppm);
    }

    /// Advances both the monotonic and the wall clock of the machine.
    pub fn jump_monotonic(&mut self, machine: MachineId, by: Duration) {
        let mut core = self.core.borrow_mut();
        let now = core.now;
        core.machines[machine.0].clock.jump_mono(now, nanos(by));
    }

    /// Moves the machine's wall clock by `by_ns` nanoseconds, in either direction.
    pub fn jump_wall(&mut self, machine: MachineId, by_ns: i64) {
        self.core.borrow_mut().machines[machine.0].clock.jump_wall(by_ns);
    }

    /// Edits the fault injection settings of the machine's disk.
    pub fn disk_faults(&mut self, machine: MachineId, change: impl FnOnce(&mut DiskFaults)) {
        let mut core = self.core.borrow_mut();
        change(&mut core.machines[machine.0].files.faults);
        core.retry_hung(machine.0);
    }

    /// Returns how often each disk fault has occurred on the machine.
    #[must_use]
    pub fn fault_counts(&self, machine: MachineId) -> FaultCounts {
        self.core.borrow().machines[machine.0].files.counts
    }

    /// Creates a directory and its parents, for test setup. This makes the machine's whole
    /// directory tree durable immediately.
    pub fn make_dir(&mut self, machine: MachineId, path: &Path) {
        self.core.borrow_mut().machines[machine.0].files.make_dir(path);
    }

    /// Creates or replaces a file with durable contents. Like `make_dir`, it is for test setup.
    pub fn make_file(&mut self, machine: MachineId, path: &Path, bytes: &[u8]) {
        self.install_file(machine, path, &FileBytes::from(bytes));
    }

    /// Deletes a file or a directory with all in it, as another process would. Open files stay
    /// usable. Like `make_dir`, it makes the whole tree durable.
    pub fn delete_tree(&mut self, machine: MachineId, path: &Path) {
        self.core.borrow_mut().machines[machine.0].files.delete_tree(path);
    }

    /// Like `delete_tree`, but renames.
    pub fn move_tree(&mut self, machine: MachineId, from: &Path, to: &Path) {
        self.core.borrow_mut().machines[machine.0].files.move_tree(from, to);
    }

    /// Sets the modification time of an existing file. Simulated writes leave it as it is.
    pub fn set_modified(&mut self, machine: MachineId, path: &Path, time: WallTime) {
        self.core.borrow_mut().machines[machine.0].files.set_modified(path, time.0);
    }

    /// Like `make_file`, but shares the contents with other disks instead of copying them.
    pub fn install_file(&mut self, machine: MachineId, path: &Path, bytes: &FileBytes) {
        self.core.borrow_mut().machines[machine.0].files.install_file(path, bytes);
    }

    /// Returns the contents that a read of the file would see now, or `None` if it does not exist.
    #[must_use]
    pub fn read_file(&self, machine: MachineId, path: &Path) -> Option<Vec<u8>> {
        self.core.borrow().machines[machine.0].files.read_file(path)
    }

    /// Whether a read of the file would return exactly `bytes` now.
    #[must_use]
    pub fn has_content(&self, machine: MachineId, path: &Path, bytes: &[u8]) -> bool {
        self.core.borrow().machines[machine.0].files.has_content(path, bytes)
    }

    /// Lists a directory, sorted by name. The list is empty if the directory does not exist.
    #[must_use]
    pub fn list(&self, machine: MachineId, path: &Path) -> Vec<String> {
        self.core.borrow().machines[machine.0].files.list(path)
    }

    /// Returns the bytes allocated on the machine's disk.
    #[must_use]
    pub fn used_bytes(&self, machine: MachineId) -> u64 {
        self.core.borrow().machines[machine.0].files.used_bytes()
    }

    /// Returns the bytes that the machine's processes have read from files.
    #[must_use]
    pub fn read_bytes(&self, machine: MachineId) -> u64 {
        self.core.borrow().machines[machine.0].files.read_bytes
    }

    /// The part of `read_bytes` that came from the device, not from the page cache.
    #[must_use]
    pub fn device_read_bytes(&self, machine: MachineId) -> u64 {
        self.core.borrow().machines[machine.0].files.device_read_bytes
    }

    /// The bytes of a file that buffered reads have left in the page cache.
    #[must_use]
    pub fn cached_bytes(&self, machine: MachineId, path: &Path) -> u64 {
        self.core.borrow().machines[machine.0].files.cached_bytes(path)
    }

    /// Frees the space of a file's blocks of zeros, as `cp --sparse=always` does.
    pub fn make_sparse(&mut self, machine: MachineId, path: &Path) {
        self.core.borrow_mut().machines[machine.0].files.make_sparse(path);
    }

    /// Shares a file's blocks with a copy elsewhere on the disk, as `cp` does on XFS. Overwriting
    /// them then needs free space.
    pub fn reflink(&mut self, machine: MachineId, path: &Path) {
        self.core.borrow_mut().machines[machine.0].files.reflink(path);
    }

    /// Simulates a stale page cache for a file that is written with direct I/O. Until an eviction
    /// or a power loss, buffered reads return the file's present contents, whatever is written
    /// later.
    pub fn keep_pages(&mut self, machine: MachineId, path: &Path) {
        self.core.borrow_mut().machines[machine.0].files.keep_pages(path, None);
    }

    /// Like `keep_pages`, but buffered reads return `bytes`.
    pub fn set_pages(&mut self, machine: MachineId, path: &Path, bytes: &[u8]) {
        self.core.borrow_mut().machines[machine.0].files.keep_pages(path, Some(bytes.into()));
    }

    /// Evicts all files from the page cache. No written data is lost.
    pub fn drop_pages(&mut self, machine: MachineId) {
        self.core.borrow_mut().machines[machine.0].files.drop_pages();
    }

    /// Corrupts a file on disk at `offset`. Returns false if the file is missing or too short.
    pub fn damage(&mut self, machine: MachineId, path: &Path, offset: u64, how: Damage) -> bool {
        self.core.borrow_mut().machines[machine.0].files.damage(path, offset, how)
    }

    /// Returns the TCP address of `port` on a machine.
    #[must_use]
    pub fn address(&self, machine: MachineId, port: u16) -> Address {
        address_of(machine.0, port)
    }

    /// Cuts the link in one direction. Packets are held until `heal_link`.
    pub fn cut_link(&mut self, from: MachineId, to: MachineId) {
        self.core.borrow_mut().net.cut.insert((from.0, to.0));
    }

    /// Restores a cut link, which then delivers the held packets.
    pub fn heal_link(&mut self, from: MachineId, to: MachineId) {
        self.core.borrow_mut().heal(from.0, to.0);
    }

    /// Edits the latency and the bandwidth of the link in one direction.
    pub fn shape_link(
        &mut self,
        from: MachineId,
        to: MachineId,
        change: impl FnOnce(&mut LinkShape),
    ) {
        change(self.core.borrow_mut().net.shapes.entry((from.0, to.0)).or_default());
    }

    /// Resets every connection between two machines immediately.
    pub fn break_connections(&mut self, one: MachineId, two: MachineId) {
        self.core.borrow_mut().break_connections(one.0, two.0);
    }

    /// Sets the probability, in parts per million, that a send resets its connection.
    pub fn set_reset_ppm(&mut self, ppm: u32) {
        self.core.borrow_mut().net.reset_ppm = ppm;
    }

    /// Returns the virtual time since the world was created.
    #[must_use]
    pub fn now(&self) -> Duration {
        Duration::from_nanos(self.core.borrow().now)
    }

    /// Returns a clock that tasks can read during a turn.
    #[must_use]
    pub fn clock(&self) -> WorldClock {
        WorldClock(self.core.clone())
    }

    /// Returns the machine that ran the most recent turn, to attribute log lines to it.
    #[must_use]
    pub fn last_turn(&self) -> MachineId {
        self.last_turn
    }

    /// Returns the hash of all events so far. Runs with the same seed have the same hash.
    #[must_use]
    pub fn trace_hash(&self) -> u64 {
        self.core.borrow().trace.hash()
    }

    /// Returns the number of disk and network operations submitted on all machines.
    #[must_use]
    pub fn ops(&self) -> u64 {
        self.core.borrow().ops
    }

    /// Returns the number of disk and network operations submitted on one machine.
    #[must_use]
    pub fn ops_of(&self, machine: MachineId) -> u64 {
        self.core.borrow().machines[machine.0].ops
    }

    /// Draws a number from the world's generator, for a test's own random choices.
    pub fn random(&mut self) -> u64 {
        self.core.borrow_mut().rng.next_u64()
    }

    /// Counts the live tasks of each shard of a machine by name. Tests use it to find leaked tasks.
    #[must_use]
    pub fn tasks_alive(&self, machine: MachineId) -> Vec<(&'static str, usize)> {
        let shards = self.machines[machine.0].iter();
        shards.flat_map(|shard| shard.executor.tasks_alive()).collect()
    }
}

impl Drop for World {
    /// Drops the tasks first: their destructors access the core through their drivers.
    fn drop(&mut self) {
        for machine in 0..self.machines.len() {
            let mark_dead =
                |at: &ShardRef| self.core.borrow_mut().machines[at.machine].alive = false;
            self.machines[machine].iter().for_each(|shard| mark_dead(&shard.at));
            drop(std::mem::take(&mut self.machines[machine]));
        }
    }
}

pub(super) fn nanos(span: Duration) -> u64 {
    u64::try_from(span.as_nanos()).unwrap_or(u64::MAX / 2)
}
