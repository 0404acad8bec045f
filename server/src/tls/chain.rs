//! Finds a path from a presented certificate to a trusted one, by the rules of Go's `crypto/x509`.
//!
//! rustls's own verifier does not fit etcd's users. It refuses version 1 certificates, which
//! `openssl x509 -req` makes, and a CA's certificate as a leaf; and it ignores the expiry, usage
//! and path length of a trusted certificate. It is used here for name constraints only.
//!
//! A path is accepted if:
//! - C1: its last certificate, which may be the leaf itself, is in the trusted set;
//! - C2: each other certificate names the next as its issuer and has a valid signature by it;
//! - C3: each certificate, the trusted one included, is valid now, allows the role, has a supported
//!   key and has no unknown critical extension;
//! - C4: each issuer is a CA that may sign certificates; only a trusted one may be of version 1;
//! - C5: no issuer's path length or name constraints are violated, and no policy is required.

use std::sync::Arc;
use std::time::Duration;

use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{CertificateError, Error, RootCertStore};

use super::certificate::Certificate;
use super::error::{rejected, time_text};
use super::limits::SIGNATURE_CHECKS_MAX;
use super::protocol::ALGORITHMS;

/// The role in the handshake of the certificate's owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// It dialed.
    Client,
    /// It listens.
    Server,
}

/// Verifies `leaf`. The `intermediates` are untrusted, in any order, and need not all be used.
///
/// # Errors
/// The reason for which the last candidate path failed, or `UnknownIssuer` if there was none.
pub fn verify(
    leaf: &Certificate,
    intermediates: &[Certificate],
    trusted: &[Certificate],
    role: Role,
    now: UnixTime,
) -> Result<(), Error> {
    let unix = |seconds: i64| {
        UnixTime::since_unix_epoch(Duration::from_secs(seconds.try_into().unwrap_or(0)))
    };
    // These two have an alert of their own, which tells the other side what is wrong.
    let (not_before, not_after) = (unix(leaf.not_before), unix(leaf.not_after));
    if now > not_after {
        return Err(CertificateError::ExpiredContext { time: now, not_after }.into());
    }
    if now < not_before {
        return Err(CertificateError::NotValidYetContext { time: now, not_before }.into());
    }
    let mut search = Search {
        intermediates,
        trusted,
        role,
        now,
        path: vec![leaf],
        signature_checks: 0,
        failure: None,
    };
    search.check_alone(leaf).map_err(rejected)?;
    if trusted.iter().any(|known| known.der == leaf.der) || search.extend(leaf) {
        return Ok(());
    }
    Err(search.failure.map_or(CertificateError::UnknownIssuer.into(), rejected))
}

/// A depth-first search for a path.
struct Search<'a> {
    intermediates: &'a [Certificate],
    trusted: &'a [Certificate],
    role: Role,
    now: UnixTime,
    /// The leaf, and the issuers that have passed their checks so far.
    path: Vec<&'a Certificate>,
    signature_checks: usize,
    failure: Option<String>,
}

impl<'a> Search<'a> {
    /// Whether the path, which ends in `child`, can be completed.
    fn extend(&mut self, child: &'a Certificate) -> bool {
        let trusted = self.trusted.iter().map(|issuer| (issuer, true));
        let candidates = trusted.chain(self.intermediates.iter().map(|issuer| (issuer, false)));
        for (issuer, is_trusted) in candidates.filter(|(it, _)| it.subject.der == child.issuer.der)
        {
            if !is_trusted && self.path.iter().any(|used| used.der == issuer.der) {
                continue;
            }
            if self.signature_checks == SIGNATURE_CHECKS_MAX {
                self.failure = Some(format!("no path after {SIGNATURE_CHECKS_MAX} signatures"));
                return false;
            }
            self.signature_checks += 1;
            match self.check_issuer(child, issuer, is_trusted) {
                Ok(true) => {}
                Ok(false) => continue,
                Err(reason) => {
                    self.failure = Some(reason);
                    continue;
                }
            }
            self.path.push(issuer);
            let is_complete =
                if is_trusted { self.has_permitted_names(issuer) } else { self.extend(issuer) };
            if is_complete {
                return true;
            }
            self.path.pop();
        }
        false
    }

