//! A start whose WAL has no member list, so that it depends on the file `members`.

use std::path::Path;
use std::time::Duration;

use ringbolt_io::OpenFlags;

use super::harness::{Harness, config};
use crate::replica::{Mode, Replica};

const FILE: &str = "/data/members";

/// Returns a machine on which a store in the mode `memory` has run.
fn stopped_store() -> Harness {
    let mut harness = Harness::new(1);
    harness.run(|io| async move {
        let _replica = Replica::open(io.clone(), config(Mode::Memory)).await.expect("it opens");
        io.sleep(Duration::from_secs(1)).await;
    });
    harness
}

#[test]
fn a_damaged_file_stops_the_start() {
    let refusal = stopped_store().run(|io| async move {
        let file = io.disk().open(Path::new(FILE), OpenFlags::CREATE).await.expect("it opens");
        file.truncate(20).await.expect("it is cut");
        Replica::open(io, config(Mode::Memory)).await.err().expect("it refuses").to_string()
    });
    assert!(refusal.contains("/data/members cannot be read"), "{refusal}");
}

/// The simulated disk cannot tell the size of a directory, like that of a file on a failing disk.
#[test]
fn a_file_that_cannot_be_examined_stops_the_start_with_and_without_a_wal() {
    for mut harness in [stopped_store(), Harness::new(1)] {
        let refusal = harness.run(|io| async move {
            let _ = io.disk().remove(Path::new(FILE)).await;
            io.disk().create_dir_all(Path::new(FILE)).await.expect("it is created");
            Replica::open(io, config(Mode::Memory)).await.err().expect("it refuses").to_string()
        });
        assert!(refusal.contains("/data/members cannot be read"), "{refusal}");
    }
}

/// A process that is killed while it writes its first file may leave the rename in flight.
#[test]
fn a_file_that_appears_during_the_start_is_not_taken_for_damaged() {
    for delay in (0..40).map(|step| step * Duration::from_micros(250)) {
        let refusal = stopped_store().run(|io| async move {
            let (file, pending) = (Path::new(FILE), Path::new("/data/pending"));
            io.disk().rename(file, pending).await.expect("the file exists");
            let killed = io.clone();
            io.spawn("late rename", async move {
                killed.sleep(delay).await;
                killed.disk().rename(pending, file).await.expect("it is renamed");
            });
            Replica::open(io, config(Mode::Memory)).await.err().map(|error| error.to_string())
        });
        assert_eq!(refusal, None, "after {delay:?}");
    }
}
