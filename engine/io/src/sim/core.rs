//! The state shared by all drivers of a simulated world: virtual time, the event queue, the
//! machines and their disk operations in flight.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::clock::Clock;
use super::disk::{FileSystem, FileWrite, Hang, Injection, Loss};
use super::limits::{CLOCK_READS_PER_LONG_WORK, SHORT_WORK_NS};
use super::net::{NetEvent, Network};
use super::rng::Rng;
use super::trace::Trace;
use super::{CrashKind, SimConfig};
use crate::disk::Durability;
use crate::driver::{Done, FsCall, HandleId, Op, Token};
use crate::time::MonoTime;

pub(super) type Shared = Rc<RefCell<Core>>;

/// Identifies a shard within one process run on one machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ShardRef {
    pub(super) machine: usize,
    pub(super) shard: usize,
    pub(super) run: u64,
}

/// A shard's pending completions and wakeup flag, held until its next turn.
pub(super) struct ShardPort {
    done: Vec<(Token, Done)>,
    await_wake: Option<Token>,
    pub(super) woken: Arc<AtomicBool>,
    pub(super) rng: Rng,
}

/// A disk operation between submission and completion.
struct DiskOp {
    from: ShardRef,
    token: Token,
    op: Op,
    injection: Injection,
    /// The file system's sequence number at submission. A sync covers the changes up to it.
    covers: u64,
    new_handle: HandleId,
}

/// A callback that observes the path, offset and data of each write.
pub type WriteHook = Rc<dyn Fn(&Path, u64, &[u8])>;

/// A scheduled crash during a write of at least `bytes_min` bytes, after `skip` such writes.
#[derive(Clone, Copy)]
pub(super) struct CrashAtWrite {
    pub(super) bytes_min: usize,
    pub(super) skip: u64,
    pub(super) kind: CrashKind,
}

pub(super) struct Machine {
    pub(super) clock: Clock,
    pub(super) files: FileSystem,
    pub(super) alive: bool,
    pub(super) run: u64,
    pub(super) ended_at: MonoTime,
    pub(super) ops: u64,
    pub(super) crash_at: Option<(u64, CrashKind)>,
    pub(super) crash_at_write: Option<CrashAtWrite>,
    /// Called for each write when it is submitted.
    pub(super) on_write: Option<WriteHook>,
    pub(super) crash_due: Option<CrashKind>,
    pub(super) ports: Vec<ShardPort>,
    in_flight: BTreeMap<u64, DiskOp>,
    /// The operations in flight that wait for a hung disk.
    hung: Vec<u64>,
}

pub(super) enum Event {
    Disk { machine: usize, disk_op: u64 },
    Net(NetEvent),
}

pub(super) struct Core {
    pub(super) now: u64,
    /// Virtual nanoseconds that the current executor turn has consumed so far.
    pub(super) spent: u64,
    pub(super) rng: Rng,
    pub(super) trace: Trace,
    pub(super) config: SimConfig,
    pub(super) machines: Vec<Machine>,
    pub(super) net: Network,
    pub(super) ops: u64,
    events: BTreeMap<(u64, u64), Event>,
    sequence: u64,
    next_handle: u64,
}

impl Core {
    /// Returns the world time as seen within a turn. Each read adds a random delay, which simulates
    /// the CPU time used since the previous read.
    pub(super) fn read_clock(&mut self) -> u64 {
        let delay_max = self.config.work_ns;
        if delay_max > 0 {
            let is_long = self.rng.below(CLOCK_READS_PER_LONG_WORK) == 0;
            let delay_max = if is_long { delay_max } else { delay_max.min(SHORT_WORK_NS) };
            self.spent += self.rng.below(delay_max);
        }
        self.now + self.spent
    }

    pub(super) fn new(seed: u64, config: SimConfig) -> Core {
        Core {
            now: 0,
            spent: 0,
            rng: Rng::new(seed),
            trace: Trace::default(),
            config,
            machines: Vec::new(),
            net: Network::default(),
            ops: 0,
            events: BTreeMap::new(),
            sequence: 0,
            next_handle: 0,
        }
    }

