//! The test harness: one simulated machine, and helpers that build commands.

use std::cell::{Ref, RefCell};
use std::future::Future;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use ringbolt_io::local::Receipt;
use ringbolt_io::sim::{MachineId, SimConfig, World};
use ringbolt_io::{Io, MonoTime};
use ringbolt_proto::etcdserverpb::compare::{CompareResult, TargetUnion};
use ringbolt_proto::etcdserverpb::request_op::Request;
use ringbolt_proto::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest,
    PutRequest, RequestOp, TxnRequest,
};

use crate::auth::Principal;
use crate::error::Error;
use crate::lease::Deadlines;
use crate::replica::{Mode, ProposalResult, Replica, ReplicaConfig};
use crate::state::{Command, Reply};
use crate::types::Revision;
use crate::wal::WalConfig;

pub(crate) struct Harness {
    pub(super) world: World,
    pub(super) machine: MachineId,
}

impl Harness {
    pub(crate) fn new(seed: u64) -> Harness {
        let mut world = World::new(seed, SimConfig::default());
        let machine = world.add_machine();
        world.make_dir(machine, "/data".as_ref());
        Harness { world, machine }
    }

    /// Runs `main` in a new process, then kills the process and returns `main`'s result.
    pub(crate) fn run<F, T>(&mut self, main: impl FnOnce(Io) -> F) -> T
    where
        F: Future<Output = T> + 'static,
        T: 'static,
    {
        let slot = self.start(main);
        let done = self.world.run_until(Duration::from_secs(600), |_| slot.borrow().is_some());
        assert!(done, "the process never ends");
        self.world.crash(self.machine, ringbolt_io::sim::CrashKind::Process);
        let value = slot.borrow_mut().take();
        value.expect("the process ended")
    }

    /// Starts `main` in a new process. The returned slot receives its result.
    pub(super) fn start<F, T>(&mut self, main: impl FnOnce(Io) -> F) -> Rc<RefCell<Option<T>>>
    where
        F: Future<Output = T> + 'static,
        T: 'static,
    {
        let slot = Rc::new(RefCell::new(None));
        let filled = slot.clone();
        self.world.start(self.machine, move |io| {
            let work = main(io.clone());
            io.spawn("main", async move {
                let value = work.await;
                *filled.borrow_mut() = Some(value);
            });
        });
        slot
    }
}

/// A configuration with small WAL segments, because the simulated disk stores every byte of them.
/// It does not store similar values as patches, because the tests fill disks and memory with
/// repeated values.
pub(crate) fn config(mode: Mode) -> ReplicaConfig {
    let mut config = ReplicaConfig::new("one", PathBuf::from("/data"), mode);
    config.shares_values = false;
    config.max_request_bytes = 16 * 1024;
    let mut wal = WalConfig::new(mode);
    wal.segment_bytes_first = 128 * 1024;
    wal.segment_bytes_max = 512 * 1024;
    wal.entry_bytes_max = 32 * 1024;
    wal.batch_bytes_max = 32 * 1024;
    wal.catch_up_entries = 50;
    wal.catch_up_bytes_max = 128 * 1024;
    config.wal = Some(wal);
    config
}

/// Forces a checkpoint, and waits until it covers everything that is applied.
pub(super) async fn checkpoint(io: &Io, replica: &Replica) {
    let applied = replica.state().applied();
    while replica.checkpointer.last_index() < applied {
        replica.checkpointer.force();
        io.sleep(Duration::from_millis(10)).await;
    }
}

pub(super) fn put(key: &str, value: &str) -> Command {
    let (key, value) = (key.to_owned().into(), value.to_owned().into());
    Command::Put(PutRequest { key, value, ..PutRequest::default() })
}

/// A transaction whose compares may scan the whole keyspace `times` times.
pub(super) fn expensive_txn(times: usize) -> Command {
    let all = Compare {
        key: "\0".into(),
        range_end: "\0".into(),
        result: CompareResult::Less.into(),
        target_union: Some(TargetUnion::Version(0)),
        ..Compare::default()
    };
    let put = PutRequest { key: "k".into(), ..PutRequest::default() };
    let failure = vec![RequestOp { request: Some(Request::RequestPut(put)) }];
    Command::Txn(TxnRequest { compare: vec![all; times], success: vec![], failure })
}

pub(super) fn put_with_lease(key: &str, lease: i64) -> Command {
    let key = key.to_owned().into();
    Command::Put(PutRequest { key, lease, ..PutRequest::default() })
}

pub(super) fn delete(key: &str) -> Command {
    let key = key.to_owned().into();
    Command::DeleteRange(DeleteRangeRequest { key, ..DeleteRangeRequest::default() })
}

pub(super) fn grant(id: i64, ttl: i64) -> Command {
    Command::LeaseGrant(LeaseGrantRequest { id, ttl })
}

pub(super) fn revoke(id: i64) -> Command {
    Command::LeaseRevoke(LeaseRevokeRequest { id })
}

pub(super) fn compact(revision: i64, physical: bool) -> Command {
    Command::Compact(CompactionRequest { revision, physical })
}

/// The revision of a successful put. Panics on any other result.
pub(super) fn put_revision(result: &Result<Reply, Error>) -> Revision {
    match result {
        Ok(Reply::Put(response)) => {
            Revision(response.header.as_ref().map_or(0, |header| header.revision))
        }
        other => panic!("a put returned {other:?}"),
    }
}

/// The current value of `key`.
pub(super) fn value(replica: &Replica, key: &str) -> Option<String> {
    let state = replica.state();
    let found = state.mvcc.get(key.as_bytes(), state.mvcc.revision());
    found.map(|kv| String::from_utf8_lossy(&kv.value).into_owned())
}

impl Replica {
    pub(super) fn submit(
        &self,
        command: Command,
        deadline: Option<MonoTime>,
    ) -> Result<Receipt<ProposalResult>, Error> {
        self.submit_as(Principal::Server, command, deadline)
    }

    /// `None` unless this member serves and leads.
    pub(super) fn deadlines(&self) -> Option<Ref<'_, Deadlines>> {
        self.lifecycle.check().ok()?;
        self.lessor.borrow().term()?;
        Some(Ref::map(self.lessor.borrow(), |it| it.deadlines()))
    }

    pub(super) fn lease_now(&self) -> MonoTime {
        self.lessor.borrow_mut().now()
    }
}
