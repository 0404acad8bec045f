//! An in-memory disk with a volatile write cache.
//!
//! ```text
//! write ─► pending ──(flush ends)──► durable ──(power returns)──► visible to reads
//!             └──(cut)──► a random subset ─► durable
//! ```
//! A flush makes durable the writes that completed before it began; later writes stay pending.
//! Reads see every completed write.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use crate::rig::rng::Rng;

/// Allocation unit. Blocks that are never written use no memory.
const BLOCK_BYTES: usize = 4096;
/// Magic number of a WAL batch. Only such writes may fail individually: a file system could not
/// recover from losing its own writes one by one.
const WAL_MAGIC: &[u8] = b"RBWB";
/// Magic numbers of the manifest and of checkpoints. Only the server's writes are torn within a
/// block: xfs assumes that a directory block is complete if its start is new, and ext4 assumes the
/// same of a superblock.
const OTHER_MAGIC: [&[u8]; 2] = [b"RBMK", b"RBCP"];

/// Number of newest WAL writes that stay pending after a flush, if the disk is set to lie about
/// flushes (`set_lying`).
const UNFLUSHED_WRITES: usize = 8;

type Blocks = HashMap<u64, Arc<[u8; BLOCK_BYTES]>>;

/// The error of a failed disk operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskError {
    /// `EIO`
    Io,
    /// `ENOSPC`, as from exhausted thin-provisioned storage.
    NoSpace,
}

/// A fault that can be injected while the power is on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// One flush fails, and its writes stay pending.
    FlushOnce,
    /// Every flush fails from now on, and the WAL writes that it covers never become durable. Later
    /// flushes must fail too: the first failure may hit ext4's own journal flush and go unreported,
    /// and the server would then believe that the WAL is durable.
    FlushesForget,
    /// Every flush fails.
    Flushes,
    /// One WAL write fails without any effect.
    WalWriteOnce,
    /// Every write fails.
    Writes,
    /// Writes to blocks that were never written fail with ENOSPC.
    Full,
}

/// Which pending writes a power cut loses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// All pending writes.
    Everything,
    /// No writes.
    Nothing,
    /// All writes from a random one on.
    Tail,
    /// A random subset of the writes.
    Writes,
    /// A random subset of all sectors.
    Sectors,
    /// Part of one write, and possibly all writes before it, after it, or both.
    Torn,
}

const LOSSES: [Loss; 6] =
    [Loss::Everything, Loss::Nothing, Loss::Tail, Loss::Writes, Loss::Sectors, Loss::Torn];

/// The effect of a power cut.
#[derive(Clone, Copy, Debug)]
pub struct Cut {
    /// The loss pattern that was drawn.
    pub loss: Loss,
    /// Number of pending writes.
    pub writes: usize,
    /// Number of pending sectors, or blocks for the file system's own writes.
    pub sectors: usize,
    /// How many of the pending sectors (`sectors`) were lost.
    pub sectors_lost: usize,
    /// Start time of the last successful flush.
    pub flushed: Option<Instant>,
}

struct Pending {
    serial: u64,
    offset: u64,
    data: Vec<u8>,
}

/// A flush in progress, which identifies the writes that it covers.
pub struct Flush {
    before: u64,
    began: Instant,
}

/// The disk's contents, pending writes and injected fault.
pub struct Medium {
    size: u64,
    sector_bytes: usize,
    durable: Blocks,
    current: Blocks,
    pending: Vec<Pending>,
    serial: u64,
    flushed: Option<Instant>,
    /// A failed flush dropped writes, so later flushes do not prove that earlier data is durable.
    forgot: bool,
    /// Flushes skip the newest WAL writes.
    lying: bool,
    is_powered: bool,
    /// The fault, and how many matching operations succeed before it fires.
    fault: Option<(Fault, u64)>,
    fault_fired: bool,
}

impl Medium {
    /// Creates an empty disk. A cut never tears a write within `sector_bytes`.
    #[must_use]
    pub fn new(size: u64, sector_bytes: usize) -> Medium {
        Medium {
            size,
            sector_bytes,
            durable: Blocks::new(),
            current: Blocks::new(),
            pending: Vec::new(),
            serial: 0,
            flushed: None,
            forgot: false,
            lying: false,
            is_powered: true,
            fault: None,
            fault_fired: false,
        }
    }

