//! The members of a new cluster in the syntax of `--initial-cluster`, and etcd's checks of them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;

use super::Config;
use super::url::{BindAddress, Url, to_strings};

/// Resolves a host name to its first address.
pub type Resolve<'a> = &'a dyn Fn(&str) -> Option<IpAddr>;

/// The peer URLs of each member, by member name. It is displayed as sorted `name=url` pairs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialCluster(BTreeMap<String, Vec<Url>>);

impl InitialCluster {
    /// Parses comma-separated `name=url` pairs. A name is repeated for each further URL.
    ///
    /// # Errors
    /// etcd's message for the first invalid URL.
    pub fn parse(text: &str) -> Result<InitialCluster, String> {
        let mut members: BTreeMap<String, Vec<Url>> = BTreeMap::new();
        for part in text.split(',').filter(|part| !part.is_empty()) {
            let (name, url) = part.split_once('=').unwrap_or((part, ""));
            let url = Url::parse(url).map_err(|reason| {
                format!(
                    "error setting up initial cluster: {reason}; give --initial-cluster as \
                     NAME=http://HOST:PORT"
                )
            })?;
            members.entry(name.trim().to_owned()).or_default().push(url);
        }
        Ok(InitialCluster(members))
    }

    /// Returns a list of one member.
    #[must_use]
    pub fn of_member(name: &str, urls: &[Url]) -> InitialCluster {
        InitialCluster(BTreeMap::from([(name.to_owned(), urls.to_vec())]))
    }

    /// Checks that this member can start with the list. Only its own host names are resolved,
    /// because the other members may not exist yet.
    ///
    /// # Errors
    /// etcd's message for a list without this member, with a repeated URL, or with other URLs than
    /// this member advertises.
    pub fn check(&self, config: &Config, resolve: Resolve<'_>) -> Result<(), String> {
        let name = &config.name;
        let Some(own) = self.0.get(name) else {
            return Err(format!(
                "couldn't find local name {name:?} in the initial cluster configuration; use the \
                 same name in --name and --initial-cluster"
            ));
        };
        let next = "list the URLs of --initial-advertise-peer-urls once each in --initial-cluster";
        // A joining member skips this check, because it has announced its URLs with `member add`.
        if !config.cluster.is_joining() {
            advertised_peer_urls(config, own, resolve).map_err(|it| format!("{it}; {next}"))?;
        }
        let mut seen = BTreeSet::new();
        if !self.0.values().flatten().all(|url| seen.insert(url)) {
            return Err(format!("initial cluster {self} has duplicate url; {next}"));
        }
        Ok(())
    }

    /// Whether the list has exactly `urls` for the member `name`, after resolving host names.
    #[must_use]
    pub fn lists(&self, name: &str, urls: &[Url], resolve: Resolve<'_>) -> bool {
        let agree =
            |own: &[Url], resolve| resolved_urls(own, resolve) == resolved_urls(urls, resolve);
        self.0.get(name).is_some_and(|own| agree(own, &|_| None) || agree(own, resolve))
    }

    /// Returns the members in the order of their names, each with its sorted peer URLs.
    #[must_use]
    pub fn members(&self) -> Vec<(String, Vec<String>)> {
        let sorted = |urls: &[Url]| {
            let mut urls = to_strings(urls);
            urls.sort();
            urls
        };
        self.0.iter().map(|(name, urls)| (name.clone(), sorted(urls))).collect()
    }
}

impl fmt::Display for InitialCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut pairs = Vec::new();
        for (name, urls) in &self.0 {
            pairs.extend(urls.iter().map(|url| format!("{name}={url}")));
        }
        pairs.sort();
        f.write_str(&pairs.join(","))
    }
}

/// Checks that this member's URLs in `--initial-cluster` match its advertised peer URLs. Host names
/// are resolved only if the lists differ without resolution.
fn advertised_peer_urls(config: &Config, own: &[Url], resolve: Resolve<'_>) -> Result<(), String> {
    let advertised_urls = &config.cluster.initial_advertise_peer_urls;
    if resolved_urls(own, &|_| None) == resolved_urls(advertised_urls, &|_| None) {
        return Ok(());
    }
    let (ours, theirs) = (resolved_urls(advertised_urls, resolve), resolved_urls(own, resolve));
    if ours == theirs {
        return Ok(());
    }
    let missing = own.iter().filter(|url| !advertised_urls.contains(url));
    let listed: Vec<String> = missing.map(|url| format!("{}={url}", config.name)).collect();
    if listed.is_empty() {
        let extra: Vec<Url> =
            advertised_urls.iter().filter(|url| !own.contains(url)).cloned().collect();
        // Like etcd's message, this shows the advertised URLs where it claims to show
        // `--initial-cluster`.
        return Err(format!(
            "--initial-advertise-peer-urls has {} but missing from --initial-cluster={}",
            to_strings(&extra).join(","),
            InitialCluster::of_member(&config.name, advertised_urls),
        ));
    }
    let difference = ours.iter().zip(&theirs).find(|(ours, theirs)| ours != theirs);
    let difference = difference
        .map(|(ours, theirs)| format!(" (resolved urls: {ours:?} != {theirs:?})"))
        .filter(|_| ours.len() == theirs.len())
        .unwrap_or_else(|| format!(" (len({}) != len({}))", go_list(&ours), go_list(&theirs)));
    Err(format!(
        "--initial-cluster has {} but missing from --initial-advertise-peer-urls={}{difference}",
        listed.join(","),
        to_strings(advertised_urls).join(","),
    ))
}

/// Formats a list as Go's `%q` does.
fn go_list(texts: &[String]) -> String {
    let quoted: Vec<String> = texts.iter().map(|text| format!("{text:?}")).collect();
    format!("[{}]", quoted.join(" "))
}

/// Returns the sorted URLs with host names replaced by canonical IP addresses. As in etcd,
/// `localhost` is not resolved.
fn resolved_urls(urls: &[Url], resolve: Resolve<'_>) -> Vec<String> {
    let resolve_url = |url: &Url| {
        let BindAddress::Tcp(host, port) = url.bind_address() else { return url.to_string() };
        let ip: Option<IpAddr> = match host.as_str() {
            "localhost" => None,
            host => host.parse().ok().or_else(|| resolve(host)),
        };
        let host = match ip.map(|ip| ip.to_canonical()) {
            Some(IpAddr::V6(ip)) => format!("[{ip}]:{port}"),
            Some(IpAddr::V4(ip)) => format!("{ip}:{port}"),
            None => url.host.clone(),
        };
        Url { host, ..url.clone() }.to_string()
    };
    let mut resolved: Vec<String> = urls.iter().map(resolve_url).collect();
    resolved.sort();
    resolved
}
