//! Data can be recovered from a copy that is made file by file while the member writes, and from a
//! checkpoint whose WAL is lost. Write number n puts the value n, so one number identifies a whole
//! state.

use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use ringbolt_io::sim::{CrashKind, Damage, Rng};
use ringbolt_io::{AlignedBuffer, Io, OpenFlags, WallTime};

use super::harness::{Harness, checkpoint, compact, config, put, put_revision, value};
use crate::replica::{Mode, OpenError, Replica, ReplicaConfig};
use crate::store::storage::wal_config;
use crate::store::{OfflineStore, StorePaths, accept_loss, preview_loss};
use crate::types::Revision;
use crate::wal::{self, BLOCK_BYTES};

const KEYS: u64 = 8;
const READ_BYTES: usize = 64 * 1024;

/// Names, contents and modification times.
type Files = Vec<(String, Vec<u8>, WallTime)>;

/// A segment takes about 20 writes, and a checkpoint follows about 85.
fn settings(directory: &str, mode: Mode) -> ReplicaConfig {
    ReplicaConfig {
        directory: directory.into(),
        checkpoint_log_bytes_min: 512 * 1024,
        ..config(mode)
    }
}

struct Writer {
    io: Io,
    replica: Rc<Replica>,
    count: u64,
}

impl Writer {
    async fn open(io: &Io, mode: Mode) -> Writer {
        let replica = Replica::open(io.clone(), settings("/data", mode)).await.unwrap();
        Writer { io: io.clone(), count: writes_in(&replica), replica }
    }

    async fn write(&mut self, count: u64) {
        for number in self.count + 1..=self.count + count {
            let text = format!("{number:0$}", if number % 2 == 0 { 5000 } else { 3000 });
            let done = self.replica.propose(put(&(number % KEYS).to_string(), &text)).await;
            if number % 16 == 0 {
                self.replica.propose(compact(put_revision(&done).0, false)).await.unwrap();
            }
            self.io.sleep(Duration::from_millis(5)).await;
        }
        self.count += count;
    }

    /// Lists the directory once and reads each file in pieces, as `cp` does. There is an idle time
    /// after each file, and `writes` are spread over the files.
    async fn copy(&mut self, is_by_name: bool, writes: u64) -> Files {
        let io = self.io.clone();
        let mut names = io.disk().read_dir("/data".as_ref()).await.unwrap();
        names.retain(|name| !name.ends_with(".reserve"));
        let mut order = Rng::new(self.count);
        names
            .sort_by_cached_key(|name| (!is_by_name).then(|| order.next_u64()).ok_or(name.clone()));
        let (mut files, share) = (Files::new(), writes.div_ceil(names.len() as u64));
        for name in names {
            let path = Path::new("/data").join(&name);
            let Ok(file) = io.disk().open(&path, OpenFlags::READ).await else { continue };
            let (mut bytes, modified) = (Vec::new(), io.wall());
            io.sleep(Duration::from_millis(100)).await;
            for offset in (0..file.size_at_open()).step_by(READ_BYTES) {
                let (count, piece) = file.read_at(AlignedBuffer::zeroed(READ_BYTES), offset).await;
                bytes.extend_from_slice(&piece[..count.unwrap()]);
                self.write(if offset == 0 { share / 4 } else { 0 }).await;
            }
            files.push((name, bytes, modified));
            self.write(share - share / 4).await;
            io.sleep(Duration::from_millis(2100)).await;
        }
        files
    }

    /// Reads those of the files `names` that still exist, while nothing is written.
    async fn read(&self, names: &[String]) -> Files {
        let mut files = Files::new();
        for name in names {
            let path = Path::new("/data").join(name);
            let Ok(file) = self.io.disk().open(&path, OpenFlags::READ).await else { continue };
            let size = usize::try_from(file.size_at_open()).unwrap().next_multiple_of(BLOCK_BYTES);
            let (count, bytes) = file.read_at(AlignedBuffer::zeroed(size), 0).await;
            files.push((name.clone(), bytes[..count.unwrap()].to_vec(), self.io.wall()));
        }
        files
    }
}

/// The number of the last write. Asserts that the keys are as that write left them.
fn writes_in(replica: &Replica) -> u64 {
    let number = |key: u64| value(replica, &key.to_string()).map(|it| it.trim().parse().unwrap());
    let last: u64 = (0..KEYS).filter_map(number).max().unwrap_or(0);
    for write in last.saturating_sub(KEYS) + 1..=last {
        assert_eq!(number(write % KEYS), Some(write));
    }
    last
}

