//! The flag table: each flag's name, type, default, YAML key and help text.
//!
//! The command line, the environment, YAML files and `--help` all use this table, so they cannot
//! disagree about which flags exist. Source: `etcd --help` and the file keys of etcd 3.7.

/// A flag's value type, which determines its syntax and its error message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Any string.
    Text,
    /// Go's `ParseBool`. A flag without a value is true.
    Bool,
    /// An unsigned integer with an optional Go base prefix.
    Uint,
    /// A decimal integer up to 2^32 - 1. Its error message differs from that of `Uint`.
    Uint32,
    /// A signed integer with an optional Go base prefix.
    Int,
    /// A Go duration. YAML also accepts integer nanoseconds.
    Duration,
    /// Comma-separated URLs. An empty value keeps the default.
    Urls,
    /// Comma-separated origins, or `*`.
    Origins,
    /// Comma-separated strings. A sequence in YAML.
    List,
    /// Comma-separated strings, in YAML too.
    CommaList,
    /// Like `List`, but sorted and deduplicated on the command line and in the environment.
    Set,
    /// One of the given values.
    Word(&'static [&'static str]),
    /// Like `Word`, but the error message quotes the value.
    QuotedWord(&'static [&'static str]),
    /// Feature gates: `A=true,B=false`.
    Gates,
    /// A flag that can be repeated, each value adding one entry. A sequence in YAML.
    Repeated,
}

/// A section of `--help`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Group {
    /// Settings of this member.
    Member,
    /// Bootstrap and cluster settings.
    Clustering,
    /// TLS and CORS.
    Security,
    /// Authentication tokens and passwords.
    Auth,
    /// Metrics and profiling.
    Monitoring,
    /// Log level, format and outputs.
    Logging,
    /// Distributed tracing.
    Tracing,
    /// Tuning of individual features.
    Features,
    /// Flags that can lose data.
    Unsafe,
    /// Flags that etcd does not have.
    Ringbolt,
}

/// One row of the flag table.
#[derive(Clone, Copy, Debug)]
pub struct Flag {
    /// The name without leading dashes.
    pub name: &'static str,
    /// The value type.
    pub kind: Kind,
    /// The default value, in command-line syntax.
    pub default: &'static str,
    /// The dotted key in a configuration file, or empty if the flag has none.
    pub yaml: &'static str,
    /// The section of `--help`.
    pub group: Group,
    /// The description in `--help` and the man page.
    pub help: &'static str,
}

use Group::{
    Auth, Clustering, Features, Logging, Member, Monitoring, Ringbolt, Security, Tracing, Unsafe,
};
use Kind::{
    Bool, CommaList, Duration, Gates, Int, List, Origins, QuotedWord, Repeated, Set, Text, Uint,
    Uint32, Urls, Word,
};

type Row = (&'static str, Kind, &'static str, &'static str, Group, &'static str);

