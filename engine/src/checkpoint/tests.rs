//! Checkpoints on a simulated disk: payloads round-trip, corruption is located, and a crash at any
//! operation leaves the old checkpoint and at most a complete new one.

use std::cell::RefCell;
use std::future::Future;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use ringbolt_io::Io;
use ringbolt_io::sim::{CrashKind, Damage, MachineId, SimConfig, World};

use super::format::{Header, Section};
use super::{LoadError, Writer, Written, list, load, remove_stale};
use crate::limits::CHECKPOINT_CHUNK_BYTES_MAX;
use crate::types::{ClusterId, RaftIndex, Revision, Term};

const HEADER: Header = Header {
    cluster_id: ClusterId(0x11),
    index: RaftIndex(0x12),
    term: Term(0x13),
    revision: Revision(0x14),
    compacted: Revision::NEVER,
};

type Payloads = Vec<(Section, Vec<u8>)>;

struct Rig {
    world: World,
    machine: MachineId,
}

impl Rig {
    fn new(seed: u64) -> Rig {
        let config = SimConfig { trace_contents: false, ..SimConfig::default() };
        let mut world = World::new(seed, config);
        let machine = world.add_machine();
        world.make_dir(machine, &directory());
        Rig { world, machine }
    }

    /// Runs `main` in a new process and then kills it. Returns `None` if the process crashed first.
    fn run<T: 'static, F: Future<Output = T> + 'static>(
        &mut self,
        main: impl FnOnce(Io) -> F,
    ) -> Option<T> {
        let slot = Rc::new(RefCell::new(None));
        let filled = slot.clone();
        self.world.start(self.machine, |io| {
            let future = main(io.clone());
            io.spawn("test", async move {
                let value = future.await;
                *filled.borrow_mut() = Some(value);
            });
        });
        let machine = self.machine;
        let ended = self.world.run_until(Duration::from_secs(60), |world| {
            slot.borrow().is_some() || !world.is_running(machine)
        });
        assert!(ended, "a process that never ends");
        if self.world.is_running(machine) {
            self.world.crash(machine, CrashKind::Process);
        }
        slot.borrow_mut().take()
    }
}

fn directory() -> PathBuf {
    PathBuf::from("/data")
}

fn payloads() -> Payloads {
    let large = vec![7; 2 * CHECKPOINT_CHUNK_BYTES_MAX + 5];
    let exact = vec![8; CHECKPOINT_CHUNK_BYTES_MAX];
    let mvcc = [b"first".to_vec(), Vec::new(), large, exact];
    let mut payloads: Payloads = mvcc.into_iter().map(|payload| (Section::Mvcc, payload)).collect();
    payloads.push((Section::Metadata, b"metadata".to_vec()));
    payloads
}

fn small_payloads() -> Payloads {
    vec![(Section::Mvcc, vec![3; 5_000]), (Section::Metadata, b"metadata".to_vec())]
}

async fn write(io: &Io, header: Header, payloads: &Payloads) -> std::io::Result<Written> {
    let mut writer = Writer::create(io, &directory(), header, None).await?;
    for (section, payload) in payloads {
        writer.write_payload(*section, payload).await?;
    }
    writer.finish().await
}

async fn read(io: &Io, file: &str, root: Option<u64>) -> Result<(Header, Payloads), LoadError> {
    let mut payloads = Payloads::new();
    let consume = |section, payload: &[u8]| {
        payloads.push((section, payload.to_vec()));
        Ok(())
    };
    let header = load(io, &directory(), file, root, consume).await?;
    Ok((header, payloads))
}

/// A small checkpoint matches the diagram in `format`, field by field.
#[test]
fn golden() {
    let mut rig = Rig::new(1);
    let written = rig.run(|io| async move {
        write(&io, HEADER, &vec![(Section::Metadata, b"data".to_vec())])
            .await
            .expect("the disk has space")
    });
    let written = written.expect("no crash was injected");
    let bytes = rig.world.read_file(rig.machine, &directory().join(&written.file)).expect("there");
    let mut expected = b"RBCP\x01\x00\x00\x00".to_vec();
    expected.extend_from_slice(&GOLDEN_HEADER_CHECKSUM.to_le_bytes());
    expected.extend_from_slice(&[0; 4]);
    for number in [0x11, 0x12, 0x13, 0x14, u64::MAX, 0] {
        expected.extend_from_slice(&number.to_le_bytes());
    }
    expected.extend_from_slice(&[2, 0, 0, 0, 4, 0, 0, 0]);
    expected.extend_from_slice(&GOLDEN_CHUNK_CHECKSUM.to_le_bytes());
    expected.extend_from_slice(b"data");
    expected.extend_from_slice(&[255, 0, 0, 0, 24, 0, 0, 0]);
    expected.extend_from_slice(&GOLDEN_FOOTER_CHECKSUM.to_le_bytes());
    for number in [1, 4, GOLDEN_ROOT] {
        expected.extend_from_slice(&number.to_le_bytes());
    }
    assert_eq!(bytes, expected);
    assert_eq!((written.root, written.bytes), (GOLDEN_ROOT, expected.len() as u64));
}

