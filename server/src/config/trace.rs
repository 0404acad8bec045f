//! The settings of distributed tracing: etcd's five flags, and OpenTelemetry's `OTEL_*` variables.
//!
//! As in etcd, the variables apply beside a configuration file too, and no value stops the start.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD_NO_PAD, Engine};
use percent_encoding::percent_decode_str;
use ringbolt_connect::endpoint::Endpoint;
use ringbolt_connect::tls::Source;

use super::limits::TRACE_HEADERS_BYTES_MAX;
use super::notice::Notice;
use super::secret;
use super::url::Url;
use super::value::Settings;

/// The sampling rate at which every call is sampled.
pub const RATE_OF_ALL: u64 = 1_000_000;
const DEFAULT_INTERVAL: Duration = Duration::from_secs(1);
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
/// A shorter secret is not hidden in error texts, because it would match their ordinary words by
/// chance.
const SECRET_BYTES_MIN: usize = 6;
const RESERVED_HEADERS: &str = "connection content-length content-type host keep-alive \
    proxy-connection te transfer-encoding upgrade";

/// The two names of a variable of the exporter. The first takes precedence.
macro_rules! otlp {
    ($name:literal) => {
        &[concat!("OTEL_EXPORTER_OTLP_TRACES_", $name), concat!("OTEL_EXPORTER_OTLP_", $name)]
    };
}

/// Which calls are sampled, and where their spans go.
#[derive(Clone, Debug)]
pub struct TraceConfig {
    /// The collector's address. Its scheme says whether it has TLS.
    pub collector: Url,
    /// The CAs of the collector; those of the system if there is no file.
    pub ca: Option<Source>,
    /// The client certificate and its key.
    pub own: Option<(Source, Source)>,
    /// The metadata of each export. It may hold credentials.
    pub headers: Vec<(String, String)>,
    /// The attributes of this process.
    pub resource: BTreeMap<String, String>,
    /// How many of [`RATE_OF_ALL`] calls without a parent are sampled.
    pub rate: u64,
    /// How long spans wait for a batch to fill.
    pub interval: Duration,
    /// The time for the export of one batch, with its retries.
    pub timeout: Duration,
}

impl TraceConfig {
    /// Returns `None` if tracing is off, or after a warning if the address or the rate is invalid.
    pub(super) fn build(
        settings: &Settings,
        environment: &[(String, String)],
        notices: &mut Vec<Notice>,
    ) -> Option<TraceConfig> {
        if !settings.flag("enable-distributed-tracing") {
            return None;
        }
        let given = settings.int("distributed-tracing-sampling-rate");
        let Ok(rate @ ..=RATE_OF_ALL) = u64::try_from(given) else {
            let text = "tracing is off; give --distributed-tracing-sampling-rate as 0 to 1000000";
            notices.push(Notice::warn(text, vec![("sampling-rate", given.into())]));
            return None;
        };
        let mut variables = Variables::new(environment, notices);
        let address = settings.text("distributed-tracing-address");
        let (ca, own) = match address.starts_with("http://") {
            true => (None, None),
            false => (variables.file(otlp!("CERTIFICATE")), variables.key_pair()),
        };
        let collector = match collector(&address, ca.is_some() || own.is_some()) {
            Ok(url) => url,
            Err(error) => {
                let text = "tracing is off; give --distributed-tracing-address as HOST:PORT";
                notices.push(Notice::warn(text, vec![("error", error.into())]));
                return None;
            }
        };
        let config = TraceConfig {
            collector,
            ca,
            own,
            headers: variables.headers(),
            resource: resource(settings, &mut variables),
            rate,
            interval: variables.time(&["OTEL_BSP_SCHEDULE_DELAY"]).unwrap_or(DEFAULT_INTERVAL),
            timeout: variables.time(otlp!("TIMEOUT")).unwrap_or(DEFAULT_TIMEOUT),
        };
        let unused = Vec::from_iter(variables.unused.into_keys());
        if !unused.is_empty() {
            let text = "OpenTelemetry variables have no effect in this server";
            variables.notices.push(Notice::warn(text, vec![("ignored", unused.into())]));
        }
        Some(config)
    }

    /// The cause of a failed export as it may be logged. A collector may quote the credentials
    /// that it rejects, and a variable may hold a key in place of its path.
    #[must_use]
    pub fn without_secrets(&self, cause: String) -> String {
        let files = self.own.iter().flat_map(|(certificate, key)| [certificate, key]);
        let mut secrets = Vec::from_iter(files.map(|file| file.path.display().to_string()));
        for (key, value) in &self.headers {
            let binary =
                BASE64_STANDARD_NO_PAD.decode(value).ok().filter(|_| key.ends_with("-bin"));
            secrets.extend(binary.and_then(|bytes| String::from_utf8(bytes).ok()));
            secrets.extend(value.split(' ').next_back().map(str::to_owned));
        }
        secrets.retain(|secret| secret.len() >= SECRET_BYTES_MIN);
        secrets.sort_by_key(String::len);
        secrets.iter().rfold(cause, |text, secret| text.replace(secret, secret::HIDDEN))
    }
}