/// Makes a copy that begins after `before` writes, of which an earlier process made some. `during`
/// more writes are made while it is being copied.
fn copy_of(before: u64, during: u64, is_by_name: bool, mode: Mode) -> Files {
    let mut harness = Harness::new(before);
    harness.run(move |io| async move { Writer::open(&io, mode).await.write(before / 3).await });
    harness.run(move |io| async move {
        let mut writer = Writer::open(&io, mode).await;
        writer.write(before - writer.count).await;
        writer.copy(is_by_name, during).await
    })
}

/// Puts `files` into `directory` on a new machine. The simulated id of a file follows its path, so
/// in `/data` they count as the originals, and elsewhere as a copy.
fn install(directory: &str, files: &Files) -> Harness {
    let mut harness = Harness::new(1);
    harness.world.make_dir(harness.machine, directory.as_ref());
    for (name, bytes, modified) in files {
        let path = Path::new(directory).join(name);
        harness.world.make_file(harness.machine, &path, bytes);
        harness.world.set_modified(harness.machine, &path, *modified);
    }
    harness
}

/// Starts the member, and returns the number of writes that it has and its revision. An offline
/// read before the start must find the same writes, or fail too.
fn start(harness: &mut Harness, directory: &'static str) -> Result<(u64, Revision), OpenError> {
    harness.run(move |io| async move {
        let paths = StorePaths { directory: directory.into(), wal: None };
        let read = OfflineStore::read(&io, &paths).await;
        let started = Replica::open(io.clone(), settings(directory, Mode::Safe)).await;
        assert_eq!(read.is_ok(), started.is_ok(), "{:?}", read.err());
        let (replica, read) = (started?, read?.state.mvcc);
        for key in (0..KEYS).map(|key| key.to_string()) {
            let found = read.get(key.as_bytes(), read.revision()).map(|kv| kv.value);
            assert_eq!(found, value(&replica, &key).map(Into::into));
        }
        let revision = replica.state().mvcc.revision();
        Ok((writes_in(&replica), revision))
    })
}

/// Accepts the loss, and returns the revision that the dry run has announced.
async fn recover(io: Io, directory: &'static str) -> Revision {
    let config = wal_config(&settings(directory, Mode::Safe));
    let report = preview_loss(&io, directory.as_ref(), config.clone()).await.unwrap();
    accept_loss(&io, directory.as_ref(), config).await.unwrap().0.close().await.unwrap();
    report.revision
}

fn is_refused<T>(started: &Result<T, OpenError>) -> bool {
    matches!(started, Err(OpenError::Wal(wal::OpenError::Corrupt(_))))
}

/// The copies begin at all points between two checkpoints, so some span a switch of segments or a
/// checkpoint. Nearly all must start. A copy whose only fault is a missing checkpoint cannot be
/// told from damage (WC4), and needs `recover`.
#[test]
fn a_copy_under_light_writes_starts_in_any_order() {
    let (mut fenced, mut cut, mut recovered) = (0, 0, 0);
    for (round, before) in (10..290).step_by(7).enumerate() {
        let mode = if round % 5 == 4 { Mode::NoFsync } else { Mode::Safe };
        let mut harness = install("/copy", &copy_of(before, 12, round % 2 == 0, mode));
        let mut started = start(&mut harness, "/copy");
        if started.as_ref().is_err_and(|it| it.to_string().contains("expected a checkpoint")) {
            harness.run(|io| recover(io, "/copy"));
            (started, recovered) = (start(&mut harness, "/copy"), recovered + 1);
        }
        let (writes, revision) = started.unwrap_or_else(|error| panic!("{before}: {error}"));
        assert!(writes >= before, "{writes} of {before}");
        fenced += usize::from(revision > Revision(1 << 32));
        let names = harness.world.list(harness.machine, "/copy".as_ref());
        cut += names.iter().filter(|name| name.ends_with(".cut")).count();
    }
    assert!(fenced > 10 && cut > 0, "{fenced} copies were uneven, {cut} had a gap");
    assert!(recovered <= 1, "{recovered} of 40 copies were refused");
}

