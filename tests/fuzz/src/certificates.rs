//! Fuzzes the parser of certificates and the search for a path to a trusted one.
//!
//! ```text
//! input: | 0 | certificates in DER, each after its size (2), the leaf first …
//!        | 1 | descriptions of certificates, which this target encodes and signs …
//! ```
//! A mutated certificate has no valid signature, so only the second form reaches the rules of a
//! path.
//!
//! - FX1 Encoded certificates are accepted only if they include, byte for byte, the chain that the
//!   trusted CA has issued.
//! - FX2 Described certificates are accepted only if [`model`] finds a valid path.
//! - FX3 They are accepted if it finds one, unless the search may reach its limit of signatures.
//!   The order in which they are presented thus decides nothing.

mod description;
pub(crate) mod encode;
mod model;

use std::sync::LazyLock;
use std::time::Duration;

use ringbolt_connect::tls::certificate::Certificate;
use ringbolt_connect::tls::chain::{self, Role};
use ringbolt_connect::tls::limits::SIGNATURE_CHECKS_MAX;
use rustls::pki_types::UnixTime;

use self::description::{CA, Description, SENT, TRUSTED};
use self::encode::{SEQUENCE, der, sequence};
use self::model::Verdict;
use crate::script::{Script, put_long_slice};

/// 2027-01-15T08:00:00Z.
const NOW: UnixTime = UnixTime::since_unix_epoch(Duration::from_secs(1_800_000_000));
/// The model tries every path, so its time grows with the factorial of this.
const CERTIFICATES_MAX: usize = 6;

/// A leaf, an intermediate CA and a root, which between them have every kind of extension.
const CHAIN: [(u8, &str); 3] = [
    (0, "dns=x.a.test dns=*.a.test mail=ada@a.test uri=x://a.test/b ip=10.1.2.3 policy=2"),
    (CA | SENT, "+dns=a.test -dns=.b.a.test +uri=a.test policy=1 map=12 require=0 no-any=1"),
    (CA | TRUSTED, "pathlen=1 +mail=a.test -mail=bob@a.test +ip=10.0.0.0/255.0.0.0"),
];

/// The certificates of [`CHAIN`].
static ISSUED: LazyLock<Vec<Vec<u8>>> =
    LazyLock::new(|| read(&description::chain(&CHAIN)).iter().map(encode::certificate).collect());

/// Runs one input and panics if an invariant is violated.
pub fn run(input: &[u8]) {
    let [form, rest @ ..] = input else { return };
    let role = if form & 2 == 0 { Role::Client } else { Role::Server };
    match form & 1 {
        0 => drop(verify_encoded(rest, role)),
        _ => drop(verify_described(rest, role)),
    }
}

fn verify_encoded(input: &[u8], role: Role) -> bool {
    let (mut script, mut presented) = (Script::new(input), Vec::new());
    while !script.is_over() {
        let Ok(certificate) = Certificate::parse(script.long_slice()) else { return false };
        presented.push(certificate);
    }
    let Some((leaf, others)) = presented.split_first() else { return false };
    // A path reaches these only after the signatures.
    for constraints in others.iter().filter_map(|it| it.extensions.name_constraints.as_ref()) {
        drop(constraints.check(&leaf.extensions));
    }
    let root = Certificate::parse(&ISSUED[2]).expect("the root is well-formed");
    let is_accepted = chain::verify(leaf, others, &[root], role, NOW).is_ok();
    let is_issued = match ISSUED.iter().position(|it| *it == *leaf.der) {
        Some(0) => others.iter().any(|it| *it.der == ISSUED[1]),
        position => position.is_some(),
    };
    assert!(is_issued || !is_accepted, "FX1");
    is_accepted
}

fn verify_described(input: &[u8], role: Role) -> bool {
    let all = read(input);
    let Some(first) = all.first() else { return false };
    let parse = |it: &Description<'_>| {
        let parsed = Certificate::parse(&encode::certificate(it));
        assert!(parsed.is_ok() || model::has_odd_names(it), "FX3: {parsed:?} for {it:?}");
        parsed.ok()
    };
    let with = |flag| all.iter().filter(|it| it.has(flag)).map(parse).collect::<Option<Vec<_>>>();
    let (Some(leaf), Some(sent), Some(trusted)) = (parse(first), with(SENT), with(TRUSTED)) else {
        return false;
    };
    let outcome = chain::verify(&leaf, &sent, &trusted, role, NOW);
    let (verdict, signatures) = model::judge(&all, role);
    match &outcome {
        Ok(()) => assert_ne!(verdict, Verdict::Invalid, "FX2: {all:?}"),
        Err(_) if signatures > SIGNATURE_CHECKS_MAX => {}
        Err(error) => assert_ne!(verdict, Verdict::Valid, "FX3: {error} for {all:?}"),
    }
    outcome.is_ok()
}