/// Parses an endpoint, or a target as in "gRPC Name Resolution", whose default port is 443.
fn collector(address: &str, wants_tls: bool) -> Result<Url, String> {
    if secret::has_credentials(address) {
        return Err("credentials belong in OTEL_EXPORTER_OTLP_HEADERS".to_owned());
    }
    let address = address.trim_start_matches("dns:///").trim_start_matches("passthrough:///");
    // `dns:4317` is a host and its port.
    let target = address.strip_prefix("dns:").or(address.strip_prefix("passthrough:"));
    let address = target.filter(|it| it.contains(':')).unwrap_or(address);
    let address = match address.strip_prefix("unix-abstract:") {
        Some(name) => format!("unix://@{name}"),
        None if address.is_empty() => return Err("the address is empty".to_owned()),
        None if !address.contains(':') || address.ends_with(']') => format!("{address}:443"),
        None => address.to_owned(),
    };
    Endpoint::parse(&address, wants_tls).map(|endpoint| endpoint.url)
}

/// An entry of the metadata as gRPC sends it.
fn header(key: &str, value: &str) -> (String, String) {
    let key = key.to_ascii_lowercase();
    let is_binary = key.ends_with("-bin");
    (key, if is_binary { BASE64_STANDARD_NO_PAD.encode(value) } else { value.to_owned() })
}

/// The OpenTelemetry resource attributes. As in etcd, the flags take precedence over
/// `OTEL_RESOURCE_ATTRIBUTES`.
fn resource(settings: &Settings, variables: &mut Variables<'_>) -> BTreeMap<String, String> {
    let mut all = BTreeMap::from([("ringbolt.member".to_owned(), settings.text("name"))]);
    all.extend(variables.pairs(&["OTEL_RESOURCE_ATTRIBUTES"], |_, _| true));
    all.insert("service.name".to_owned(), settings.text("distributed-tracing-service-name"));
    let instance = settings.text("distributed-tracing-instance-id");
    all.extend((!instance.is_empty()).then(|| ("service.instance.id".to_owned(), instance)));
    all
}

/// Reads the `OTEL_*` variables. No warning shows a value.
struct Variables<'a> {
    unused: BTreeMap<&'a str, &'a str>,
    notices: &'a mut Vec<Notice>,
}

