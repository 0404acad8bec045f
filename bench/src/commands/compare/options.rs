//! The command line of `compare`: which kind of comparison it asks for, and what it cannot use.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Command, FromArgMatches};

use super::running::{self, Named};
use crate::client::TargetOptions;
use crate::flags;
use crate::measures::setup;
use crate::report;
use crate::server::cluster::Members;
use crate::server::product::{Fsync, Product};
use crate::stalls::Stalls;
use crate::workloads::Workload;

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

/// The flags of the fixed measures of one member.
const ONE_MEMBER_FLAGS: [&str; 5] = ["keys", "leases", "revisions", "connections", "store-seconds"];
/// The flags of the fixed measures of three members.
const THREE_MEMBER_FLAGS: [&str; 3] = ["trials", "join-megabytes", "member-directory"];
/// The flags that the fixed measures ignore.
const WORKLOAD_FLAGS: [&str; 3] = ["earlier", "unix", "timeout"];
/// The flags that set up the servers which `compare` starts.
const START_FLAGS: [&str; 7] =
    ["members", "peer-delay", "fsync", "member-directory", "port", "tls", "unix"];
/// The connection flags that `--server` replaces.
const ADDRESS_FLAGS: [&str; 3] = ["endpoints", "discovery-srv", "discovery-srv-name"];

/// The command line of `compare`.
pub struct Arguments {
    /// The values, defaults included.
    pub options: Box<Options>,
    /// The names of the flags that were typed.
    given: Vec<String>,
}

/// The flags of `compare`, and its workload.
#[derive(Args)]
#[group(skip)]
#[command(about = None, long_about = None)]
#[command(subcommand_value_name = "WORKLOAD", subcommand_help_heading = "Workloads")]
pub struct Options {
    /// A server that is already running, such as old=10.0.0.1:2379,10.0.0.2:2379; can be repeated.
    /// The first is the baseline. Only the programs that other flags name are then started. The
    /// default workload is then 5 seconds of 500 puts per second.
    #[arg(long = "server", value_name = "NAME=ENDPOINTS", value_parser = running::parse)]
    pub running: Vec<Named>,
    /// The Ringbolt program. Default: target/server/ringbolt, the one beside this program, or the
    /// one on PATH. --ours is another name for this flag.
    #[arg(long, alias = "ours", value_name = "PATH")]
    pub ringbolt: Option<PathBuf>,
    /// An earlier Ringbolt program, which gets the workload too, with the same flags.
    #[arg(long, value_name = "PATH")]
    pub earlier: Option<PathBuf>,
    /// The etcd program. A bare name is looked up on PATH.
    #[arg(long, value_name = "PATH")]
    pub etcd: Option<PathBuf>,
    /// The kine program, which runs on SQLite. A bare name is looked up on PATH.
    #[arg(long, value_name = "PATH")]
    pub kine: Option<PathBuf>,
    /// The servers to compare, separated by commas. Default: Ringbolt and those that --etcd and
    /// --kine name; without both flags, those on PATH.
    #[arg(long, value_enum, value_delimiter = ',', value_name = "LIST")]
    pub servers: Vec<Product>,
    /// Members per cluster, separated by commas. kine has only one.
    #[arg(long, value_enum, value_delimiter = ',', value_name = "LIST", default_value = "1")]
    pub members: Vec<Members>,
    /// Adds this time to each round trip between members, but not to those of clients. It needs
    /// --members 3, and also uses each peer port + 8. The fixed measures do not run with it.
    #[arg(long, value_name = "DURATION", value_parser = flags::positive_duration)]
    pub peer_delay: Option<Duration>,
    /// Durability modes, separated by commas. Only Ringbolt has memory.
    #[arg(long, value_enum, value_delimiter = ',', value_name = "LIST", default_value = "safe")]
    pub fsync: Vec<Fsync>,
    /// Number of rounds. Each round measures every server once, in another order.
    #[arg(long, default_value_t = 3)]
    pub rounds: usize,
    /// Repeats a server's run, at most twice, if a raw probe shows that the machine or its disk
    /// stalled for over 0.5 % of a measured window. A delay of this length or more is a stall, such
    /// as 20ms. The calmest attempt counts, and the report has the number of repeats. It applies to
    /// workloads, "failover" and "four shards". Without root, a wait for a core is a stall too.
    #[arg(long, value_name = "DURATION", value_parser = flags::positive_duration)]
    pub repeat_stalled: Option<Duration>,
    /// Directory on the disk to measure. The servers' data is in a new directory inside it, which
    /// is removed at the end.
    #[arg(long, default_value = ".")]
    pub directory: PathBuf,
    /// A directory on the first member's own disk, for its data; repeat it for the others. The
    /// fixed measures of one member ignore it. The probe of --repeat-stalled then reads no disk.
    #[arg(long, value_name = "DIRECTORY")]
    member_directory: Vec<PathBuf>,
    /// First port on 127.0.0.1. Each member uses two consecutive ports. The fixed measures use up
    /// to eight for etcd, and as many from this port + 100 for Ringbolt.
    #[arg(long, default_value_t = 26790, value_parser = clap::value_parser!(u16).range(1..65_000))]
    pub port: u16,
    /// Uses mutual TLS to clients and between members, with throwaway certificates. The fixed
    /// measures are then only Kubernetes-style updates.
    #[arg(long)]
    pub tls: bool,
    /// Runs etcd with --listen-client-http-urls, at each client port + 8. It then serves gRPC over
    /// TLS with less CPU time than as kubeadm runs it.
    #[arg(long)]
    pub etcd_separate_http: bool,
    /// Connects through Unix sockets instead of TCP.
    #[arg(long, conflicts_with = "tls")]
    pub unix: bool,
    /// An extra flag for Ringbolt, as in --ringbolt-flag=--shards=2; can be repeated.
    #[arg(long, value_name = "FLAG", allow_hyphen_values = true)]
    ringbolt_flag: Vec<String>,
    /// An extra flag for etcd; can be repeated.
    #[arg(long, value_name = "FLAG", allow_hyphen_values = true)]
    etcd_flag: Vec<String>,
    /// An extra flag for kine; can be repeated.
    #[arg(long, value_name = "FLAG", allow_hyphen_values = true)]
    kine_flag: Vec<String>,
    /// The files to write.
    #[command(flatten)]
    pub report: report::Options,
    /// The flags of the fixed measures.
    #[command(flatten)]
    pub fixed: setup::Options,
    /// How to connect to the running servers.
    #[command(flatten)]
    pub target: TargetOptions,
    /// What every server is sent.
    #[command(subcommand)]
    pub workload: Option<Workload>,
}

