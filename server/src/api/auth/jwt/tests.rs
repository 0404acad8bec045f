//! JWTs with every signing method, and with keys in each format that openssl writes.

use std::process::Command;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD as BASE64;
use ringbolt_test_support::skip;

use super::*;
use crate::api::auth::Tokens;
use crate::scratch::Scratch;

const NOW_S: u64 = 1_800_000_000;
/// The openssl commands that make a key of each type and format.
const MAKE_KEYS: &[&str] = &[
    "genrsa -out rsa8.key 2048",
    "rsa -in rsa8.key -traditional -out rsa1.key",
    "rsa -in rsa8.key -pubout -out rsa.pub",
    "rsa -in rsa8.key -RSAPublicKey_out -out rsa1.pub",
    "req -x509 -key rsa8.key -subj /CN=jwt -out rsa.crt",
    "ecparam -name prime256v1 -genkey -out p256.key",
    "pkey -in p256.key -pubout -out p256.pub",
    "genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-384 -out p384.key",
    "req -x509 -key p384.key -subj /CN=jwt -out p384.crt",
    "ecparam -name secp521r1 -genkey -noout -out p521.key",
    "pkey -in p521.key -pubout -out p521.pub",
    "genpkey -algorithm ED25519 -out ed.key",
    "pkey -in ed.key -pubout -out ed.pub",
];

/// Runs each line as the arguments of openssl, in the scratch directory.
fn openssl(scratch: &Scratch, lines: &[&str]) {
    for line in lines {
        let run = Command::new("openssl").args(line.split(' ')).current_dir(&scratch.0).output();
        assert!(run.expect("openssl is installed").status.success(), "openssl {line}");
    }
}

/// Loads `options`, in which `@` stands for the scratch directory.
fn load(scratch: &Scratch, options: &str, reloader: &Reloader) -> Result<Jwt, String> {
    let flag = format!("jwt,{}", options.replace('@', &format!("{}/", scratch.0.display())));
    Tokens::load(&flag, reloader).map(|tokens| match tokens {
        Tokens::Jwt(jwt) => jwt,
        other => panic!("{other:?}"),
    })
}

fn hmac(name: &str, reloader: &Reloader) -> (Scratch, Jwt) {
    let scratch = Scratch::new(name);
    scratch.write("secret", "one");
    let jwt = load(&scratch, "sign-method=HS256,priv-key=@secret,ttl=1m", reloader).unwrap();
    (scratch, jwt)
}

fn login() -> Login {
    Login { user: "ada".into(), revision: 7, history: Some(u64::MAX), password: Some(1) }
}

fn ada() -> Option<Login> {
    Some(login())
}

