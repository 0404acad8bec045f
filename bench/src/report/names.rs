//! Short names for the servers of a report, which fit into a table and a sentence.

use super::document::Run;
use super::rounds::distinct;

/// Separates the product from its settings in a name such as "etcd, 3 members, safe".
const SEPARATOR: &str = ", ";
/// A longer name, such as a list of endpoints, is replaced by a number.
const CHARACTERS_MAX: usize = 40;

/// The names of all servers of a report.
pub struct Names {
    /// The full and the short name of each server.
    all: Vec<(String, String)>,
    shared: String,
    legend: Vec<String>,
}

/// Returns the name of a server without its settings, such as "earlier Ringbolt".
pub fn build(server: &str) -> &str {
    server.split(SEPARATOR).next().unwrap_or(server)
}

impl Names {
    /// Leaves out the settings that all servers share.
    pub fn new(runs: &[Run]) -> Names {
        let servers = distinct(runs.iter().map(|run| run.server.as_str()));
        let settings = |server| str::split(server, SEPARATOR).skip(1);
        let is_shared = |setting: &&str| {
            servers.iter().all(|server| settings(server).any(|other| other == *setting))
        };
        let shared: Vec<&str> =
            settings(servers.first().unwrap_or(&"")).filter(is_shared).collect();
        let mut names =
            Names { all: Vec::new(), shared: shared.join(SEPARATOR), legend: Vec::new() };
        for (index, server) in servers.iter().enumerate() {
            let mut short = build(server).to_owned();
            let own: Vec<&str> = settings(server).filter(|it| !shared.contains(it)).collect();
            if !own.is_empty() {
                short += &format!(" ({})", own.join(SEPARATOR));
            }
            if servers.len() > 1 && short.chars().count() > CHARACTERS_MAX {
                short = format!("server {}", index + 1);
                names.legend.push(format!("{short} is {server}"));
            }
            names.all.push(((*server).to_owned(), short));
        }
        names
    }

    /// Returns the short name of a server, such as "etcd" or "etcd (3 members)".
    pub fn of(&self, server: &str) -> String {
        let known = self.all.iter().find(|(full, _)| full == server);
        known.map_or(server, |(_, short)| short).to_owned()
    }

    /// Returns the short name of a server without any settings, such as "etcd".
    pub fn product(&self, server: &str) -> String {
        let (product, short) = (build(server), self.of(server));
        if short.starts_with(product) { product.to_owned() } else { short }
    }

    /// Returns the short names, in the order in which the servers first ran.
    pub fn all(&self) -> Vec<String> {
        self.all.iter().map(|(_, short)| short.clone()).collect()
    }

    /// Returns the settings that the short names leave out, such as "1 member, safe".
    pub fn shared(&self) -> &str {
        &self.shared
    }

    /// Returns a line for each server whose name was replaced by a number.
    pub fn legend(&self) -> &[String] {
        &self.legend
    }
}
