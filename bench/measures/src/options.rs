//! The options of the fixed measures, and the servers that they run on.

use std::io;
use std::path::PathBuf;

use crate::flags;
use crate::load::Shape;
use crate::measures::POD_BYTES;
use crate::server::cluster::{Cluster, Layout};
use crate::server::product::Product;
use crate::server::{Profile, Server};
use crate::stalls::Stalls;
use crate::values::Kind;

/// Ringbolt's port is etcd's port plus this offset.
const PORT_OFFSET: u16 = 100;
/// The name of the measure whose values do not follow `--values`.
pub const FOUR_SHARDS: &str = "four shards";

/// The flags of `compare` that only the fixed measures have.
#[derive(Clone, clap::Args)]
#[group(skip)]
#[command(next_help_heading = "Fixed measures", about = None, long_about = None)]
pub struct Options {
    /// Runs only the measures whose name contains this text; can be repeated. Examples: "put, 1
    /// client", "event", "large store", "idle", "connections", "leases", "compaction". These run
    /// only when selected here: "Kubernetes", "big store", "device bytes", "stalled watchers",
    /// "connection storm", "home shard", "after a burst", "steady rate", "during a checkpoint",
    /// "cold start", "start with similar pods", "start with small keys", "peak space" and "slow
    /// lists" (15 minutes). With --members 3 the measures are "failover" (leader "killed", stopped
    /// by "SIGTERM" or "frozen"), loads "at the leader", "a member joins" and, if selected,
    /// "Kubernetes", "four shards", "checkpoint turns" and, as root, "disk hung" and "disk full".
    /// With --tls or --auth they are Kubernetes-style updates, such as "update of 10 KB".
    #[arg(long)]
    pub only: Vec<String>,
    /// Exits with an error if a target is missed or could not be measured.
    #[arg(long)]
    pub strict: bool,
    /// Measures only Kubernetes-style updates, each without auth and as a user with a simple token
    /// and a permission for a prefix. The connections are plaintext unless --tls is given too.
    #[arg(long)]
    pub auth: bool,
    /// The kind of values in updates of 10 KB and more. Other values are random, as are those of a
    /// measure that the report labels as random [default: similar for "Kubernetes", else random].
    #[arg(long, value_enum)]
    pub values: Option<Kind>,
    /// Duration of each measure in each round, in seconds.
    #[arg(long, default_value_t = 3, value_parser = flags::time_in(1, ..))]
    pub seconds: u64,
    /// Number of keys for the large store, restart, slow lists and "start with small keys"
    /// measures; 0 skips them.
    #[arg(long, default_value_t = 1_000_000)]
    pub keys: usize,
    /// Number of leases that expire together; 0 skips that measure.
    #[arg(long, default_value_t = 100_000)]
    pub leases: u64,
    /// Number of revisions to compact; 0 skips that measure.
    #[arg(long, default_value_t = 1_000_000)]
    pub revisions: u64,
    /// Number of connections, each with one watcher, for "idle connections" and "connection storm";
    /// 0 skips them.
    #[arg(long, default_value_t = 19_000)]
    pub connections: usize,
    /// Duration of each "Kubernetes" load in each round, in seconds.
    #[arg(long, default_value_t = 25, value_parser = flags::time_in(1, ..))]
    pub kubernetes_seconds: u64,
    /// Size of the values, in MB, for "big store" (which has a single round), "cold start", "start
    /// with similar pods", "peak space" and the measures of checkpoints; 0 skips them.
    #[arg(long, default_value_t = 6000, value_parser = flags::megabytes)]
    pub store_megabytes: u32,
    /// Duration of the updates of the "big store", in seconds. Ringbolt's go on until it has
    /// completed a checkpoint.
    #[arg(long, default_value_t = 60, value_parser = flags::time_in(1, 4..))]
    pub store_seconds: u64,
    /// With --members 3: number of trials of each failover; 0 skips those measures.
    #[arg(long, default_value_t = 10)]
    pub trials: usize,
    /// With --members 3: size of the store that a member joins, in MB; 0 skips that measure.
    #[arg(long, default_value_t = 2000, value_parser = flags::megabytes)]
    pub join_megabytes: u32,
}