    pub(super) fn add_machine(&mut self) -> usize {
        let machine = Machine {
            clock: Clock::new(self.now),
            files: FileSystem::new(&mut self.rng),
            alive: false,
            run: 0,
            ended_at: MonoTime(0),
            ops: 0,
            crash_at: None,
            crash_at_write: None,
            on_write: None,
            crash_due: None,
            ports: Vec::new(),
            in_flight: BTreeMap::new(),
            hung: Vec::new(),
        };
        self.machines.push(machine);
        self.machines.len() - 1
    }

    pub(super) fn begin_run(&mut self, machine: usize, shards: usize) -> u64 {
        let rngs: Vec<Rng> = (0..shards).map(|_| self.rng.fork()).collect();
        let machine = &mut self.machines[machine];
        assert!(!machine.alive, "a machine runs one process at a time");
        machine.alive = true;
        machine.run += 1;
        machine.crash_due = None;
        machine.ports = rngs.into_iter().map(ShardPort::new).collect();
        machine.run
    }

    pub(super) fn fresh_handle(&mut self) -> HandleId {
        self.next_handle += 1;
        HandleId(self.next_handle)
    }

    pub(super) fn is_current(&self, shard: ShardRef) -> bool {
        let machine = &self.machines[shard.machine];
        machine.alive && machine.run == shard.run
    }

    pub(super) fn port(&mut self, shard: ShardRef) -> Option<&mut ShardPort> {
        if !self.is_current(shard) {
            return None;
        }
        self.machines[shard.machine].ports.get_mut(shard.shard)
    }

    pub(super) fn schedule(&mut self, wait_ns: u64, event: Event) {
        self.sequence += 1;
        self.events.insert((self.now + wait_ns, self.sequence), event);
    }

    pub(super) fn next_event(&self) -> Option<u64> {
        self.events.keys().next().map(|(time, _)| *time)
    }

    /// Advances virtual time to the earliest event and processes it.
    pub(super) fn process_next_event(&mut self) {
        let Some(((time, sequence), event)) = self.events.pop_first() else { return };
        assert!(time >= self.now, "time never goes back");
        self.now = time;
        self.trace.fold_all(&[time, sequence]);
        match event {
            Event::Disk { machine, disk_op } => self.complete_disk_op(machine, disk_op),
            Event::Net(event) => self.net_event(event),
        }
    }

    /// Queues a completion for a shard, unless its process has died.
    pub(super) fn complete(&mut self, shard: ShardRef, token: Token, done: Done) {
        let fields = [self.now, shard.machine as u64, token.0, outcome_of(&done)];
        if let Some(port) = self.port(shard) {
            port.done.push((token, done));
            self.trace.fold_all(&fields);
        }
    }

    pub(super) fn submit(&mut self, shard: ShardRef, token: Token, op: Op) {
        if matches!(op, Op::AwaitWake) {
            if let Some(port) = self.port(shard) {
                port.await_wake = Some(token);
            }
            return;
        }
        if !self.is_current(shard) || !self.count_op(shard) {
            return;
        }
        self.trace.fold_all(&[self.now, shard.machine as u64, shard.shard as u64, token.0]);
        if let Op::Write { file, buffer, offset, .. } = &op {
            self.observe_write(shard.machine, *file, *offset, buffer);
        }
        match op {
            Op::Accept { listener } => self.accept(shard, token, listener),
            Op::Connect { address } => self.connect(shard, token, address),
            Op::Receive { stream, into } => self.receive(shard, token, stream, into),
            Op::Send { stream, buffers } => self.send(shard, token, stream, buffers),
            op => self.submit_disk_op(shard, token, op),
        }
    }