fn read(input: &[u8]) -> Vec<Description<'_>> {
    let mut script = Script::new(input);
    let next = |serial| (!script.is_over()).then(|| Description::read(serial, &mut script));
    (1..).map_while(next).take(CERTIFICATES_MAX).collect()
}

/// The seed corpus: valid chains in both forms, and leaves with keys of other types.
#[must_use]
pub fn seeds() -> Vec<Vec<u8>> {
    let encoded = |certificates: &[Vec<u8>]| {
        let mut seed = vec![0];
        certificates.iter().for_each(|certificate| put_long_slice(&mut seed, certificate));
        seed
    };
    let described = |links: &[(u8, &str)]| [vec![1], description::chain(links)].concat();
    let (ca, root) = (CA | SENT, CA | TRUSTED);
    let with_key = |key: Vec<u8>| {
        let leaf =
            encode::with_key(&Description { issuer: 1, signer: 3, ..Description::default() }, &key);
        encoded(&[leaf, ISSUED[1].clone()])
    };
    let mut seeds = vec![
        encoded(&ISSUED),
        described(&CHAIN),
        described(&[(TRUSTED, "")]),
        described(&[(0, ""), (TRUSTED | description::VERSION_1, "")]),
        described(&[(0, ""), (ca, "pathlen=0"), (ca, "pathlen=1"), (root, "pathlen=2")]),
        described(&[(0, "mail=\"a\\b\"@a.test uri=x://u@a.test:1/%20?q#f"), (root, "-dns=b")]),
        described(&[
            (0, "policy=3"),
            (ca, "policy=0 map=23"),
            (ca, "policy=1 policy=2 require=1 no-map=1 no-any=1"),
            (root, ""),
        ]),
        // Each name has two certificates, as during the rotation of a CA.
        [described(&[(0, ""), (ca, ""), (root, "")]), description::chain(&[(ca, ""), (root, "")])]
            .concat(),
    ];
    seeds.extend(other_keys().map(with_key));
    seeds
}

/// The SubjectPublicKeyInfo of an RSA key and of a P-256 key. No signature is checked with them.
fn other_keys() -> [Vec<u8>; 2] {
    use rustls::pki_types::alg_id::{ECDSA_P256, RSA_ENCRYPTION};
    let rsa = sequence(&[der(2, &[0x7f; 257]), der(2, &[1, 0, 1])]);
    [(RSA_ENCRYPTION, rsa), (ECDSA_P256, vec![4; 65])]
        .map(|(algorithm, key)| sequence(&[der(SEQUENCE, &algorithm), encode::bits(&key)]))
}

/// The OIDs of the extensions, string types of names, and fragments of alternative names.
#[must_use]
pub fn words() -> Vec<Vec<u8>> {
    let oids = [14, 15, 17, 19, 30, 31, 32, 33, 35, 36, 37, 54].map(encode::extension_oid);
    let common_names = [0x13, 0x14, 0x1e].map(|tag| vec![0x55, 4, 3, tag]);
    let fragments = ["a.test", ".a.test", "*.", "x://", "@", "%25", "[::1]", "127.0.0.1", "\\"];
    [&oids[..], &common_names, &fragments.map(Vec::from)].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A seed that is rejected early would leave the fuzzer far from the rules of a path.
    #[test]
    fn the_seed_chains_are_accepted() {
        let seeds = seeds();
        assert!(verify_encoded(&seeds[0][1..], Role::Client));
        for seed in seeds.iter().filter(|seed| seed[0] == 1) {
            assert!(verify_described(&seed[1..], Role::Client), "{:?}", read(&seed[1..]));
        }
        assert_eq!(model::judge(&read(&seeds[1][1..]), Role::Client).0, Verdict::Valid);
    }
}