/// WC2: a copy that was overtaken by the writer never starts with less than there was before it.
#[test]
fn a_copy_under_heavy_writes_starts_or_is_recovered() {
    let (mut started, mut recovered) = (0, 0);
    for (round, before) in (110..290).step_by(7).enumerate() {
        let (is_by_name, during) = if round % 2 == 0 { (true, 300) } else { (false, 30) };
        let mut harness = install("/copy", &copy_of(before, during, is_by_name, Mode::Safe));
        match start(&mut harness, "/copy") {
            Ok((writes, _)) => {
                assert!(writes >= before, "{writes} of {before}");
                started += 1;
            }
            refused => {
                assert!(is_refused(&refused), "{before}: {refused:?}");
                let announced = harness.run(|io| recover(io, "/copy"));
                let (writes, revision) = start(&mut harness, "/copy").unwrap();
                assert_eq!(Revision(writes.cast_signed() + 1), announced);
                assert!(
                    writes + 100 > before && revision > Revision(1 << 20),
                    "{before}: {writes}"
                );
                recovered += 1;
            }
        }
    }
    assert!(started > recovered && recovered > 0, "{started} started, {recovered} recovered");
}

/// A tool lists the directory, and reads some of the files only after the next checkpoint. That
/// checkpoint is not in the copy, so the previous one must have kept its name, however large it is.
/// That takes no extra space, so it must also happen on a small disk.
#[test]
fn a_copy_that_overlaps_a_large_checkpoint_starts_or_is_recovered() {
    const LARGE_KEYS: usize = 1200;
    let mut harness = Harness::new(7);
    harness.world.disk_faults(harness.machine, |faults| faults.capacity_bytes = Some(400 << 20));
    let (early, late) = harness.run(|io| async move {
        let mut writer = Writer::open(&io, Mode::Safe).await;
        for key in 0..LARGE_KEYS {
            writer.replica.propose(put(&format!("large{key}"), &"v".repeat(15_000))).await.unwrap();
        }
        writer.write(10).await;
        checkpoint(&io, &writer.replica).await;
        io.sleep(Duration::from_secs(60)).await;
        writer.write(10).await;
        let mut names = io.disk().read_dir("/data".as_ref()).await.unwrap();
        names.retain(|name| !name.ends_with(".reserve"));
        names.sort();
        let early = writer.read(&names).await;
        checkpoint(&io, &writer.replica).await;
        writer.write(10).await;
        // The wait is 30 s, and one more for these 18 MB.
        io.sleep(Duration::from_millis(30_500)).await;
        (early, writer.read(&names).await)
    });
    let is_checkpoint = |name: &str| name.ends_with(".checkpoint");
    assert!(early.iter().any(|(name, bytes, _)| is_checkpoint(name) && bytes.len() > 8 << 20));
    let read_early: [fn(&str) -> bool; 3] =
        [|_| false, wal::is_segment, |name| name == wal::MANIFEST_FILE];
    for is_early in read_early {
        let early = early.iter().filter(|(name, ..)| is_early(name));
        let late = late.iter().filter(|(name, ..)| !is_early(name));
        let mut harness = install("/copy", &early.chain(late).cloned().collect());
        if start(&mut harness, "/copy").is_err() {
            harness.run(|io| recover(io, "/copy"));
        }
        harness.run(|io| async move {
            let replica = Replica::open(io, settings("/copy", Mode::Safe)).await.unwrap();
            assert!(writes_in(&replica) >= 10, "the previous checkpoint has ten writes");
            assert!((0..LARGE_KEYS).all(|key| value(&replica, &format!("large{key}")).is_some()));
        });
    }
}

/// WC1: in the member's own files, the same bytes mean that the disk has lost writes.
#[test]
fn the_bytes_of_an_uneven_copy_are_refused_in_place() {
    let files = copy_of(12, 4, true, Mode::Safe);
    let (writes, _) = start(&mut install("/copy", &files), "/copy").unwrap();
    let mut harness = install("/data", &files);
    assert!(is_refused(&start(&mut harness, "/data")));
    harness.run(|io| recover(io, "/data"));
    assert_eq!(start(&mut harness, "/data").unwrap().0, writes);
}

/// WC4: a copy must start even without its file times. `cp -r` gives all files the present time,
/// and some archives reset it.
#[test]
fn an_uneven_copy_starts_without_its_file_times() {
    let mut files = copy_of(12, 4, true, Mode::Safe);
    for time in [files.last().unwrap().2, WallTime(0)] {
        for (.., modified) in &mut files {
            *modified = time;
        }
        let (writes, revision) = start(&mut install("/copy", &files), "/copy").unwrap();
        assert!(writes >= 12 && revision > Revision(1 << 32), "{writes} at {revision}");
    }
}

