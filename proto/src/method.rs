//! The method table: every RPC of the etcd API and of Ringbolt's own services, with its path, its
//! streaming mode and the access that it requires under authentication. The server takes all method
//! paths from this table.

/// The streaming mode of a gRPC method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// One request, one response.
    Unary,
    /// One request, many responses.
    ServerStream,
    /// Many requests, many responses.
    Bidi,
}

/// The access that a method requires when authentication is enabled. The dispatcher enforces
/// `User` and `Admin` before a handler runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Served without credentials.
    Open,
    /// Any authenticated user. The handler may ask for more, depending on the request.
    User,
    /// A user with the role `root`.
    Admin,
    /// A user with permission for the keys in the request, which the handler checks.
    Keys,
}

/// One row of the method table.
#[derive(Debug)]
pub struct Method {
    /// The method's identifier, which is also its index in [`METHODS`].
    pub name: Name,
    /// The HTTP/2 `:path` of the method.
    pub path: &'static str,
    /// The full service name, as used in metric labels.
    pub service: &'static str,
    /// The method name without the service, as used in metric labels.
    pub method: &'static str,
    /// Whether requests and responses are streamed.
    pub mode: Mode,
    /// The access that the caller needs.
    pub access: Access,
}

/// Defines [`Name`] and [`METHODS`] from one list, so that they have the same order.
macro_rules! methods {
    ($($service:literal { $($name:ident: $method:literal, $mode:ident, $access:ident;)+ })+) => {
        /// Every RPC, in the order of [`METHODS`].
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
        pub enum Name {
            $($(
                #[doc = concat!("`/", $service, "/", $method, "`")]
                $name,
            )+)+
        }

        /// All methods, grouped by service and indexed by [`Name`].
        pub const METHODS: &[Method] = &[$($(
            Method {
                name: Name::$name,
                path: concat!("/", $service, "/", $method),
                service: $service,
                method: $method,
                mode: Mode::$mode,
                access: Access::$access,
            },
        )+)+];
    };
}

// A row has the `Name`, the method's name in its service, its `Mode` and its `Access`.
methods! {
    "etcdserverpb.KV" {
        Range: "Range", Unary, Keys;
        RangeStream: "RangeStream", ServerStream, Keys;
        Put: "Put", Unary, Keys;
        DeleteRange: "DeleteRange", Unary, Keys;
        Txn: "Txn", Unary, Keys;
        Compact: "Compact", Unary, Admin;
    }
    "etcdserverpb.Watch" {
        Watch: "Watch", Bidi, Keys;
    }
    "etcdserverpb.Lease" {
        LeaseGrant: "LeaseGrant", Unary, User;
        LeaseRevoke: "LeaseRevoke", Unary, Keys;
        LeaseKeepAlive: "LeaseKeepAlive", Bidi, Keys;
        LeaseTimeToLive: "LeaseTimeToLive", Unary, User;
        LeaseLeases: "LeaseLeases", Unary, Keys;
    }
    "etcdserverpb.Cluster" {
        MemberAdd: "MemberAdd", Unary, Admin;
        MemberRemove: "MemberRemove", Unary, Admin;
        MemberUpdate: "MemberUpdate", Unary, Admin;
        MemberList: "MemberList", Unary, User;
        MemberPromote: "MemberPromote", Unary, Admin;
    }
    "etcdserverpb.Maintenance" {
        Alarm: "Alarm", Unary, User;
        Status: "Status", Unary, User;
        Defragment: "Defragment", Unary, Admin;
        Hash: "Hash", Unary, Admin;
        HashKV: "HashKV", Unary, Admin;
        Snapshot: "Snapshot", ServerStream, Admin;
        MoveLeader: "MoveLeader", Unary, Admin;
        Downgrade: "Downgrade", Unary, Admin;
    }
    "etcdserverpb.Auth" {
        AuthEnable: "AuthEnable", Unary, Admin;
        AuthDisable: "AuthDisable", Unary, Admin;
        AuthStatus: "AuthStatus", Unary, Open;
        Authenticate: "Authenticate", Unary, Open;
        UserAdd: "UserAdd", Unary, Admin;
        UserGet: "UserGet", Unary, User;
        UserList: "UserList", Unary, Admin;
        UserDelete: "UserDelete", Unary, Admin;
        UserChangePassword: "UserChangePassword", Unary, Admin;
        UserGrantRole: "UserGrantRole", Unary, Admin;
        UserRevokeRole: "UserRevokeRole", Unary, Admin;
        RoleAdd: "RoleAdd", Unary, Admin;
        RoleGet: "RoleGet", Unary, User;
        RoleList: "RoleList", Unary, Admin;
        RoleDelete: "RoleDelete", Unary, Admin;
        RoleGrantPermission: "RoleGrantPermission", Unary, Admin;
        RoleRevokePermission: "RoleRevokePermission", Unary, Admin;
    }
    "v3lockpb.Lock" {
        Lock: "Lock", Unary, Keys;
        Unlock: "Unlock", Unary, Keys;
    }
    "v3electionpb.Election" {
        ElectionCampaign: "Campaign", Unary, Keys;
        ElectionProclaim: "Proclaim", Unary, Keys;
        ElectionLeader: "Leader", Unary, Keys;
        ElectionObserve: "Observe", ServerStream, Keys;
        ElectionResign: "Resign", Unary, Keys;
    }
    "grpc.health.v1.Health" {
        HealthCheck: "Check", Unary, Open;
        HealthWatch: "Watch", ServerStream, Open;
        HealthList: "List", Unary, Open;
    }
    "ringboltpb.Backup" {
        BackupFull: "Full", ServerStream, Admin;
        BackupLog: "Log", ServerStream, Admin;
    }
    "ringboltpb.Activity" {
        ActivityTop: "Top", ServerStream, Admin;
    }
    "ringboltpb.Mixed" {
        MixedFinish: "Finish", Unary, Admin;
    }
}

/// Looks up a method by its HTTP/2 `:path`.
#[must_use]
pub fn find(path: &[u8]) -> Option<&'static Method> {
    METHODS.iter().find(|method| method.path.as_bytes() == path)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The enum and the table have the same order, so that a `Name` indexes its row.
    #[test]
    fn names_index_the_table() {
        for (index, method) in METHODS.iter().enumerate() {
            assert_eq!(method.name as usize, index);
            assert_eq!(find(method.path.as_bytes()).map(|found| found.name), Some(method.name));
        }
    }
}
