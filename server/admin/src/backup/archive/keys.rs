//! The age keys of encrypted backups: public ones to write, private ones to read.
//!
//! No message quotes a key, because a private key may have been given in place of a public one.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::limits::{KEY_FILE_BYTES_MAX, RECIPIENTS_MAX};

const SECRET_PREFIX: &str = "AGE-SECRET-KEY-";

/// The flags that turn encryption on.
#[derive(clap::Args, Clone, Debug, Default)]
pub struct Encryption {
    /// Encrypt to this age public key, which begins with age1; may be repeated
    #[arg(long = "recipient", value_name = "KEY")]
    pub recipients: Vec<String>,
    /// Encrypt to the age public keys in this file, one a line; may be repeated
    #[arg(long = "recipients-file", value_name = "FILE")]
    pub recipients_files: Vec<PathBuf>,
}

/// The flag for reading encrypted backups.
#[derive(clap::Args, Clone, Debug, Default)]
pub struct Decryption {
    /// File with the age private key that decrypts the backups; may be repeated
    #[arg(long = "identity", value_name = "FILE")]
    pub identity_files: Vec<PathBuf>,
}

/// The public keys that new objects are encrypted to. Without any they are not encrypted.
#[derive(Clone, Default)]
pub struct Recipients(Vec<Arc<dyn age::Recipient + Send + Sync>>);

/// The private keys that objects are decrypted with.
#[derive(Default)]
pub struct Identities(Vec<Box<dyn age::Identity + Send + Sync>>);

impl Encryption {
    /// Reads and checks the keys.
    ///
    /// # Errors
    /// A file cannot be read or has no key; a key is invalid; the keys cannot be combined.
    pub fn recipients(&self) -> Result<Recipients, String> {
        let mut keys = Vec::new();
        for key in &self.recipients {
            keys.push(parse_recipient(key).map_err(|cause| format!("--recipient {cause}"))?);
        }
        for path in &self.recipients_files {
            let (text, before) = (read_key_file(path)?, keys.len());
            for (number, line) in (1..).zip(text.lines().map(str::trim)) {
                if !line.is_empty() && !line.starts_with('#') {
                    let place = |cause| format!("line {number} of {} {cause}", path.display());
                    keys.push(parse_recipient(line).map_err(place)?);
                }
            }
            if keys.len() == before {
                return Err(format!("{} has no public key", path.display()));
            }
        }
        if keys.len() > RECIPIENTS_MAX {
            return Err(format!("{} recipients; the limit is {RECIPIENTS_MAX}", keys.len()));
        }
        let recipients = Recipients(keys);
        recipients.encryptor()?;
        Ok(recipients)
    }
}

impl Decryption {
    /// Reads the keys.
    ///
    /// # Errors
    /// A file cannot be read, or holds something other than private keys.
    pub fn identities(&self) -> Result<Identities, String> {
        let mut keys = Vec::new();
        for path in &self.identity_files {
            let text = read_key_file(path)?;
            let file = age::IdentityFile::from_buffer(text.as_bytes()).ok();
            let found = file.and_then(|file| file.into_identities().ok());
            keys.extend(found.filter(|found| !found.is_empty()).ok_or_else(|| {
                let path = path.display();
                format!("{path} is not a file of age private keys (AGE-SECRET-KEY-…)")
            })?);
        }
        Ok(Identities(keys))
    }
}

impl Recipients {
    /// True if objects are not encrypted.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// An encryptor with a new file key, unless there are no recipients.
    pub(super) fn encryptor(&self) -> Result<Option<age::Encryptor>, String> {
        if self.is_empty() {
            return Ok(None);
        }
        let keys = self.0.iter().map(|key| key.as_ref() as &dyn age::Recipient);
        let encryptor = age::Encryptor::with_recipients(keys);
        encryptor.map(Some).map_err(|error| format!("cannot encrypt to these keys: {error}"))
    }
}

impl Identities {
    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = &dyn age::Identity> {
        self.0.iter().map(|key| key.as_ref() as &dyn age::Identity)
    }
}

#[expect(deprecated, reason = "age-keygen makes X25519 keys unless it is told otherwise")]
fn parse_recipient(key: &str) -> Result<Arc<dyn age::Recipient + Send + Sync>, &'static str> {
    if let Ok(key) = key.parse::<age::x25519::Recipient>() {
        Ok(Arc::new(key))
    } else if let Ok(key) = key.parse::<age::pq::Recipient>() {
        Ok(Arc::new(key))
    } else if key.starts_with(SECRET_PREFIX) {
        Err("is a private key; give its public key, which `age-keygen -y` prints")
    } else {
        Err("is not an age public key (age1…)")
    }
}

fn read_key_file(path: &Path) -> Result<String, String> {
    if path.to_string_lossy().contains(SECRET_PREFIX) {
        return Err("a private key was given in place of a file name; name its file".to_owned());
    }
    let mut text = String::new();
    File::open(path)
        .and_then(|file| file.take(KEY_FILE_BYTES_MAX + 1).read_to_string(&mut text))
        .map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    if text.len() as u64 > KEY_FILE_BYTES_MAX {
        return Err(format!("{} is too large for a file of keys", path.display()));
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_private_key_in_place_of_a_file_is_not_quoted() {
        let files = vec![PathBuf::from(format!("{SECRET_PREFIX}1HUSH"))];
        let reading = Decryption { identity_files: files.clone() }.identities().err();
        let writing =
            Encryption { recipients_files: files, ..Default::default() }.recipients().err();
        for error in [reading.unwrap(), writing.unwrap()] {
            assert!(error.contains("private key") && !error.contains("HUSH"), "{error}");
        }
    }
}
