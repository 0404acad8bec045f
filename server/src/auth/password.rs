//! Password hashes, in the form that etcd stores. Hashing and matching take tens of milliseconds at
//! the default cost, so they run on [`super::Workers`].

use bcrypt::Version;
use bytes::Bytes;

use super::limits::PASSWORD_BYTES_MAX;

/// The part of a password that bcrypt reads.
#[must_use]
pub fn significant(password: &str) -> Vec<u8> {
    password.bytes().take(PASSWORD_BYTES_MAX).collect()
}

/// Hashes a password with a new salt.
///
/// # Errors
/// etcd's text for a password that is too long, or the failure of the system's random source.
pub fn hash(password: &str, cost: u32) -> Result<Bytes, String> {
    if password.len() > PASSWORD_BYTES_MAX {
        return Err(format!("bcrypt: password length exceeds {PASSWORD_BYTES_MAX} bytes"));
    }
    let parts =
        bcrypt::hash_with_result(password, cost).map_err(|error| format!("bcrypt: {error}"))?;
    Ok(parts.format_for_version(Version::TwoA).into())
}

/// Whether `hash` is that of `password`. No password matches a malformed hash.
#[must_use]
pub fn matches(password: impl AsRef<[u8]>, hash: &[u8]) -> bool {
    std::str::from_utf8(hash).is_ok_and(|hash| bcrypt::verify(password, hash).unwrap_or(false))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A hash has etcd's prefix, and matches only its password, which may be empty or 72 bytes.
    #[test]
    fn a_hash_matches_only_its_password() {
        let longest = "x".repeat(PASSWORD_BYTES_MAX);
        for password in ["", "pass\0word", &longest] {
            let hashed = hash(password, 4).unwrap();
            assert!(hashed.starts_with(b"$2a$04$") && matches(password, &hashed));
            assert!(!matches("pass", &hashed) && !matches(&longest[1..], &hashed));
        }
        let error = hash(&format!("{longest}x"), 4).unwrap_err();
        assert_eq!(error, "bcrypt: password length exceeds 72 bytes");
        assert!(!matches("", b"") && !matches("", b"$2a$04$\xff"));
    }
}