    /// Counts an operation and triggers a crash scheduled for it. Returns false if an earlier
    /// operation of this turn has already triggered one.
    fn count_op(&mut self, shard: ShardRef) -> bool {
        let machine = &mut self.machines[shard.machine];
        if machine.crash_due.is_some() {
            return false;
        }
        machine.ops += 1;
        self.ops += 1;
        if let Some((_, kind)) = machine.crash_at.filter(|(at, _)| machine.ops >= *at) {
            machine.crash_at = None;
            machine.crash_due = Some(kind);
        }
        true
    }

    /// Calls the write hook, and triggers a crash that is scheduled for this write.
    fn observe_write(&mut self, machine: usize, file: HandleId, offset: u64, bytes: &[u8]) {
        let machine = &mut self.machines[machine];
        if let (Some(hook), Some(path)) = (&machine.on_write, machine.files.path_of(file)) {
            hook(path, offset, bytes);
        }
        let Some(due) = machine.crash_at_write.filter(|due| bytes.len() >= due.bytes_min) else {
            return;
        };
        machine.crash_at_write = match due.skip.checked_sub(1) {
            Some(others) => Some(CrashAtWrite { skip: others, ..due }),
            None => {
                machine.crash_due = Some(due.kind);
                None
            }
        };
    }

    /// Submits a disk operation and draws its latency and injected fault.
    fn submit_disk_op(&mut self, from: ShardRef, token: Token, op: Op) {
        let config = self.config.clone();
        let files = &mut self.machines[from.machine].files;
        let usual = match &op {
            Op::Read { .. } => config.read_ns,
            Op::Write { durability: Durability::Disk, .. } => config.durable_write_ns,
            Op::Write { .. } => config.write_ns,
            Op::Sync { .. } => config.sync_ns,
            _ => config.call_ns,
        };
        if let Some(handle) = handle_of(&op) {
            files.begin(handle);
        }
        match &op {
            Op::Write { file, buffer, offset, .. } => {
                files.assert_aligned(*file, *offset, buffer.len(), buffer.as_ptr());
                self.trace.fold_all(&[*offset, buffer.len() as u64]);
                if config.trace_contents {
                    self.trace.fold_bytes(buffer);
                }
            }
            Op::Read { file, buffer, offset } => {
                files.assert_aligned(*file, *offset, buffer.len(), buffer.as_ptr());
                self.trace.fold_all(&[*offset, buffer.len() as u64]);
            }
            _ => {}
        }
        let faults = &mut files.faults;
        let injection = draw_injection(&op, faults, &mut self.rng);
        let counts = &mut files.counts;
        match (&op, injection) {
            (_, Injection::None) => {}
            (_, Injection::Misdirect) => counts.misdirected += 1,
            (Op::Read { .. }, Injection::Fail) => counts.failed_reads += 1,
            (Op::Write { .. }, Injection::Fail) => counts.failed_writes += 1,
            (_, Injection::Fail) => counts.failed_syncs += 1,
        }
        let faults = &files.faults;
        let wait = if self.rng.chance(faults.slow_ppm) {
            files.counts.slow += 1;
            self.rng.between((faults.slow_us.0 * 1000, faults.slow_us.1 * 1000))
        } else if let Some(flush_us) = faults.flush_us.filter(|_| is_flush(&op)) {
            flush_us * 1000 + self.rng.between(usual)
        } else {
            self.rng.between(usual)
        };
        let covers = files.sequence();
        let new_handle = self.fresh_handle();
        self.put_in_flight(wait, DiskOp { from, token, op, injection, covers, new_handle });
    }

    fn put_in_flight(&mut self, wait: u64, disk_op: DiskOp) {
        let machine = disk_op.from.machine;
        let id = self.sequence + 1;
        self.machines[machine].in_flight.insert(id, disk_op);
        self.schedule(wait, Event::Disk { machine, disk_op: id });
    }

