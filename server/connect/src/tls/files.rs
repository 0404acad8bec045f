//! Reads certificates, keys and CRLs. An error names the flag, the file, the cause and the next
//! step, and never quotes the file, which may hold a key.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Arc, LazyLock};

use ringbolt_io::error_text;
use rustls::DistinguishedName;
use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use rustls_native_certs::load_certs_from_paths;
use x509_parser::num_bigint::BigInt;
use x509_parser::parse_x509_crl;

use super::certificate::Certificate;
use super::limits::{CA_HINTS_BYTES_MAX, CRL_FILE_BYTES_MAX, PEM_FILE_BYTES_MAX};
use crate::file::{Reader, quoted, read_file};

/// Where distributions keep the bundle of public CAs. The first that exists is used.
const SYSTEM_BUNDLES: [&str; 6] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/pki/tls/cacert.pem",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/cert.pem",
];
/// The directories whose files are trusted as well.
const SYSTEM_DIRECTORIES: [&str; 2] = ["/etc/ssl/certs", "/etc/pki/tls/certs"];

/// The CAs of the system, which are trusted where no CA file is given. Read once, on first use.
pub static SYSTEM_CAS: LazyLock<Arc<Authorities>> = LazyLock::new(|| Arc::new(system_cas()));

/// A file and the flag that names it.
#[derive(Clone, Debug)]
pub struct Source {
    /// The flag, without dashes in front, or a variable, in capitals.
    pub flag: &'static str,
    /// The path of the file, as the flag or variable gives it.
    pub path: PathBuf,
}

/// A certificate chain with the key of its first certificate.
pub struct KeyPair {
    /// The chain, leaf first.
    pub certificates: Vec<Certificate>,
    /// The chain and the key, for rustls.
    pub key: Arc<CertifiedKey>,
}

/// A set of trusted certificates.
#[derive(Debug, Default)]
pub struct Authorities {
    /// The certificates, without duplicates.
    pub certificates: Vec<Certificate>,
    /// The subjects of the trusted certificates, by which a client chooses its own certificate. If
    /// this is empty, the client may choose any.
    pub hints: Vec<DistinguishedName>,
}

/// The serial numbers that a CRL file lists.
pub type Revoked = BTreeSet<BigInt>;

impl Source {
    /// The message for `cause`, which includes the next step.
    pub fn error(&self, cause: &str) -> String {
        format!("{} {}: {cause}", self.name(), self.path.display())
    }

    fn name(&self) -> String {
        let dashes = if self.flag.starts_with(char::is_uppercase) { "" } else { "--" };
        format!("{dashes}{}", self.flag)
    }

    fn read(&self, read: Reader, bytes_max: usize) -> Result<Vec<u8>, String> {
        read(&self.path, bytes_max).map_err(|error| {
            let (path, shell) = (self.path.display(), quoted(&self.path));
            let next = format!("check the path and its permissions with: ls -lL {shell}");
            format!("{}: open {path}: {}; {next}", self.name(), error_text(&error))
        })
    }

    /// Reads the file's certificates in their order. There is at least one.
    pub fn certificates(&self, read: Reader) -> Result<Vec<Certificate>, String> {
        let text = self.read(read, PEM_FILE_BYTES_MAX)?;
        let mut certificates = Vec::new();
        for der in CertificateDer::pem_slice_iter(&text) {
            let der = der.map_err(|error| self.error(pem_error(&error, &text)))?;
            certificates.push(Certificate::parse(&der).map_err(|error| {
                let number = certificates.len() + 1;
                self.error(&format!("block {number}: {error}; replace or remove it"))
            })?);
        }
        if certificates.is_empty() {
            return Err(self.error(
                "no PEM block CERTIFICATE; give a certificate in PEM (openssl x509 -inform DER \
                 converts one)",
            ));
        }
        Ok(certificates)
    }
}