/// In the YAML column, "=" means that the key is the flag's name, and "" that there is no key.
#[rustfmt::skip]
const ROWS: &[Row] = &[
    ("name", Text, "default", "=", Member,
     "Name of this member, as used in --initial-cluster."),
    ("data-dir", Text, "", "=", Member,
     "Directory for this member's data."),
    ("wal-dir", Text, "", "=", Member,
     "Separate directory for the WAL. Each keyspace gets a subdirectory named after it."),
    ("snapshot-count", Uint, "10000", "=", Member,
     "Number of applied entries that triggers a snapshot."),
    ("snapshot-catchup-entries", Uint, "5000", "=", Features,
     "Number of Raft entries kept after a snapshot for slow followers."),
    ("max-wals", Uint, "5", "=", Member,
     "Maximum number of WAL files to keep (0: unlimited)."),
    ("max-snapshots", Uint, "5", "=", Member,
     "Maximum number of snapshot files to keep (0: unlimited). Deprecated."),
    ("heartbeat-interval", Uint, "100", "=", Member,
     "Raft heartbeat interval, in milliseconds."),
    ("election-timeout", Uint, "1000", "=", Member,
     "Raft election timeout, in milliseconds. At least 5 heartbeat intervals."),
    ("initial-election-tick-advance", Bool, "true", "=", Member,
     "Shorten the first election timeout after startup."),
    ("listen-peer-urls", Urls, "http://localhost:2380", "=", Member,
     "URLs to listen on for peer traffic."),
    ("listen-client-urls", Urls, "http://localhost:2379", "=", Member,
     "URLs to listen on for clients (http://, https://, unix:// or unixs://)."),
    ("listen-client-http-urls", Urls, "", "=", Member,
     "URLs to listen on for HTTP only. If set, the client URLs serve only gRPC."),
    ("listen-metrics-urls", Urls, "", "=", Monitoring,
     "Additional URLs that serve only /metrics, the health endpoints and the status page."),
    ("initial-advertise-peer-urls", Urls, "http://localhost:2380", "=", Clustering,
     "Peer URLs that this member advertises to the cluster."),
    ("advertise-client-urls", Urls, "http://localhost:2379", "=", Clustering,
     "Client URLs that this member advertises in the member list."),
    ("initial-cluster", Text, "default=http://localhost:2380", "=", Clustering,
     "Members at bootstrap, as comma-separated name=url pairs. Ignored once data exists."),
    ("initial-cluster-state", Word(&["new", "existing"]), "new", "=", Clustering,
     "new bootstraps a cluster; existing joins one. Ignored once data exists."),
    ("initial-cluster-token", Text, "etcd-cluster", "=", Clustering,
     "Token that gives a new cluster and its members unique ids."),
    ("strict-reconfig-check", Bool, "true", "=", Clustering,
     "Reject membership changes that would cause a loss of quorum."),
    ("pre-vote", Bool, "true", "=", Clustering,
     "Run Raft's pre-vote phase before an election."),
    ("discovery-endpoints", List, "", "discovery-config.client.endpoints", Clustering,
     "Endpoints of the discovery service."),
    ("discovery-token", Text, "", "discovery-config.token", Clustering,
     "Token that identifies the cluster in the discovery service."),
    ("discovery-dial-timeout", Duration, "2s", "discovery-config.client.dial-timeout", Clustering,
     "Timeout for connecting to the discovery service."),
    ("discovery-request-timeout",
     Duration,
     "5s",
     "discovery-config.client.request-timeout", Clustering,
     "Timeout for a request to the discovery service."),
    ("discovery-keepalive-time",
     Duration,
     "2s",
     "discovery-config.client.keepalive-time", Clustering,
     "Keepalive interval for discovery connections."),
    ("discovery-keepalive-timeout",
     Duration,
     "6s",
     "discovery-config.client.keepalive-timeout", Clustering,
     "Keepalive timeout for discovery connections."),
    ("discovery-insecure-transport",
     Bool,
     "true",
     "discovery-config.client.secure.insecure-transport", Clustering,
     "Connect to the discovery service without TLS."),
    ("discovery-insecure-skip-tls-verify",
     Bool,
     "false",
     "discovery-config.client.secure.insecure-skip-tls-verify", Clustering,
     "Do not verify the discovery service's certificate."),
    ("discovery-cert", Text, "", "discovery-config.client.secure.cert", Clustering,
     "Client certificate file for the discovery service."),
    ("discovery-key", Text, "", "discovery-config.client.secure.key", Clustering,
     "Client key file for the discovery service."),
    ("discovery-cacert", Text, "", "discovery-config.client.secure.cacert", Clustering,
     "CA file for verifying the discovery service."),
    ("discovery-user", Text, "", "discovery-config.client.auth.username", Clustering,
     "user[:password] for the discovery service."),
    ("discovery-password", Text, "", "discovery-config.client.auth.password", Clustering,
     "Password for the discovery service."),
    ("discovery-fallback", Word(&["exit", "proxy"]), "exit", "", Clustering,
     "Action when discovery fails. proxy is taken as exit."),
    ("discovery-srv", Text, "", "=", Clustering,
     "DNS domain whose SRV records list the initial cluster."),
    ("discovery-srv-name", Text, "", "=", Clustering,
     "Suffix of the SRV service name used with --discovery-srv."),
    ("cert-file", Text, "", "client-transport-security.cert-file", Security,
     "TLS certificate file for the client listeners."),
    ("key-file", Text, "", "client-transport-security.key-file", Security,
     "TLS key file for the client listeners."),
    ("client-cert-file", Text, "", "client-transport-security.client-cert-file", Security,
     "Certificate file with which etcd's gateway connects to the client listeners."),
    ("client-key-file", Text, "", "client-transport-security.client-key-file", Security,
     "Key file for --client-cert-file."),
    ("client-cert-auth", Bool, "false", "client-transport-security.client-cert-auth", Security,
     "Require a valid certificate from clients."),
    ("trusted-ca-file", Text, "", "client-transport-security.trusted-ca-file", Security,
     "CA file for verifying client certificates."),
    ("client-crl-file", Text, "", "client-transport-security.crl-file", Security,
     "Revocation list file for client certificates."),
    ("client-cert-allowed-hostname",
     List,
     "",
     "client-transport-security.allowed-hostname", Security,
     "Host names allowed in client certificates."),
    ("auto-tls", Bool, "false", "client-transport-security.auto-tls", Security,
     "Generate a self-signed certificate for the client listeners."),
    ("peer-cert-file", Text, "", "peer-transport-security.cert-file", Security,
     "TLS certificate file for the peer listeners."),
    ("peer-key-file", Text, "", "peer-transport-security.key-file", Security,
     "TLS key file for the peer listeners."),
    ("peer-client-cert-file", Text, "", "peer-transport-security.client-cert-file", Security,
     "Certificate file for connections to peers."),
    ("peer-client-key-file", Text, "", "peer-transport-security.client-key-file", Security,
     "Key file for --peer-client-cert-file."),
    ("peer-client-cert-auth", Bool, "false", "peer-transport-security.client-cert-auth", Security,
     "Require a valid certificate from peers."),
    ("peer-trusted-ca-file", Text, "", "peer-transport-security.trusted-ca-file", Security,
     "CA file for verifying peer certificates."),
    ("peer-auto-tls", Bool, "false", "peer-transport-security.auto-tls", Security,
     "Generate a self-signed certificate for the peer listeners."),
    ("peer-crl-file", Text, "", "peer-transport-security.crl-file", Security,
     "Revocation list file for peer certificates."),
    ("peer-cert-allowed-cn", List, "", "peer-transport-security.allowed-cn", Security,
     "Common names allowed in peer certificates."),
    ("peer-cert-allowed-hostname", List, "", "peer-transport-security.allowed-hostname", Security,
     "Host names allowed in peer certificates."),
    ("peer-skip-client-san-verification",
     Bool,
     "false",
     "peer-transport-security.skip-client-san-verification", Features,
     "Do not check a peer's address against its certificate's SAN."),
    ("self-signed-cert-validity", Uint, "1", "=", Security,
     "Validity of generated certificates, in years."),
    ("cipher-suites", List, "", "=", Security,
     "Allowed TLS 1.2 cipher suites, by their Go names."),
    ("tls-min-version", Text, "TLS1.2", "=", Security,
     "Minimum TLS version: TLS1.2 or TLS1.3."),
    ("tls-max-version", Text, "", "=", Security,
     "Maximum TLS version: TLS1.2 or TLS1.3."),
    ("cors", Origins, "", "=", Security,
     "Origins of web pages that may use the server from a browser (CORS), or * for all."),
    ("host-whitelist", CommaList, "*", "=", Security,
     "Host header values accepted on plaintext HTTP requests, or *."),
    ("auth-token", Text, "simple", "=", Auth,
     "Type of authentication token: simple, or \
      jwt,sign-method=METHOD,priv-key=FILE[,pub-key=FILE][,ttl=DURATION]."),
    ("bcrypt-cost", Uint, "10", "=", Auth,
     "bcrypt cost for password hashes, from 4 to 31."),
    ("auth-token-ttl", Uint, "300", "=", Auth,
     "Lifetime of a simple token after its last use, in seconds (0: 300)."),
    ("quota-backend-bytes", Int, "0", "=", Member,
     "Store size in bytes at which writes fail with NOSPACE (0: 2 GiB; negative: no quota)."),
    ("backend-bbolt-freelist-type", Text, "map", "=", Member,
     "Freelist type of etcd's bbolt backend."),
    ("backend-batch-interval", Duration, "0s", "=", Member,
     "Commit interval of etcd's bbolt backend."),
    ("backend-batch-limit", Int, "0", "=", Member,
     "Operations per commit of etcd's bbolt backend."),
    ("max-txn-ops", Uint, "128", "=", Member,
     "Maximum number of operations in one branch of a transaction."),
    ("max-request-bytes", Uint, "1572864", "=", Member,
     "Maximum size of a write request, in bytes. Capped at 256 MiB."),
    ("max-concurrent-streams", Uint32, "4294967295", "=", Member,
     "Maximum number of concurrent HTTP/2 streams per connection."),
    ("grpc-keepalive-min-time", Duration, "5s", "=", Member,
     "Minimum interval between a client's keepalive pings. Ignored on a TLS port that also serves \
      HTTP."),
    ("grpc-keepalive-interval", Duration, "2h", "=", Member,
     "Idle time after which the server pings a client (0: never). Ignored on a TLS port that also \
      serves HTTP."),
    ("grpc-keepalive-timeout", Duration, "20s", "=", Member,
     "Time to wait for a ping response before closing the connection (0: no limit)."),
    ("socket-reuse-port", Bool, "false", "socket-options.reuse-port", Member,
     "Set SO_REUSEPORT on listeners."),
    ("socket-reuse-address", Bool, "false", "socket-options.reuse-address", Member,
     "Set SO_REUSEADDR on listeners."),
    ("raft-read-timeout", Duration, "5s", "", Member,
     "Read timeout of peer connections, at least 5s."),
    ("raft-write-timeout", Duration, "5s", "", Member,
     "Write timeout of peer connections, at least 5s."),
    ("enable-grpc-gateway", Bool, "true", "=", Member,
     "Serve the JSON gateway under /v3/."),
    ("auto-compaction-mode", Text, "periodic", "=", Clustering,
     "Meaning of --auto-compaction-retention: periodic (time), revision (count) or size (bytes)."),
    ("auto-compaction-retention", Text, "0", "=", Clustering,
     "History to keep: hours or a duration if periodic, a number of revisions, or a size such as \
      512MiB (0: no auto-compaction)."),
    ("v2-deprecation",
     QuotedWord(&["not-yet", "write-only", "write-only-skip-check", "write-only-drop-data",
                  "gone"]),
     "write-only",
     "=", Clustering,
     "Deprecation stage of etcd's v2 store. Ignored, because there is no v2 store."),
    ("metrics", Text, "basic", "=", Monitoring,
     "Metric detail: basic, or extensive to add a latency histogram per gRPC method."),
    ("enable-pprof", Bool, "false", "=", Monitoring,
     "Serve Go profiles under /debug/pprof/."),
    ("logger", Text, "zap", "=", Logging,
     "Logger type: zap. capnslog is taken as zap."),
    ("log-outputs", Set, "default", "=", Logging,
     "Comma-separated log outputs: default, stderr, stdout, systemd/journal or file paths."),
    ("log-level", Text, "info", "=", Logging,
     "Minimum log level: debug, info, warn, error, panic or fatal."),
    ("log-format", Text, "json", "=", Logging,
     "Log format: json or console, as in etcd, or human: a summary of the start, and then only \
      warnings and notable events. Without any argument, ringbolt uses human on a terminal."),
    ("enable-log-rotation", Bool, "false", "=", Logging,
     "Rotate the log file. --log-outputs must name exactly one file."),
    ("log-rotation-config-json",
     Text,
     r#"{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}"#,
     "=", Logging,
     "Rotation settings as JSON: maxsize (MiB), maxage (days), maxbackups, localtime, \
      compress."),
    ("warning-unary-request-duration", Duration, "300ms", "=", Logging,
     "Log a warning for unary requests that take longer than this."),
    ("warning-apply-duration", Duration, "100ms", "=", Features,
     "Log a warning for applies and reads that take longer than this."),
    ("watch-progress-notify-interval", Duration, "0s", "=", Features,
     "Interval between watch progress notifications (0: 10m; at least 100ms)."),
    ("compaction-batch-limit", Int, "0", "=", Features,
     "Maximum revisions deleted per compaction batch (0: 1000)."),
    ("compaction-sleep-interval", Duration, "0s", "=", Features,
     "Pause between compaction batches (0: 10ms)."),
    ("corrupt-check-time", Duration, "0s", "=", Features,
     "Interval between corruption checks across members (0: never)."),
    ("compact-hash-check-time", Duration, "1m0s", "=", Features,
     "Interval between compaction hash checks (feature gate CompactHashCheck)."),
    ("downgrade-check-time", Duration, "5s", "=", Features,
     "Interval between downgrade status checks."),
    ("bootstrap-defrag-threshold-megabytes", Uint, "0", "=", Features,
     "Reclaimable megabytes at which etcd defragments at startup."),
    ("memory-mlock", Bool, "false", "=", Member,
     "Lock etcd's bbolt pages in memory."),
    ("max-learners", Int, "1", "=", Features,
     "Maximum number of learners in the cluster."),
    ("feature-gates", Gates, "", "=", Member,
     "Feature gates to enable or disable, as A=true,B=false. With FollowerCommit=false, a follower \
      never commits a write before the leader has, as in etcd. With LostMachineDetection=false, a \
      leader whose machine has vanished is replaced only after the election timeout. The gates of \
      etcd have no effect."),
    ("enable-distributed-tracing", Bool, "false", "=", Tracing,
     "Export a span for each sampled call, with OTLP over gRPC."),
    ("distributed-tracing-address", Text, "localhost:4317", "=", Tracing,
     "Address of the trace collector."),
    ("distributed-tracing-service-name", Text, "etcd", "=", Tracing,
     "Service name in traces."),
    ("distributed-tracing-instance-id", Text, "", "=", Tracing,
     "Instance id in traces."),
    ("distributed-tracing-sampling-rate", Int, "0", "=", Tracing,
     "Number of calls to trace per million, among the calls without a traceparent header."),
    ("unsafe-no-fsync", Bool, "false", "=", Unsafe,
     "Same as --fsync=unsafe-no-fsync. A power loss can drop acknowledged writes."),
    ("force-new-cluster", Bool, "false", "=", Unsafe,
     "Restart as a one-member cluster, keeping the existing data."),
    ("config-file", Text, "", "", Member,
     "YAML or JSON configuration file. If set, other flags and environment variables \
      are ignored."),
    ("version", Bool, "false", "", Member, "Print version information and exit."),
    ("fsync", Word(&["safe", "unsafe-no-fsync", "memory"]), "safe", "=", Ringbolt,
     "Durability of acknowledged writes: safe (survive a power loss), unsafe-no-fsync \
      (survive only a process crash) or memory (lost on exit)."),
    ("flush-interval", Duration, "100ms", "=", Ringbolt,
     "Maximum time between WAL flushes with --fsync=unsafe-no-fsync."),
    ("io-engine", Word(&["auto", "uring", "epoll"]), "auto", "=", Ringbolt,
     "I/O engine: uring, epoll, or auto (io_uring if available, else epoll)."),
    ("spin-us", Uint, "0", "=", Ringbolt,
     "Microseconds that an idle shard (a serving thread) busy-polls before it sleeps. Use only \
      with dedicated cores."),
    ("shards", Uint, "0", "=", Ringbolt,
     "Number of serving threads (0: one per CPU of --cpus, or else one per keyspace and up to \
      six more, as cores and memory allow)."),
    ("cpus", Repeated, "", "=", Ringbolt,
     "Pin each shard (serving thread) to one of these CPUs, in order, such as 2-5,8. All other \
      threads run on the remaining CPUs, if there are any."),
    ("home-connections", Uint, "8", "=", Ringbolt,
     "Number of connections that stay on a keyspace's home shard, the thread that owns its data. \
      Further ones are spread across shards. If this flag is not set and there are at least two \
      more shards than keyspaces, only a lone client on a Unix socket without TLS stays."),
    ("dedicated-home-shard", Bool, "false", "=", Ringbolt,
     "Give a keyspace's home shard, the thread that owns its data, no connections beyond \
      --home-connections. On by default if there are at least two more shards than keyspaces."),
    ("memory-budget", Uint, "0", "=", Ringbolt,
     "Maximum memory for client requests, responses and watches, such as 512MiB, excluding the \
      store (0: half of the free memory; without a memory limit, at most 1/4 of the RAM)."),
    ("share-values", Bool, "true", "=", Ringbolt,
     "Store and log a value as a patch against a similar one. Clients see no difference."),
    ("limit", Repeated, "", "=", Ringbolt,
     "Refuse writes under a key prefix that exceeds a limit on its size or write rate; can be \
      repeated. Format: \
      PREFIX[,keys=N][,bytes=SIZE][,history-bytes=SIZE][,writes-per-second=N][,keyspace=NAME]. \
      SIGHUP reads the limits of a configuration file again."),
    ("keyspace", Repeated, "", "=", Ringbolt,
     "Serve an additional, separate store on its own client URLs; can be repeated. Format: \
      NAME,listen-client-urls=URLS[,KEY=VALUE...], where KEY is advertise-client-urls, fsync, \
      data-dir, wal-dir, quota-backend-bytes, auto-compaction-mode or auto-compaction-retention."),
    ("auto-promote-learners", Bool, "false", "=", Ringbolt,
     "While this member leads, promote each learner to a voter once it has caught up."),
    ("unix-socket-mode", Text, "0600", "=", Ringbolt,
     "Octal permissions of Unix socket files (0666 by default with --unix-allow). Group and \
      others may not have more than the owner."),
    ("unix-socket-owner", Text, "", "=", Ringbolt,
     "Numeric owner of Unix socket files: uid, uid:gid or :gid."),
    ("unix-allow", Repeated, "", "=", Ringbolt,
     "Restrict the Unix sockets for clients to these callers, plus the server's user and root; can \
      be repeated. Comma-separated uid=NUMBER, gid=NUMBER, user=NAME or group=NAME, each \
      optionally followed by :ETCD_USER to let the caller act as that etcd user."),
    ("peer-unix-allow", Repeated, "", "=", Ringbolt,
     "Admit these callers to the Unix sockets for peers, beside the server's user and root; can be \
      repeated. Comma-separated uid=NUMBER, gid=NUMBER, user=NAME or group=NAME."),
    // etcd has this setting only as a key in the file, not as a flag.
    ("client-cert-allowed-cn", List, "", "client-transport-security.allowed-cn", Ringbolt,
     "Common names allowed in client certificates."),
];