const GOLDEN_HEADER_CHECKSUM: u32 = 0x1b19_1f28;
const GOLDEN_CHUNK_CHECKSUM: u32 = 0x9f13_7a75;
const GOLDEN_FOOTER_CHECKSUM: u32 = 0xfefd_335c;
const GOLDEN_ROOT: u64 = 0xa442_93b6_87ba_67c9;

/// Payloads of any size are loaded unchanged after a power loss.
#[test]
fn payloads_round_trip() {
    let mut rig = Rig::new(2);
    let written =
        rig.run(
            |io| async move { write(&io, HEADER, &payloads()).await.expect("the disk has space") },
        );
    let written = written.expect("no crash was injected");
    rig.world.crash(rig.machine, CrashKind::Power);
    rig.run(|io| async move {
        let listed = list(&io, &directory()).await.expect("readable");
        assert_eq!(listed, vec![(HEADER.index, written.file.clone())]);
        let (header, read) = read(&io, &written.file, Some(written.root)).await.expect("whole");
        assert_eq!(header, HEADER);
        assert!(read == payloads(), "the same payloads");
    });
}

/// Every flipped bit is detected and reported at the offset of its chunk. A wrong file length and a
/// root hash that differs from the checkpoint record are detected too.
#[test]
fn every_corruption_is_detected() {
    let mut rig = Rig::new(3);
    let small = vec![(Section::Mvcc, b"some".to_vec()), (Section::Metadata, b"data".to_vec())];
    let written =
        rig.run(|io| async move { write(&io, HEADER, &small).await.expect("the disk has space") });
    let written = written.expect("no crash was injected");
    let path = directory().join(&written.file);
    let intact = rig.world.read_file(rig.machine, &path).expect("there");
    let chunk_starts = [0, 64, 80, 96];
    let bits = (0..intact.len() as u64).flat_map(|at| (0..8).map(move |bit| (at, bit)));
    for (at, bit) in bits {
        assert!(rig.world.damage(rig.machine, &path, at, Damage::FlipBit(bit)));
        let (file, root) = (written.file.clone(), written.root);
        let error = rig.run(|io| async move { read(&io, &file, Some(root)).await.err() });
        let error = error.expect("no crash was injected").expect("noticed");
        let LoadError::Corrupt(corruption) = error else { panic!("{error}") };
        let start = chunk_starts
            .iter()
            .rev()
            .find(|start| **start <= at)
            .expect("offset 0 starts the header");
        assert_eq!(corruption.file, path);
        assert_eq!(corruption.offset, *start, "bit {bit} of byte {at}: {corruption}");
        assert!(rig.world.damage(rig.machine, &path, at, Damage::FlipBit(bit)));
    }
    for len in [0, 1, 63, 64, 70, 79, 80, 90, 96, 100, intact.len() - 1, intact.len() + 1] {
        let mut resized = intact.clone();
        resized.resize(len, 0);
        rig.world.make_file(rig.machine, &path, &resized);
        let (file, root) = (written.file.clone(), written.root);
        let error = rig.run(|io| async move { read(&io, &file, Some(root)).await.err() });
        let error = error.expect("no crash was injected");
        assert!(matches!(error, Some(LoadError::Corrupt(_))), "{len} bytes: {error:?}");
    }
    rig.world.make_file(rig.machine, &path, &intact);
    rig.run(|io| async move {
        read(&io, &written.file, Some(written.root)).await.expect("whole");
        read(&io, &written.file, None).await.expect("whole");
        let other = read(&io, &written.file, Some(written.root ^ 1)).await;
        assert!(matches!(other, Err(LoadError::Corrupt(_))));
        let missing = read(&io, "no.checkpoint", None).await;
        assert!(matches!(missing, Err(LoadError::Corrupt(_))));
        let refused = load(&io, &directory(), &written.file, None, |_, _| Err("no".into())).await;
        assert!(refused.expect_err("refused").to_string().contains("no, expected"));
    });
}

