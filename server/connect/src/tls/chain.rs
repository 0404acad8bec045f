//! Finds a path from a presented certificate to a trusted one, by the rules of Go's `crypto/x509`.
//!
//! rustls's own verifier does not fit etcd's users. It refuses version 1 certificates, which
//! `openssl x509 -req` makes, and a CA's certificate as a leaf; and it ignores the expiry, usage
//! and path length of a trusted certificate.
//!
//! A path is accepted if:
//! - TC1: its last certificate, which may be the leaf itself, is in the trusted set;
//! - TC2: each other certificate names the next as its issuer and has a valid signature by it;
//! - TC3: each certificate, the trusted one included, is valid now, allows the role, has a
//!   supported key and has no unknown critical extension;
//! - TC4: each issuer is a CA that may sign certificates; only a trusted one may be of version 1;
//! - TC5: no issuer's path length or name constraints are violated, and a policy that is required
//!   runs through the path.

use std::time::Duration;

use rustls::pki_types::UnixTime;
use rustls::{CertificateError, Error};

use super::certificate::Certificate;
use super::error::{rejected, time_text};
use super::limits::{NAME_COMPARISONS_MAX, SIGNATURE_CHECKS_MAX};
use super::policies;

/// The role in the handshake of the certificate's owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The certificate's owner opened the connection.
    Client,
    /// The certificate's owner accepted the connection.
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
    // An expired leaf and one that is not yet valid each have their own TLS alert, which tells the
    // other side what is wrong.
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
        name_comparisons: 0,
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
    name_comparisons: usize,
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
            let is_complete = match is_trusted {
                true => self.check_path().map_err(|reason| self.failure = Some(reason)).is_ok(),
                false => self.extend(issuer),
            };
            if is_complete {
                return true;
            }
            self.path.pop();
        }
        false
    }

    /// Checks what concerns one certificate alone: its validity period, role, key and critical
    /// extensions (TC3).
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
        } else if extensions.has_malformed_constraints {
            "has malformed nameConstraints".to_owned()
        } else {
            return Ok(());
        };
        Err(reissue(certificate, &fault))
    }

    /// Checks that `issuer` has signed `child` and was allowed to (TC2 to TC5, except for names and
    /// policies). Returns false if `issuer` only has the name of the real issuer, as during the
    /// rotation of a CA.
    fn check_issuer(
        &self,
        child: &Certificate,
        issuer: &Certificate,
        is_trusted: bool,
    ) -> Result<bool, String> {
        if !child.has_supported_signature() {
            return Err(reissue(child, "is signed with SHA-1 or another unsupported algorithm"));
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

    /// The name constraints and policies of TC5, for a complete path.
    fn check_path(&mut self) -> Result<(), String> {
        for (index, ca) in self.path.iter().enumerate() {
            let Some(constraints) = &ca.extensions.name_constraints else { continue };
            for below in &self.path[..index] {
                self.name_comparisons += constraints.comparisons(&below.extensions);
                let outcome = match self.name_comparisons {
                    ..=NAME_COMPARISONS_MAX => constraints.check(&below.extensions),
                    _ => Err("there are too many names to compare".to_owned()),
                };
                outcome.map_err(|fault| {
                    let ca = &ca.subject.text;
                    reissue(below, &format!("fails the name constraints of {ca:?}: {fault}"))
                })?;
            }
        }
        if !policies::are_valid(&self.path[..self.path.len() - 1]) {
            let fault = "has no policy that its CAs allow (requireExplicitPolicy, policyMappings)";
            return Err(reissue(self.path[0], fault));
        }
        Ok(())
    }
}

fn reissue(certificate: &Certificate, fault: &str) -> String {
    format!("certificate {:?} {fault}; issue a new one", certificate.subject.text)
}