    /// Capacity in bytes.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Reads at an offset. The result is short at the end of the disk.
    ///
    /// # Errors
    /// The power is off.
    pub fn read(&self, offset: u64, size: usize) -> Result<Vec<u8>, DiskError> {
        if !self.is_powered {
            return Err(DiskError::Io);
        }
        Ok(read(&self.current, offset, size.min(left(self.size, offset))))
    }

    /// Writes at an offset and returns the bytes written, which is short at the end of the disk.
    ///
    /// # Errors
    /// The power is off, or a fault fired.
    pub fn write(&mut self, offset: u64, data: &[u8]) -> Result<usize, DiskError> {
        let data = &data[..data.len().min(left(self.size, offset))];
        if !self.is_powered {
            return Err(DiskError::Io);
        }
        self.fail_write(offset, data)?;
        store(&mut self.current, offset, data);
        self.serial += 1;
        self.pending.push(Pending { serial: self.serial, offset, data: data.to_vec() });
        Ok(data.len())
    }

    fn fail_write(&mut self, offset: u64, data: &[u8]) -> Result<(), DiskError> {
        let error = match self.fault {
            Some((Fault::WalWriteOnce, _)) if data.starts_with(WAL_MAGIC) => DiskError::Io,
            Some((Fault::Writes, _)) => DiskError::Io,
            Some((Fault::Full, _)) if !self.has_blocks(offset, data.len()) => DiskError::NoSpace,
            _ => return Ok(()),
        };
        if self.fires() { Err(error) } else { Ok(()) }
    }

    fn has_blocks(&self, offset: u64, size: usize) -> bool {
        let last = (offset + size as u64).div_ceil(BLOCK_BYTES as u64);
        (offset / BLOCK_BYTES as u64..last).all(|block| self.current.contains_key(&block))
    }

    /// Counts down to the fault and returns whether it fires. A one-shot fault is then cleared.
    fn fires(&mut self) -> bool {
        let Some((fault, passes)) = &mut self.fault else { return false };
        if *passes > 0 {
            *passes -= 1;
            return false;
        }
        let once = matches!(fault, Fault::FlushOnce | Fault::WalWriteOnce);
        self.fault_fired = true;
        if once {
            self.fault = None;
        }
        true
    }

    /// Begins a flush that covers all writes so far.
    #[must_use]
    pub fn flush_begins(&self) -> Flush {
        Flush { before: self.serial, began: Instant::now() }
    }

    /// Completes a flush, making the writes that it covers durable.
    ///
    /// # Errors
    /// The power is off, or a fault fired.
    pub fn flush_ends(&mut self, flush: &Flush) -> Result<(), DiskError> {
        if !self.is_powered {
            return Err(DiskError::Io);
        }
        let fault = self.fault.map(|(fault, _)| fault);
        let of_flushes =
            matches!(fault, Some(Fault::FlushOnce | Fault::FlushesForget | Fault::Flushes));
        if of_flushes && self.fires() {
            if fault == Some(Fault::FlushesForget) {
                let covers = |write: &Pending| write.serial <= flush.before;
                self.pending.retain(|write| !covers(write) || !write.data.starts_with(WAL_MAGIC));
                self.forgot = true;
            }
            return Err(DiskError::Io);
        }
        let covered = self.pending.partition_point(|write| write.serial <= flush.before);
        let later = self.pending.split_off(covered);
        let kept = if self.lying { UNFLUSHED_WRITES } else { 0 };
        let is_wal = |write: &&Pending| write.data.starts_with(WAL_MAGIC);
        let newest = self.pending.iter().filter(is_wal).rev().nth(kept).map(|write| write.serial);
        let mut stay = Vec::new();
        for write in std::mem::replace(&mut self.pending, later) {
            if kept > 0 && is_wal(&&write) && newest.is_none_or(|last| write.serial > last) {
                stay.push(write);
            } else {
                store(&mut self.durable, write.offset, &write.data);
            }
        }
        self.pending.splice(0..0, stay);
        if !self.forgot {
            self.flushed = self.flushed.max(Some(flush.began));
        }
        Ok(())
    }

    /// Arms a fault that fires after `passes` matching operations.
    pub fn set_fault(&mut self, fault: Fault, passes: u64) {
        self.fault = Some((fault, passes));
        self.fault_fired = false;
    }

    /// Makes flushes report success while the newest WAL writes stay pending.
    pub fn set_lying(&mut self, lying: bool) {
        self.lying = lying;
    }

