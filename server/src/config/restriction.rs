//! Refuses a setting that would restrict access, but would be ignored where or as it is written.
//!
//! Other unknown keys and variables only get a warning, as in etcd. So does an ignored restriction
//! if its value restricts nothing, if it needs a TLS listener and there is none, or if the same
//! restriction is in effect anyway.

use super::help::edit_distance;
use super::table::{Flag, Kind, flags};
use super::value::Settings;

/// The flags that shut a client or a peer out.
const RESTRICTIONS: [&str; 14] = [
    "client-cert-auth",
    "trusted-ca-file",
    "client-crl-file",
    "client-cert-allowed-cn",
    "client-cert-allowed-hostname",
    "peer-client-cert-auth",
    "peer-trusted-ca-file",
    "peer-crl-file",
    "peer-cert-allowed-cn",
    "peer-cert-allowed-hostname",
    "cipher-suites",
    "tls-min-version",
    "host-whitelist",
    "unix-allow",
];

/// Names that etcd has had for them, or that other servers use.
const OTHER_NAMES: [(&str, &str); 7] = [
    ("ca-file", "trusted-ca-file"),
    ("ca-file", "peer-trusted-ca-file"),
    ("client-ca-file", "trusted-ca-file"),
    ("peer-ca-file", "peer-trusted-ca-file"),
    ("client-auth", "client-cert-auth"),
    ("client-auth", "peer-client-cert-auth"),
    ("peer-cert-auth", "peer-client-cert-auth"),
];

/// A name may have about one wrong letter per this many letters. A name of at most this length must
/// match exactly.
const LETTERS_PER_MISTAKE: usize = 4;
/// From this length on, a key also matches if it begins a known name or contains one.
const PARTIAL_LETTERS_MIN: usize = 9;

/// Where a name was found. Both TLS sections have the same keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Place {
    /// In the environment, where other programs have variables with the same prefix.
    Variable,
    /// In a file, outside of both TLS sections.
    File,
    /// In the clients' section.
    ClientSection,
    /// In the peers' section.
    PeerSection,
}

impl Place {
    /// The place of the keys below the key `name`.
    pub(super) fn below(self, name: &str) -> Place {
        match letters(name) {
            name if name.contains("peer") => Place::PeerSection,
            name if name.contains("client") && self == Place::File => Place::ClientSection,
            _ => self,
        }
    }
}

/// Recognizes the restrictions that are not in effect.
pub(super) struct Guard<'a> {
    settings: &'a Settings,
    /// Each way to write each flag, as [`letters`].
    names: Vec<(String, Flag)>,
}

