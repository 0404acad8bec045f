//! DNS discovery: the SRV records of `_etcd-server._tcp.<domain>` list the members' peer URLs.
//!
//! The records have no member names. This member finds itself by address, and the others are
//! numbered until they publish their names. Unlike in etcd, a target that does not resolve stays in
//! the list: otherwise members that start at different times would form different clusters.

use ringbolt_connect::dns::Target;

use crate::config::Config;
use crate::config::initial_cluster::{InitialCluster, Resolve};
use crate::config::url::{BindAddress, Scheme, Url, to_strings};
use crate::log;

/// Returns the peer URLs that the domain lists, with and without TLS. `suffix` is
/// `--discovery-srv-name`.
///
/// # Errors
/// Neither lookup has found records.
pub fn targets(
    srv: impl Fn(&str) -> Result<Vec<Target>, String>,
    domain: &str,
    suffix: &str,
) -> Result<Vec<Url>, String> {
    let suffix = if suffix.is_empty() { String::new() } else { format!("-{suffix}") };
    let lookup = |service: &str, scheme: Scheme| {
        let found = srv(&format!("_{service}{suffix}._tcp.{domain}"))?;
        let url =
            |(host, port)| Url { scheme, host: format!("{host}:{port}"), path: String::new() };
        Ok::<Vec<Url>, String>(found.into_iter().map(url).collect())
    };
    let failed = |reason: String| {
        format!(
            "error querying DNS SRV records for _etcd-server{suffix} {reason}; check \
             --discovery-srv, and the records with: dig SRV _etcd-server{suffix}._tcp.{domain}"
        )
    };
    let lookups = [lookup("etcd-server", Scheme::Http), lookup("etcd-server-ssl", Scheme::Https)];
    let urls: Vec<Url> = lookups.iter().flatten().flatten().cloned().collect();
    let failure = lookups.into_iter().find_map(Result::err);
    if urls.is_empty() {
        return Err(failed(failure.unwrap_or_else(|| "(no such records)".to_owned())));
    }
    // Most domains have only one of the services, and a name server may refuse the other.
    if let Some(error) = failure {
        log::warn("ignoring a failed SRV lookup", vec![("error", error.into())]);
    }
    Ok(urls)
}

/// Names the members behind `targets`. `resolve_own` may wait for this member's host names to
/// appear; `resolve_target` must not wait.
///
/// # Errors
/// No target is this member.
pub fn cluster(
    config: &Config,
    targets: &[Url],
    resolve_own: Resolve<'_>,
    resolve_target: Resolve<'_>,
) -> Result<InitialCluster, String> {
    let address = |url: &Url, resolve: Resolve<'_>| {
        let BindAddress::Tcp(host, port) = url.bind_address() else { return None };
        let ip = host.parse().ok().or_else(|| resolve(&host))?;
        Some((url.scheme, ip.to_canonical(), port))
    };
    let advertised = &config.cluster.initial_advertise_peer_urls;
    let unlisted = advertised.iter().filter(|url| !targets.contains(url));
    let own: Vec<_> = unlisted.filter_map(|url| address(url, resolve_own)).collect();
    let is_own = |url: &Url| {
        advertised.contains(url)
            || (!own.is_empty() && address(url, resolve_target).is_some_and(|at| own.contains(&at)))
    };
    let (ours, others): (Vec<&Url>, Vec<&Url>) = targets.iter().partition(|url| is_own(url));
    if ours.is_empty() {
        return Err(format!(
            "cannot find local etcd member {:?} in SRV records; they list {}, and none has the \
             address of --initial-advertise-peer-urls={}",
            config.name,
            to_strings(targets).join(","),
            to_strings(advertised).join(","),
        ));
    }
    let numbers = (0_usize..).map(|number| number.to_string()).filter(|name| *name != config.name);
    let named = ours.into_iter().map(|url| (config.name.clone(), url)).chain(numbers.zip(others));
    let pairs: Vec<String> = named.map(|(name, url)| format!("{name}={url}")).collect();
    for pair in &pairs {
        log::info("got bootstrap from DNS for etcd-server", vec![("node", pair.as_str().into())]);
    }
    InitialCluster::parse(&pairs.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::{expect_run, load_args};

    /// The targets of `name` among `records`.
    fn find(records: &[(&str, &str, u16)], name: &str) -> Vec<Target> {
        records.iter().filter(|it| it.0 == name).map(|it| (it.1.to_owned(), it.2)).collect()
    }

    /// Runs discovery on fixed records. Only the host `b.test` resolves.
    fn discover(name: &str, advertised: &str, suffix: &str) -> Result<String, String> {
        let records = &[
            ("_etcd-server._tcp.test", "a.test", 2380),
            ("_etcd-server._tcp.test", "b.test", 2380),
            ("_etcd-server._tcp.test", "b.test", 2381),
            ("_etcd-server-x._tcp.test", "a.test", 2380),
            ("_etcd-server-ssl-x._tcp.test", "b.test", 2380),
        ];
        let srv = |name: &str| Ok(find(records, name));
        let line = ["etcd", "--name", name, "--initial-advertise-peer-urls", advertised];
        let (config, _) = expect_run(load_args(&line));
        let resolve = |host: &str| (host == "b.test").then(|| [192, 0, 2, 2].into());
        let list = cluster(&config, &targets(srv, "test", suffix)?, &resolve, &resolve)?;
        list.check(&config, &resolve).map(|()| list.to_string())
    }

    /// The member is found by host name or by address and port, and keeps the record's URL.
    #[test]
    fn this_member_gets_its_name_and_the_others_numbers() {
        let list = "0=http://a.test:2380,1=http://b.test:2380,m=http://b.test:2381";
        assert_eq!(discover("m", "http://192.0.2.2:2381", ""), Ok(list.to_owned()));
        let list = "0=http://a.test:2380,1=http://b.test:2380,2=http://b.test:2381";
        assert_eq!(discover("0", "http://a.test:2380", ""), Ok(list.to_owned()));
        let list = "0=https://b.test:2380,m=http://a.test:2380";
        assert_eq!(discover("m", "http://a.test:2380", "x"), Ok(list.to_owned()));
    }

    /// The SRV records of either `_etcd-server` or `_etcd-server-ssl` suffice, even if the lookup
    /// of the other service fails.
    #[test]
    fn one_service_suffices() {
        let records =
            &[("_etcd-server._tcp.plain", "a.test", 1), ("_etcd-server-ssl._tcp.tls", "a.test", 1)];
        let srv = |name: &str| match find(records, name) {
            found if found.is_empty() => Err("server misbehaving (Refused)".to_owned()),
            found => Ok(found),
        };
        let urls = |domain| targets(srv, domain, "").map(|urls| to_strings(&urls));
        assert_eq!(urls("plain").unwrap(), ["http://a.test:1"]);
        assert_eq!(urls("tls").unwrap(), ["https://a.test:1"]);
        assert!(urls("other").unwrap_err().contains("server misbehaving (Refused)"));
    }

    /// A missing member and missing records each have their own message.
    #[test]
    fn unusable_records_are_explained() {
        let rows = [
            ("http://192.0.2.3:2380", "", "cannot find local etcd member \"m\" in SRV records"),
            ("http://a.test:2380", "none", "dig SRV _etcd-server-none._tcp.test"),
        ];
        for (advertised, suffix, text) in rows {
            let error = discover("m", advertised, suffix).unwrap_err();
            assert!(error.contains(text), "{error}");
        }
    }
}