    /// Whether the fault has fired since it was armed.
    #[must_use]
    pub fn fault_fired(&self) -> bool {
        self.fault_fired
    }

    /// Clears the fault.
    pub fn heal(&mut self) {
        self.fault = None;
    }

    /// Cuts the power: some pending writes are lost, and all operations fail until `restart`.
    pub fn cut(&mut self, rng: &mut Rng) -> Cut {
        self.is_powered = false;
        let pending = std::mem::take(&mut self.pending);
        let loss = pick(&LOSSES, rng);
        let plan = draw(loss, pending.len() as u64, rng);
        let (mut sectors, mut sectors_lost) = (0, 0);
        for (index, write) in pending.iter().enumerate() {
            let index = index as u64;
            let size = if is_ours(&write.data) { self.sector_bytes } else { BLOCK_BYTES };
            let count = write.data.chunks(size).count() as u64;
            let tear_point = plan.tear_point(count);
            for (number, sector) in write.data.chunks(size).enumerate() {
                let number = number as u64;
                sectors += 1;
                if plan.keep(index, number, tear_point, rng) {
                    store(&mut self.durable, write.offset + number * size as u64, sector);
                } else {
                    sectors_lost += 1;
                }
            }
        }
        Cut { loss, writes: pending.len(), sectors, sectors_lost, flushed: self.flushed }
    }

    /// Restores the power. Reads now see only durable data.
    pub fn restart(&mut self) {
        assert!(self.pending.is_empty(), "a cut leaves no pending writes");
        self.current = self.durable.clone();
        self.flushed = None;
        self.forgot = false;
        self.fault = None;
        self.is_powered = true;
    }

    /// All durable blocks with their offsets, in no particular order.
    pub fn durable(&self) -> impl Iterator<Item = (u64, &[u8])> {
        self.durable.iter().map(|(block, data)| (block * BLOCK_BYTES as u64, &data[..]))
    }
}

/// The random choices of a cut, drawn before any write is examined.
struct LossPlan {
    loss: Loss,
    /// Index of the first lost write, or of the torn write.
    at: u64,
    /// Which part of a torn write survives: 0 the start, 1 the end, 2 random sectors.
    kept_part: u64,
    /// Whether the writes before, and after, a torn write survive.
    before: bool,
    after: bool,
    /// Survival probability of each write or sector that is drawn individually.
    kept_percent: u64,
}

fn draw(loss: Loss, writes: u64, rng: &mut Rng) -> LossPlan {
    // The newest writes matter most, so half of the draws pick one of the last few.
    let back = if rng.below(2) == 0 { rng.below(writes.clamp(1, 6)) } else { rng.below(writes) };
    LossPlan {
        loss,
        at: writes.saturating_sub(1 + back),
        kept_part: rng.below(3),
        before: rng.below(3) > 0,
        after: rng.below(3) == 0,
        kept_percent: [5, 50, 95][usize::try_from(rng.below(3)).unwrap_or(0)],
    }
}

impl LossPlan {
    /// The sector at which a write of `sectors` sectors is torn.
    fn tear_point(&self, sectors: u64) -> u64 {
        sectors * (1 + self.kept_percent % 7) / 8
    }

    fn keep(&self, write: u64, sector: u64, tear_point: u64, rng: &mut Rng) -> bool {
        let drawn = |rng: &mut Rng| rng.below(100) < self.kept_percent;
        match self.loss {
            Loss::Everything => false,
            Loss::Nothing => true,
            Loss::Tail => write < self.at,
            // Seed by the write's index, so that all its sectors get the same result.
            Loss::Writes => {
                Rng::new(write.wrapping_mul(0x9e37).wrapping_add(self.at)).below(100)
                    < self.kept_percent
            }
            Loss::Sectors => drawn(rng),
            Loss::Torn if write < self.at => self.before,
            Loss::Torn if write > self.at => self.after,
            Loss::Torn => match self.kept_part {
                0 => sector < tear_point,
                1 => sector >= tear_point,
                _ => drawn(rng),
            },
        }
    }
}

fn is_ours(data: &[u8]) -> bool {
    data.starts_with(WAL_MAGIC) || OTHER_MAGIC.iter().any(|magic| data.starts_with(magic))
}

