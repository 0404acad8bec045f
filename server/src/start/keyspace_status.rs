//! The status source of the HTTP endpoints: health, versions, members and metrics of a keyspace.

use std::cell::RefCell;
use std::rc::Rc;

use ringbolt_engine::replica::Replica;
use ringbolt_engine::state::Member;
use ringbolt_engine::watch::Hub;
use ringbolt_engine::{Error, Reason};
use ringbolt_proto::etcdserverpb::AlarmType;

use crate::api::metrics::Metrics;
use crate::api::web::status::{
    Alarm, CollectFuture, RaftStatus, ReadFuture, StatusSource, Versions,
};
use crate::relay::Home;
use crate::rpc::error;
use crate::version::{SERVER_VERSION, storage_version};

const NOT_SERVING: &str = "ringbolt: this member is waiting to join its cluster, or stopping";

/// Reads the status of one keyspace. It lives on the keyspace's home shard.
pub struct KeyspaceStatus {
    replica: Rc<Replica>,
    hub: Rc<RefCell<Hub>>,
    metrics: Rc<Metrics>,
    home: Rc<Home>,
}

impl KeyspaceStatus {
    /// `home` is needed to collect the counters of connections on other shards before a scrape.
    #[must_use]
    pub fn new(
        replica: Rc<Replica>,
        hub: Rc<RefCell<Hub>>,
        metrics: Rc<Metrics>,
        home: Rc<Home>,
    ) -> Rc<KeyspaceStatus> {
        Rc::new(KeyspaceStatus { replica, hub, metrics, home })
    }
}

impl StatusSource for KeyspaceStatus {
    fn alarms(&self) -> Vec<Alarm> {
        let state = self.replica.state();
        let mut alarms = Vec::new();
        if state.alarms.no_space() {
            alarms.push(Alarm::NoSpace);
        }
        if state.alarms.corrupt() {
            alarms.push(Alarm::Corrupt);
        }
        if state.alarms.iter().any(|(kind, _)| AlarmType::try_from(kind).is_err()) {
            alarms.push(Alarm::Unknown);
        }
        alarms
    }

    fn has_leader(&self) -> bool {
        self.replica.has_leader()
    }

    fn is_learner(&self) -> bool {
        self.replica.is_learner()
    }

    fn read_serializable(&self) -> Result<(), String> {
        // The in-memory state is readable unless the WAL has failed (invariant W7).
        match self.replica.status().failure {
            None => Ok(()),
            Some(_) => Err(error::status(&Error::Stop).message.into_owned()),
        }
    }

    fn read_linearizable(&self) -> ReadFuture {
        let replica = self.replica.clone();
        Box::pin(async move {
            let mut outcome = replica.probe_barrier().await;
            if replica.is_wal_stalled() {
                outcome = Err(Reason::Timeout.into());
            }
            outcome.map_err(|error| match error {
                // A replica returns `Stop` also before it has joined its cluster.
                Error::Stop if replica.status().failure.is_none() => NOT_SERVING.to_owned(),
                error => error::status(&error).message.into_owned(),
            })
        })
    }

    fn keyspaces_ready(&self) -> Option<Result<(), String>> {
        self.replica.keyspaces_health().readiness
    }

    fn versions(&self) -> Versions {
        let state = self.replica.state();
        let cluster = &state.cluster_version;
        Versions {
            // During a downgrade, report the target as our version only once the cluster version
            // has reached it. etcd lowers the cluster version only while no member reports the
            // target, and ends the downgrade once all do.
            server: state
                .etcd_downgrade()
                .filter(|it| it == cluster)
                .unwrap_or(SERVER_VERSION)
                .to_owned(),
            cluster: (!cluster.is_empty()).then(|| cluster.clone()),
            storage: storage_version(cluster).to_owned(),
            is_downgrading: state.downgrade_target.is_some(),
        }
    }

    fn collect_counts(&self) -> CollectFuture {
        let home = self.home.clone();
        Box::pin(async move { home.collect_counts().await })
    }

    fn metrics(&self) -> String {
        self.metrics.render(&self.replica, &self.hub.borrow())
    }

    fn raft(&self) -> RaftStatus {
        let status = self.replica.status();
        let leader = status.leader.map_or(0, |leader| leader.0);
        let own = (status.leader == Some(status.member_id)).then_some((leader, status.last));
        let peers = self.replica.peers();
        let others = peers.iter().filter_map(|peer| Some((peer.id.0, peer.matched?)));
        RaftStatus {
            id: status.member_id.0,
            term: status.term,
            vote: status.vote.map_or(0, |vote| vote.0),
            commit: status.commit,
            leader,
            applied: status.applied,
            matched: own.into_iter().chain(others).collect(),
        }
    }

    fn cluster_id(&self) -> u64 {
        self.replica.identity().cluster_id.0
    }

    fn members(&self) -> Vec<Member> {
        self.replica.members().iter().cloned().collect()
    }

    fn count_health(&self, healthy: bool) {
        self.metrics.count_health(healthy);
    }

    fn count_check(&self, kind: &'static str, name: &'static str, passed: bool) {
        self.metrics.count_check(kind, name, passed);
    }
}
