//! Encodes and signs a described certificate. rcgen makes neither version 1 nor malformed names.
//! The keys are Ed25519, whose signatures are deterministic. Source: RFC 5280 4.1 and 4.2.

use std::sync::LazyLock;

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use rustls::pki_types::alg_id::ED25519;

use super::description::{ANY_POLICY, CA, Description, KEYS, NO_CA, Name, VERSION_1, Validity};

/// The identifier octet of a sequence.
pub const SEQUENCE: u8 = 0x30;
const INTEGER: u8 = 2;
const OID: u8 = 6;
const TRUE: [u8; 3] = [1, 1, 0xff];

static KEY_PAIRS: LazyLock<Vec<Ed25519KeyPair>> = LazyLock::new(|| {
    let pair = |key| Ed25519KeyPair::from_seed_unchecked(&[key; 32]).expect("any seed is a key");
    (0..KEYS).map(pair).collect()
});

/// A self-signed certificate and its key in PKCS #8.
pub(crate) fn self_signed() -> (Vec<u8>, Vec<u8>) {
    let key = KEY_PAIRS[0].to_pkcs8v1().expect("a key has an encoding");
    (certificate(&Description::default()), key.as_ref().to_vec())
}

/// The certificate in DER.
pub fn certificate(it: &Description<'_>) -> Vec<u8> {
    let key = KEY_PAIRS[usize::from(it.key)].public_key();
    with_key(it, &sequence(&[der(SEQUENCE, &ED25519), bits(key.as_ref())]))
}

/// As [`certificate`], but with the SubjectPublicKeyInfo `key`.
pub fn with_key(it: &Description<'_>, key: &[u8]) -> Vec<u8> {
    let name = |number: u8| {
        let common_name = sequence(&[der(OID, &[0x55, 4, 3]), der(0x0c, &[b'a' + number])]);
        der(SEQUENCE, &der(0x31, &common_name))
    };
    let validity = match it.validity {
        Validity::Long => ["000101000000Z", "491231235959Z"],
        Validity::Now => ["270115080000Z", "270115080000Z"],
        Validity::Expired => ["000101000000Z", "270115075959Z"],
        Validity::Future => ["270115080001Z", "491231235959Z"],
    };
    let algorithm = der(SEQUENCE, &ED25519);
    let signed = sequence(&[
        if it.has(VERSION_1) { Vec::new() } else { der(0xa0, &der(INTEGER, &[2])) },
        der(INTEGER, &[it.serial]),
        algorithm.clone(),
        name(it.issuer),
        sequence(&validity.map(|time| der(0x17, time.as_bytes()))),
        name(it.subject),
        key.to_vec(),
        list(0xa3, list(SEQUENCE, extensions(it))).unwrap_or_default(),
    ]);
    let signature = KEY_PAIRS[usize::from(it.signer)].sign(&signed);
    sequence(&[signed, algorithm, bits(signature.as_ref())])
}

fn extensions(it: &Description<'_>) -> Vec<Vec<u8>> {
    let name = |(kind, bytes): &Name<'_>| der(*kind as u8, bytes);
    let subtrees = |tag, all: &[Name<'_>]| list(tag, all.iter().map(|it| sequence(&[name(it)])));
    let number = |tag, number: Option<u8>| number.map(|number| der(tag, &[number]));
    let policy = |number| match number {
        ANY_POLICY => der(OID, &[0x55, 0x1d, 32, 0]),
        _ => der(OID, &[0x2a, number]),
    };
    let basic = [it.has(CA).then(|| TRUE.to_vec()), number(INTEGER, it.path_length)];
    let constraints = [subtrees(0xa0, &it.permitted), subtrees(0xa1, &it.excluded)];
    let limits = [number(0x80, it.required_after), number(0x81, it.no_mapping_after)];
    let mappings = it.mappings.iter().map(|(from, to)| sequence(&[policy(*from), policy(*to)]));
    let known = [
        (15, it.may_sign.map(|may_sign| der(3, if may_sign { &[2, 0x84] } else { &[7, 0x80] }))),
        (17, list(SEQUENCE, it.names.iter().map(name))),
        (19, it.has(CA | NO_CA).then(|| sequence(&basic.map(Option::unwrap_or_default)))),
        (30, list(SEQUENCE, constraints.into_iter().flatten())),
        (32, list(SEQUENCE, it.policies.iter().map(|number| sequence(&[policy(*number)])))),
        (33, list(SEQUENCE, mappings)),
        (36, list(SEQUENCE, limits.into_iter().flatten())),
        (37, it.usages.map(usages)),
        (54, number(INTEGER, it.no_any_after)),
    ];
    let extension = |id, is_critical: bool, value: &[u8]| {
        let critical = if is_critical { TRUE.to_vec() } else { Vec::new() };
        sequence(&[extension_oid(id), critical, der(4, value)])
    };
    let known = known.into_iter().filter_map(|(id, value)| Some(extension(id, true, &value?)));
    known.chain(it.unknown.map(|is_critical| extension(127, is_critical, &[5, 0]))).collect()
}

/// An extendedKeyUsage. It always has codeSigning, because it may not be empty.
fn usages(chosen: u8) -> Vec<u8> {
    let purpose = |id| der(OID, &[0x2b, 6, 1, 5, 5, 7, 3, id]);
    let all = [(1, purpose(1)), (2, purpose(2)), (4, der(OID, &[0x55, 0x1d, 37, 0]))];
    let oids = all.into_iter().filter(|(bit, _)| chosen & bit != 0).map(|(_, oid)| oid);
    sequence(&Vec::from_iter(oids.chain([purpose(3)])))
}

/// The OID 2.5.29.`id`.
pub fn extension_oid(id: u8) -> Vec<u8> {
    der(OID, &[0x55, 0x1d, id])
}

/// An element that holds `parts`, or `None` if there are none.
fn list(tag: u8, parts: impl IntoIterator<Item = Vec<u8>>) -> Option<Vec<u8>> {
    let contents = Vec::from_iter(parts).concat();
    (!contents.is_empty()).then(|| der(tag, &contents))
}

/// A sequence of encoded elements.
pub fn sequence(parts: &[Vec<u8>]) -> Vec<u8> {
    der(SEQUENCE, &parts.concat())
}

/// A bit string of whole bytes.
pub fn bits(bytes: &[u8]) -> Vec<u8> {
    der(3, &[&[0], bytes].concat())
}

/// An element with the identifier octet `tag`.
pub fn der(tag: u8, contents: &[u8]) -> Vec<u8> {
    let size = match u16::try_from(contents.len()).expect("an input is short").to_be_bytes() {
        [0, low @ ..0x80] => vec![low],
        [0, low] => vec![0x81, low],
        [high, low] => vec![0x82, high, low],
    };
    [&[tag], &size[..], contents].concat()
}
