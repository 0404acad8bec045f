//! The Cluster service of a single member: only `MemberList` is implemented.

use std::rc::Rc;

use ringbolt_proto::etcdserverpb::{MemberListRequest, MemberListResponse, ResponseHeader};

use super::kv::read_barrier;
use super::{Keyspace, decode_request, respond};
use crate::grpc::Status;
use crate::rpc::Call;

/// `Cluster/MemberList`. As in etcd, the response header has no revision.
pub(super) async fn member_list(keyspace: Rc<Keyspace>, mut call: Call) {
    let result = async {
        let request: MemberListRequest = decode_request(&mut call)?;
        if request.linearizable {
            read_barrier(&keyspace).await?;
        }
        let header = ResponseHeader { revision: 0, ..keyspace.header() };
        let members = keyspace.replica.state().members.to_wire();
        Ok::<_, Status>(MemberListResponse { header: Some(header), members })
    };
    let result = result.await;
    respond(call, result);
}