/// Crashes at the n-th operation, for n = 1, 2, 3 … The previous checkpoint stays intact, a new one
/// is complete if it is listed, and `remove_stale` removes unfinished files.
#[test]
fn a_crash_at_any_operation_leaves_only_complete_files() {
    let mut names = std::collections::BTreeSet::new();
    for n in 1.. {
        let mut rig = Rig::new(40 + n);
        let old = rig.run(|io| async move {
            write(&io, HEADER, &small_payloads()).await.expect("the disk has space")
        });
        let old = old.expect("no crash was injected");
        let kind = if n % 2 == 0 { CrashKind::Power } else { CrashKind::Process };
        rig.world.crash_after_ops(rig.machine, n, kind);
        let next = Header { index: RaftIndex(99), ..HEADER };
        let new = rig.run(|io| async move {
            write(&io, next, &small_payloads()).await.expect("the disk has space")
        });
        let known = new.clone();
        let file = old.file.clone();
        let listed = rig.run(move |io| async move {
            let (header, _) = read(&io, &old.file, Some(old.root)).await.expect("the old one");
            assert_eq!(header, HEADER);
            let listed = list(&io, &directory()).await.expect("readable");
            for (index, file) in &listed {
                let (header, found) =
                    read(&io, file, None).await.expect("a listed checkpoint is complete");
                assert_eq!((header.index, found == small_payloads()), (*index, true));
            }
            if let Some(new) = &known {
                read(&io, &new.file, Some(new.root)).await.expect("finished, so durable");
            }
            remove_stale(&io, &directory(), Some(&old.file)).await.expect("writable");
            listed
        });
        assert!(listed.expect("no crash was injected").len() > usize::from(new.is_some()));
        rig.world.crash(rig.machine, CrashKind::Power);
        assert_eq!(rig.world.list(rig.machine, Path::new("/data")), vec![file.clone()]);
        assert!(names.insert(file), "CF2: a name is never used twice");
        if new.is_some() {
            assert!(n > 4, "only {n} operations");
            break;
        }
    }
}

/// A checkpoint that fails with ENOSPC can be discarded and leaves the previous one intact.
#[test]
fn enospc_fails_only_the_new_checkpoint() {
    let mut rig = Rig::new(5);
    rig.world.disk_faults(rig.machine, |faults| faults.capacity_bytes = Some(64 * 1024));
    rig.run(|io| async move {
        let kept = write(&io, HEADER, &small_payloads()).await.expect("the disk has space");
        let mut writer =
            Writer::create(&io, &directory(), HEADER, None).await.expect("the header fits");
        let full = writer.write_payload(Section::Mvcc, &vec![1; 1 << 20]).await;
        assert_eq!(full.expect_err("ENOSPC").kind(), std::io::ErrorKind::StorageFull);
        writer.discard().await.expect("it can be removed");
        assert_eq!(
            list(&io, &directory()).await.expect("readable"),
            vec![(HEADER.index, kept.file.clone())]
        );
        assert_eq!(remove_stale(&io, &directory(), Some(&kept.file)).await.expect("writable"), 0);
        read(&io, &kept.file, Some(kept.root)).await.expect("whole");
    });
}

/// A failed checkpoint removes its file. Every attempt has a new name, so leftovers would fill a
/// disk that fails intermittently.
#[test]
fn a_checkpoint_that_cannot_be_finished_leaves_nothing() {
    for n in 0.. {
        let mut rig = Rig::new(60 + n);
        rig.world.disk_faults(rig.machine, |faults| faults.fail_after = Some(n));
        let written = rig.run(|io| async move { write(&io, HEADER, &small_payloads()).await.ok() });
        let left = rig.world.list(rig.machine, &directory());
        match written.expect("no crash was injected") {
            Some(written) => {
                assert_eq!(left, vec![written.file]);
                assert!(n > 1, "only {n} operations");
                break;
            }
            None => assert_eq!(left, Vec::<String>::new(), "after {n} operations"),
        }
    }
}

/// If every disk operation takes a second, the open and seven reads take only four seconds, because
/// the reads overlap.
#[test]
fn reads_overlap() {
    let mut rig = Rig::new(1);
    let written = rig.run(|io| async move { write(&io, HEADER, &payloads()).await });
    let file = written.expect("no crash").expect("the disk has space").file;
    rig.world.disk_faults(rig.machine, |faults| {
        (faults.slow_ppm, faults.slow_us) = (1_000_000, (1_000_000, 1_000_001));
    });
    let seconds = rig.run(|io| async move {
        let started = io.now();
        read(&io, &file, None).await.expect("it is intact");
        io.now().since(started).as_secs()
    });
    assert_eq!(seconds, Some(4));
}
