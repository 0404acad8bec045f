//! The flags of every comparison: which programs are started, where, and how often.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::flags;
use crate::server::cluster::{Layout, Members};
use crate::server::product::Product;
use crate::server::{LARGE_QUOTA, Profile, locate, on_path};

/// Where `./x` puts the server.
const BUILT_RINGBOLT: &str = "target/server/ringbolt";

/// Flags of a server that would change where its data is, its addresses or its durability.
const RESERVED_FLAGS: [&str; 18] = [
    "advertise-client-urls",
    "config-file",
    "data-dir",
    "discovery-endpoints",
    "discovery-srv",
    "endpoint",
    "fsync",
    "initial-advertise-peer-urls",
    "initial-cluster",
    "initial-cluster-state",
    "keyspace",
    "listen-address",
    "listen-client-http-urls",
    "listen-client-urls",
    "listen-peer-urls",
    "name",
    "unsafe-no-fsync",
    "wal-dir",
];

/// The flags of every comparison.
#[derive(clap::Args)]
#[group(skip)]
#[command(about = None, long_about = None)]
pub struct Options {
    /// The etcd program. A bare name is looked up on PATH.
    #[arg(long, value_name = "PATH")]
    pub etcd: Option<PathBuf>,
    /// The Ringbolt program. Default: target/server/ringbolt, the one beside this program, or the
    /// one on PATH.
    #[arg(long, value_name = "PATH")]
    pub ringbolt: Option<PathBuf>,
    /// Number of rounds. Each round measures every server once, in another order.
    #[arg(long, default_value_t = 3)]
    pub rounds: usize,
    /// Directory on the disk to measure. The servers' data is in a new directory inside it, which
    /// is removed at the end.
    #[arg(long, default_value = ".")]
    pub directory: PathBuf,
    /// Repeats a run, at most twice, if the machine or its disk stalled during it. A delay of this
    /// length or more is a stall, such as 20ms.
    #[arg(long, value_name = "DURATION", value_parser = flags::positive_duration)]
    pub repeat_stalled: Option<Duration>,
    /// A directory on the first member's own disk, for its data; repeat it for the other members.
    #[arg(long, value_name = "DIRECTORY", help_heading = STARTED)]
    pub member_directory: Vec<PathBuf>,
    /// First port on 127.0.0.1. Each member uses two consecutive ports.
    #[arg(long, default_value_t = 26790, value_parser = clap::value_parser!(u16).range(1..65_000))]
    #[arg(help_heading = STARTED)]
    pub port: u16,
    /// An extra flag for Ringbolt, as in --ringbolt-flag=--shards=2; can be repeated.
    #[arg(long, value_name = "FLAG", allow_hyphen_values = true, help_heading = STARTED)]
    pub ringbolt_flag: Vec<String>,
    /// An extra flag for etcd; can be repeated.
    #[arg(long, value_name = "FLAG", allow_hyphen_values = true, help_heading = STARTED)]
    pub etcd_flag: Vec<String>,
}

/// The heading of the flags that set up the servers.
pub const STARTED: &str = "Servers that are started";

impl Options {
    /// Refuses what would make the runs fail or mislead. The largest cluster has `members`.
    pub fn validate(&self, members: u16) -> Result<(), String> {
        check_server_flags(Product::Etcd, &self.etcd_flag)?;
        check_server_flags(Product::Ringbolt, &self.ringbolt_flag)?;
        // A missing mount or a forgotten member would silently measure another disk.
        let given = self.member_directory.len();
        if let Some(disk) = self.member_directory.iter().find(|disk| !disk.is_dir()) {
            Err(format!(
                "--member-directory: {disk:?} is not a directory; mount or create it first"
            ))
        } else if given != 0 && given != usize::from(members) {
            Err(format!("give --member-directory once per member: {members} needed, {given} given"))
        } else if self.rounds == 0 {
            Err("--rounds must be at least 1".to_owned())
        } else {
            Ok(())
        }
    }

    /// Returns the path that was given for a product.
    pub fn path_of(&self, product: Product) -> Option<&Path> {
        match product {
            Product::Etcd => self.etcd.as_deref(),
            Product::Ringbolt => self.ringbolt.as_deref(),
            Product::Kine => None,
        }
    }

    /// Returns the absolute path of the program of etcd or of Ringbolt.
    pub fn program(&self, product: Product) -> io::Result<PathBuf> {
        program(product, self.path_of(product))
    }

    /// Describes a cluster in `directory`, without TLS and without the user's extra flags.
    pub fn layout(
        &self,
        binary: &Path,
        directory: &Path,
        members: Members,
        profile: Profile,
    ) -> Layout {
        Layout {
            binary: binary.to_owned(),
            // Only one cluster exists at a time, and it deletes its directories, so all can use the
            // same name.
            directory: directory.join("m"),
            disks: self.member_directory.clone(),
            port: self.port,
            members: members.count(),
            has_tls: false,
            profile,
            // kine has no quota.
            flags: Vec::from_iter((profile.product != Product::Kine).then(|| LARGE_QUOTA.into())),
        }
    }
}

/// Refuses the extra flags that a server may not get. A message never repeats the value of a flag,
/// which may hold a password.
pub fn check_server_flags(product: Product, flags: &[String]) -> Result<(), String> {
    let option = format!("--{}-flag", product.program());
    for flag in flags {
        let name = flag.trim_start_matches('-').split('=').next().unwrap_or_default();
        if !flag.starts_with('-') || name.is_empty() {
            return Err(format!("{option} takes one word: --NAME or --NAME=VALUE"));
        }
        if (product, name) == (Product::Etcd, "listen-client-http-urls") {
            return Err(format!("{option} cannot set --{name}: use --etcd-separate-http"));
        }
        if RESERVED_FLAGS.contains(&name) {
            return Err(format!(
                "{option} cannot set --{name}: compare sets the data directory, addresses and \
                 durability from its --directory, --port, --members and --fsync"
            ));
        }
    }
    Ok(())
}

/// Returns the absolute path of a product's program, which is the `given` one if there is one.
pub fn program(product: Product, given: Option<&Path>) -> io::Result<PathBuf> {
    let name = product.program();
    if let Some(path) = given {
        return locate(path).map_err(|error| io::Error::other(format!("--{name} {error}")));
    }
    let mut places = Vec::new();
    if product == Product::Ringbolt {
        places.push(PathBuf::from(BUILT_RINGBOLT));
        places.extend(std::env::current_exe().map(|bench| bench.with_file_name(name)));
    }
    let found = places.iter().find_map(|place| locate(place).ok());
    found.or_else(|| on_path(Path::new(name))).ok_or_else(|| {
        io::Error::other(format!("{name} is not on PATH; give its path with --{name}"))
    })
}
