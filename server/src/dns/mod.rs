//! A stub resolver for what the C library cannot look up: SRV records, and all names of an address.
//! Source: RFC 1035, RFC 2782, RFC 3596, resolv.conf(5), hosts(5).

mod limits;
#[cfg(test)]
pub mod mock;

use std::io::{self, ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, UdpSocket};
use std::path::Path;
use std::time::{Duration, Instant};

use ringbolt_io::{error_text, process};
use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE};

use self::limits::{
    DNS_ATTEMPTS_MAX, DNS_MESSAGE_BYTES_MAX, DNS_TIMEOUT_S_MAX, HOSTS_BYTES_MAX,
    RESOLV_CONF_BYTES_MAX,
};

const PORT: u16 = 53;
/// The truncation flag in the third byte of a message. The rest may not be well-formed.
const TRUNCATED: u8 = 0x02;

/// The host, without a final dot, and the port of an SRV record. For a PTR record the port is 0.
pub type Target = (String, u16);

/// Returns the names of `address`, without a final dot: those in `/etc/hosts`, or else those of its
/// PTR records. Blocks.
///
/// # Errors
/// No name server answered.
pub fn names_of(address: IpAddr) -> Result<Vec<String>, String> {
    let hosts = process::read_text(Path::new("/etc/hosts"), HOSTS_BYTES_MAX).unwrap_or_default();
    match listed_names(&hosts, address) {
        names if names.is_empty() => Resolver::of_system().ptr(address),
        names => Ok(names),
    }
}

fn listed_names(hosts: &str, address: IpAddr) -> Vec<String> {
    let mut names = Vec::new();
    for line in hosts.lines() {
        let mut words = line.split('#').next().unwrap_or_default().split_whitespace();
        if words.next().and_then(|word| word.parse().ok()) == Some(address) {
            names.extend(words.map(|name| name.trim_end_matches('.').to_owned()));
        }
    }
    names
}

/// The settings of `resolv.conf`.
#[derive(Debug, PartialEq, Eq)]
pub struct Resolver {
    servers: Vec<SocketAddr>,
    search: Vec<String>,
    ndots: usize,
    timeout: Duration,
    attempts: u32,
    is_tcp_only: bool,
}

impl Resolver {
    /// Reads `/etc/resolv.conf`. As in the C library, a missing file selects the defaults.
    pub fn of_system() -> Resolver {
        let text = process::read_text(Path::new("/etc/resolv.conf"), RESOLV_CONF_BYTES_MAX);
        Resolver::parse(&text.unwrap_or_default())
    }

    fn parse(text: &str) -> Resolver {
        let (config, _invalid_lines) = resolv_conf::Config::parse_with_errors(text.as_bytes());
        let servers = config.get_nameservers_or_local();
        Resolver {
            servers: servers.iter().map(|ip| SocketAddr::new(ip.into(), PORT)).collect(),
            search: config.get_last_search_or_domain().cloned().collect(),
            ndots: usize::try_from(config.ndots).unwrap_or(usize::MAX),
            timeout: Duration::from_secs(config.timeout.clamp(1, DNS_TIMEOUT_S_MAX).into()),
            attempts: config.attempts.clamp(1, DNS_ATTEMPTS_MAX),
            is_tcp_only: config.use_vc,
        }
    }

    /// Returns the sorted targets of the SRV records of `name`; none if the name does not exist.
    ///
    /// # Errors
    /// No records were found, and no name server answered for one of the names of the search list.
    pub fn srv(&self, name: &str) -> Result<Vec<Target>, String> {
        let mut outcome = Ok(Vec::new());
        for candidate in self.candidates(name) {
            match self.ask_servers(&candidate, TYPE::SRV) {
                Ok(targets) if targets.is_empty() => {}
                Ok(targets) => return Ok(targets),
                Err(error) => outcome = Err(error),
            }
        }
        outcome
    }

    fn ptr(&self, address: IpAddr) -> Result<Vec<String>, String> {
        let name: String = match address {
            IpAddr::V4(v4) => {
                let [a, b, c, d] = v4.octets();
                format!("{d}.{c}.{b}.{a}.in-addr.arpa")
            }
            IpAddr::V6(v6) => {
                let digits = format!("{:032x}", v6.to_bits());
                digits
                    .chars()
                    .rev()
                    .flat_map(|digit| [digit, '.'])
                    .chain("ip6.arpa".chars())
                    .collect()
            }
        };
        Ok(self.ask_servers(&name, TYPE::PTR)?.into_iter().map(|(host, _)| host).collect())
    }