/// Ringbolt's flags that restrict access, and so are never ignored.
pub const OWN_RESTRICTIONS: [&str; 2] = ["unix-allow", "client-cert-allowed-cn"];

/// Obsolete etcd flags that are accepted and ignored.
pub const IGNORED: &[&str] = &[
    "cluster-active-size",
    "cluster-remove-delay",
    "cluster-sync-interval",
    "config",
    "force",
    "max-result-buffer",
    "max-retry-attempts",
    "peer-heartbeat-interval",
    "peer-election-timeout",
    "retry-interval",
    "snapshot",
    "v",
    "vv",
    "test.coverprofile",
    "test.outputdir",
];

/// Returns all flags in table order.
pub fn flags() -> impl Iterator<Item = Flag> {
    ROWS.iter().map(|&(name, kind, default, yaml, group, help)| {
        let yaml = if yaml == "=" { name } else { yaml };
        Flag { name, kind, default, yaml, group, help }
    })
}

/// Looks up a flag by its name without dashes.
#[must_use]
pub fn find(name: &str) -> Option<Flag> {
    flags().find(|flag| flag.name == name)
}

impl Flag {
    /// Returns the flag's environment variable under `prefix`, such as `ETCD_LISTEN_PEER_URLS`.
    #[must_use]
    pub fn env(&self, prefix: &str) -> String {
        format!("{prefix}_{}", self.name.to_uppercase().replace('-', "_"))
    }

    /// Returns true if the value is a number of bytes, which may have a unit.
    #[must_use]
    pub fn is_size(&self) -> bool {
        matches!(self.name, "quota-backend-bytes" | "max-request-bytes" | "memory-budget")
    }

    /// Returns true if `name` is the flag's environment variable without its prefix.
    #[must_use]
    pub fn matches_env_suffix(&self, name: &str) -> bool {
        let own = self.name.bytes().map(|byte| byte.to_ascii_uppercase());
        own.map(|byte| if byte == b'-' { b'_' } else { byte }).eq(name.bytes())
    }
}