impl<'a> Guard<'a> {
    pub(super) fn new(settings: &'a Settings) -> Guard<'a> {
        let names = flags().flat_map(|flag| {
            let others = OTHER_NAMES.iter().filter(move |(_, name)| *name == flag.name);
            let own = [flag.name, flag.yaml, flag.yaml.rsplit('.').next().unwrap_or_default()];
            own.into_iter().chain(others.map(|it| it.0)).map(move |name| (letters(name), flag))
        });
        Guard { settings, names: names.filter(|(name, _)| !name.is_empty()).collect() }
    }

    /// The restricting flag that the ignored setting `name` with `value` was probably meant to be,
    /// if that flag is not in effect.
    pub(super) fn missing(&self, name: &str, value: &str, place: Place) -> Option<Flag> {
        let name = letters(name);
        let name = ["etcd", "ringbolt", "experimental"]
            .iter()
            .fold(name.as_str(), |name, prefix| name.strip_prefix(prefix).unwrap_or(name));
        let distance = |(known, _): &(String, Flag)| distance(name, known, place);
        let restrictions = self.names.iter().filter(|(_, flag)| is_restriction(flag));
        let nearest = restrictions.filter_map(distance).min()?;
        let mut meant = self.names.iter().filter(|it| distance(it).is_some_and(|d| d <= nearest));
        // Do not guess if a harmless flag is as close: `peer-crt-file` is as near to
        // `peer-cert-file` as to `peer-crl-file`.
        if !meant.clone().all(|(_, flag)| is_restriction(flag)) {
            return None;
        }
        let is_peer = |flag: &Flag| flag.name.starts_with("peer-");
        let has_sides =
            meant.clone().any(|it| is_peer(&it.1)) && meant.clone().any(|it| !is_peer(&it.1));
        let is_of_side = |flag: &Flag| match place {
            _ if !has_sides => true,
            _ if place == Place::PeerSection || name.contains("peer") => is_peer(flag),
            // The line may have lost its indentation below either section.
            Place::File => true,
            _ => !is_peer(flag),
        };
        let is_missing = |flag: &Flag| {
            restricts(flag, value) && self.can_apply(flag) && !self.is_in_effect(flag)
        };
        meant.find(|(_, flag)| is_of_side(flag) && is_missing(flag)).map(|(_, flag)| *flag)
    }

    /// Refuses an ignored variable or flag if it would restrict access. It is ignored because a
    /// configuration file replaces it (`is_beside_file`), or else because it is misspelled.
    pub(super) fn check(
        &self,
        name: &str,
        value: &str,
        is_beside_file: bool,
    ) -> Result<(), String> {
        let Some(flag) = self.missing(name, value, Place::Variable) else { return Ok(()) };
        Err(if is_beside_file {
            format!(
                "{name} restricts access, but a configuration file replaces all flags and \
                 variables; {} in the file, or remove {name}",
                advice(&flag)
            )
        } else {
            let prefix = if name.starts_with("RINGBOLT") { "RINGBOLT" } else { "ETCD" };
            format!(
                "{name} would restrict access, but no setting has that name; set {}, or unset \
                 {name}",
                flag.env(prefix)
            )
        })
    }

    fn is_in_effect(&self, flag: &Flag) -> bool {
        // As in etcd, a CA alone makes a listener require certificates.
        let ca =
            flag.name.strip_suffix("client-cert-auth").map(|side| format!("{side}trusted-ca-file"));
        !self.settings.is_default(flag) || ca.is_some_and(|ca| !self.settings.text(&ca).is_empty())
    }

    /// Whether there is a listener that `flag` could restrict.
    fn can_apply(&self, flag: &Flag) -> bool {
        match flag.name {
            "host-whitelist" | "unix-allow" => true,
            "cipher-suites" | "tls-min-version" => self.clients_use_tls() || self.peers_use_tls(),
            name if name.starts_with("peer-") => self.peers_use_tls(),
            _ => self.clients_use_tls(),
        }
    }

    fn clients_use_tls(&self) -> bool {
        let listeners = ["listen-client-urls", "listen-client-http-urls", "listen-metrics-urls"];
        // The keyspaces are not parsed yet.
        let has_tls_url = |keyspace: &String| {
            let text = keyspace.to_ascii_lowercase();
            text.contains("https:") || text.contains("unixs:")
        };
        listeners.iter().any(|flag| self.is_tls(flag))
            || self.settings.list("keyspace").iter().any(has_tls_url)
    }

    fn peers_use_tls(&self) -> bool {
        self.is_tls("listen-peer-urls")
    }

    fn is_tls(&self, flag: &str) -> bool {
        self.settings.urls(flag).iter().any(super::url::Url::is_tls)
    }
}

/// How to write `flag` in a file.
pub(super) fn advice(flag: &Flag) -> String {
    match flag.yaml.rsplit_once('.') {
        Some((section, name)) => format!("write {name} on an indented line below {section}"),
        None => format!("write {} without indentation", flag.yaml),
    }
}

fn is_restriction(flag: &Flag) -> bool {
    RESTRICTIONS.contains(&flag.name)
}

/// Whether `value` differs from the default of `flag`, which admits every client.
fn restricts(flag: &Flag, value: &str) -> bool {
    let is = |word: &&str| word.eq_ignore_ascii_case(value.trim());
    match flag.kind {
        Kind::Bool => ["true", "t", "1", "yes", "y", "on", "require", "required"].iter().any(is),
        _ => !["", flag.default].iter().any(is),
    }
}

/// The letters and digits of `name` in lower case: `--a-b`, `A_B` and `aB` are all `ab`.
fn letters(name: &str) -> String {
    name.chars().filter(char::is_ascii_alphanumeric).map(|it| it.to_ascii_lowercase()).collect()
}

/// The edit distance from `name` to `known`, or `None` if `name` cannot be meant as `known`. A
/// partial match ranks behind every misspelling.
fn distance(name: &str, known: &str, place: Place) -> Option<usize> {
    let mistakes_max = (known.len() - 1) / LETTERS_PER_MISTAKE;
    let is_partial = place != Place::Variable
        && name.len().min(known.len()) >= PARTIAL_LETTERS_MIN
        && (known.starts_with(name) || name.contains(known));
    edit_distance(name, known, mistakes_max).or(is_partial.then_some(usize::MAX))
}

#[cfg(test)]
mod tests {
    use crate::config::Outcome;
    use crate::config::tests::{expect_run, load_file, load_with, verify_error};

    const CLIENT: &str = "write client-cert-auth on an indented line below client-transport";
    const PEER: &str = "write client-cert-auth on an indented line below peer-transport";
    const UNIX: &str = "write unix-allow without indentation";

