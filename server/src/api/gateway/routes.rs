//! The gateway's routes: which path calls which method, with which messages.

use prost_reflect::{DescriptorPool, MessageDescriptor};
use ringbolt_proto::method::{METHODS, Method, Name};

thread_local! {
    /// Each shard has its own pool, because descriptors count their references atomically.
    static POOL: DescriptorPool = DescriptorPool::decode(ringbolt_proto::DESCRIPTORS)
        .expect("the build script wrote a valid descriptor set");
}

/// One path of the gateway.
#[derive(Debug)]
pub struct Route {
    /// The path below `/v3/`.
    pub path: &'static str,
    name: Name,
    /// The name of the method's messages, without `Request` or `Response`.
    messages: &'static str,
}

const fn route(path: &'static str, name: Name, messages: &'static str) -> Route {
    Route { path, name, messages }
}

/// All routes. Source: the `google.api.http` options of etcd's `.proto` files.
pub const ROUTES: &[Route] = &[
    route("kv/range", Name::Range, "Range"),
    route("kv/put", Name::Put, "Put"),
    route("kv/deleterange", Name::DeleteRange, "DeleteRange"),
    route("kv/txn", Name::Txn, "Txn"),
    route("kv/compaction", Name::Compact, "Compaction"),
    route("watch", Name::Watch, "Watch"),
    route("lease/grant", Name::LeaseGrant, "LeaseGrant"),
    route("lease/revoke", Name::LeaseRevoke, "LeaseRevoke"),
    route("kv/lease/revoke", Name::LeaseRevoke, "LeaseRevoke"),
    route("lease/keepalive", Name::LeaseKeepAlive, "LeaseKeepAlive"),
    route("lease/timetolive", Name::LeaseTimeToLive, "LeaseTimeToLive"),
    route("kv/lease/timetolive", Name::LeaseTimeToLive, "LeaseTimeToLive"),
    route("lease/leases", Name::LeaseLeases, "LeaseLeases"),
    route("kv/lease/leases", Name::LeaseLeases, "LeaseLeases"),
    route("cluster/member/add", Name::MemberAdd, "MemberAdd"),
    route("cluster/member/remove", Name::MemberRemove, "MemberRemove"),
    route("cluster/member/update", Name::MemberUpdate, "MemberUpdate"),
    route("cluster/member/list", Name::MemberList, "MemberList"),
    route("cluster/member/promote", Name::MemberPromote, "MemberPromote"),
    route("maintenance/alarm", Name::Alarm, "Alarm"),
    route("maintenance/status", Name::Status, "Status"),
    route("maintenance/defragment", Name::Defragment, "Defragment"),
    route("maintenance/hash", Name::Hash, "Hash"),
    route("maintenance/hashkv", Name::HashKV, "HashKV"),
    route("maintenance/snapshot", Name::Snapshot, "Snapshot"),
    route("maintenance/transfer-leadership", Name::MoveLeader, "MoveLeader"),
    route("maintenance/downgrade", Name::Downgrade, "Downgrade"),
    route("auth/enable", Name::AuthEnable, "AuthEnable"),
    route("auth/disable", Name::AuthDisable, "AuthDisable"),
    route("auth/status", Name::AuthStatus, "AuthStatus"),
    route("auth/authenticate", Name::Authenticate, "Authenticate"),
    route("auth/user/add", Name::UserAdd, "AuthUserAdd"),
    route("auth/user/get", Name::UserGet, "AuthUserGet"),
    route("auth/user/list", Name::UserList, "AuthUserList"),
    route("auth/user/delete", Name::UserDelete, "AuthUserDelete"),
    route("auth/user/changepw", Name::UserChangePassword, "AuthUserChangePassword"),
    route("auth/user/grant", Name::UserGrantRole, "AuthUserGrantRole"),
    route("auth/user/revoke", Name::UserRevokeRole, "AuthUserRevokeRole"),
    route("auth/role/add", Name::RoleAdd, "AuthRoleAdd"),
    route("auth/role/get", Name::RoleGet, "AuthRoleGet"),
    route("auth/role/list", Name::RoleList, "AuthRoleList"),
    route("auth/role/delete", Name::RoleDelete, "AuthRoleDelete"),
    route("auth/role/grant", Name::RoleGrantPermission, "AuthRoleGrantPermission"),
    route("auth/role/revoke", Name::RoleRevokePermission, "AuthRoleRevokePermission"),
    route("lock/lock", Name::Lock, "Lock"),
    route("lock/unlock", Name::Unlock, "Unlock"),
    route("election/campaign", Name::ElectionCampaign, "Campaign"),
    route("election/proclaim", Name::ElectionProclaim, "Proclaim"),
    route("election/leader", Name::ElectionLeader, "Leader"),
    route("election/observe", Name::ElectionObserve, "Leader"),
    route("election/resign", Name::ElectionResign, "Resign"),
];

impl Route {
    /// Looks up a path below `/v3/`.
    #[must_use]
    pub fn find(path: &[u8]) -> Option<&'static Route> {
        ROUTES.iter().find(|route| route.path.as_bytes() == path)
    }

    /// The method that the route calls.
    #[must_use]
    pub fn method(&self) -> &'static Method {
        &METHODS[self.name as usize]
    }

    /// The type of the method's request messages.
    #[must_use]
    pub fn request(&self) -> MessageDescriptor {
        self.message("Request")
    }

    /// The type of the method's response messages.
    #[must_use]
    pub fn response(&self) -> MessageDescriptor {
        self.message("Response")
    }

    fn message(&self, suffix: &str) -> MessageDescriptor {
        let (package, _) = self.method().service.rsplit_once('.').unwrap_or_default();
        let name = format!("{package}.{}{suffix}", self.messages);
        POOL.with(|pool| pool.get_message_by_name(&name)).expect("a test checks every route")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every method that etcd maps to HTTP has a route, each path occurs once, and the messages of
    /// each route exist.
    #[test]
    fn routes_cover_the_method_table() {
        let without_route: Vec<Name> = METHODS
            .iter()
            .map(|method| method.name)
            .filter(|name| ROUTES.iter().all(|route| route.name != *name))
            .collect();
        let grpc_only = [
            Name::RangeStream,
            Name::HealthCheck,
            Name::HealthWatch,
            Name::HealthList,
            Name::BackupFull,
            Name::BackupLog,
            Name::ActivityTop,
            Name::MixedFinish,
        ];
        assert_eq!(without_route, grpc_only);
        for route in ROUTES {
            assert_eq!(ROUTES.iter().filter(|other| other.path == route.path).count(), 1);
            assert_ne!(route.request(), route.response());
        }
    }
}
