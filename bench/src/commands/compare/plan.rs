//! Which programs and configurations are compared, and against which baseline.

use std::io;
use std::path::{Path, PathBuf};

use super::options::Options;
use crate::report::jobs::EARLIER;
use crate::report::rounds::distinct;
use crate::report::without_passwords;
use crate::rounds::program;
use crate::server::cluster::Members;
use crate::server::locate;
use crate::server::product::{Fsync, Product, Transport};

/// One server of a comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Configuration {
    /// Whether the server is etcd, kine or Ringbolt.
    pub product: Product,
    /// True for the Ringbolt of `--earlier`.
    pub is_earlier: bool,
    /// The size of the server's cluster.
    pub members: Members,
    /// The server's durability setting.
    pub fsync: Fsync,
    /// How the client reaches the server.
    pub transport: Transport,
    /// True if the comparison has several transports, so that the label needs this one.
    is_transport_named: bool,
}

/// The servers of a comparison.
pub struct Plan {
    /// The absolute path of each product's program.
    programs: Vec<(Product, PathBuf)>,
    /// The program that `--earlier` names.
    earlier: Option<PathBuf>,
    /// True for a gate, which compares only different servers of the same configuration.
    is_gate: bool,
    /// Every combination that exists. There is at least one, unless a server is running.
    pub configurations: Vec<Configuration>,
    /// What was left out, and how the servers differ from their defaults.
    pub warnings: Vec<String>,
}

impl Plan {
    /// Finds the programs, and combines them with the cluster sizes and modes.
    pub fn new(options: &Options) -> io::Result<Plan> {
        let (mut programs, mut warnings) = (Vec::new(), Vec::new());
        let is_open = options.servers.is_empty() && options.running.is_empty();
        // What a gate compares must not depend on the programs that happen to be on PATH.
        let has_peer =
            options.common.etcd.is_some() || options.kine.is_some() || options.is_strict();
        for product in
            distinct(if is_open { Product::ALL.to_vec() } else { options.named_products() })
        {
            let is_optional =
                is_open && product != Product::Ringbolt && options.path_of(product).is_none();
            match program(product, options.path_of(product)) {
                _ if is_optional && has_peer => {}
                Ok(path) => programs.push((product, path)),
                Err(error) if is_optional => {
                    warnings.push(format!("{product} is left out: {error}"))
                }
                Err(error) => return Err(error),
            }
        }
        let earlier = options.earlier.as_deref().map(locate).transpose();
        let earlier = earlier.map_err(|error| io::Error::other(format!("--earlier {error}")))?;
        let is_gate = options.is_strict();
        let mut plan = Plan { programs, earlier, is_gate, configurations: Vec::new(), warnings };
        plan.combine(options);
        if plan.configurations.is_empty() && options.running.is_empty() {
            let reasons = plan.warnings.join("; ");
            return Err(io::Error::other(format!("there is nothing to compare: {reasons}")));
        }
        plan.describe_settings(options);
        Ok(plan)
    }

    fn combine(&mut self, options: &Options) {
        let transports = options.transports();
        let products: Vec<Product> = self.programs.iter().map(|it| it.0).collect();
        for members in distinct(options.members.clone()) {
            for fsync in distinct(options.fsync.clone()) {
                for &transport in &transports {
                    for &product in &products {
                        self.add(Configuration {
                            product,
                            is_earlier: false,
                            members,
                            fsync,
                            transport,
                            is_transport_named: transports.len() > 1,
                        });
                    }
                }
            }
        }
        self.warnings = distinct(std::mem::take(&mut self.warnings));
    }

    fn add(&mut self, configuration: Configuration) {
        if configuration.product == Product::Ringbolt && self.earlier.is_some() {
            self.configurations.push(Configuration { is_earlier: true, ..configuration });
        }
        match configuration.why_impossible() {
            Some(warning) => self.warnings.push(warning),
            None => self.configurations.push(configuration),
        }
    }

