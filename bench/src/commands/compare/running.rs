//! The servers of `--server`, which are already running and belong to the user.
//!
//! A run on such a server is exactly that of the workload with `--endpoints`.

use std::io;

use ringbolt_connect::text::is_printable;

use super::options::Options;
use crate::client::clusters::{Contact, Relation};
use crate::client::{Identity, Target};
use crate::server::product::Product;

/// The value of one `--server`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Named {
    /// The name in reports.
    pub name: String,
    /// The members of one cluster. There is at least one.
    pub endpoints: Vec<String>,
}

/// A running server that answers.
pub struct Running {
    /// The name in reports.
    pub name: String,
    /// How to connect to it.
    pub target: Target,
}

/// Reads `NAME=ENDPOINT[,ENDPOINT]`.
pub fn parse(text: &str) -> Result<Named, String> {
    let (name, list) = text.split_once('=').unwrap_or_default();
    let endpoints = list.split(',').map(str::trim).filter(|endpoint| !endpoint.is_empty());
    let endpoints: Vec<String> = endpoints.map(str::to_owned).collect();
    if name.trim().is_empty() || endpoints.is_empty() {
        let text = "give a name and the endpoints of a running server, such as \
                    staging=10.0.0.1:2379; --servers chooses the programs to start";
        return Err(text.to_owned());
    }
    // Commas are reserved for the names of the servers that `compare` starts, such as "etcd, 3
    // members, safe".
    if name.contains(|character| character == ',' || !is_printable(character)) {
        return Err("give a name without commas and control characters".to_owned());
    }
    Ok(Named { name: name.to_owned(), endpoints })
}

/// Connects to every running server, so that a mistake shows before the first run. Adds a warning
/// for two names of one cluster.
pub fn connect(options: &Options, warnings: &mut Vec<String>) -> io::Result<Vec<Running>> {
    if options.running.is_empty() {
        return Ok(Vec::new());
    }
    let named: Vec<_> = options.running.iter().map(|it| (&*it.name, &*it.endpoints)).collect();
    let targets = options.target.targets(&named);
    let targets = targets
        .map_err(|it| io::Error::other(it.to_string().replace("--endpoints", "--server")))?;
    let (mut servers, mut contacts) = (Vec::new(), Vec::<(&str, Contact)>::new());
    for (Named { name, .. }, target) in options.running.iter().zip(targets) {
        check_name(name, &target)?;
        if let Some(mut contact) = Contact::open(&target) {
            for (other, earlier) in &mut contacts {
                if earlier.relation(&mut contact, true) == Relation::Same {
                    warnings.push(format!("{other} and {name} are the same cluster"));
                }
            }
            contacts.push((name, contact));
        }
        servers.push(Running { name: name.clone(), target });
    }
    Ok(servers)
}

/// Fails if the name would make a reader take the server for another product. It asks every
/// endpoint, because a cluster has both products during a move.
fn check_name(name: &str, target: &Target) -> io::Result<()> {
    let Some(product) = Product::named_in(name) else { return Ok(()) };
    for endpoint in &target.endpoints {
        if let Some(mismatch) = product.mismatch(&Identity::of(&target.only(endpoint))) {
            return Err(io::Error::other(format!(
                "--server {name}: {endpoint} {mismatch}; correct the endpoint, or give the server \
                 a name without \"{product}\""
            )));
        }
    }
    Ok(())
}