/// Picks a random element.
pub fn pick<T: Copy>(of: &[T], rng: &mut Rng) -> T {
    of[usize::try_from(rng.below(of.len() as u64)).unwrap_or(0)]
}

fn left(size: u64, offset: u64) -> usize {
    usize::try_from(size.saturating_sub(offset)).unwrap_or(usize::MAX)
}

fn read(blocks: &Blocks, offset: u64, size: usize) -> Vec<u8> {
    let mut out = Vec::with_capacity(size);
    while out.len() < size {
        let (block, inside) = locate(offset + out.len() as u64);
        let count = (BLOCK_BYTES - inside).min(size - out.len());
        match blocks.get(&block) {
            Some(data) => out.extend_from_slice(&data[inside..inside + count]),
            None => out.resize(out.len() + count, 0),
        }
    }
    out
}

fn store(blocks: &mut Blocks, offset: u64, data: &[u8]) {
    let mut done = 0;
    while done < data.len() {
        let (block, inside) = locate(offset + done as u64);
        let count = (BLOCK_BYTES - inside).min(data.len() - done);
        let into = blocks.entry(block).or_insert_with(|| Arc::new([0; BLOCK_BYTES]));
        Arc::make_mut(into)[inside..inside + count].copy_from_slice(&data[done..done + count]);
        done += count;
    }
}