impl Arguments {
    /// Returns true if the line asks for the fixed measures of etcd and Ringbolt.
    pub fn is_fixed(&self) -> bool {
        let options = &self.options;
        options.etcd.is_some()
            && options.running.is_empty()
            && options.workload.is_none()
            && options.members.len() == 1
            && !["kine", "fsync", "servers", "peer-delay"].iter().any(|flag| self.has(flag))
    }

    /// Returns the directory on each member's own disk, or none.
    pub fn disks(&self) -> &[PathBuf] {
        let is_ignored = self.is_fixed() && self.options.members == [Members::One];
        if is_ignored { &[] } else { &self.options.member_directory }
    }

    /// Starts the probe for stalls, if it is asked for. It reads in `scratch` if the data is there.
    pub fn watch_stalls(&self, scratch: Option<&Path>) -> io::Result<Stalls> {
        let disk = scratch.filter(|_| self.disks().is_empty());
        self.options.repeat_stalled.map_or(Ok(Stalls::default()), |it| Stalls::watch(disk, it))
    }

    /// Returns one warning for each typed flag that has no effect when `products` are compared.
    pub fn without_effect(&self, products: &[Product]) -> Vec<String> {
        let warning = |flag: &String| {
            Some(format!("--{flag} has no effect: {}", self.why_unused(flag, products)?))
        };
        self.given.iter().filter_map(warning).collect()
    }

