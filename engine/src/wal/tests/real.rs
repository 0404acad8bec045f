//! The WAL on a real file system, with the epoll driver.

use ringbolt_io::Executor;
use ringbolt_io::select::{Engine, driver};

use super::{IDENTITY, entries, hard_state};
use crate::types::{RaftIndex, Revision};
use crate::wal::{Batch, Mode, OpenError, Ticket, Wal, WalConfig};

/// Appends and reopens, first without and then with a clean shutdown. Checks that a real disk
/// behaves like the simulated one in direct I/O, locks, names and sizes.
#[test]
fn survives_on_a_real_disk() {
    for mode in [Mode::Safe, Mode::NoFsync] {
        let temporary = tempfile::tempdir().expect("a temporary directory");
        let directory = temporary.path().join("wal");
        let config = WalConfig { segment_bytes_first: 4 << 20, ..WalConfig::new(mode) };
        let (home, first) = (directory.clone(), config.clone());
        run(move |io| async move {
            let created = Wal::create(&io, &home, IDENTITY, first).await;
            let (wal, recovered) = created.expect("the WAL is created");
            assert!(recovered.entries.is_empty());
            let state = Some(hard_state(1, 7, 2));
            let ticket = wal.append(Batch { hard_state: state, ..entries(1..=3) });
            assert_eq!(ticket, Ticket(1));
            wal.wait_durable(ticket).await.expect("a healthy disk");
            let busy = Wal::open(&io, &home, WalConfig::new(Mode::Safe));
            let busy = io.timeout(std::time::Duration::from_millis(200), busy).await;
            assert!(busy.is_none(), "the lock is held, and waited for");
        });
        let (home, second) = (directory.clone(), config.clone());
        run(move |io| async move {
            let opened = Wal::open(&io, &home, second).await;
            let (wal, recovered) = opened.expect("healthy WAL");
            assert_eq!(recovered.entries, entries(1..=3).entries);
            assert_eq!(recovered.hard_state, hard_state(1, 7, 2));
            assert!(!recovered.clean_shutdown && !recovered.may_have_lost());
            wal.reserve_revisions(Revision(10)).await.expect("a healthy disk");
            for index in 4..=50 {
                wal.append(entries(index..=index));
            }
            wal.close().await.expect("a healthy disk");
        });
        let home = directory.clone();
        run(move |io| async move {
            let missing = Wal::open(&io, &home.join("none"), config.clone()).await;
            assert!(matches!(missing, Err(OpenError::Missing(_))));
            let (wal, recovered) = Wal::open(&io, &home, config).await.expect("sound");
            assert!(recovered.clean_shutdown);
            assert_eq!(recovered.entries, entries(1..=50).entries);
            assert_eq!(recovered.revision_ceiling, Revision(1 << 20));
            assert_eq!(wal.gauges().oldest_index, RaftIndex(1));
            wal.close().await.expect("a healthy disk");
        });
    }
}

/// A linked checkpoint may be a backup, so it must be neither truncated nor reused as the reserve.
#[test]
fn a_linked_file_is_not_disposed_of() {
    let temporary = tempfile::tempdir().expect("a temporary directory");
    let home = temporary.path().join("wal");
    run(move |io| async move {
        let created = Wal::create(&io, &home, IDENTITY, super::tiny(Mode::Safe)).await;
        let (wal, _) = created.expect("the WAL is created");
        for name in ["alone", "copy", "target"] {
            std::fs::write(home.join(name), name).expect("writable");
        }
        std::fs::hard_link(home.join("copy"), home.join("hard")).expect("writable");
        std::os::unix::fs::symlink("target", home.join("soft")).expect("writable");
        for name in ["alone", "hard", "soft"] {
            wal.dispose(&home.join(name)).await;
            assert_eq!(home.join(name).exists(), name != "alone", "{name}");
        }
        wal.return_reserve(Some((&home.join("hard"), 4))).await;
        assert_eq!(wal.take_reserve().await, None, "a linked file does not become the reserve");
        wal.close().await.expect("a healthy disk");
    });
}

/// After a power loss, a reserve's name can refer to the same file as a checkpoint. Adopting that
/// reserve would let the next checkpoint overwrite or truncate the other.
#[test]
fn a_linked_reserve_is_not_adopted() {
    let temporary = tempfile::tempdir().expect("a temporary directory");
    let home = temporary.path().join("wal");
    run(move |io| async move {
        let created = Wal::create(&io, &home, IDENTITY, super::tiny(Mode::Safe)).await;
        created.expect("the WAL is created").0.close().await.expect("a healthy disk");
        let (other, content) = (home.join("other"), vec![7; 1 << 20]);
        std::fs::write(&other, &content).expect("writable");
        std::fs::hard_link(&other, home.join("0000000000000001.reserve")).expect("writable");
        let (wal, _) = Wal::open(&io, &home, super::tiny(Mode::Safe)).await.expect("it opens");
        if let Some(reserve) = wal.take_reserve().await {
            std::fs::write(reserve, "the next checkpoint").expect("writable");
        }
        assert!(std::fs::read(&other).expect("readable") == content, "the other file changed");
        wal.close().await.expect("a healthy disk");
    });
}

fn run<F: Future<Output = ()> + 'static>(main: impl FnOnce(ringbolt_io::Io) -> F) {
    let (driver, _) = driver(Engine::Epoll, 1).expect("epoll is everywhere");
    let executor = Executor::new(driver);
    executor.run(main(executor.io()));
}