/// Reads a chain and its key, which may be in the same file.
pub fn key_pair(chain: &Source, key: &Source, read: Reader) -> Result<KeyPair, String> {
    let certificates = chain.certificates(read)?;
    let leaf = &certificates[0];
    if let Some(kind) = leaf.key.unsupported() {
        return Err(chain.error(&format!("the certificate has {kind}; issue a new one")));
    }
    let text = key.read(read, PEM_FILE_BYTES_MAX)?;
    let labelled = PrivateKeyDer::from_pem_slice(&text).map_err(|error| match error {
        pem::Error::NoItemsFound if !is_encrypted(&text) => {
            key.error("no PEM block PRIVATE KEY; give the key in PEM, as PKCS#8, PKCS#1 or SEC1")
        }
        error => key.error(pem_error(&error, &text)),
    })?;
    // As in Go, the contents decide the format, because some tools write the wrong label.
    let der = PrivateKeyDer::try_from(labelled.secret_der()).ok();
    let Some(signer) = der.and_then(|der| any_supported_type(&der).ok()) else {
        return Err(key.error(
            "the key is damaged or of an unsupported type; give the certificate's key, and check \
             it with: openssl pkey -check -noout -in FILE",
        ));
    };
    if signer.public_key().is_none_or(|public| public.as_ref() != leaf.key.der) {
        return Err(key.error(&format!(
            "private key does not match public key of {:?}, the first certificate in {}; give the \
             files of one pair, with the server's own certificate before those of its CAs",
            leaf.subject.text,
            chain.path.display()
        )));
    }
    let ders = certificates.iter().map(|certificate| certificate.der.clone()).collect();
    Ok(KeyPair { certificates, key: Arc::new(CertifiedKey::new(ders, signer)) })
}

/// Reads a bundle of trusted certificates.
pub fn authorities(source: &Source, read: Reader) -> Result<Authorities, String> {
    let mut certificates = source.certificates(read)?;
    let unusable: Option<Vec<String>> =
        certificates.iter().map(|it| it.key.unsupported()).collect();
    if let Some([kind, ..]) = unusable.as_deref() {
        return Err(source.error(&format!("the CA has {kind}; replace the CA")));
    }
    let mut seen = BTreeSet::new();
    certificates.retain(|certificate| seen.insert(certificate.der.to_vec()));
    let subjects: BTreeSet<&Vec<u8>> = certificates.iter().map(|it| &it.subject.der).collect();
    let hints = match subjects.iter().map(|name| name.len() + 2).sum() {
        ..=CA_HINTS_BYTES_MAX => subjects.into_iter().map(|name| name.clone().into()).collect(),
        _ => Vec::new(),
    };
    Ok(Authorities { certificates, hints })
}

/// Reads one CRL in DER, or any number in PEM. As in etcd, the operator's choice of the file is
/// trusted: its issuer, signature and dates are not checked.
pub fn revoked(source: &Source) -> Result<Revoked, String> {
    let bytes = source.read(read_file, CRL_FILE_BYTES_MAX)?;
    let blocks: Result<Vec<_>, _> = CertificateRevocationListDer::pem_slice_iter(&bytes).collect();
    let mut lists = blocks.map_err(|error| source.error(pem_error(&error, &bytes)))?;
    if lists.is_empty() {
        lists.push(bytes.into());
    }
    let mut serials = Revoked::new();
    for der in &lists {
        let Ok(([], list)) = parse_x509_crl(der) else {
            return Err(source.error("not a CRL; give one in DER, or one or more in PEM"));
        };
        let entries = list.iter_revoked_certificates();
        serials.extend(entries.map(|entry| BigInt::from_signed_bytes_be(entry.raw_serial())));
    }
    Ok(serials)
}

/// Reads the files that Go reads, and skips what is unreadable. The library's own choice of files
/// would differ from etcd's: it drops the default folders if only `SSL_CERT_FILE` is set.
fn system_cas() -> Authorities {
    let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty());
    let bundle = variable("SSL_CERT_FILE").map(PathBuf::from);
    let bundle = bundle.or_else(|| SYSTEM_BUNDLES.iter().map(PathBuf::from).find(|it| it.exists()));
    let directories: Vec<PathBuf> = match variable("SSL_CERT_DIR") {
        Some(list) => std::env::split_paths(&list).collect(),
        None => SYSTEM_DIRECTORIES.iter().map(PathBuf::from).collect(),
    };
    let in_directories = directories.iter().map(|it| load_certs_from_paths(None, Some(it)));
    let loaded = in_directories.chain([load_certs_from_paths(bundle.as_deref(), None)]);
    let ders = BTreeSet::from_iter(loaded.flat_map(|it| it.certs).map(|der| der.to_vec()));
    let certificates = ders.iter().filter_map(|der| Certificate::parse(der).ok()).collect();
    Authorities { certificates, hints: Vec::new() }
}

fn pem_error(error: &pem::Error, text: &[u8]) -> &'static str {
    match error {
        pem::Error::MissingSectionEnd { .. } => "a PEM block has no END line; copy the whole file",
        _ if is_encrypted(text) => "the key is encrypted; decrypt it with: openssl pkey -in FILE",
        _ => "a PEM block is damaged; copy the file again, with its line breaks",
    }
}

fn is_encrypted(text: &[u8]) -> bool {
    let text = String::from_utf8_lossy(text);
    text.contains("BEGIN ENCRYPTED PRIVATE KEY") || text.contains("Proc-Type: 4,ENCRYPTED")
}
