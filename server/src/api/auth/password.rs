//! Password hashes, in the form that etcd stores. Hashing and matching take tens of milliseconds at
//! the default cost, so they run on [`super::Workers`].

use base64::Engine;
use base64::alphabet::BCRYPT;
use base64::engine::GeneralPurpose;
use base64::engine::general_purpose::NO_PAD;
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
    // In the static server, bcrypt's own random source would need /dev/urandom.
    let mut salt = [0; 16];
    aws_lc_rs::rand::fill(&mut salt).map_err(|_| "bcrypt: the system's random source failed")?;
    let parts = bcrypt::hash_with_salt(password, cost, salt);
    let parts = parts.map_err(|error| format!("bcrypt: {error}"))?;
    Ok(parts.format_for_version(Version::TwoA).into())
}

/// Whether `hash` is that of `password`. No password matches a malformed hash.
#[must_use]
pub fn matches(password: impl AsRef<[u8]>, hash: &[u8]) -> bool {
    canonical(hash).is_some_and(|hash| bcrypt::verify(password, &hash).unwrap_or(false))
}

/// Rewrites a hash that Go reads into the one form that the `bcrypt` crate reads. Go ignores the
/// version up to 2, the separators, the salt's unused bits and all after the digest, such as the
/// newline of a shell command.
fn canonical(hash: &[u8]) -> Option<String> {
    let ([b'$', ..=b'2', b'$', rest @ ..] | [b'$', ..=b'2', _, _, rest @ ..]) = hash else {
        return None;
    };
    let text = |range| str::from_utf8(rest.get(range)?).ok();
    let (cost, salt, digest) = (text(0..2)?, text(3..25)?, text(25..56)?);
    let lenient = GeneralPurpose::new(&BCRYPT, NO_PAD.with_decode_allow_trailing_bits(true));
    Some(format!("$2a${cost}${}{digest}", lenient.encode(lenient.decode(salt).ok()?)))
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

    /// The verdicts are those of etcd 3.7.3.
    #[test]
    fn hashes_are_read_as_in_go() {
        const HASH: &str = "$2b$04$abcdefghijklmnopqrstuu0m4FNu/b0Ul0dVXpD5yXn5kdSneXCgS";
        for (from, to, is_valid) in [
            ("CgS", "CgS\r\n", true),
            ("$2b$", "$2$", true),
            ("$2b$04$", "$1z!04!", true),
            ("tuu", "tuv", true),
            ("$2b$", "$3b$", false),
            ("$2b$", " $2b$", false),
            ("$04$", "$03$", false),
            ("CgS", "CgT", false),
            ("CgS", "Cg", false),
        ] {
            let hash = HASH.replace(from, to);
            assert_eq!(matches("second", hash.as_bytes()), is_valid, "{hash}");
            assert!(!matches("other", hash.as_bytes()), "{hash}");
        }
    }
}