    /// Applies the search list to `name`.
    fn candidates(&self, name: &str) -> Vec<String> {
        if let Some(absolute) = name.strip_suffix('.') {
            return vec![absolute.to_owned()];
        }
        let domains = self.search.iter().map(|domain| domain.trim_end_matches('.'));
        let domains = domains.filter(|domain| !domain.is_empty());
        let mut names: Vec<String> = domains.map(|domain| format!("{name}.{domain}")).collect();
        let is_qualified = name.matches('.').count() >= self.ndots;
        names.insert(if is_qualified { 0 } else { names.len() }, name.to_owned());
        names
    }

    fn ask_servers(&self, name: &str, kind: TYPE) -> Result<Vec<Target>, String> {
        let invalid = |error| format!("lookup {name}: not a domain name ({error})");
        let [a, b, ..] = process::seed().to_le_bytes();
        let mut query = Packet::new_query(u16::from_le_bytes([a, b]));
        query.set_flags(PacketFlag::RECURSION_DESIRED);
        let question = Name::new(name).map_err(invalid)?;
        query.questions.push(Question::new(question, kind.into(), CLASS::IN.into(), false));
        let query = query.build_bytes_vec().map_err(invalid)?;
        let mut failure = format!("lookup {name}: no name server");
        for server in (0..self.attempts).flat_map(|_| &self.servers) {
            let response = self.exchange(*server, &query).map_err(|error| match error.kind() {
                ErrorKind::WouldBlock | ErrorKind::TimedOut => "i/o timeout".to_owned(),
                _ => error_text(&error),
            });
            match response.and_then(|response| targets(&response, name, kind)) {
                Ok(targets) => return Ok(targets),
                Err(error) => failure = format!("lookup {name} on {server}: {error}"),
            }
        }
        Err(failure)
    }

    fn exchange(&self, server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
        if !self.is_tcp_only {
            let response = self.over_udp(server, query)?;
            if response.get(2).is_none_or(|flags| flags & TRUNCATED == 0) {
                return Ok(response);
            }
        }
        self.over_tcp(server, query)
    }

    fn over_udp(&self, server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
        let any: IpAddr = match server {
            SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        let socket = UdpSocket::bind((any, 0))?;
        socket.connect(server)?;
        socket.send(query)?;
        let deadline = Instant::now() + self.timeout;
        let mut response = vec![0; DNS_MESSAGE_BYTES_MAX];
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Err(ErrorKind::TimedOut.into());
            }
            socket.set_read_timeout(Some(left))?;
            let size = socket.recv(&mut response)?;
            // A datagram with another id answers another query.
            if response[..size].get(..2) == query.get(..2) {
                response.truncate(size);
                return Ok(response);
            }
        }
    }

    fn over_tcp(&self, server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
        let mut stream = TcpStream::connect_timeout(&server, self.timeout)?;
        stream.set_read_timeout(Some(self.timeout))?;
        let size = u16::try_from(query.len()).map_err(io::Error::other)?;
        stream.write_all(&[&size.to_be_bytes()[..], query].concat())?;
        let mut size = [0; 2];
        stream.read_exact(&mut size)?;
        let mut response = vec![0; u16::from_be_bytes(size).into()];
        stream.read_exact(&mut response)?;
        Ok(response)
    }
}

/// Extracts the targets from the response to a query for `name`.
fn targets(response: &[u8], name: &str, kind: TYPE) -> Result<Vec<Target>, String> {
    let packet = Packet::parse(response).map_err(|error| format!("invalid response ({error})"))?;
    match packet.rcode() {
        RCODE::NoError | RCODE::NameError => {}
        code => return Err(format!("server misbehaving ({code:?})")),
    }
    let is_ours = |question: &Question<'_>| question.qname.to_string().eq_ignore_ascii_case(name);
    if !packet.has_flags(PacketFlag::RESPONSE) || !packet.questions.iter().any(is_ours) {
        return Err("the response is for another query".to_owned());
    }
    let mut targets = Vec::new();
    for record in &packet.answers {
        let (host, port) = match (&record.rdata, kind) {
            (RData::SRV(srv), TYPE::SRV) => (srv.target.to_string(), srv.port),
            (RData::PTR(ptr), TYPE::PTR) => (ptr.0.to_string(), 0),
            _ => continue,
        };
        // The text becomes part of a URL in a comma-separated list.
        if !host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte)) {
            return Err(format!("the target {host:?} is not a host name"));
        }
        // The root as the target means that the service is not offered.
        if !host.is_empty() {
            targets.push((host, port));
        }
    }
    targets.sort();
    targets.dedup();
    Ok(targets)
}

