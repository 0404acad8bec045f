//! Name constraints, as Go's `crypto/x509` applies them. Source: RFC 5280 4.2.1.10.
//!
//! They restrict the DNS names, IP addresses, e-mail addresses and URIs of subjectAltName, and
//! never the subject. Each kind of name is restricted only by subtrees of its own kind.

use std::net::{IpAddr, Ipv4Addr};

use x509_parser::asn1_rs::{Any, FromDer};

use super::certificate::{Extensions, ip_address};
use super::limits::PRINTED_BYTES_MAX;
use crate::uri;

// The identifier octets in the extension.
const SEQUENCE: u8 = 0x30;
const PERMITTED: u8 = 0xa0;
const EXCLUDED: u8 = 0xa1;
const EMAIL: u8 = 0x81;
const DNS: u8 = 0x82;
const URI: u8 = 0x86;
const IP: u8 = 0x87;

/// The characters of an unquoted local part besides letters and digits. Source: RFC 5322 3.2.3.
const ATOM_PUNCTUATION: &str = "!#$%&'*+-/=?^_`{|}~.";

/// The nameConstraints of a CA.
#[derive(Debug, Default)]
pub struct Constraints {
    permitted: Vec<Subtree>,
    excluded: Vec<Subtree>,
    /// A subtree is of a kind that is not checked, such as a directory name.
    pub has_other_kinds: bool,
}

/// A set of names. Domains are in lower case.
#[derive(Debug)]
enum Subtree {
    Dns(String),
    Uri(String),
    /// The local part, unless all mailboxes are meant, and the domain.
    Email(Option<String>, String),
    /// The address and the length of its prefix.
    Ip(IpAddr, u32),
}

/// The part of an alternative name that constraints apply to. Domains are in lower case.
#[derive(Debug)]
enum AltName {
    Dns(String),
    Uri(String),
    Email(String, String),
    Ip(IpAddr),
}

impl Constraints {
    /// Parses the value of the extension. x509-parser would drop a malformed subtree and all that
    /// follow it, and with them their restrictions.
    pub fn parse(der: &[u8]) -> Option<Constraints> {
        let [(SEQUENCE, contents)] = elements(der)?[..] else { return None };
        let (permitted, excluded) = match elements(contents)?[..] {
            [(PERMITTED, permitted)] => (permitted, &[][..]),
            [(EXCLUDED, excluded)] => (&[][..], excluded),
            [(PERMITTED, permitted), (EXCLUDED, excluded)] => (permitted, excluded),
            _ => return None,
        };
        let mut constraints = Constraints::default();
        constraints.permitted = constraints.subtrees(permitted)?;
        constraints.excluded = constraints.subtrees(excluded)?;
        (!permitted.is_empty() || !excluded.is_empty()).then_some(constraints)
    }

    fn subtrees(&mut self, der: &[u8]) -> Option<Vec<Subtree>> {
        let mut subtrees = Vec::new();
        for element in elements(der)? {
            let (SEQUENCE, subtree) = element else { return None };
            let (kind, base) = *elements(subtree)?.first()?;
            let text = || str::from_utf8(base).ok();
            subtrees.push(match kind {
                DNS => Subtree::Dns(base_domain(text()?)?),
                URI if text()?.parse::<IpAddr>().is_ok() => return None,
                URI => Subtree::Uri(base_domain(text()?)?),
                EMAIL if base.contains(&b'@') => {
                    let (local, domain) = mailbox(text()?)?;
                    Subtree::Email(Some(local), domain)
                }
                EMAIL => Subtree::Email(None, base_domain(text()?)?),
                IP => network(base)?,
                _ => {
                    self.has_other_kinds = true;
                    continue;
                }
            });
        }
        Some(subtrees)
    }

    /// The number of comparisons that `check` makes at most.
    pub fn comparisons(&self, names: &Extensions) -> usize {
        let Extensions { dns_names, uris, emails, ip_addresses, .. } = names;
        let names = dns_names.len() + uris.len() + emails.len() + ip_addresses.len();
        names * (1 + self.permitted.len() + self.excluded.len())
    }

    /// Checks the alternative names of a certificate below the CA.
    ///
    /// # Errors
    /// The first name that is not allowed, and why.
    pub fn check(&self, names: &Extensions) -> Result<(), String> {
        let check = |text: &str, name: Option<AltName>| {
            let fault = name.map_or(Some("has no valid domain name"), |name| self.fault(&name));
            let text = &text[..text.floor_char_boundary(PRINTED_BYTES_MAX)];
            fault.map_or(Ok(()), |fault| Err(format!("{text:?} {fault}")))
        };
        for name in &names.dns_names {
            check(name, domain(name).map(AltName::Dns))?;
        }
        for uri in &names.uris {
            check(uri, uri_domain(uri).map(AltName::Uri))?;
        }
        for email in &names.emails {
            check(email, mailbox(email).map(|(local, domain)| AltName::Email(local, domain)))?;
        }
        names.ip_addresses.iter().try_for_each(|ip| check(&ip.to_string(), Some(AltName::Ip(*ip))))
    }