/// A member with only the public key accepts what one with only the private key issues, but no
/// token with other claims or without a signature.
#[test]
fn every_method_signs_and_verifies() {
    if skip::cannot_run("openssl version") {
        return;
    }
    let scratch = Scratch::new("jwt-methods");
    openssl(&scratch, MAKE_KEYS);
    let rows = [
        ("RS256", "rsa8.key", "rsa.pub"),
        ("RS384", "rsa1.key", "rsa1.pub"),
        ("RS512", "rsa1.key", "rsa.crt"),
        ("PS256", "rsa8.key", "rsa.pub"),
        ("PS384", "rsa8.key", "rsa.pub"),
        ("PS512", "rsa8.key", "rsa.pub"),
        ("ES256", "p256.key", "p256.pub"),
        ("ES384", "p384.key", "p384.crt"),
        ("ES512", "p521.key", "p521.pub"),
        ("EdDSA", "ed.key", "ed.pub"),
    ];
    for (method, private, public) in rows {
        let with = |keys: String| {
            load(&scratch, &format!("sign-method={method},{keys}"), &Reloader::new())
        };
        with(format!("priv-key=@{private},pub-key=@{public}")).expect(method);
        let issuer = with(format!("priv-key=@{private}")).unwrap();
        let token = issuer.issue(DEFAULT_NAME, &login(), NOW_S).expect(method);
        let public_only = with(format!("pub-key=@{public}")).unwrap();
        assert!(
            public_only.issue(DEFAULT_NAME, &login(), NOW_S).unwrap_err().contains("verify-only")
        );
        let mut verifier = Verifier::new(public_only, DEFAULT_NAME);
        assert_eq!(verifier.verify(&token, NOW_S), ada(), "{method}");
        let parts: Vec<&str> = token.split('.').collect();
        let root = BASE64.encode(r#"{"username":"root","revision":7}"#);
        let unsigned = BASE64.encode(r#"{"alg":"none"}"#);
        for forged in [[parts[0], &root, parts[2]], [&unsigned, &root, ""], [parts[0], &root, ""]] {
            assert_eq!(verifier.verify(&forged.join("."), NOW_S), None, "{method}");
        }
    }
    let errors = [
        ("sign-method=RS256", "missing key data"),
        ("sign-method=HS512,pub-key=@rsa.pub", "missing key data"),
        ("sign-method=none,priv-key=@rsa1.key", "sign-method \"none\" is not"),
        ("sign-method=ES384,priv-key=@p256.key", "private key in PEM of the type P-384"),
        ("sign-method=RS256,pub-key=@ed.pub", "public key in PEM of the type RSA"),
        ("sign-method=RS256,priv-key=@absent", "absent: no such file or directory"),
        ("sign-method=RS256,priv-key=@rsa1.key,ttl=5", "invalid auth options"),
        ("sign-method=EdDSA,priv-key=@other.key,pub-key=@ed.pub", "keys don't match"),
    ];
    openssl(&scratch, &["genpkey -algorithm ED25519 -out other.key"]);
    for (options, expected) in errors {
        let error = load(&scratch, options, &Reloader::new()).unwrap_err();
        assert!(error.contains(expected), "{options}: {error}");
    }
}

/// Having verified a token once must not extend its life.
#[test]
fn a_remembered_token_ends_with_its_time_and_with_its_key() {
    let reloader = Reloader::new();
    let (scratch, jwt) = hmac("jwt-cache", &reloader);
    let token = jwt.issue(DEFAULT_NAME, &login(), NOW_S).unwrap();
    let mut verifier = Verifier::new(jwt.clone(), DEFAULT_NAME);
    assert_eq!([0, 59, 60].map(|age| verifier.verify(&token, NOW_S + age)), [ada(), ada(), None]);
    scratch.write("secret", "another");
    reloader.poll(|| ());
    assert_eq!(verifier.verify(&token, NOW_S), None);
    assert_eq!(verifier.verify(&jwt.issue(DEFAULT_NAME, &login(), NOW_S).unwrap(), NOW_S), ada());
}

/// A stream presents its token again with each message, so a rejection must be remembered too, in
/// bounded memory.
#[test]
fn rejected_tokens_are_verified_once() {
    let (_scratch, jwt) = hmac("jwt-rejected", &Reloader::new());
    let expired = jwt.issue(DEFAULT_NAME, &login(), 0).unwrap();
    let mut verifier = Verifier::new(jwt, DEFAULT_NAME);
    for token in [&expired, "a.b.c", &expired, "a.b.c"] {
        assert_eq!(verifier.verify(token, NOW_S), None);
    }
    assert_eq!(verifier.verified.len(), 2);
    for number in 0..100 {
        assert_eq!(verifier.verify(&format!("{number:060000}"), NOW_S), None);
    }
    assert!(verifier.verified.len() <= JWT_CACHE_BYTES_MAX / 60_000 + 1);
}

/// Otherwise the administrator of one keyspace would be root in all.
#[test]
fn a_token_is_valid_only_in_its_keyspace() {
    let (_scratch, jwt) = hmac("jwt-keyspaces", &Reloader::new());
    let keyspaces = [DEFAULT_NAME, "events", "leases"];
    for issuer in keyspaces {
        let token = jwt.issue(issuer, &login(), NOW_S).unwrap();
        for keyspace in keyspaces {
            let verified = Verifier::new(jwt.clone(), keyspace).verify(&token, NOW_S);
            assert_eq!(verified, ada().filter(|_| keyspace == issuer));
        }
    }
}

/// Tokens of other issuers: `exp` is optional, `nbf` counts, and the user and revision are needed.
#[test]
fn claims_of_other_issuers() {
    let (_scratch, jwt) = hmac("jwt-claims", &Reloader::new());
    let mut verifier = Verifier::new(jwt.clone(), DEFAULT_NAME);
    let unbound = Login { history: None, password: None, ..login() };
    let rows = [
        (json!({ "username": "ada", "revision": 7.0, "aud": "etcd" }), Some(unbound)),
        (json!({ "username": "ada", "revision": 7, "nbf": NOW_S + 1 }), None),
        (json!({ "username": "ada", "revision": 7, "exp": "never" }), None),
        (json!({ "username": "ada" }), None),
        (json!({ "username": 1, "revision": 7 }), None),
    ];
    for (claims, expected) in rows {
        let token = jwt.keys.current().sign(&claims).unwrap();
        assert_eq!(verifier.verify(&token, NOW_S), expected, "{claims}");
    }
}
