//! A stub resolver for what the C library cannot look up: SRV records, and all names of an address.
//! Source: RFC 1035, RFC 2782, RFC 3596, RFC 6891, resolv.conf(5), hosts(5).

mod limits;
mod settings;
#[cfg(test)]
pub(crate) mod tests;

use std::io::{self, ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, UdpSocket};
use std::path::Path;
use std::time::{Duration, Instant};

use ringbolt_io::{error_text, process};
use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE};

use self::limits::{DNS_MESSAGE_BYTES_MAX, HOSTS_BYTES_MAX, UDP_RESPONSE_BYTES_MAX};
use crate::url::without_zone;

/// The size of a message's header: the id, the flags, and the counts of its four sections.
const HEADER_BYTES: usize = 12;
/// Where the header counts the authority records, and then the additional ones.
const AUTHORITY_COUNT_AT: usize = 8;
/// Flags in the third byte of a message.
const IS_RESPONSE: u8 = 0x80;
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
        if words.next().and_then(|word| without_zone(word).parse().ok()) == Some(address) {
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
            let response = self.ask(*server, &query).map_err(|error| match error.kind() {
                ErrorKind::WouldBlock | ErrorKind::TimedOut => "i/o timeout".to_owned(),
                _ => error_text(&error),
            });
            match response.and_then(|response| targets(response, kind)) {
                Ok(targets) => return Ok(targets),
                Err(error) => failure = format!("lookup {name} on {server}: {error}"),
            }
        }
        Err(failure)
    }

    /// Asks with EDNS0, and then without if the server does not understand it (RFC 6891 7).
    fn ask(&self, server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
        let response = self.exchange(server, query, &with_edns(query))?;
        match RCODE::from(u16::from(response[3] & 0x0f)) {
            RCODE::FormatError | RCODE::NotImplemented | RCODE::ServerFailure => {
                self.exchange(server, query, query)
            }
            _ => Ok(response),
        }
    }

    /// Sends `message`, which is a form of `query`. The response has at least a header.
    fn exchange(&self, server: SocketAddr, query: &[u8], message: &[u8]) -> io::Result<Vec<u8>> {
        if !self.is_tcp_only {
            let response = self.over_udp(server, query, message)?;
            if response[2] & TRUNCATED == 0 {
                return Ok(response);
            }
        }
        let response = Some(self.over_tcp(server, message)?).filter(|it| answers(it, query));
        response.ok_or_else(|| io::Error::other("the response is for another query"))
    }

    fn over_udp(&self, server: SocketAddr, query: &[u8], message: &[u8]) -> io::Result<Vec<u8>> {
        let any: IpAddr = match server {
            SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        let socket = UdpSocket::bind((any, 0))?;
        socket.connect(server)?;
        socket.send(message)?;
        let deadline = Instant::now() + self.timeout;
        let mut response = vec![0; DNS_MESSAGE_BYTES_MAX];
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Err(ErrorKind::TimedOut.into());
            }
            socket.set_read_timeout(Some(left))?;
            let size = socket.recv(&mut response)?;
            if answers(&response[..size], query) {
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

/// Adds the OPT record, without which a response over UDP ends at 512 bytes.
fn with_edns(query: &[u8]) -> Vec<u8> {
    // The root name, the type, the size, no flags and no options. Source: RFC 6891 6.1.2.
    let [high, low] = UDP_RESPONSE_BYTES_MAX.to_be_bytes();
    let mut message = [query, &[0, 0, 41, high, low, 0, 0, 0, 0, 0, 0]].concat();
    message[HEADER_BYTES - 1] = 1;
    message
}

/// Whether `response` has the id and the question of `query`. A server may leave out the question
/// if it truncates the response or reports an error other than a missing name.
fn answers(response: &[u8], query: &[u8]) -> bool {
    let Some((header, rest)) = response.split_at_checked(HEADER_BYTES) else { return false };
    let question = &query[HEADER_BYTES..];
    let is_ours = rest.get(..question.len()).is_some_and(|it| it.eq_ignore_ascii_case(question));
    let is_bare_error = header[4..6] == [0, 0] && !matches!(header[3] & 0x0f, 0 | 3);
    let is_excused = is_bare_error || header[2] & TRUNCATED != 0;
    header[..2] == query[..2] && header[2] & IS_RESPONSE != 0 && (is_ours || is_excused)
}

/// Extracts the targets from a response that `answers` the query.
fn targets(mut response: Vec<u8>, kind: TYPE) -> Result<Vec<Target>, String> {
    // Only the answer section is needed. Zero the counts of the later sections, so that a malformed
    // record there cannot fail the parse.
    response[AUTHORITY_COUNT_AT..HEADER_BYTES].fill(0);
    let packet = Packet::parse(&response).map_err(|error| format!("invalid response ({error})"))?;
    let knows = packet.has_flags(PacketFlag::AUTHORITATIVE_ANSWER)
        || packet.has_flags(PacketFlag::RECURSION_AVAILABLE);
    match packet.rcode() {
        // The server only refers to others. Source: RFC 1034 4.3.1.
        RCODE::NoError if packet.answers.is_empty() && !knows => {
            return Err("lame referral".to_owned());
        }
        RCODE::NoError | RCODE::NameError => {}
        code => return Err(format!("server misbehaving ({code:?})")),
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
