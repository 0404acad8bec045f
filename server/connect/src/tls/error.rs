//! The reasons for which the other side's certificate is rejected, and their texts.

use std::sync::Arc;

use jiff::SignedDuration;
use rustls::{CertificateError, Error, OtherError};

/// A rejection with a text of our own. The other side gets the alert `certificate_unknown`.
pub fn rejected(reason: String) -> Error {
    let reason: Box<dyn std::error::Error + Send + Sync> = reason.into();
    CertificateError::Other(OtherError(Arc::from(reason))).into()
}

/// Describes a failed handshake for the log.
#[must_use]
pub fn error_text(error: &Error) -> String {
    explain(error, "the trusted CA file")
}

/// As [`error_text`], where the trusted CAs are in `ca_file`.
#[must_use]
pub fn explain(error: &Error, ca_file: &str) -> String {
    let seconds = |time: &rustls::pki_types::UnixTime| time.as_secs().cast_signed();
    let error = match error {
        Error::InvalidCertificate(error) => error,
        Error::NoCertificatesPresented => {
            return "tls: client didn't provide a certificate".to_owned();
        }
        other => return format!("tls: {other}"),
    };
    let reason = match error {
        CertificateError::Other(reason) => reason.to_string(),
        CertificateError::UnknownIssuer => {
            format!("certificate signed by unknown authority; add its CA to {ca_file}")
        }
        CertificateError::Revoked => "certificate is revoked by the CRL file".to_owned(),
        CertificateError::ExpiredContext { not_after, .. } => {
            format!("certificate has expired on {}; renew it", time_text(seconds(not_after)))
        }
        CertificateError::NotValidYetContext { not_before, .. } => {
            let from = time_text(seconds(not_before));
            format!("certificate is not valid before {from}; check the clocks")
        }
        other => other.to_string(),
    };
    format!("tls: failed to verify certificate: {reason}")
}

/// Formats Unix seconds in UTC, such as `2026-11-30T10:50:23Z`.
pub fn time_text(seconds: i64) -> String {
    let epoch = jiff::civil::datetime(1970, 1, 1, 0, 0, 0, 0);
    format!("{:.0}Z", epoch.saturating_add(SignedDuration::from_secs(seconds.max(0))))
}