    /// Applies a disk operation to the file system and delivers its completion.
    fn complete_disk_op(&mut self, machine: usize, disk_op: u64) {
        let Machine { files, in_flight, hung, .. } = &mut self.machines[machine];
        let waits = |hang| {
            hang == Hang::Everything || in_flight.get(&disk_op).is_some_and(DiskOp::changes_disk)
        };
        if files.faults.hang.is_some_and(waits) {
            return hung.push(disk_op);
        }
        let Some(disk_op) = self.machines[machine].in_flight.remove(&disk_op) else { return };
        let handle = handle_of(&disk_op.op);
        let files = &mut self.machines[machine].files;
        let (from, token) = (disk_op.from, disk_op.token);
        let done = disk_op.execute(files, &mut self.rng);
        if let Some(handle) = handle {
            files.end(handle);
        }
        self.complete(from, token, done);
    }

    /// Schedules the operations that have waited for a hung disk again.
    pub(super) fn retry_hung(&mut self, machine: usize) {
        for disk_op in std::mem::take(&mut self.machines[machine].hung) {
            let wait = self.rng.between(self.config.sync_ns);
            self.schedule(wait, Event::Disk { machine, disk_op });
        }
    }

    /// Kills the process. Each change in flight is either dropped or applied after a delay. Until
    /// then its file stays open and keeps its lock.
    pub(super) fn kill_process(&mut self, index: usize) {
        let machine = &mut self.machines[index];
        machine.alive = false;
        machine.ports.clear();
        (machine.crash_at, machine.crash_at_write) = (None, None);
        machine.crash_due = None;
        let in_flight = std::mem::take(&mut machine.in_flight);
        machine.files.close_all();
        for (_, disk_op) in in_flight {
            let files = &self.machines[index].files;
            let late = (files.faults.late_us.0 * 1000, files.faults.late_us.1 * 1000);
            if disk_op.changes_disk() && self.rng.coin() {
                let wait = self.rng.between(late);
                self.machines[index].files.counts.late += 1;
                self.put_in_flight(wait, disk_op);
            } else if let Some(handle) = handle_of(&disk_op.op) {
                self.machines[index].files.end(handle);
            }
        }
    }

    /// Simulates a power loss. Each change in flight is applied or dropped at random, and then the
    /// disk may lose any data that is not durable.
    pub(super) fn cut_power(&mut self, index: usize) {
        let sector_bytes = self.config.sector_bytes;
        let machine = &mut self.machines[index];
        machine.alive = false;
        machine.ports.clear();
        (machine.crash_at, machine.crash_at_write) = (None, None);
        machine.crash_due = None;
        let in_flight = std::mem::take(&mut machine.in_flight);
        for (_, mut disk_op) in in_flight {
            if disk_op.changes_disk() && self.rng.coin() {
                if let Op::Write { durability, .. } = &mut disk_op.op {
                    *durability = Durability::System;
                }
                disk_op.execute(&mut machine.files, &mut self.rng);
            }
        }
        let loss = match self.rng.below(4) {
            0 => Loss::Everything,
            1 => Loss::Nothing,
            _ => Loss::PerSector,
        };
        machine.files.lose_power(loss, sector_bytes, &mut self.rng);
        machine.clock.reboot(self.now);
    }
}

impl ShardPort {
    fn new(rng: Rng) -> ShardPort {
        ShardPort {
            done: Vec::new(),
            await_wake: None,
            woken: Arc::new(AtomicBool::new(false)),
            rng,
        }
    }

    /// Whether the shard has a pending completion or wakeup.
    pub(super) fn has_events(&self) -> bool {
        !self.done.is_empty() || self.woken.load(Ordering::Relaxed)
    }

    pub(super) fn collect(&mut self, done: &mut Vec<(Token, Done)>) {
        done.append(&mut self.done);
        if self.await_wake.is_some() && self.woken.swap(false, Ordering::Relaxed) {
            done.extend(self.await_wake.take().map(|token| (token, Done::Woken)));
        }
    }
}