    fn describe_settings(&mut self, options: &Options) {
        if let Some(delay) = options.peer_delay {
            self.warnings
                .push(format!("a relay adds {delay:?} to each round trip between members"));
        }
        for &(product, _) in &self.programs {
            let mut flags = without_passwords(options.flags_of(product).iter().cloned());
            if product == Product::Etcd && options.etcd_separate_http {
                flags.push("--listen-client-http-urls".to_owned());
            }
            if !flags.is_empty() {
                self.warnings.push(format!("{product} has extra flags: {}", flags.join(" ")));
            }
        }
        if self
            .configurations
            .iter()
            .any(|it| (it.product, it.fsync) == (Product::Kine, Fsync::Safe))
        {
            let text = "kine's safe mode is SQLite with synchronous=FULL, which syncs every write \
                        as the others do. Its default, NORMAL, does not; --fsync unsafe-no-fsync \
                        measures that. Its compactions keep the last 1000 revisions";
            self.warnings.push(text.to_owned());
        }
    }

    /// Returns the program of a configuration.
    pub fn program(&self, of: Configuration) -> &Path {
        let found = self.programs.iter().find(|(known, _)| *known == of.product).map(|it| &it.1);
        let found = if of.is_earlier { self.earlier.as_ref() } else { found };
        found.expect("configurations are made from the programs")
    }

    /// Returns the products that are compared.
    pub fn products(&self) -> Vec<Product> {
        distinct(self.configurations.iter().map(|it| it.product))
    }

    /// Returns the configuration that another is compared with, or `None` if there is none.
    pub fn baseline(&self, of: Configuration) -> Option<Configuration> {
        let all = &self.configurations;
        if self.is_gate {
            // With --earlier, a gate asks about the change of Ringbolt, whatever else runs.
            let rivals = match all.iter().any(|it| it.is_earlier) {
                true => vec![Configuration { is_earlier: true, ..of }],
                false => [Product::Etcd, Product::Kine]
                    .map(|product| Configuration { product, ..of })
                    .into(),
            };
            return rivals.into_iter().find(|it| all.contains(it)).filter(|it| *it != of);
        }
        let modes: &[Fsync] = match of.fsync {
            Fsync::Memory => &[Fsync::Unsafe, Fsync::Safe],
            _ => &[of.fsync],
        };
        let mut etcd = modes.iter().map(|&fsync| Configuration {
            product: Product::Etcd,
            is_earlier: false,
            fsync,
            ..of
        });
        let first_of_its_kind = || {
            let settings = |it: &Configuration| (it.members, it.fsync, it.transport);
            let mut kind = all.iter().filter(|it| settings(it) == settings(&of));
            kind.next().filter(|_| kind.next().is_some()).copied()
        };
        let baseline = etcd.find(|it| all.contains(it)).or_else(first_of_its_kind);
        // With only one product, its first configuration is the baseline of all the others.
        let has_others = self.products().len() > 1 || all.iter().any(|it| it.is_earlier);
        let baseline = baseline.filter(|_| has_others).unwrap_or(all[0]);
        (baseline != of).then_some(baseline)
    }

    /// Returns a configuration that a gate should judge, but that has no baseline.
    pub fn without_baseline(&self) -> Option<Configuration> {
        let is_alone = self.products().len() == 1;
        let is_on_trial =
            |it: &Configuration| !it.is_earlier && (is_alone || it.product == Product::Ringbolt);
        self.configurations
            .iter()
            .copied()
            .filter(is_on_trial)
            .find(|it| self.baseline(*it).is_none())
    }
}

impl Configuration {
    /// Returns its name in reports, such as "etcd, 3 members, safe".
    pub fn label(self) -> String {
        let age = if self.is_earlier { EARLIER } else { "" };
        let label = format!("{age}{}, {}, {}", self.product, self.members, self.fsync);
        if self.is_transport_named { format!("{label}, {}", self.transport) } else { label }
    }

    fn why_impossible(self) -> Option<String> {
        if self.product == Product::Kine && self.members != Members::One {
            Some("kine is left out with 3 members: SQLite is not replicated".to_owned())
        } else if self.product != Product::Ringbolt && self.fsync == Fsync::Memory {
            Some(format!("{} is left out in memory mode, which it does not have", self.product))
        } else {
            None
        }
    }
}