    /// Each file has an ignored key, and so would leave a port open. The error gives the line and
    /// the right form.
    #[test]
    fn an_ignored_key_that_restricts_access_is_refused() {
        let guarded = "client-transport-security: {client-cert-auth: true}";
        for (text, line, advice) in [
            ("name: a\nclient-cert-auth: true", 2, CLIENT),
            (
                "client-transport-security: {client-cert-auth: false}\nclient-cert-auth: on",
                2,
                CLIENT,
            ),
            ("client-transport-security.client-cert-auth: true", 1, CLIENT),
            ("client-transport-security:\n  client_cert_auth: 'true'", 2, CLIENT),
            ("client-transport-security:\n  clinet-cert-auth: true", 2, CLIENT),
            ("client-transport-security:\n  client-cert-authentication: true", 2, CLIENT),
            ("client-transport-security: {client-cert-auth:true}", 1, CLIENT),
            ("client-transport-securty:\n  client-cert-auth: true", 2, CLIENT),
            ("etcd:\n  tls:\n  - clientCertAuth: true", 3, CLIENT),
            ("ETCD_CLIENT_CERT_AUTH: true", 1, CLIENT),
            (&format!("{guarded}\nclient-transport-security: {{auto-tls: true}}"), 1, CLIENT),
            (&format!("name: a\n---\nname: b\n---\n{guarded}"), 5, CLIENT),
            (&format!("x: &x\n  {guarded}\n<<: *x\nclient-transport-security: {{}}"), 2, CLIENT),
            (&format!("{guarded}\npeer-client-cert-auth: true"), 2, PEER),
            (&format!("{guarded}\nclient-cert-auth: true"), 2, PEER),
            ("peer-transport-security:\n  peer-client-cert-auth: true", 2, PEER),
            (
                "peer-transport-security:\n  ca-file: ca",
                2,
                "trusted-ca-file on an indented line below peer",
            ),
            (
                "peer-transport-security:\n  allowed-cns: [a]",
                2,
                "allowed-cn on an indented line below peer",
            ),
            ("trusted-ca: ca", 1, "write trusted-ca-file on"),
            ("client-crl-file: crl", 1, "write crl-file on"),
            ("unix-alow: [uid=7]", 1, UNIX),
            ("socket-options:\n  unix-allow: uid=7", 2, UNIX),
            ("client-transport-security:\n  tls-min-version: TLS1.3", 2, "write tls-min-version"),
        ] {
            let side = if advice.contains("peer") { "peer" } else { "client" };
            let file = format!("listen-{side}-urls: unixs://s\n{text}");
            let error = verify_error(load_file(file.leak()));
            assert!(error.starts_with(&format!("line {}: ", line + 1)), "{text}: {error}");
            assert!(error.contains(advice), "{text}: {error}");
        }
    }

    /// etcd starts with these, and nothing that they ask for is left open.
    #[test]
    fn harmless_keys_stay_accepted() {
        for text in [
            "client-cert-auth: false\ntrusted-ca-file: ''\nallowed-cn: []\ncrl-file:\nCORS_: '*'",
            "cores: 4\nenable-v2: true\ncert-file: c\npeer-crt-file: c\nclient-cert: c",
            "client-cert-auth: true\nclient-transport-security: {client-cert-auth: true}",
            "peer-transport-security: {peer-client-cert-auth: true, trusted-ca-file: ca}",
            "x: &x {client-cert-auth: true}\npeer-transport-security: *x",
            "client-transport-security: {client-cert-auth: true, client-cert-auth: false}",
            "ca-file: ca\npeer-client-cert-auth: true\ncipher-suite: [a]",
            "peer-unix-allow: [uid=7]\npeer-unix-alow: [uid=8]",
        ] {
            assert!(matches!(load_file(text), Outcome::Run(..)), "{text}");
        }
    }

    /// A setting that would restrict access is refused if it would be ignored: a misspelled
    /// environment variable, or a flag or variable that a configuration file replaces.
    #[test]
    fn ignored_variables_and_flags() {
        let tls =
            ["etcd", "--keyspace=e,listen-client-urls=unixs://e", "--listen-peer-urls=unixs://p"];
        let load = |name, value| load_with(&tls, &[(name, value)], Err(""));
        for (name, value, meant) in [
            ("ETCD_CLIENT_CERT_AUHT", "true", "set ETCD_CLIENT_CERT_AUTH,"),
            ("etcd_client_cert_auth", "1", "set ETCD_CLIENT_CERT_AUTH,"),
            ("ETCD_PEER_CERT_AUTH", "true", "set ETCD_PEER_CLIENT_CERT_AUTH,"),
            ("ETCD_PEER_CA_FILE", "ca", "set ETCD_PEER_TRUSTED_CA_FILE,"),
            ("RINGBOLT_UNIX_ALLOWED", "uid=7", "set RINGBOLT_UNIX_ALLOW,"),
        ] {
            assert!(verify_error(load(name, value)).contains(meant), "{name}");
        }
        for name in ["ETCD_CLIENT_CERT_PATH", "ETCD_CLIENT_PORT", "ETCD_PEER_SERVICE_HOST"] {
            expect_run(load(name, "a"));
        }
        for name in ["ETCD_CA_FILE", "ETCD_PEER_CA_FILE", "ETCD_PEER_URL_FILE"] {
            let plaintext = ["etcd", "--auto-tls", "--peer-auto-tls"];
            expect_run(load_with(&plaintext, &[(name, "ca")], Err("")));
        }
        let beside = |flag, variable, file| {
            load_with(
                &["etcd", "--config-file=f", flag],
                &[("ETCD_CLIENT_CERT_AUTH", variable)],
                Ok(file),
            )
        };
        let file = "listen-client-urls: unixs://c\nlisten-peer-urls: unixs://p";
        assert!(verify_error(beside("--peer-client-cert-auth", "false", file)).contains(PEER));
        assert!(verify_error(beside("--name=a", "true", file)).contains(CLIENT));
        let file = "client-transport-security: {client-cert-auth: true}";
        expect_run(beside("--client-cert-auth", "true", file));
    }
}