/// WC2 and WC4: a copy is refused if any block with data is damaged, or any segment is missing. The
/// exception is zeros in place of the last batch, which copying leaves too.
#[test]
fn damage_in_a_copy_is_refused() {
    let files = copy_of(9, 0, true, Mode::Safe);
    let is_used =
        |(name, bytes, _): &&(String, Vec<u8>, _)| name.ends_with(".wal") && bytes[0] != 0;
    let used: Vec<_> = files.iter().filter(is_used).collect();
    assert_eq!(used.len(), 2);
    for (name, bytes, _) in &used {
        let path = PathBuf::from("/copy").join(name);
        let blocks = bytes.chunks(BLOCK_BYTES).take_while(|block| block[0] != 0).count();
        for block in 0..blocks {
            let zeros = [(0, Damage::ZeroBlock)];
            for (at, damage) in [0, 200].map(|at| (at, Damage::FlipBit(1))).into_iter().chain(zeros)
            {
                let (mut harness, at) = (install("/copy", &files), block * BLOCK_BYTES + at);
                assert!(harness.world.damage(harness.machine, &path, at as u64, damage));
                let started = start(&mut harness, "/copy");
                if matches!(damage, Damage::ZeroBlock) && *name == used[1].0 && block + 1 == blocks
                {
                    assert!(matches!(started, Ok((8, fence)) if fence > Revision(1 << 32)));
                } else {
                    assert!(is_refused(&started), "{name} @ {at}");
                }
            }
        }
        let others = files.iter().filter(|(other, ..)| other != name).cloned().collect();
        assert!(is_refused(&start(&mut install("/copy", &others), "/copy")), "without {name}");
    }
}

/// Cuts the power after every few operations of `work` on `files`, and calls `check` each time.
fn cut_power<F: Future<Output: 'static> + 'static>(
    files: &Files,
    work: fn(Io) -> F,
    check: impl Fn(&mut Harness),
) {
    for count in (1..).step_by(3) {
        let mut harness = install("/copy", files);
        let (done, machine) = (harness.start(work), harness.machine);
        harness.world.crash_after_ops(machine, count, CrashKind::Power);
        let span = Duration::from_secs(60);
        assert!(
            harness.world.run_until(span, |it| done.borrow().is_some() || !it.is_running(machine))
        );
        if done.borrow().is_some() {
            return assert!(count > 20, "only {count} operations");
        }
        check(&mut harness);
    }
}

#[test]
fn the_first_start_of_a_copy_survives_power_cuts() {
    let files = copy_of(12, 4, true, Mode::Safe);
    let (expected, _) = start(&mut install("/copy", &files), "/copy").unwrap();
    let open = |io| async move { drop(Replica::open(io, settings("/copy", Mode::Safe)).await) };
    cut_power(&files, open, |harness| {
        let (writes, revision) = start(harness, "/copy").unwrap();
        assert!(writes == expected && revision > Revision(1 << 32), "{writes} at {revision}");
    });
}

/// An unfinished repair must never start as an empty store, which would delete the checkpoint.
#[test]
fn a_checkpoint_without_its_wal_gives_its_data_through_power_cuts() {
    let mut files = copy_of(120, 0, true, Mode::Safe);
    files.retain(|(name, ..)| name.ends_with(".checkpoint") || name == "members");
    let check = |harness: &mut Harness| {
        let (writes, revision) = start(harness, "/copy").unwrap_or_else(|_| {
            harness.run(|io| recover(io, "/copy"));
            start(harness, "/copy").unwrap()
        });
        assert!(writes > 50 && revision > Revision(1 << 32), "{writes} at {revision}");
    };
    cut_power(&files, |io| recover(io, "/copy"), check);
    files.retain(|(name, ..)| name != "members");
    check(&mut install("/copy", &files));
}

/// The WAL is lost twice, and the second loss takes the first fence with it, as no checkpoint was
/// written in between. The second fence must still go far beyond the first.
#[test]
fn a_second_lost_wal_repeats_no_revision() {
    let mut harness = install("/data", &copy_of(120, 0, true, Mode::Safe));
    let revisions = [(); 2].map(|()| {
        harness.run(|io| async move {
            for name in io.disk().read_dir("/data".as_ref()).await.unwrap() {
                if wal::is_segment(&name) || name == wal::MANIFEST_FILE {
                    io.disk().remove(&Path::new("/data").join(name)).await.unwrap();
                }
            }
            recover(io, "/data").await
        });
        start(&mut harness, "/data").unwrap().1
    });
    assert!(revisions[1].0 > revisions[0].0 + (1 << 31), "{revisions:?}");
}
