//! What an input says about one certificate.
//!
//! ```text
//! | subject and key (1) | issuer and signer (1) | flags (1) | number of items (1) | items …
//! item: | kind (1) | size (1) | value …
//! ```

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use crate::script::Script;

/// The peer presents the certificate as an intermediate.
pub const SENT: u8 = 1;
/// The certificate is in the CA file.
pub const TRUSTED: u8 = 2;
/// The certificate's basicConstraints say CA:TRUE.
pub const CA: u8 = 4;
/// Unless [`CA`] is set too, the certificate's basicConstraints say CA:FALSE. With neither flag,
/// the certificate has no basicConstraints.
pub const NO_CA: u8 = 8;
/// The certificate is of X.509 version 1, and so has no extensions.
pub const VERSION_1: u8 = 16;

/// The number of different keys, and of different subjects. Few, so that they often coincide.
pub const KEYS: u8 = 4;
/// The policy that stands for anyPolicy.
pub const ANY_POLICY: u8 = 0;
/// The number of different policies, and of different values of a limit.
const VALUES: u8 = 4;

/// The kinds of items, by their number in an input. Seeds use these words.
const ITEMS: [&str; 22] = [
    "dns", "mail", "uri", "ip", "+dns", "+mail", "+uri", "+ip", "-dns", "-mail", "-uri", "-ip",
    "pathlen", "policy", "map", "require", "no-map", "no-any", "validity", "usage", "signs",
    "unknown",
];

/// The kind of an alternative name or of a subtree. The number is its identifier octet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Dns = 0x82,
    Mail = 0x81,
    Uri = 0x86,
    Ip = 0x87,
}

/// An alternative name or a subtree. Its bytes need not be well-formed.
pub type Name<'a> = (Kind, &'a [u8]);

/// The period of a certificate's validity.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Validity {
    #[default]
    Long,
    /// Only the current second.
    Now,
    Expired,
    Future,
}

/// One certificate. Subjects, keys and policies are small numbers.
#[derive(Debug, Default)]
pub struct Description<'a> {
    /// Unique, so that no two certificates are equal.
    pub serial: u8,
    pub subject: u8,
    pub key: u8,
    pub issuer: u8,
    /// The key that signs the certificate.
    pub signer: u8,
    pub flags: u8,
    pub validity: Validity,
    pub path_length: Option<u8>,
    /// extendedKeyUsage has serverAuth (1), clientAuth (2) and anyExtendedKeyUsage (4).
    pub usages: Option<u8>,
    /// Whether keyUsage has keyCertSign.
    pub may_sign: Option<bool>,
    /// If set, the certificate has an unknown extension, and this says whether it is critical.
    pub unknown: Option<bool>,
    pub names: Vec<Name<'a>>,
    pub permitted: Vec<Name<'a>>,
    pub excluded: Vec<Name<'a>>,
    pub policies: Vec<u8>,
    pub mappings: BTreeSet<(u8, u8)>,
    pub required_after: Option<u8>,
    pub no_mapping_after: Option<u8>,
    pub no_any_after: Option<u8>,
}

impl<'a> Description<'a> {
    /// Reads the next certificate of `script`.
    pub fn read(serial: u8, script: &mut Script<'a>) -> Description<'a> {
        let [(subject, key), (issuer, signer)] =
            [script.byte(), script.byte()].map(|it| (it / 16 % KEYS, it % KEYS));
        let flags = script.byte();
        let mut it = Description { serial, subject, key, issuer, signer, ..Default::default() };
        it.flags = if flags & VERSION_1 == 0 { flags } else { flags & !(CA | NO_CA) };
        for _ in 0..script.byte() % 16 {
            let (item, value) = (usize::from(script.byte()) % ITEMS.len(), script.slice());
            if !it.has(VERSION_1) || ITEMS[item] == "validity" {
                it.add(item, value);
            }
        }
        it
    }

    /// Whether any of `flags` is set.
    pub fn has(&self, flags: u8) -> bool {
        self.flags & flags != 0
    }

    fn add(&mut self, item: usize, value: &'a [u8]) {
        use Validity::{Expired, Future, Long, Now};
        let name = ([Kind::Dns, Kind::Mail, Kind::Uri, Kind::Ip][item % 4], value);
        let [first, second] = [0, 1].map(|at| value.get(at).copied().unwrap_or(0));
        let number = first % VALUES;
        match ITEMS[item] {
            "pathlen" => self.path_length = self.has(CA).then_some(number),
            "policy" => self.policies.push(number),
            "map" => drop(self.mappings.insert((number, second % VALUES))),
            "require" => self.required_after = Some(number),
            "no-map" => self.no_mapping_after = Some(number),
            "no-any" => self.no_any_after = Some(number),
            "validity" => self.validity = [Long, Now, Expired, Future][usize::from(number)],
            "usage" => self.usages = Some(first % 8),
            "signs" => self.may_sign = Some(first % 2 == 1),
            "unknown" => self.unknown = Some(first % 2 == 1),
            word if word.starts_with('+') => self.permitted.push(name),
            word if word.starts_with('-') => self.excluded.push(name),
            _ => self.names.push(name),
        }
    }
}

/// Writes the input for a chain in which the next certificate issues each, and the last itself.
/// A link has flags and items, such as `dns=a.test pathlen=1`.
pub fn chain(links: &[(u8, &str)]) -> Vec<u8> {
    let byte = |number: usize| u8::try_from(number).expect("a seed is short");
    let mut input = Vec::new();
    for ((flags, items), depth) in links.iter().zip((0..byte(links.len())).rev()) {
        let items = Vec::from_iter(items.split(' ').filter_map(|item| item.split_once('=')));
        input.extend([0x11 * depth, 0x11 * depth.saturating_sub(1), *flags, byte(items.len())]);
        for (word, text) in items {
            let octets = |text: &str| text.parse::<Ipv4Addr>().expect("an address").octets();
            let value = match word.ends_with("ip") {
                true => text.split('/').flat_map(octets).collect(),
                false => Vec::from(text),
            };
            let item = ITEMS.iter().position(|it| *it == word).expect("a known item");
            input.extend([byte(item), byte(value.len())].into_iter().chain(value));
        }
    }
    input
}
