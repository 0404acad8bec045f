//! The command line of `compare`, and the combinations of flags that it refuses.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Command, FromArgMatches};

use super::running::{self, Named};
use super::strict;
use crate::client::TargetOptions;
use crate::flags;
use crate::limits::GATE_ROUNDS_DEFAULT;
use crate::report;
use crate::rounds::{self, STARTED, check_server_flags};
use crate::server::cluster::Members;
use crate::server::product::{Fsync, Product, Transport};
use crate::workloads::Workload;

/// The flags that set up the servers which `compare` starts.
const START_FLAGS: [&str; 8] =
    ["members", "peer-delay", "fsync", "member-directory", "port", "transport", "tls", "unix"];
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
    /// The programs, the directory and the rounds.
    #[command(flatten)]
    pub common: rounds::Options,
    /// The kine program, which runs on SQLite. A bare name is looked up on PATH.
    #[arg(long, value_name = "PATH")]
    pub kine: Option<PathBuf>,
    /// An earlier Ringbolt program, which gets the workload too, with the same flags.
    #[arg(long, value_name = "PATH")]
    pub earlier: Option<PathBuf>,
    /// The servers to compare, separated by commas. Default: Ringbolt and those that --etcd and
    /// --kine name; without both flags, those on PATH.
    #[arg(long, value_enum, value_delimiter = ',', value_name = "LIST")]
    pub servers: Vec<Product>,
    /// A server that is already running, such as old=10.0.0.1:2379,10.0.0.2:2379; can be repeated.
    /// The first is the baseline. Only the programs that other flags name are then started. The
    /// default workload is then 5 seconds of 500 puts per second.
    #[arg(long = "server", value_name = "NAME=ENDPOINTS", value_parser = running::parse)]
    pub running: Vec<Named>,
    /// An extra flag for kine; can be repeated.
    #[arg(long, value_name = "FLAG", allow_hyphen_values = true, help_heading = STARTED)]
    kine_flag: Vec<String>,
    /// Members per cluster, separated by commas. kine has only one.
    #[arg(long, value_enum, value_delimiter = ',', value_name = "LIST", default_value = "1")]
    #[arg(help_heading = STARTED)]
    pub members: Vec<Members>,
    /// Durability modes, separated by commas. Only Ringbolt has memory.
    #[arg(long, value_enum, value_delimiter = ',', value_name = "LIST", default_value = "safe")]
    #[arg(help_heading = STARTED)]
    pub fsync: Vec<Fsync>,
    /// Adds this time to each round trip between members, but not to those of clients. It needs
    /// --members 3, and also uses each peer port + 8.
    #[arg(long, value_name = "DURATION", value_parser = flags::positive_duration)]
    #[arg(help_heading = STARTED)]
    pub peer_delay: Option<Duration>,
    /// How the client connects, separated by commas. tls is mutual TLS, also between members, with
    /// throwaway certificates.
    #[arg(long, value_enum, value_delimiter = ',', value_name = "LIST", default_value = "tcp")]
    #[arg(conflicts_with_all = ["tls", "unix"], help_heading = STARTED)]
    transport: Vec<Transport>,
    /// Short for --transport tls.
    #[arg(long, help_heading = STARTED)]
    tls: bool,
    /// Short for --transport unix.
    #[arg(long, conflicts_with = "tls", help_heading = STARTED)]
    unix: bool,
    /// Runs etcd with --listen-client-http-urls, at each client port + 8. It then serves gRPC over
    /// TLS with less CPU time than as kubeadm runs it.
    #[arg(long, help_heading = STARTED)]
    pub etcd_separate_http: bool,
    /// What the servers must achieve.
    #[command(flatten)]
    pub strict: strict::Options,
    /// The files to write.
    #[command(flatten)]
    pub report: report::Options,
    /// How to connect to the running servers.
    #[command(flatten)]
    pub target: TargetOptions,
    /// What every server is sent.
    #[command(subcommand)]
    pub workload: Option<Workload>,
}

impl Arguments {
    /// Returns true if the line leaves the workload and the number of rounds to the defaults.
    pub fn is_default(&self) -> bool {
        self.options.workload.is_none() && !self.has("rounds") && !self.options.is_strict()
    }

    /// Returns the number of rounds. A gate may end before the last.
    pub fn rounds(&self) -> usize {
        let is_gate_default = self.options.is_strict() && !self.has("rounds");
        if is_gate_default { GATE_ROUNDS_DEFAULT } else { self.options.common.rounds }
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
        (products.is_empty() && flag == "directory").then_some("no server is started")
    }

    /// Refuses invalid combinations of flags.
    fn validate(&self) -> Result<(), String> {
        let Options { common, members, peer_delay, kine_flag, .. } = &*self.options;
        if peer_delay.is_some() && members.contains(&Members::One) {
            return Err("--peer-delay needs --members 3: a single member has no peers".to_owned());
        }
        self.validate_running()?;
        self.options.strict.validate(self.options.workload.as_ref())?;
        common.validate(members.iter().map(|it| it.count()).max().unwrap_or(1))?;
        check_server_flags(Product::Kine, kine_flag)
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

    fn has(&self, flag: &str) -> bool {
        self.given.iter().any(|given| given == flag)
    }
}

impl Options {
    /// Returns true if the comparison is a gate.
    pub fn is_strict(&self) -> bool {
        self.strict.rule().is_some()
    }

    /// Returns the transports to the servers that are started.
    pub fn transports(&self) -> Vec<Transport> {
        match self {
            Options { tls: true, .. } => vec![Transport::Tls],
            Options { unix: true, .. } => vec![Transport::Unix],
            _ => report::rounds::distinct(self.transport.clone()),
        }
    }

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
    pub fn path_of(&self, product: Product) -> Option<&Path> {
        if product == Product::Kine { self.kine.as_deref() } else { self.common.path_of(product) }
    }

    /// Returns the extra flags of a product.
    pub fn flags_of(&self, product: Product) -> &[String] {
        match product {
            Product::Etcd => &self.common.etcd_flag,
            Product::Kine => &self.kine_flag,
            Product::Ringbolt => &self.common.ringbolt_flag,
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
        // The last of a repeated flag counts, so that advice such as --rounds 7 can be appended.
        Options::augment_args(command).args_override_self(true).mut_args(|flag| {
            let Some((_, long)) = connection.iter().find(|(id, _)| flag.get_id() == id) else {
                return flag;
            };
            let flag = flag.global(true).help_heading("Connecting to running servers");
            flag.hide(ADDRESS_FLAGS.contains(&long.as_str())).hide_short_help(true)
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