fn locate(offset: u64) -> (u64, usize) {
    let inside = usize::try_from(offset % BLOCK_BYTES as u64).unwrap_or(0);
    (offset / BLOCK_BYTES as u64, inside)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: u64 = 1 << 20;

    fn write(medium: &mut Medium, offset: u64, byte: u8, size: usize) {
        assert_eq!(medium.write(offset, &vec![byte; size]), Ok(size));
    }

    fn flush(medium: &mut Medium) -> Result<(), DiskError> {
        let flush = medium.flush_begins();
        medium.flush_ends(&flush)
    }

    /// Flushed data survives every cut, and each other sector holds either its old or its new data.
    #[test]
    fn a_cut_loses_only_unflushed_writes() {
        let mut losses = Vec::new();
        for seed in 0..200 {
            let (mut medium, mut rng) = (Medium::new(SIZE, 512), Rng::new(seed));
            write(&mut medium, 8192, 1, 8192);
            flush(&mut medium).expect("the power is on");
            write(&mut medium, 12_288, 2, 8192);
            medium.write(40_960, &[WAL_MAGIC, &[3; 4092]].concat()).expect("the power is on");
            let cut = medium.cut(&mut rng);
            losses.push(cut.loss);
            assert_eq!(medium.read(0, 1), Err(DiskError::Io));
            assert_eq!(medium.write(0, &[1]), Err(DiskError::Io));
            medium.restart();
            assert_eq!(medium.read(8192, 4096), Ok(vec![1; 4096]));
            let mut lost = 0;
            for (offset, before) in [(12_288, 1), (16_384, 0)] {
                let bytes = medium.read(offset, 4096).expect("the power is on");
                assert!(bytes.iter().all(|byte| *byte == bytes[0]), "a torn block");
                assert!([before, 2].contains(&bytes[0]));
                lost += usize::from(bytes[0] == before);
            }
            for sector in 0..8 {
                let bytes = medium.read(40_960 + sector * 512, 512).expect("the power is on");
                let bytes = bytes.strip_prefix(WAL_MAGIC).unwrap_or(&bytes);
                assert!(bytes.iter().all(|byte| *byte == bytes[0]), "a torn sector");
                assert!([0, 3].contains(&bytes[0]));
                lost += usize::from(bytes[0] == 0);
            }
            assert_eq!((cut.writes, cut.sectors, cut.sectors_lost), (2, 10, lost));
        }
        assert!(LOSSES.iter().all(|loss| losses.contains(loss)), "each kind of loss happens");
    }

    /// A flush covers only the writes that completed before it began.
    #[test]
    fn a_write_during_a_flush_is_not_covered() {
        let mut kept = 0;
        for seed in 0..60 {
            let mut medium = Medium::new(SIZE, 512);
            write(&mut medium, 0, 1, 4096);
            let flush = medium.flush_begins();
            write(&mut medium, 4096, 2, 4096);
            medium.flush_ends(&flush).expect("the power is on");
            medium.cut(&mut Rng::new(seed));
            medium.restart();
            assert_eq!(medium.read(0, 4096), Ok(vec![1; 4096]));
            kept += usize::from(medium.read(4096, 4096) == Ok(vec![2; 4096]));
        }
        assert!((1..60).contains(&kept), "kept in {kept} of 60");
    }

    /// A lying disk makes all but the newest WAL writes durable.
    #[test]
    fn a_lying_disk_loses_flushed_writes() {
        let mut lost_most = 0;
        for seed in 0..20 {
            let mut medium = Medium::new(SIZE, 512);
            medium.set_lying(true);
            for number in 0..20 {
                medium.write(number * 4096, b"RBWB").expect("the power is on");
                assert_eq!(flush(&mut medium), Ok(()));
            }
            medium.cut(&mut Rng::new(seed));
            medium.restart();
            let is_there = |number: &u64| medium.read(number * 4096, 4) == Ok(b"RBWB".to_vec());
            let first = 20 - UNFLUSHED_WRITES as u64;
            assert!((0..first).all(|number| is_there(&number)));
            lost_most = lost_most.max((first..20).filter(|number| !is_there(number)).count());
        }
        assert_eq!(lost_most, UNFLUSHED_WRITES);
    }

    /// With two concurrent flushes, the second must not succeed after the first has failed and
    /// dropped writes that both cover.
    #[test]
    fn flushes_keep_failing_after_one_drops_writes() {
        let mut medium = Medium::new(SIZE, 512);
        medium.set_fault(Fault::FlushesForget, 0);
        medium.write(4096, b"RBWB one").expect("no fault of writes");
        let first = medium.flush_begins();
        medium.write(8192, b"RBWB two").expect("no fault of writes");
        let second = medium.flush_begins();
        assert_eq!(medium.flush_ends(&first), Err(DiskError::Io));
        assert_eq!(medium.flush_ends(&second), Err(DiskError::Io), "it covers the first too");
        medium.heal();
        medium.write(12_288, b"RBWB three").expect("no fault of writes");
        assert_eq!(flush(&mut medium), Ok(()));
        medium.cut(&mut Rng::new(1));
        medium.restart();
        assert_eq!(medium.read(4096, 4), Ok(vec![0; 4]), "forgotten");
        assert_eq!(medium.read(8192, 4), Ok(vec![0; 4]), "forgotten");
        assert_eq!(medium.read(12_288, 4), Ok(b"RBWB".to_vec()));
    }

    /// Each fault has its documented effect, once or until it is cleared.
    #[test]
    fn faults_happen_when_they_are_due() {
        let mut medium = Medium::new(SIZE, 512);
        medium.set_fault(Fault::FlushOnce, 1);
        assert_eq!(flush(&mut medium), Ok(()));
        assert!(!medium.fault_fired());
        assert_eq!(flush(&mut medium), Err(DiskError::Io));
        assert!(medium.fault_fired());
        assert_eq!(flush(&mut medium), Ok(()));

        medium.set_fault(Fault::FlushesForget, 0);
        write(&mut medium, 0, 7, 512);
        medium.write(4096, b"RBWB of the log").expect("no fault of writes");
        assert_eq!(flush(&mut medium), Err(DiskError::Io));
        assert_eq!(flush(&mut medium), Err(DiskError::Io), "for as long as it lasts");
        medium.heal();
        assert_eq!(flush(&mut medium), Ok(()));
        assert_eq!(medium.read(4096, 4), Ok(b"RBWB".to_vec()));
        medium.cut(&mut Rng::new(1));
        medium.restart();
        assert_eq!(medium.read(0, 1), Ok(vec![7]));
        assert_eq!(medium.read(4096, 4), Ok(vec![0; 4]), "forgotten");

        medium.set_fault(Fault::WalWriteOnce, 0);
        write(&mut medium, 0, 8, 512);
        assert_eq!(medium.write(8192, b"RBWB"), Err(DiskError::Io));
        assert_eq!(medium.write(8192, b"RBWB"), Ok(4));

        medium.set_fault(Fault::Full, 0);
        write(&mut medium, 0, 9, 512);
        assert_eq!(medium.write(65_536, &[1]), Err(DiskError::NoSpace));
        medium.heal();
        write(&mut medium, 65_536, 1, 1);
        medium.set_fault(Fault::Writes, 0);
        assert_eq!(medium.write(0, &[1]), Err(DiskError::Io));
        assert_eq!(medium.write(0, &[1]), Err(DiskError::Io));
    }
}