#[cfg(test)]
mod tests {
    use super::mock::{Behavior, serve};
    use super::*;

    const NAME: &str = "_etcd-server._tcp.example.test";
    const RECORDS: &[(&str, &str, u16)] =
        &[(NAME, "b.example.test", 2), (NAME, "a.example.test", 1)];

    fn expected() -> Result<Vec<Target>, String> {
        Ok(vec![("a.example.test".to_owned(), 1), ("b.example.test".to_owned(), 2)])
    }

    /// Invalid lines are skipped, and `ndots` decides whether the search list comes first.
    #[test]
    fn resolv_conf_gives_servers_and_search_order() {
        let resolver = Resolver::parse(
            "nameserver 192.0.2.1\nnonsense\nsearch a.test b.test.\noptions ndots:2 timeout:99\n",
        );
        assert_eq!(resolver.servers, ["192.0.2.1:53".parse().unwrap()]);
        assert_eq!(resolver.timeout, Duration::from_secs(30));
        assert_eq!(resolver.candidates("x.y"), ["x.y.a.test", "x.y.b.test", "x.y"]);
        assert_eq!(resolver.candidates("x.y.z"), ["x.y.z", "x.y.z.a.test", "x.y.z.b.test"]);
        assert_eq!(resolver.candidates("x."), ["x"]);
        assert!(Resolver::parse("").servers.iter().all(|server| server.ip().is_loopback()));
    }

    /// The same records arrive over UDP, over TCP after a truncation, and after a stray datagram.
    #[test]
    fn records_are_found() {
        for behavior in [Behavior::Answer, Behavior::Truncate, Behavior::StrayFirst] {
            let resolver = serve(&[behavior], RECORDS);
            assert_eq!(resolver.srv(NAME), expected());
            assert_eq!(resolver.srv("_other._tcp.example.test"), Ok(Vec::new()));
        }
        let search = vec!["other".to_owned(), "test".to_owned()];
        let resolver = Resolver { search, ..serve(&[Behavior::Answer], RECORDS) };
        assert_eq!(resolver.srv("_etcd-server._tcp.example"), expected());
    }

    /// An address may have several names, in the hosts file and in DNS.
    #[test]
    fn all_names_of_an_address_are_found() {
        let (v4, v6) = ("192.0.2.1".parse().unwrap(), "2001:db8::a".parse().unwrap());
        let hosts = "192.0.2.1 a b. # c\n192.0.2.10 d\n#192.0.2.1 e\n192.0.2.1\tf\n";
        assert_eq!(listed_names(hosts, v4), ["a", "b", "f"]);
        const V6: &str = "a.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.8.b.d.0.1.0.0.2.ip6.arpa";
        const V4: &str = "1.2.0.192.in-addr.arpa";
        let records = &[(V4, "a.test", 0), (V4, "b.test", 0), (V6, "c.test", 0)];
        let resolver = serve(&[Behavior::Answer], records);
        assert_eq!(resolver.ptr(v4).unwrap(), ["a.test", "b.test"]);
        assert_eq!(resolver.ptr(v6).unwrap(), ["c.test"]);
    }

    /// The next server is asked, and the error names the last one.
    #[test]
    fn a_broken_server_is_skipped() {
        for (behavior, text) in [(Behavior::Fail, "misbehaving"), (Behavior::Garble, "invalid")] {
            assert_eq!(serve(&[behavior, Behavior::Answer], RECORDS).srv(NAME), expected());
            let error = serve(&[behavior], RECORDS).srv(NAME).unwrap_err();
            assert!(error.contains(" on 127.0.0.1:") && error.contains(text), "{error}");
        }
        let error = serve(&[Behavior::Answer], &[(NAME, "a,b=c", 1)]).srv(NAME).unwrap_err();
        assert!(error.contains("is not a host name"), "{error}");
    }
}