    /// C3.
    fn check_alone(&self, certificate: &Certificate) -> Result<(), String> {
        let Certificate { not_before, not_after, extensions, .. } = certificate;
        let now = self.now.as_secs().cast_signed();
        let fault = if now > *not_after {
            format!("has expired on {}", time_text(*not_after))
        } else if now < *not_before {
            format!("is not valid before {}", time_text(*not_before))
        } else if self.role == Role::Client && extensions.forbids_clients {
            "lacks clientAuth in its extendedKeyUsage".to_owned()
        } else if self.role == Role::Server && extensions.forbids_servers {
            "lacks serverAuth in its extendedKeyUsage".to_owned()
        } else if let Some(key) = certificate.key.unsupported() {
            format!("has {key}")
        } else if let Some(oid) = &extensions.unknown_critical {
            format!("has the unknown critical extension {oid}")
        } else {
            return Ok(());
        };
        Err(reissue(certificate, &fault))
    }

    /// C2 to C5, except for names. Returns false if `issuer` only has the name of the real issuer,
    /// as during the rotation of a CA.
    fn check_issuer(
        &self,
        child: &Certificate,
        issuer: &Certificate,
        is_trusted: bool,
    ) -> Result<bool, String> {
        if !child.has_supported_signature() {
            return Err(reissue(child, "is signed with SHA-1 or another unsupported algorithm"));
        }
        if child.extensions.requires_policy {
            return Err(reissue(child, "has requireExplicitPolicy, which is not supported"));
        }
        if let Some(key) = issuer.key.unsupported() {
            return Err(reissue(issuer, &format!("has {key}")));
        }
        if !child.is_signed_by(&issuer.key) {
            return Ok(false);
        }
        self.check_alone(issuer)?;
        let extensions = &issuer.extensions;
        let below = u32::try_from(self.path.len() - 1).unwrap_or(u32::MAX);
        let fault = if !extensions.is_ca.unwrap_or(is_trusted && !issuer.is_version_3) {
            "is not a CA: it lacks basicConstraints with CA:TRUE"
        } else if extensions.forbids_signing {
            "lacks keyCertSign in its keyUsage"
        } else if extensions.intermediates_max.is_some_and(|max| below > max) {
            "has more CAs below it than its pathlen allows"
        } else {
            return Ok(true);
        };
        Err(reissue(issuer, fault))
    }

    /// The name constraints of C5, for a complete path that ends in `anchor`.
    fn has_permitted_names(&mut self, anchor: &Certificate) -> bool {
        let Some(constrained) = self.path[1..].iter().find(|it| it.extensions.constrains_names)
        else {
            return true;
        };
        let Err(error) = self.verify_with_rustls(anchor) else { return true };
        let (leaf, ca) = (&self.path[0].subject.text, &constrained.subject.text);
        self.failure = Some(format!("{leaf:?} fails the name constraints of {ca:?} ({error})"));
        false
    }

    fn verify_with_rustls(&self, anchor: &Certificate) -> Result<(), Error> {
        let mut roots = RootCertStore::empty();
        roots.add(anchor.der.clone())?;
        let (leaf, between) = (&self.path[0].der, &self.path[1..self.path.len() - 1]);
        let between: Vec<CertificateDer<'_>> = between.iter().map(|it| it.der.clone()).collect();
        if self.role == Role::Server {
            let (leaf, all) = (ParsedCertificate::try_from(leaf)?, ALGORITHMS.all);
            return verify_server_cert_signed_by_trust_anchor(
                &leaf, &roots, &between, self.now, all,
            );
        }
        let provider = Arc::new(aws_lc_rs::default_provider());
        let verifier =
            WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider).build();
        let verifier = verifier.map_err(|error| Error::General(error.to_string()))?;
        verifier.verify_client_cert(leaf, &between, self.now).map(|_| ())
    }
}

fn reissue(certificate: &Certificate, fault: &str) -> String {
    format!("certificate {:?} {fault}; issue a new one", certificate.subject.text)
}