    fn why_unused(&self, flag: &str, products: &[Product]) -> Option<&'static str> {
        let options = &self.options;
        let subject = match flag {
            "earlier" => "ringbolt",
            "etcd-separate-http" => "etcd",
            _ => flag.trim_end_matches("-flag"),
        };
        if clap::ValueEnum::from_str(subject, false).is_ok_and(|it| !products.contains(&it)) {
            return Some("that server is not compared");
        }
        if options.running.is_empty() && flag != "timeout" && has_flag::<TargetOptions>(flag) {
            return Some("it applies to the running servers of --server");
        }
        if products.is_empty() && flag == "directory" {
            return Some("no server is started");
        }
        if !self.is_fixed() {
            return has_flag::<setup::Options>(flag)
                .then_some("it belongs to the fixed measures, which do not run");
        }
        let (for_one, for_three) =
            (ONE_MEMBER_FLAGS.contains(&flag), THREE_MEMBER_FLAGS.contains(&flag));
        if flag == "member-directory" && !self.disks().is_empty() {
            None
        } else if WORKLOAD_FLAGS.contains(&flag) {
            Some("the fixed measures run; name a workload, such as kube")
        } else if options.tls || options.fixed.auth {
            (for_one || for_three || ["kubernetes-seconds", "store-megabytes"].contains(&flag))
                .then_some("--tls and --auth measure only updates")
        } else if options.members == [Members::One] {
            for_three.then_some("it needs --members 3")
        } else {
            for_one.then_some("it needs --members 1")
        }
    }

    /// Refuses invalid combinations of flags. A message never repeats the value of a server's flag,
    /// which may hold a password.
    fn validate(&self) -> Result<(), String> {
        if self.options.rounds == 0 && !self.is_fixed() {
            return Err("--rounds must be at least 1".to_owned());
        }
        if self.options.peer_delay.is_some() && self.options.members.contains(&Members::One) {
            return Err("--peer-delay needs --members 3: a single member has no peers".to_owned());
        }
        self.validate_running()?;
        self.validate_disks()?;
        for product in Product::ALL {
            let option = format!("--{}-flag", product.program());
            for flag in self.options.flags_of(product) {
                let name = flag.trim_start_matches('-').split('=').next().unwrap_or_default();
                if !flag.starts_with('-') || name.is_empty() {
                    return Err(format!("{option} takes one word: --NAME or --NAME=VALUE"));
                }
                if (product, name) == (Product::Etcd, "listen-client-http-urls") {
                    return Err(format!("{option} cannot set --{name}: use --etcd-separate-http"));
                }
                if RESERVED_FLAGS.contains(&name) {
                    return Err(format!(
                        "{option} cannot set --{name}: compare sets the data directory, addresses \
                         and durability from its --directory, --port, --members and --fsync"
                    ));
                }
            }
        }
        Ok(())
    }

    fn validate_running(&self) -> Result<(), String> {
        let Options { running, .. } = &*self.options;
        if let Some(flag) = ADDRESS_FLAGS.iter().find(|flag| self.has(flag)) {
            return Err(format!(
                "compare does not take --{flag}; give each running server as \
                 --server NAME=ENDPOINTS"
            ));
        }
        for (index, Named { name, .. }) in running.iter().enumerate() {
            if running[..index].iter().any(|earlier| earlier.name == *name) {
                return Err(format!("two servers are called {name}; give each its own name"));
            }
        }
        let starts_none = !running.is_empty() && self.options.named_products().is_empty();
        match START_FLAGS.iter().find(|flag| starts_none && self.has(flag)) {
            Some(flag) => Err(format!(
                "--{flag} sets up the servers that compare starts, and cannot change a running \
                 one; to connect to it, use a URL in --server and flags such as --cacert"
            )),
            None => Ok(()),
        }
    }

    /// Checks that `--member-directory` names an existing directory for each member. A missing
    /// mount or a forgotten member would silently measure another disk.
    fn validate_disks(&self) -> Result<(), String> {
        let members = self.options.members.iter().map(|it| it.count()).max().unwrap_or(1);
        let given = self.disks().len();
        if let Some(disk) = self.disks().iter().find(|disk| !disk.is_dir()) {
            Err(format!(
                "--member-directory: {disk:?} is not a directory; mount or create it first"
            ))
        } else if given != 0 && given != usize::from(members) {
            Err(format!("give --member-directory once per member: {members} needed, {given} given"))
        } else {
            Ok(())
        }
    }

    fn has(&self, flag: &str) -> bool {
        self.given.iter().any(|given| given == flag)
    }
}

impl Options {
    /// Returns the products that `--servers` lists, or else those whose program is given.
    pub fn named_products(&self) -> Vec<Product> {
        let has_path = |product: &Product| {
            self.path_of(*product).is_some()
                || *product == Product::Ringbolt && self.earlier.is_some()
        };
        match &self.servers[..] {
            [] => Product::ALL.into_iter().filter(has_path).collect(),
            listed => listed.to_vec(),
        }
    }

    /// Returns the path that was given for a product.
    pub fn path_of(&self, product: Product) -> Option<&PathBuf> {
        match product {
            Product::Etcd => self.etcd.as_ref(),
            Product::Kine => self.kine.as_ref(),
            Product::Ringbolt => self.ringbolt.as_ref(),
        }
    }

    /// Returns the extra flags of a product.
    pub fn flags_of(&self, product: Product) -> &[String] {
        match product {
            Product::Etcd => &self.etcd_flag,
            Product::Kine => &self.kine_flag,
            Product::Ringbolt => &self.ringbolt_flag,
        }
    }
}

// The derived parser does not tell a typed value from a default.
impl FromArgMatches for Arguments {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Arguments, clap::Error> {
        let is_typed = |id: &str| matches.value_source(id) == Some(ValueSource::CommandLine);
        let names = long_names::<Options>().into_iter();
        let given = names.filter(|(id, _)| is_typed(id)).map(|(_, long)| long).collect();
        let arguments = Arguments { options: Box::new(Options::from_arg_matches(matches)?), given };
        let kind = clap::error::ErrorKind::ValueValidation;
        arguments.validate().map_err(|text| clap::Error::raw(kind, text + "\n"))?;
        Ok(arguments)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Arguments::from_arg_matches(matches).map(|parsed| *self = parsed)
    }
}

impl Args for Arguments {
    fn augment_args(command: Command) -> Command {
        // As in a workload's own command, the connection flags may follow the workload.
        let connection = long_names::<TargetOptions>();
        Options::augment_args(command).mut_args(|flag| {
            let Some((_, long)) = connection.iter().find(|(id, _)| flag.get_id() == id) else {
                return flag;
            };
            flag.global(true).hide(ADDRESS_FLAGS.contains(&long.as_str()))
        })
    }

    fn augment_args_for_update(command: Command) -> Command {
        Options::augment_args_for_update(command)
    }
}

fn has_flag<T: Args>(long: &str) -> bool {
    long_names::<T>().iter().any(|(_, name)| name == long)
}

/// Returns the id and the long name of each flag.
fn long_names<T: Args>() -> Vec<(String, String)> {
    let command = T::augment_args(Command::new("compare"));
    let names = |flag: &clap::Arg| Some((flag.get_id().to_string(), flag.get_long()?.to_owned()));
    command.get_arguments().filter_map(names).collect()
}
