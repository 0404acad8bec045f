//! The options of `compare`.

use std::path::PathBuf;

/// The options of `compare`.
#[derive(clap::Args)]
pub struct CompareArguments {
    /// Path of the etcd binary.
    #[arg(long)]
    pub etcd: PathBuf,
    /// Path of the Ringbolt binary.
    #[arg(long, default_value = "target/server/ringbolt")]
    pub ours: PathBuf,
    /// Directory on the disk to measure. The servers' data directories are created in it.
    #[arg(long, default_value = ".")]
    pub directory: PathBuf,
    /// Members per cluster. With 3, the measures are "failover" (leader "killed", stopped by
    /// "SIGTERM" or "frozen"), loads "at the leader", "a member joins" and, if --only selects it,
    /// "Kubernetes".
    #[arg(long, value_enum, default_value = "1")]
    pub members: Members,
    /// Measures only Kubernetes-style updates ("100 × 1", "3 × 100", "10 KB"), with mutual TLS to
    /// clients and between members.
    #[arg(long)]
    pub tls: bool,
    /// Measures only the updates of --tls, each without auth and as a user with a simple token and
    /// a permission for a prefix. The connections are plaintext unless --tls is given too.
    #[arg(long)]
    pub auth: bool,
    /// With --members 3: number of trials of each failover; 0 skips those measures.
    #[arg(long, default_value_t = 10)]
    pub trials: usize,
    /// With --members 3: size of the store that a member joins, in MB; 0 skips that measure.
    #[arg(long, default_value_t = 2000)]
    pub join_megabytes: u32,
    /// Number of rounds. Each round runs every measure once on each server.
    #[arg(long, default_value_t = 3)]
    pub rounds: usize,
    /// Duration of each measure in each round, in seconds.
    #[arg(long, default_value_t = 3)]
    pub seconds: u64,
    /// Number of keys for the large store, restart and slow lists measures; 0 skips them.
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
    #[arg(long, default_value_t = 25)]
    pub kubernetes_seconds: u64,
    /// Size of the values of the "big store", in MB; 0 skips that measure. It has a single round.
    #[arg(long, default_value_t = 6000)]
    pub store_megabytes: u32,
    /// Duration of the updates of the "big store", in seconds. Ringbolt's go on until it has
    /// completed a checkpoint.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(4..))]
    pub store_seconds: u64,
    /// Runs only the measures whose name contains this text; can be repeated. Examples: "put, 1
    /// client", "event", "large store", "idle", "connections", "leases", "compaction". These run
    /// only when selected here: "Kubernetes", "big store", "device bytes", "stalled watchers",
    /// "connection storm", "home shard" and "slow lists" (15 minutes).
    #[arg(long)]
    pub only: Vec<String>,
    /// Exits with an error if a target is missed or could not be measured.
    #[arg(long)]
    pub strict: bool,
    /// Client port of etcd. Ringbolt uses this port + 100. Each also uses the next port for peers.
    /// With --members 3, each uses eight consecutive ports.
    #[arg(long, default_value_t = 26790, value_parser = clap::value_parser!(u16).range(1..65_000))]
    pub port: u16,
    /// Writes an SVG bar chart of the ratios to etcd to this file.
    #[arg(long)]
    pub plot: Option<PathBuf>,
}

/// The cluster sizes that `compare` has measures for.
#[derive(Clone, Copy, clap::ValueEnum)]
pub enum Members {
    #[value(name = "1")]
    One,
    #[value(name = "3")]
    Three,
}

impl Members {
    /// Returns the number of members.
    pub fn count(self) -> u16 {
        match self {
            Members::One => 1,
            Members::Three => 3,
        }
    }
}

impl CompareArguments {
    /// Returns true if `--only` is absent or matches the measure's name.
    pub fn is_selected(&self, name: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|part| name.contains(part.as_str()))
    }

    /// Returns true only if `--only` names the measure.
    pub fn is_selected_explicitly(&self, name: &str) -> bool {
        !self.only.is_empty() && self.is_selected(name)
    }
}
