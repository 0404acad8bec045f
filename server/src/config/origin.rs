//! The origins of web pages, as `--cors` lists them and as browsers send them.

use super::url::{self, Url, split_host_port};

/// Parses the value of `--cors`. Unlike in etcd, an origin needs no port, because browsers leave
/// out the default one.
///
/// # Errors
/// As [`Url::parse_list`].
pub(super) fn parse_list(text: &str) -> Result<Vec<String>, String> {
    let origins = Vec::from_iter(text.split(',').map(|origin| with_port(origin.trim())));
    Ok(url::to_strings(&Url::parse_list(&origins.join(","))?))
}

/// Adds the default port of its scheme to an origin that has no port.
#[must_use]
pub fn with_port(origin: &str) -> String {
    let lacks_port = |rest: &str| !rest.contains('/') && split_host_port(rest).is_none();
    match origin.split_once("://") {
        Some(("http", rest)) if lacks_port(rest) => format!("{origin}:80"),
        Some(("https", rest)) if lacks_port(rest) => format!("{origin}:443"),
        _ => origin.to_owned(),
    }
}
