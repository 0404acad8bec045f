//! Tests of the flags together with variables, a password prompt and a name server.

use std::env::VarError;

use clap::Parser;

use super::settings::Environment;
use super::*;
use crate::dns::tests::mock::{Behavior, serve};

const BACKUP: Tool = Tool { sends_pings: true, prefers_inline_password: false };
const LOAD: Tool = Tool { sends_pings: false, prefers_inline_password: true };

#[derive(Parser)]
struct Line {
    #[command(flatten)]
    options: ConnectionOptions,
}

/// In `line`, a word without a dash sets an `ETCDCTL_` variable. `TYPED` answers the prompt.
fn resolve(tool: Tool, line: &str) -> Result<Settings, String> {
    let (flags, variables): (Vec<&str>, Vec<&str>) =
        line.split_whitespace().partition(|word| word.starts_with('-'));
    let find = |name: &str| {
        variables.iter().find_map(|it| Some(it.strip_prefix(name)?.strip_prefix('=')?.to_owned()))
    };
    let records = &[
        ("_etcd-client._tcp.test", "a.test", 1),
        ("_etcd-client-ssl._tcp.test", "b.test", 2),
        ("_etcd-client-x._tcp.test", "c.test", 3),
    ];
    let environment = Environment {
        variable: &|name| find(&name["ETCDCTL_".len()..]).ok_or(VarError::NotPresent),
        password: &|| Ok(find("TYPED")),
        resolver: &|| serve(&[Behavior::Answer], records),
    };
    let line = Line::try_parse_from(["tool"].into_iter().chain(flags));
    let options = line.map_err(|error| error.to_string())?.options;
    options.resolve(tool, &environment).map_err(|error| error.to_string())
}

fn settings(tool: Tool, line: &str) -> Settings {
    resolve(tool, line).unwrap_or_else(|error| panic!("{line}: {error}"))
}

/// Scripts pass an empty value for a setting that they do not have.
#[test]
fn an_empty_flag_has_its_default() {
    let empty = "--dial-timeout= --command-timeout= --keepalive-time= --insecure-transport= \
                 --insecure-skip-tls-verify= DIAL_TIMEOUT=9s";
    let it = settings(BACKUP, empty);
    assert_eq!([it.dial_timeout, it.command_timeout, it.keepalive_time], [None; 3]);
    assert!(!it.wants_tls);
}

/// An empty `--discovery-srv` does not count as naming a server by flag. This matters because the
/// benchmark compacts only a server that a flag has named.
#[test]
fn an_empty_domain_names_no_server() {
    assert!(settings(LOAD, "--discovery-srv= ENDPOINTS=a:1").are_exported);
    assert!(!settings(LOAD, "--discovery-srv=test ENDPOINTS=a:1").are_exported);
}

/// A TLS flag turns on TLS for the endpoints whose scheme leaves it open.
#[test]
fn endpoints_follow_the_rules_of_etcdctl() {
    let all = "ENDPOINTS=a:1,http://b:2/,unix:///c,";
    for (line, urls) in [
        (String::new(), "http://127.0.0.1:2379"),
        (format!("{all} API=3"), "http://a:1 http://b:2 unix:///c"),
        (format!("{all} CACERT=ca"), "https://a:1 http://b:2 unixs:///c"),
        (format!("{all} CACERT=ca --cacert="), "http://a:1 http://b:2 unix:///c"),
        (format!("{all} INSECURE_TRANSPORT=false"), "https://a:1 http://b:2 unixs:///c"),
        (format!("{all} --endpoints=d:4 --endpoint=e:5"), "http://d:4 http://e:5"),
        ("--endpoints=d:4 --insecure-skip-tls-verify".into(), "https://d:4"),
        ("DISCOVERY_SRV=test".into(), "https://b.test:2 http://a.test:1"),
        ("DISCOVERY_SRV=test ENDPOINTS=d:4".into(), "http://d:4"),
        (format!("{all} -dtest DISCOVERY_SRV_NAME=x"), "http://c.test:3"),
        ("-dtest --insecure-discovery=false".into(), "https://b.test:2"),
    ] {
        let found = settings(BACKUP, &line).endpoints.into_iter().map(|it| it.url.to_string());
        assert_eq!(Vec::from_iter(found).join(" "), urls, "{line}");
    }
    let domain = |line| settings(BACKUP, line).tls.domain;
    assert_eq!(
        (domain("-dtest"), domain("-dtest INSECURE_DISCOVERY=0")),
        (None, Some("test".into()))
    );
}

