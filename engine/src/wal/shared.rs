//! The state that the `Wal` handle shares with its background tasks.

use std::cell::{Cell, RefCell};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use ringbolt_io::local::Notify;
use ringbolt_io::{Io, Witness, error_text};

use crate::background::{SingletonTask, Wakeups};
use crate::space::{Disposal, DisposalConfig, Fault, Reserver};
use crate::wal::manifest::ManifestFile;
use crate::wal::state::WalState;
use crate::wal::types::Failure;

pub(super) struct Shared {
    pub io: Io,
    pub directory: PathBuf,
    pub state: RefCell<WalState>,
    /// `None` while the maintenance task owns it.
    pub manifest_file: RefCell<Option<ManifestFile>>,
    /// Open handles by which `Wal::guard` notices that the manifest or a separate checkpoint
    /// directory was deleted or moved. Empty after `close`.
    pub witnesses: RefCell<Vec<Witness>>,
    /// Counts requests for a manifest write. `manifests_written` is the last request served.
    pub manifests_requested: Cell<u64>,
    pub manifests_written: Cell<u64>,
    /// The maintenance task already has a timer to persist the watermark, and needs no wakeup.
    pub idle_timer_armed: Cell<bool>,
    /// Released segments that are not worth reusing, and wait to be deleted. `keeps_released`
    /// postpones their deletion.
    pub released: RefCell<Vec<PathBuf>>,
    pub keeps_released: Cell<bool>,
    pub supply: SingletonTask,
    pub reflinks: SingletonTask,
    pub supply_fault: Fault,
    pub checkpoint_fault: Fault,
    /// The last result of `measure_disks`.
    pub capacities_bytes: RefCell<Vec<u64>>,
    pub reserver: Rc<Reserver>,
    pub disposal: Rc<Disposal>,
    /// Notified when a write was submitted.
    pub completion_notify: Notify,
    /// Notified when the flusher may have work.
    pub flush_notify: Notify,
    /// Notified when the task that writes zeros ahead of the batches may have work.
    pub zeroing_notify: Notify,
    pub wakeups: Rc<Wakeups>,
}

impl Shared {
    /// Wires a recovered WAL to its disk-space managers. Starts no task.
    pub fn new(io: &Io, directory: &Path, state: WalState, manifest_file: ManifestFile) -> Shared {
        let wakeups = Rc::new(Wakeups::default());
        let checkpoint_directory = state.config.checkpoint_directory(directory).to_path_buf();
        let disposal_config = DisposalConfig {
            wal_directory: directory.to_path_buf(),
            checkpoint_directory: checkpoint_directory.clone(),
            shares_file_system: state.config.shares_file_system(),
            segment_bytes_max: state.config.segment_bytes_max,
        };
        let disposal = Rc::new(Disposal::new(
            io,
            disposal_config,
            state.reservation.clone(),
            state.supply_failed.clone(),
            wakeups.clone(),
        ));
        let reserver = Rc::new(Reserver::new(
            io,
            checkpoint_directory,
            state.config.retry_interval,
            state.reservation.clone(),
            disposal.clone(),
            wakeups.clone(),
        ));
        Shared {
            io: io.clone(),
            directory: directory.to_path_buf(),
            state: RefCell::new(state),
            witnesses: RefCell::new(vec![manifest_file.witness()]),
            manifest_file: RefCell::new(Some(manifest_file)),
            manifests_requested: Cell::new(0),
            manifests_written: Cell::new(0),
            idle_timer_armed: Cell::new(false),
            released: RefCell::default(),
            keeps_released: Cell::new(false),
            supply: SingletonTask::default(),
            reflinks: SingletonTask::default(),
            supply_fault: Fault::default(),
            checkpoint_fault: Fault::default(),
            capacities_bytes: RefCell::default(),
            reserver,
            disposal,
            completion_notify: Notify::default(),
            flush_notify: Notify::default(),
            zeroing_notify: Notify::default(),
            wakeups,
        }
    }

    /// Cancels the tasks that create, grow and delete files.
    pub fn abort_file_tasks(&self) {
        self.supply.abort();
        self.reflinks.abort();
        self.reserver.abort();
        self.disposal.abort();
    }

    /// Stops the WAL (W7). Only the first failure is kept.
    pub fn fail(&self, file: &Path, error: &std::io::Error) {
        let mut state = self.state.borrow_mut();
        if state.failure.is_none() {
            let (kind, text) = (error.kind(), error_text(error));
            state.failure = Some(Failure { file: file.to_path_buf(), offset: None, kind, text });
        }
        drop(state);
        self.wakeups.notify_waiters();
    }
}
