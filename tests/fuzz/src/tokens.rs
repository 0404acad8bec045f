//! Fuzzes the verification of tokens and of password hashes. The input is a token.
//!
//! - FT1 Only the JWT that was issued is accepted, and only as its user.
//! - FT2 A simple token has only one accepted spelling: it must end with its index, exactly as the
//!   server formats it.
//! - FT3 A stored hash, which a client can supply, is rejected or compared without a panic.

use std::sync::LazyLock;

use ringbolt_server::api::auth::jwt::{Jwt, Login, Verifier};
use ringbolt_server::api::auth::{Tokens, password, simple};
use ringbolt_server::process::reload::Reloader;

const KEYSPACE: &str = "default";
const NOW_S: u64 = 1_800_000_000;
/// The start of a bcrypt hash with the lowest cost. Higher ones would make an input take minutes.
const CHEAP_HASH: &[u8] = b"$2a$04$";

/// An HMAC key and the one token that it has signed. Any constant file will do as the secret.
static ISSUED: LazyLock<(Jwt, String)> = LazyLock::new(|| {
    let flag =
        concat!("jwt,sign-method=HS256,priv-key=", env!("CARGO_MANIFEST_DIR"), "/Cargo.toml");
    let Ok(Tokens::Jwt(jwt)) = Tokens::load(flag, &Reloader::new()) else { panic!("{flag}") };
    let token = jwt.issue(KEYSPACE, &login(), NOW_S).expect("the key signs");
    (jwt, token)
});

fn login() -> Login {
    Login { user: "ada".into(), revision: 7, history: Some(8), password: Some(9) }
}

/// Runs one input and panics if an invariant is violated.
pub fn run(input: &[u8]) {
    if input.starts_with(CHEAP_HASH) {
        assert!(!password::matches("no hash of this is among the seeds", input), "FT3");
    }
    let Ok(token) = std::str::from_utf8(input) else { return };
    let (jwt, issued) = &*ISSUED;
    let expected = (token == issued).then(login);
    assert_eq!(Verifier::new(jwt.clone(), KEYSPACE).verify(token, NOW_S), expected, "FT1");
    if let Some((index, _)) = simple::parse(token) {
        assert_eq!(token[16..], format!(".{}", index.0), "FT2");
    }
}

/// The seed corpus: the issued JWT, the same without a signature, a simple token and a hash.
#[must_use]
pub fn seeds() -> Vec<Vec<u8>> {
    let issued = &ISSUED.1;
    let claims = issued.split('.').nth(1).unwrap_or_default();
    let unsigned = format!("eyJhbGciOiJub25lIn0.{claims}.");
    let hash = [CHEAP_HASH, &[b'.'; 53]].concat();
    vec![issued.clone().into(), unsigned.into(), b"abcdefghijklmnop.12".to_vec(), hash]
}

/// Separators, and the base64 of JSON fragments that a JWT's header may contain.
#[must_use]
pub fn words() -> Vec<Vec<u8>> {
    let words = [".", "=", "e30", "eyJhbGciOiJSUzI1NiJ9", "eyJqd2siOnt9fQ", "W1tbW1tb", "$2a$04$"];
    words.map(Vec::from).to_vec()
}