#[test]
fn a_login_comes_from_flags_before_variables() {
    let pair =
        |name: &str, word: &str| Login::Password { name: name.into(), password: word.into() };
    for (tool, line, login) in [
        (BACKUP, "USER=root:a:b", pair("root", "a:b")),
        (BACKUP, "USER=a:b --user=root TYPED=c", pair("root", "c")),
        (BACKUP, "--user=root PASSWORD=c TYPED=d", pair("root", "c")),
        (BACKUP, "--user=a:b PASSWORD=c", pair("a:b", "c")),
        (LOAD, "--user=a:b PASSWORD=c", pair("a", "b")),
        (LOAD, "--user=a:b --password=c", pair("a:b", "c")),
        (LOAD, "USER=a:b PASSWORD=c", pair("a:b", "c")),
        (LOAD, "--user=a:b AUTH_JWT_TOKEN=t", pair("a", "b")),
        (LOAD, "USER=a:b AUTH_JWT_TOKEN=t", Login::Token("t".into())),
        (LOAD, "--user=a --password= TYPED=c", pair("a", "")),
        (LOAD, "--user=a PASSWORD= TYPED=c", pair("a", "")),
        (BACKUP, "--user=a:b --password=", pair("a", "b")),
        (LOAD, "USER=a:b --user=", Login::Nothing),
    ] {
        assert!(settings(tool, line).login == login, "{line}");
    }
}

#[test]
fn a_flag_without_an_effect_gives_one_warning() {
    let pings = "--keepalive-time=1s KEEPALIVE_TIMEOUT=2s";
    assert_eq!(settings(BACKUP, pings).warnings, [""; 0]);
    for (line, text) in [
        (pings, "--keepalive-time, --keepalive-timeout"),
        ("--debug MAX_RECV_BYTES=1", "--max-recv-bytes, --debug"),
        ("PASSWORD=secret", "without --user"),
        ("USER=a:secret AUTH_JWT_TOKEN=secret", "beside --auth-jwt-token"),
        ("--endpoints=http://a:1 CERT=c", "TLS flags"),
        ("--cacert=c INSECURE_SKIP_TLS_VERIFY=true", "any certificate is accepted"),
        ("--endpoints=a:1 -dtest", "beside --discovery-srv"),
    ] {
        let warnings = settings(LOAD, line).warnings;
        let is_right = |it: &String| it.contains(text) && !it.contains("secret");
        assert!(matches!(&warnings[..], [one] if is_right(one)), "{warnings:?}");
    }
}

#[test]
fn errors_name_their_flag_and_show_no_password() {
    for (line, text) in [
        ("ENDPOINTS=http://root:secret@host", "use --user"),
        ("ENDPOINTS=root:secret,x@host:1", "use --user"),
        ("USER=secret", "ETCDCTL_PASSWORD"),
        ("--endpoints= ENDPOINTS=a:1", "there is no endpoint"),
        ("--cert=c", "--cert and --key"),
        ("COMMAND_TIMEOUT=0", "ETCDCTL_COMMAND_TIMEOUT: give a duration above 0"),
        ("INSECURE_TRANSPORT=secret", "true or false"),
        ("-dother", "_etcd-client._tcp.other has no records"),
    ] {
        let error = resolve(BACKUP, line).err().expect(line);
        assert!(error.contains(text) && !error.contains("secret"), "{error}");
    }
}

#[test]
fn durations_are_those_of_go_or_seconds() {
    for (text, ms) in [("8", 8000), (".5s", 500), ("1m30s", 90_000), ("2min", 120_000), ("0", 0)] {
        assert_eq!(duration(text), Ok(Duration::from_millis(ms)), "{text}");
    }
    for wrong in ["-1s", "NaN", "1e30", "soon", "900years"] {
        assert!(duration(wrong).is_err(), "{wrong}");
    }
    assert_eq!(settings(LOAD, "--dial-timeout=0").dial_timeout, None);
}
