//! Finds out whether two endpoints belong to the same cluster.
//!
//! Different cluster IDs prove two clusters, but equal IDs prove nothing: all single servers with
//! default flags have the same ID. Two more tests rely only on linearizability, so they also hold
//! behind a proxy or a load balancer. A call that fails is never taken for a difference.

use ringbolt_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeRequest, LeaseRevokeResponse, RangeRequest,
    RangeResponse, StatusRequest, StatusResponse,
};

use super::{Connection, Status, Target, method};
use crate::limits::{CLUSTER_CHECK_LEASE_TTL_S, CLUSTER_CHECK_TIME_MAX};

/// The key that is read for the sake of the response's header. It need not exist.
const KEY: &str = "/ringbolt-bench/";

/// What the tests have proved about two endpoints.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relation {
    /// The two endpoints belong to the same cluster.
    Same,
    /// The two endpoints belong to different clusters.
    Different,
    /// The servers have refused the tests, or have passed only those that can prove a difference
    /// but not sameness.
    Unknown,
}

/// An endpoint that answers.
pub struct Contact {
    connection: Connection,
    /// The endpoint's cluster id. It is 0 for kine, and absent if the user may neither read nor ask
    /// for the status.
    cluster_id: Option<u64>,
}

impl Contact {
    /// Connects to the first endpoint of `target` that answers, if one does.
    pub fn open(target: &Target) -> Option<Contact> {
        target.endpoints.iter().find_map(|endpoint| {
            let mut connection = target.apart(vec![endpoint.clone()]).connect(0).ok()?;
            connection.set_read_timeout(target.timeout.min(CLUSTER_CHECK_TIME_MAX)).ok()?;
            // A member without a quorum still answers a serializable read.
            let read = RangeRequest { key: KEY.into(), serializable: true, ..Default::default() };
            let header = match connection.request::<RangeResponse>(method::RANGE, &read) {
                Ok(response) => response.header,
                Err(error) => {
                    Status::of(&error)?;
                    let status = connection.request(method::STATUS, &StatusRequest {});
                    status.ok().and_then(|status: StatusResponse| status.header)
                }
            };
            Some(Contact { connection, cluster_id: header.map(|header| header.cluster_id) })
        })
    }

    /// Compares two endpoints. Only with `may_lease` does it send anything but reads, and only then
    /// can it prove that they are the same. It never changes a key or the revision.
    pub fn relation(&mut self, other: &mut Contact, may_lease: bool) -> Relation {
        match (self.cluster_id, other.cluster_id) {
            (Some(one), Some(another)) if one != another => Relation::Different,
            // kine's leases are only numbers, and its revisions may lag behind its database.
            (Some(0), _) | (_, Some(0)) => Relation::Unknown,
            _ if self.revisions_go_back(other) == Some(true) => Relation::Different,
            _ if may_lease => self.share_a_lease(other).unwrap_or(Relation::Unknown),
            _ => Relation::Unknown,
        }
    }

    /// Whether reads that alternate between the two endpoints see the revision fall. That proves
    /// two clusters, because in one cluster no linearizable read has a lower revision than the read
    /// before it.
    fn revisions_go_back(&mut self, other: &mut Contact) -> Option<bool> {
        Some(![self.revision()?, other.revision()?, self.revision()?].is_sorted())
    }

    fn revision(&mut self) -> Option<i64> {
        let read = RangeRequest { key: KEY.into(), ..RangeRequest::default() };
        let response: RangeResponse = self.connection.request(method::RANGE, &read).ok()?;
        Some(response.header?.revision)
    }

    /// Tests for one cluster by granting a lease without keys on this endpoint and revoking it on
    /// the other. Its ID is random, because the IDs that two servers with the same member ID choose
    /// could collide with a user's lease.
    fn share_a_lease(&mut self, other: &mut Contact) -> Option<Relation> {
        let id = fastrand::i64(1..);
        let grant = LeaseGrantRequest { ttl: CLUSTER_CHECK_LEASE_TTL_S, id };
        self.connection.request::<LeaseGrantResponse>(method::LEASE_GRANT, &grant).ok()?;
        let revoke = |contact: &mut Contact| {
            let request = LeaseRevokeRequest { id };
            contact.connection.request::<LeaseRevokeResponse>(method::LEASE_REVOKE, &request)
        };
        let Err(error) = revoke(other) else { return Some(Relation::Same) };
        // This cleans up, and shows that the lease has not merely expired.
        revoke(self).ok()?;
        Status::of(&error)?.message.ends_with("lease not found").then_some(Relation::Different)
    }
}

/// Returns the indexes of the endpoints of each cluster. An endpoint that does not answer is left
/// out, and one that cannot be told apart from a cluster counts as a member of it.
pub fn group(target: &Target, may_lease: bool) -> Vec<Vec<usize>> {
    if target.endpoints.len() == 1 {
        return vec![vec![0]];
    }
    let mut clusters: Vec<(Contact, Vec<usize>)> = Vec::new();
    for (index, endpoint) in target.endpoints.iter().enumerate() {
        let Some(mut contact) = Contact::open(&target.only(endpoint)) else { continue };
        let found = clusters.iter_mut().find_map(|(first, indexes)| {
            let relation = first.relation(&mut contact, may_lease);
            (relation != Relation::Different).then_some((relation, indexes))
        });
        let Some((relation, indexes)) = found else {
            clusters.push((contact, vec![index]));
            continue;
        };
        if relation == Relation::Unknown && may_lease {
            let first = target.endpoint(indexes[0]);
            eprintln!("warning: cannot check that {first} and {endpoint} belong to one cluster");
        }
        indexes.push(index);
    }
    clusters.into_iter().map(|(_, indexes)| indexes).collect()
}