/// Everything that the fixed measures depend on.
#[derive(Clone)]
pub struct Setup {
    /// The path of etcd.
    pub etcd: PathBuf,
    /// The path of Ringbolt.
    pub ours: PathBuf,
    /// The directory for the servers' directories and the probes' file.
    pub directory: PathBuf,
    /// A directory on each member's own disk, or none.
    pub disks: Vec<PathBuf>,
    /// The first port of etcd.
    pub port: u16,
    /// The number of members of each cluster.
    pub members: u16,
    /// Whether clients and peers use mutual TLS.
    pub tls: bool,
    /// Whether etcd serves HTTP on a port of its own.
    pub etcd_separate_http: bool,
    /// The extra flags of etcd and of Ringbolt.
    pub flags: [Vec<String>; 2],
    /// The number of rounds.
    pub rounds: usize,
    /// Repeats the runs whose windows the machine has disturbed.
    pub stalls: Stalls,
    /// The selection, sizes and durations.
    pub options: Options,
}

impl Setup {
    /// Returns true if `--only` is absent or matches the measure's name.
    pub fn is_selected(&self, name: &str) -> bool {
        let only = &self.options.only;
        only.is_empty() || only.iter().any(|part| name.contains(part.as_str()))
    }

    /// Returns true only if `--only` names the measure.
    pub fn is_selected_explicitly(&self, name: &str) -> bool {
        !self.options.only.is_empty() && self.is_selected(name)
    }

    /// Returns the kind of values for a load of this shape, other than the "Kubernetes" ones.
    pub fn values(&self, shape: Shape) -> Kind {
        self.options.values.filter(|_| shape.value_bytes >= POD_BYTES).unwrap_or(Kind::Random)
    }

    /// Says for a report which rows have which values.
    pub fn describe_values(&self) -> String {
        let text = match self.options.values {
            None => "random, but similar in the Kubernetes rows that do not say random",
            Some(Kind::Random) => "random",
            Some(Kind::Similar) => {
                "random, but similar in the updates of 10 KB and more that do not say random"
            }
        };
        if self.members > 1 && self.is_selected_explicitly(FOUR_SHARDS) {
            return format!("{text}; {FOUR_SHARDS} has similar pods, and updates of both kinds");
        }
        text.to_owned()
    }

    /// Makes one server's run of the measure `name`, and repeats it if the machine stalls.
    pub fn calmest<T>(
        &self,
        name: &str,
        is_ours: bool,
        attempt: impl FnMut() -> io::Result<T>,
    ) -> io::Result<T> {
        let product = if is_ours { Product::Ringbolt } else { Product::Etcd };
        self.stalls.calmest(&format!("{product}, {name}"), attempt, Result::is_err)
    }

    /// Prepares a single server without starting it.
    pub fn server(&self, is_ours: bool) -> io::Result<Server> {
        let layout = self.layout(is_ours);
        let server = Server::new(&layout.binary, &layout.directory, layout.port)?;
        let server = server.with_profile(layout.profile);
        Ok(layout.flags.iter().fold(server, |server, flag| server.with_flag(flag)))
    }

    /// Starts a single server only to ask for its version. If that fails, the measures show why.
    pub fn version(&self, is_ours: bool) -> Option<String> {
        let mut server = self.server(is_ours).ok()?;
        server.start().ok()?;
        server.version()
    }

    /// Starts a cluster, without waiting for an election.
    pub fn spawn_cluster(&self, is_ours: bool) -> io::Result<Cluster> {
        Cluster::spawn(self.layout(is_ours))
    }

    /// Starts the etcd cluster and the Ringbolt cluster, and waits until both have a leader.
    pub fn start_both(&self) -> io::Result<[Cluster; 2]> {
        let mut clusters = [self.spawn_cluster(false)?, self.spawn_cluster(true)?];
        for cluster in &mut clusters {
            cluster.wait_for_leader().map_err(|error| cluster.explain(&error))?;
        }
        Ok(clusters)
    }

    /// Describes the cluster of one server.
    pub fn layout(&self, is_ours: bool) -> Layout {
        let (product, binary, name, port) = if is_ours {
            (Product::Ringbolt, &self.ours, "ours", self.port + PORT_OFFSET)
        } else {
            (Product::Etcd, &self.etcd, "etcd", self.port)
        };
        let has_http_port = !is_ours && self.etcd_separate_http;
        Layout {
            binary: binary.clone(),
            directory: self.directory.join(name),
            disks: self.disks.clone(),
            port,
            members: self.members,
            has_tls: self.tls,
            profile: Profile { product, has_http_port, ..Profile::DEFAULT },
            flags: self.flags[usize::from(is_ours)].clone(),
        }
    }
}
