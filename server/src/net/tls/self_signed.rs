//! The certificates of `--auto-tls` and `--peer-auto-tls`.

use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use rcgen::{CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, KeyPair};
use ringbolt_connect::file::read_file;
use ringbolt_io::process;

use super::files::Source;
use super::limits::SELF_SIGNED_YEARS_MAX;
use crate::config::url::{BindAddress, Url, without_zone};
use crate::log;
use crate::process::fatal::io_error_text;

/// The average Gregorian year.
const YEAR_S: u64 = 31_556_952;

/// Creates the two files, unless both exist and the certificate has not expired. The certificate
/// names the hosts of `urls`.
///
/// # Errors
/// A file cannot be written.
pub fn ensure(chain: &Source, key: &Source, urls: &[&Url], years: u64) -> Result<(), String> {
    let now_s = process::wall_now().as_secs();
    let has_expired =
        || chain.certificates(read_file).is_ok_and(|it| it[0].not_after < now_s.cast_signed());
    if chain.path.exists() && key.path.exists() && !has_expired() {
        return Ok(());
    }
    let (certificate, secret) = generate(urls, now_s, years)
        .map_err(|error| chain.error(&format!("{error}; give a certificate and a key instead")))?;
    let write = || {
        process::create_private_dir(chain.path.parent().unwrap_or(Path::new(".")))?;
        // The certificate is removed first and written last, so that a crash leaves no mismatched
        // pair.
        remove(&chain.path)?;
        remove(&key.path)?;
        process::write_text(&key.path, &secret)?;
        let unfinished = chain.path.with_extension("tmp");
        process::write_text(&unfinished, &certificate)?;
        fs::rename(unfinished, &chain.path)
    };
    write().map_err(|error| format!("--{}: {}", chain.flag, io_error_text(&chain.path, &error)))?;
    log::info("created cert file", vec![("path", chain.path.display().to_string().into())]);
    log::info("created key file", vec![("path", key.path.display().to_string().into())]);
    Ok(())
}

/// Returns a certificate and its P-256 key, in PEM.
fn generate(urls: &[&Url], now_s: u64, years: u64) -> Result<(String, String), rcgen::Error> {
    let mut hosts: Vec<String> = urls.iter().filter_map(|url| host(url)).collect();
    hosts.sort();
    hosts.dedup();
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, "etcd");
    params.not_before = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(now_s);
    params.not_after =
        params.not_before + Duration::from_secs(years.min(SELF_SIGNED_YEARS_MAX) * YEAR_S);
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    let key = KeyPair::generate()?;
    Ok((params.self_signed(&key)?.pem(), key.serialize_pem()))
}

fn host(url: &Url) -> Option<String> {
    let BindAddress::Tcp(host, _port) = url.bind_address() else { return None };
    (!host.is_empty() && host.is_ascii()).then(|| without_zone(&host).to_owned())
}

fn remove(file: &Path) -> io::Result<()> {
    match fs::remove_file(file) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