impl DiskOp {
    fn changes_disk(&self) -> bool {
        match &self.op {
            Op::Write { .. } | Op::Sync { .. } => true,
            Op::Fs(call) => !matches!(
                call,
                FsCall::Open { .. }
                    | FsCall::ReadDir(_)
                    | FsCall::Size(_)
                    | FsCall::AllocatedBytes(_)
                    | FsCall::IsOnlyName(_)
                    | FsCall::SharesBlocks(_)
                    | FsCall::FileId(_)
                    | FsCall::Modified(_)
                    | FsCall::FreeBytes(_)
                    | FsCall::FileSystem(_)
                    | FsCall::Lock(_)
                    | FsCall::Links { .. }
                    | FsCall::IsAt { .. }
                    | FsCall::Advise { .. }
            ),
            _ => false,
        }
    }

    fn execute(self, files: &mut FileSystem, rng: &mut Rng) -> Done {
        let failed = self.injection == Injection::Fail;
        match self.op {
            Op::Write { file, buffer, offset, durability } => {
                let write = FileWrite { handle: file, offset, bytes: &buffer, durability };
                let result = files.write(write, self.injection, rng);
                Done::Written(result, buffer)
            }
            Op::Read { buffer, .. } if failed => {
                Done::Read(Err(io::Error::other("simulated read error")), buffer)
            }
            Op::Read { file, mut buffer, offset } => {
                let result = files.read(file, offset, &mut buffer);
                Done::Read(result, buffer)
            }
            Op::Sync { file } => Done::Synced(files.sync(file, self.covers, self.injection, rng)),
            Op::Fs(FsCall::SyncDir(_)) if failed => {
                Done::Fs(Err(io::Error::other("simulated sync error")))
            }
            Op::Fs(call) => Done::Fs(files.call(&call, self.covers, self.new_handle)),
            other => unreachable!("{other:?} does not go to the disk"),
        }
    }
}

/// Returns the open file that an operation uses, if any.
fn handle_of(op: &Op) -> Option<HandleId> {
    match op {
        Op::Write { file, .. } | Op::Read { file, .. } | Op::Sync { file } => Some(*file),
        Op::Fs(call) => call.file(),
        _ => None,
    }
}

fn is_flush(op: &Op) -> bool {
    matches!(
        op,
        Op::Write { durability: Durability::Disk, .. }
            | Op::Sync { .. }
            | Op::Fs(FsCall::SyncDir(_))
    )
}

fn draw_injection(op: &Op, faults: &mut super::DiskFaults, rng: &mut Rng) -> Injection {
    let (ppm, misdirect) = match op {
        Op::Write { .. } => (faults.write_error_ppm, faults.misdirect_ppm),
        Op::Read { .. } => (faults.read_error_ppm, 0),
        Op::Sync { .. } | Op::Fs(FsCall::SyncDir(_)) => (faults.sync_error_ppm, 0),
        _ => return Injection::None,
    };
    if !matches!(op, Op::Read { .. }) {
        match faults.fail_after {
            Some(0) => {
                faults.fail_after = None;
                return Injection::Fail;
            }
            Some(left) => faults.fail_after = Some(left - 1),
            None => {}
        }
    }
    if rng.chance(ppm) {
        Injection::Fail
    } else if rng.chance(misdirect) {
        Injection::Misdirect
    } else {
        Injection::None
    }
}

/// Summarizes a completion as a number for the trace hash.
fn outcome_of(done: &Done) -> u64 {
    let of = |failed: bool, count: usize| (count as u64) << 1 | u64::from(failed);
    match done {
        Done::Written(result, _) => of(result.is_err(), 1),
        Done::Read(result, _) => of(result.is_err(), *result.as_ref().unwrap_or(&0)),
        Done::Synced(result) => of(result.is_err(), 2),
        Done::Fs(result) => of(result.is_err(), 3),
        Done::Accepted(result) => of(result.is_err(), 4),
        Done::Connected(result) => of(result.is_err(), 5),
        Done::Received(result, _) => of(result.is_err(), *result.as_ref().unwrap_or(&0)),
        Done::Sent(result) => of(result.is_err(), 6),
        Done::Woken => 7,
    }
}
