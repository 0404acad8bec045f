//! The `grpc.health.v1` service. A server that can respond always reports `SERVING`.

use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use prost::Message;
use ringbolt_proto::health::{
    HealthCheckRequest, HealthCheckResponse, HealthListRequest, HealthListResponse,
    health_check_response::ServingStatus,
};

use super::{Keyspace, decode_request, respond, role};
use crate::codec::grpc::{Code, Status};
use crate::rpc::Call;

fn serving(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse { status: status.into() }
}

/// `Health/Check`
pub(super) async fn check(mut call: Call) {
    let result = match decode_request::<HealthCheckRequest>(&mut call) {
        Ok(request) if request.service.is_empty() => Ok(serving(ServingStatus::Serving)),
        Ok(_) => Err(Status::new(Code::NotFound, "unknown service")),
        Err(status) => Err(status),
    };
    respond(call, result);
}

/// `Health/Watch`: sends the current status, then stays open until the call closes.
pub(super) async fn watch(keyspace: Rc<Keyspace>, mut call: Call) {
    let _registration = role::monitor_stream(&keyspace, &call);
    let status = match decode_request::<HealthCheckRequest>(&mut call) {
        Ok(request) if request.service.is_empty() => ServingStatus::Serving,
        Ok(_) => ServingStatus::ServiceUnknown,
        Err(status) => return call.responder.finish(status),
    };
    let message = Bytes::from(serving(status).encode_to_vec());
    if call.responder.send(message).await.is_ok() {
        call.responder.closed().await;
    }
}

/// `Health/List`
pub(super) async fn list(mut call: Call) {
    let result = decode_request::<HealthListRequest>(&mut call).map(|_| HealthListResponse {
        statuses: BTreeMap::from([(String::new(), serving(ServingStatus::Serving))]),
    });
    respond(call, result);
}
