//! The expiry of the certificates and CAs that the process is using.

use std::collections::BTreeMap;

use super::text::{Exposition, Kind, signed};
use crate::net::tls::CertificateInfo;

/// Writes one series for each certificate. A reload replaces the series, since the serial changes.
pub(super) fn write(out: &mut Exposition, certificates: &[CertificateInfo]) {
    // Two CAs of a bundle can have the same subject and serial, and a series must not repeat.
    let mut earliest = BTreeMap::new();
    for one in certificates {
        let key = (one.file.to_string_lossy(), one.flag, &*one.serial, &*one.subject);
        let not_after = earliest.entry(key).or_insert(one.not_after);
        *not_after = one.not_after.min(*not_after);
    }
    for ((file, flag, serial, subject), not_after) in earliest {
        let labels = [("file", &*file), ("flag", flag), ("serial", serial), ("subject", subject)];
        let name = "ringbolt_certificate_expiry_timestamp_seconds";
        let help = "End of a certificate's validity since the Unix epoch.";
        out.value(Kind::Gauge, name, help, &labels, signed(not_after));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Certificates with the same labels give one series with the earliest expiry time, and labels
    /// are escaped.
    #[test]
    fn equal_labels_give_one_series() {
        let ending = |not_after| CertificateInfo {
            flag: "trusted-ca-file",
            file: "/pki/ca.crt".into(),
            subject: "CN=\"a\\\n".to_owned(),
            serial: "0".to_owned(),
            not_before: 0,
            not_after,
            unsupported_key: None,
        };
        let mut out = Exposition::default();
        write(&mut out, &[ending(900), ending(500), ending(700)]);
        let text = out.text();
        let labels = r#"file="/pki/ca.crt",flag="trusted-ca-file",serial="0",subject="CN=\"a\\\n""#;
        let expected = format!("ringbolt_certificate_expiry_timestamp_seconds{{{labels}}} 500");
        assert_eq!(Vec::from_iter(text.lines().skip(2)), [expected]);
    }
}
