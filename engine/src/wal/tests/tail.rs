//! What recovery concludes from a bad last batch, which no watermark covers (W6).

use bytes::Bytes;
use ringbolt_io::sim::{CrashKind, Damage};

use super::corruption::batches;
use super::{Rig, directory, entries, entry, hard_state, open_or_create, tiny};
use crate::types::{RaftIndex, Term};
use crate::wal::format::{BLOCK_BYTES, HEADER_BYTES, Header, encode, peek};
use crate::wal::{Batch, Doubt, Entry, Mode, Recovered};

const ENTRY_2: Option<Doubt> = Some(Doubt::UpTo(Term(2), RaftIndex(2)));

/// A killed WAL that has acknowledged entry 1, and then `last`.
struct Killed {
    rig: Rig,
    name: String,
    /// Where the last batch begins.
    offset: usize,
}

impl Killed {
    fn after(mode: Mode, last: Batch) -> Killed {
        let mut rig = Rig::new(40);
        rig.run_and_kill(|io| async move {
            let (wal, _) = open_or_create(&io, tiny(mode)).await.expect("sound");
            for batch in [entries(1..=1), last] {
                wal.wait_durable(wal.append(batch)).await.expect("sound");
            }
        });
        let (name, offset, _) = batches(&rig).pop().expect("the WAL has batches");
        Killed { rig, name, offset: usize::try_from(offset).expect("small") }
    }

    /// Overwrites the last batch with `bytes`, from its byte `at` on.
    fn overwrite(&mut self, at: usize, bytes: &[u8]) {
        let mut content = self.rig.read_file(&self.name);
        content[self.offset + at..][..bytes.len()].copy_from_slice(bytes);
        self.rig.world.make_file(self.rig.machine, &directory().join(&self.name), &content);
    }

    fn flip(&mut self, at: usize) {
        let byte = self.rig.read_file(&self.name)[self.offset + at];
        self.overwrite(at, &[byte ^ 4]);
    }

    fn open(&mut self) -> Recovered {
        let opened = self.rig.run_and_kill(|io| async move {
            open_or_create(&io, tiny(Mode::Safe)).await.expect("a bad tail is never refused").1
        });
        opened.expect("no crash was injected")
    }
}

/// Entry 2 with 2 KB of `byte`, and a vote in term 2.
fn second(byte: u8) -> Batch {
    let entries = vec![Entry { data: Bytes::from(vec![byte; 2000]), ..entry(2, 2, 0) }];
    Batch { entries, hard_state: Some(hard_state(2, 7, 1)), must_sync: false }
}

/// Zeros in the entry's own data must not pass for sectors that were never written.
#[test]
fn a_damaged_body_puts_its_entries_in_doubt_and_keeps_its_vote() {
    for (mode, byte) in [(Mode::Safe, 9), (Mode::Safe, 0), (Mode::NoFsync, 9)] {
        for at in [HEADER_BYTES, 700, 2170] {
            let mut killed = Killed::after(mode, second(byte));
            killed.flip(at);
            let recovered = killed.open();
            assert_eq!((recovered.entries.len(), recovered.doubt), (1, ENTRY_2), "{mode:?} {at}");
            assert_eq!((recovered.hard_state.term, recovered.hard_state.vote), (Term(2), 7));
        }
    }
    let mut killed = Killed::after(Mode::Safe, second(9));
    killed.overwrite(512, &[0xee; 1024]);
    assert_eq!(killed.open().doubt, ENTRY_2);
}

#[test]
fn a_damaged_header_puts_everything_in_doubt() {
    for at in [0, 9, 24, 41, 96, 127] {
        let mut killed = Killed::after(Mode::Safe, second(9));
        killed.flip(at);
        assert_eq!(killed.open().doubt, Some(Doubt::Everything), "byte {at}");
        assert_eq!(killed.open().doubt, Some(Doubt::Everything), "byte {at}, at the next start");
    }
}

#[test]
fn a_damaged_vote_is_kept_and_leaves_no_doubt() {
    let vote = Batch { hard_state: Some(hard_state(2, 7, 1)), ..Batch::default() };
    let mut killed = Killed::after(Mode::Safe, vote);
    killed.flip(300);
    for recovered in [killed.open(), killed.open()] {
        assert_eq!((recovered.hard_state, recovered.doubt), (hard_state(2, 7, 0), None));
    }
}

/// A sector that was never written has zeros, or a batch from before the segment was recycled.
#[test]
fn an_unfinished_write_is_reported_and_leaves_no_doubt() {
    for is_recycled in [false, true] {
        let mut killed = Killed::after(Mode::Safe, second(9));
        let mut old = vec![0; BLOCK_BYTES];
        if is_recycled {
            let header = peek(&killed.rig.read_file(&killed.name)).expect("a batch").header;
            encode(&Header { salt: !header.salt, ..header }, &[], &mut old);
        }
        killed.overwrite(1024, &old[..512]);
        let recovered = killed.open();
        assert!(recovered.torn_tail.is_some());
        assert_eq!((recovered.entries.len(), recovered.doubt), (1, None));
        assert!(killed.open().torn_tail.is_none(), "it is reported once");
    }
}

/// Wherever a power cut interrupts the recovery, the doubt lasts until the fence.
#[test]
fn a_doubt_survives_every_crash_until_the_fence() {
    for count in 1.. {
        let mut killed = Killed::after(Mode::Safe, second(9));
        let (path, at) = (directory().join(&killed.name), killed.offset as u64 + 700);
        let rig = &mut killed.rig;
        assert!(rig.world.damage(rig.machine, &path, at, Damage::FlipBit(1)));
        rig.world.crash_after_ops(rig.machine, count, CrashKind::Power);
        let opened = rig
            .run_and_kill(|io| async move { open_or_create(&io, tiny(Mode::Safe)).await.is_ok() });
        let recovered = killed.open();
        assert_eq!((recovered.doubt, recovered.hard_state.vote), (ENTRY_2, 7), "crash {count}");
        if opened.is_some() {
            killed.rig.run_and_kill(|io| async move {
                let (wal, _) = open_or_create(&io, tiny(Mode::Safe)).await.expect("sound");
                wal.record_fence().await.expect("sound");
            });
            assert_eq!(killed.open().doubt, None);
            assert!(count > 10, "the crashes did not strike");
            return;
        }
    }
}