impl<'a> Variables<'a> {
    fn new(environment: &'a [(String, String)], notices: &'a mut Vec<Notice>) -> Variables<'a> {
        let all = environment.iter().map(|(name, text)| (name.as_str(), text.trim()));
        let unused = all.filter(|(name, text)| name.starts_with("OTEL_") && !text.is_empty());
        Variables { unused: unused.collect(), notices }
    }

    /// The first of `names` that is set, and its value.
    fn take(&mut self, names: &[&'static str]) -> Option<(&'static str, &'a str)> {
        names.iter().find_map(|name| Some((*name, self.unused.remove(name)?)))
    }

    fn warn(&mut self, name: &str, reason: &str) {
        let fields = vec![("variable", name.into()), ("reason", reason.into())];
        self.notices.push(Notice::warn("an invalid OpenTelemetry setting is ignored", fields));
    }

    fn file(&mut self, names: &[&'static str]) -> Option<Source> {
        self.take(names).map(|(flag, path)| Source { flag, path: path.into() })
    }

    fn key_pair(&mut self) -> Option<(Source, Source)> {
        let pair = (self.file(otlp!("CLIENT_CERTIFICATE")), self.file(otlp!("CLIENT_KEY")));
        if let (Some(half), None) | (None, Some(half)) = &pair {
            self.warn(half.flag, "give both the client certificate and its key");
        }
        pair.0.zip(pair.1)
    }

    fn time(&mut self, names: &[&'static str]) -> Option<Duration> {
        let (name, text) = self.take(names)?;
        let time_ms = text.parse::<u32>().ok().filter(|time_ms| *time_ms > 0);
        if time_ms.is_none() {
            self.warn(name, "give a positive number of milliseconds");
        }
        time_ms.map(|time_ms| Duration::from_millis(time_ms.into()))
    }

    fn headers(&mut self) -> Vec<(String, String)> {
        let mut bytes = 0;
        let pairs = self.pairs(otlp!("HEADERS"), |key, value| {
            // The size of a field as RFC 9113, 6.5.2 counts it.
            let (key, value) = header(key, value);
            bytes += key.len() + value.len() + 32;
            bytes <= TRACE_HEADERS_BYTES_MAX
                && key.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
                && !key.starts_with("grpc-")
                && !RESERVED_HEADERS.split(' ').any(|reserved| reserved == key)
                && !value.contains(char::is_control)
        });
        pairs.iter().map(|(key, value)| header(key, value)).collect()
    }

    /// Parses `key=value,key=value`, in which the values are percent-encoded.
    fn pairs(
        &mut self,
        names: &[&'static str],
        mut is_valid: impl FnMut(&str, &str) -> bool,
    ) -> Vec<(String, String)> {
        let Some((name, text)) = self.take(names) else { return Vec::new() };
        let entries = Vec::from_iter(text.split_terminator(',').map(|entry| {
            let is_utf8 = !entry.contains(char::REPLACEMENT_CHARACTER);
            let (key, value) = entry.split_once('=').filter(|_| is_utf8)?;
            let (key, value) = (key.trim(), percent_decode_str(value.trim()).decode_utf8().ok()?);
            (!key.is_empty() && is_valid(key, &value)).then(|| (key.to_owned(), value.into_owned()))
        }));
        if let Some(index) = entries.iter().position(Option::is_none) {
            self.warn(
                name,
                &format!("entry {} is no valid KEY=VALUE, reserved or too long", index + 1),
            );
        }
        entries.into_iter().flatten().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Outcome;
    use crate::config::tests::load_with;

    /// The settings, and the notices as text.
    fn load(flag: &str, environment: &[(&str, &str)]) -> (Option<TraceConfig>, String) {
        let flag = format!("--distributed-tracing-{flag}");
        match load_with(&["etcd", "--enable-distributed-tracing", &flag], environment, Err("")) {
            Outcome::Run(config, notices) => (config.trace, format!("{notices:?}")),
            Outcome::Exit(exit) => panic!("{exit:?}"),
        }
    }

    #[test]
    fn the_address_has_the_forms_of_grpc() {
        for (address, url) in [
            ("dns:///a:1", "http://a:1"),
            ("passthrough:///[::1]", "http://[::1]:443"),
            ("dns:a:1", "http://a:1"),
            ("dns:1", "http://dns:1"),
            (":1", "http://localhost:1"),
            ("https://a:1", "https://a:1"),
            ("unix:///a", "unix:///a"),
            ("unix-abstract:a", "unix://@a"),
        ] {
            assert_eq!(collector(address, false).unwrap().to_string(), url);
        }
        for address in ["address=", "address=a:b", "address=xds:///a"] {
            let (config, notices) = load(address, &[]);
            assert!(config.is_none() && notices.contains("tracing is off"), "{notices}");
        }
    }

    #[test]
    fn a_rate_out_of_range_turns_tracing_off() {
        assert_eq!(load("sampling-rate=1000000", &[]).0.unwrap().rate, RATE_OF_ALL);
        for rate in ["sampling-rate=-1", "sampling-rate=1000001"] {
            let (config, notices) = load(rate, &[]);
            assert!(config.is_none() && notices.contains("tracing is off"), "{notices}");
        }
    }

    #[test]
    fn misplaced_credentials_are_not_shown_and_binary_ones_are_encoded() {
        for address in ["dns:///u:hunter2@a:x", "https://hunter2@a:1", "https://a:1?t=hunter2"] {
            let (config, notices) = load(&format!("address={address}"), &[]);
            assert!(config.is_none() && !notices.contains("hunter2"), "{notices}");
        }
        let environment = [
            ("OTEL_EXPORTER_OTLP_HEADERS", "A-Bin=hunter2,host=a,grpc-timeout=a,b=hunter2.more"),
            ("OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE", "a.crt"),
            ("OTEL_EXPORTER_OTLP_CLIENT_KEY", "-----BEGIN KEY-----\nhunter2"),
        ];
        let config = load("instance-id=a", &environment).0.unwrap();
        let headers = Vec::from_iter(config.headers.iter().map(|it| (&*it.0, &*it.1)));
        assert_eq!(headers, [("a-bin", "aHVudGVyMg"), ("b", "hunter2.more")]);
        let cause = format!("hunter2 aHVudGVyMg hunter2.more {}", environment[2].1);
        assert_eq!(config.without_secrets(cause), [secret::HIDDEN; 4].join(" "));
        let old = ["etcd", "--experimental-distributed-tracing-address=a:1?t=hunter2"];
        let Outcome::Run(_, notices) = load_with(&old, &[], Err("")) else { panic!("no start") };
        assert!(!format!("{notices:?}").contains("hunter2"), "{notices:?}");
    }

    #[test]
    fn a_variable_that_is_ignored_is_named_once_without_its_value() {
        let environment = [
            ("OTEL_EXPORTER_OTLP_TRACES_HEADERS", "Key=a%20b, hunter2,c=hunter2%0a"),
            ("OTEL_EXPORTER_OTLP_HEADERS", "key=hunter2"),
            ("OTEL_EXPORTER_OTLP_CLIENT_KEY", "hunter2"),
            ("OTEL_BSP_SCHEDULE_DELAY", "0"),
            ("OTEL_SERVICE_NAME", "hunter2"),
        ];
        let (config, notices) = load("instance-id=a", &environment);
        assert_eq!(config.unwrap().headers, [("key".to_owned(), "a b".to_owned())]);
        assert_eq!(environment.map(|(name, _)| notices.matches(name).count()), [1; 5]);
        assert!(!notices.contains("hunter2"), "{notices}");
    }
}
