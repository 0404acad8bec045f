//! Simple tokens, in etcd's form: 16 random letters, a dot, and the index of the Raft entry that
//! issued the token. The entry holds only a hash of the letters, unless the cluster is mixed.

use aws_lc_rs::{digest, rand};
use ringbolt_engine::RaftIndex;
use ringbolt_engine::auth::TokenDigest;
use ringbolt_engine::state::etcd::login_token;

const LETTERS: &[u8; 52] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
/// 16 random letters give 91 random bits.
const SECRET_LETTERS: usize = 16;
/// Replaces the first letter of a token that was issued without a log entry.
const LOCAL_MARK: &str = "_";

/// The random part of a token.
pub struct Secret(String);

impl Secret {
    /// Draws a secret from the system's random source. `None` if that fails.
    #[must_use]
    pub fn generate() -> Option<Secret> {
        let mut bytes = [0; size_of::<u128>()];
        rand::fill(&mut bytes).ok()?;
        let (mut number, base) = (u128::from_le_bytes(bytes), LETTERS.len() as u128);
        let letters = (0..SECRET_LETTERS).map(|_| {
            let digit = usize::try_from(number % base).ok()?;
            number /= base;
            Some(char::from(LETTERS[digit]))
        });
        letters.collect::<Option<String>>().map(Secret)
    }

    /// Marks the secret of a token that only this member will know; see [`is_local`].
    #[must_use]
    pub fn into_local(self) -> Secret {
        Secret(format!("{LOCAL_MARK}{}", &self.0[LOCAL_MARK.len()..]))
    }

    /// The hash by which members recognize the secret.
    #[must_use]
    pub fn digest(&self) -> TokenDigest {
        digest_of(&self.0)
    }

    /// The secret itself, in the form of a digest. It replaces the hash in a mixed cluster (one
    /// that may have etcd members), because etcd needs the plain secret.
    #[must_use]
    pub fn for_etcd(&self) -> TokenDigest {
        login_token(self.0.as_bytes()).expect("a secret is shorter than a digest")
    }

    /// The token, once the entry with the digest has been applied at `index`.
    #[must_use]
    pub fn into_token(self, index: RaftIndex) -> String {
        format!("{}.{}", self.0, index.0)
    }
}

/// The index and the digest under which members know `token`, if it is well formed.
#[must_use]
pub fn parse(token: &str) -> Option<(RaftIndex, TokenDigest)> {
    let (secret, rest) = token.split_at_checked(SECRET_LETTERS)?;
    let index = rest.strip_prefix('.').filter(|index| !index.starts_with(['+', '0']))?;
    Some((RaftIndex(index.parse().ok()?), digest_of(secret)))
}

/// Whether `token` comes from a member that was cut off from its cluster, and so is valid nowhere
/// else.
#[must_use]
pub fn is_local(token: &str) -> bool {
    token.starts_with(LOCAL_MARK)
}

/// The value under which members have stored `token`, if it was issued while the cluster was mixed.
/// See [`Secret::for_etcd`].
#[must_use]
pub fn for_etcd(token: &str) -> Option<TokenDigest> {
    login_token(token.as_bytes().get(..SECRET_LETTERS)?)
}

fn digest_of(secret: &str) -> TokenDigest {
    let digest = digest::digest(&digest::SHA256, secret.as_bytes());
    digest.as_ref().try_into().expect("SHA-256 has 32 bytes")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A token has exactly one spelling, and no two secrets are the same.
    #[test]
    fn tokens_parse_to_what_was_issued() {
        let (secret, other) = (Secret::generate().unwrap(), Secret::generate().unwrap());
        let digest = secret.digest();
        assert_ne!(digest, other.digest());
        let token = secret.into_token(RaftIndex(12));
        assert!(token[..16].bytes().all(|byte| byte.is_ascii_alphabetic()), "{token}");
        assert_eq!(parse(&token), Some((RaftIndex(12), digest)));
        for suffix in ["", ".", ".+12", ".012", ".12.", "x.12", ".-1", ".18446744073709551616"] {
            assert_eq!(parse(&format!("{}{suffix}", &token[..16])), None, "{suffix}");
        }
        assert_eq!(parse("aaaaaaaaaaaaaaaé.1"), None);
    }
}