    fn fault(&self, name: &AltName) -> Option<&'static str> {
        let mut permitted = self.permitted.iter().filter_map(|it| it.covers(name, is_within));
        if permitted.next().is_some_and(|first| !first && !permitted.any(|covers| covers)) {
            return Some("is not permitted");
        }
        let mut excluded = self.excluded.iter();
        excluded.any(|it| it.covers(name, overlaps) == Some(true)).then_some("is excluded")
    }
}

impl Subtree {
    /// Whether the subtree covers `name`, or `None` if that is of another kind.
    fn covers(&self, name: &AltName, matches: fn(&str, &str) -> bool) -> Option<bool> {
        Some(match (self, name) {
            (Subtree::Dns(base), AltName::Dns(domain))
            | (Subtree::Uri(base), AltName::Uri(domain))
            | (Subtree::Email(None, base), AltName::Email(_, domain)) => matches(domain, base),
            (Subtree::Email(Some(base_local), base), AltName::Email(local, domain)) => {
                local == base_local && domain == base
            }
            (Subtree::Ip(base, prefix), AltName::Ip(address)) => {
                // An IPv4-mapped address is neither in an IPv4 network nor in a plain IPv6 one.
                let family = |ip: &IpAddr| (ip.is_ipv4(), ip.to_canonical().is_ipv4());
                family(base) == family(address)
                    && (bits(*base) ^ bits(*address)).leading_zeros() >= *prefix
            }
            _ => return None,
        })
    }
}

/// Whether `domain` is `base` or below it. A base with a leading dot covers only what is below it,
/// and an empty one covers everything.
fn is_within(domain: &str, base: &str) -> bool {
    domain.strip_suffix(base).is_some_and(|labels| {
        labels.is_empty() || labels.ends_with('.') || base.is_empty() || base.starts_with('.')
    })
}

/// Whether `domain`, or a name that its wildcard stands for, is within `base`.
fn overlaps(domain: &str, base: &str) -> bool {
    let parents = domain.split_once('.').zip(base.split_once('.'));
    is_within(domain, base)
        || (domain.starts_with('*') && parents.is_some_and(|(ours, theirs)| ours.1 == theirs.1))
}

/// `text` in lower case, if it is empty or consists of printable labels that are not empty.
fn domain(text: &str) -> Option<String> {
    let is_label = |label: &str| !label.is_empty() && label.bytes().all(|b| b.is_ascii_graphic());
    (text.is_empty() || text.split('.').all(is_label)).then(|| text.to_ascii_lowercase())
}

/// As `domain`, but a leading dot is allowed.
fn base_domain(text: &str) -> Option<String> {
    let labels = text.strip_prefix('.').filter(|labels| !labels.is_empty()).unwrap_or(text);
    domain(labels).map(|_| text.to_ascii_lowercase())
}

/// The domain of a well-formed URI, or `None` if its host is an IP address.
fn uri_domain(text: &str) -> Option<String> {
    let (uri, fragment) = text.split_once('#').unwrap_or((text, ""));
    let (host, rest) = uri::split(uri)?;
    let (name, path) = (host.split(':').next()?, rest.split('?').next()?);
    let is_valid = text.is_ascii()
        && !uri.contains(|it: char| it.is_ascii_control())
        && uri::has_valid_escapes(path)
        && uri::has_valid_escapes(fragment);
    let is_address = name.starts_with('[') || name.parse::<Ipv4Addr>().is_ok();
    domain(&name.replace("%25", "%")).filter(|_| is_valid && !is_address && !host.is_empty())
}

/// The local part without quoting, and the domain. Source: RFC 5321 4.1.2.
fn mailbox(text: &str) -> Option<(String, String)> {
    let is_quoted = text.starts_with('"');
    let (mut rest, mut local) = (text[usize::from(is_quoted)..].chars(), String::new());
    loop {
        match rest.next()? {
            '"' if is_quoted => break rest.next().filter(|next| *next == '@').map(drop)?,
            '@' if !is_quoted => break,
            '\\' => local.push(rest.next()?),
            plain if is_quoted && plain != '\t' => local.push(plain),
            plain if plain.is_ascii_alphanumeric() || ATOM_PUNCTUATION.contains(plain) => {
                local.push(plain);
            }
            _ => return None,
        }
    }
    let is_valid = match is_quoted {
        true => !local.contains(['\0', '\r', '\n']),
        false => !local.split('.').any(str::is_empty),
    };
    (is_valid && text.is_ascii()).then_some((local, domain(rest.as_str())?))
}

/// Parses an IP address followed by its mask.
fn network(base: &[u8]) -> Option<Subtree> {
    let (address, mask) = base.split_at(base.len() / 2);
    let (address, mask) = (ip_address(address)?, bits(ip_address(mask)?));
    (mask.leading_ones() == mask.count_ones()).then_some(Subtree::Ip(address, mask.count_ones()))
}

/// The address, with its first bit as the highest.
fn bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(v4) => u128::from(v4.to_bits()) << 96,
        IpAddr::V6(v6) => v6.to_bits(),
    }
}

/// The identifier octet and the contents of each DER element in `der`.
fn elements(mut der: &[u8]) -> Option<Vec<(u8, &[u8])>> {
    let mut elements = Vec::new();
    while let Some(identifier) = der.first() {
        let (rest, element) = Any::from_der(der).ok()?;
        elements.push((*identifier, element.data));
        der = rest;
    }
    Some(elements)
}
