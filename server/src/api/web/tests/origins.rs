//! Which web pages and programs may use the JSON gateway.

use crate::api::web::policy::{Decision, Policy};
use crate::codec::http1::parse::take_head;
use crate::config::{self, Input, Outcome};

const BROWSER: &str = "User-Agent: Mozilla/5.0 (X11; Linux x86_64)\r\n";
const UPGRADE: &str = "Connection: Upgrade\r\nUpgrade: websocket\r\n";
const SAME_ORIGIN: &str = "Sec-Fetch-Site: same-origin\r\n";
const POST: &str = "POST /v3/kv/put";
const WEBSOCKET: &str = "GET /v3/watch";

fn policy(flags: &[&str]) -> Policy {
    let arguments = Vec::from_iter(["etcd"].iter().chain(flags).map(ToString::to_string));
    let input = Input {
        arguments: &arguments,
        environment: &[],
        read_file: &|_| Err("no file".into()),
        default_host: &|| None,
        translate_path: |_, path| path.into(),
    };
    let Outcome::Run(config, _) = config::load(&input) else { panic!("{flags:?} are refused") };
    Policy::of(&config)
}

fn decide(policy: &Policy, line: &str, host: &str, fields: &str) -> Decision {
    let mut head = format!("{line} HTTP/1.1\r\nHost: {host}\r\n{fields}\r\n").into_bytes();
    policy.decide(&take_head(&mut head).unwrap().unwrap().0, false)
}

fn is_served(policy: &Policy, line: &str, host: &str, origin: &str, fields: &str) -> bool {
    match decide(policy, line, host, &format!("Origin: {origin}\r\n{fields}")) {
        Decision::Gateway(_) => true,
        Decision::Respond(response) if response.status == 403 => false,
        _ => panic!("{line} from {origin} is neither served nor refused"),
    }
}

/// Whether a page can call the gateway, which must not depend on how it does.
fn serves_page(policy: &Policy, host: &str, origin: &str, fields: &str) -> bool {
    let by_websocket = format!("{BROWSER}{UPGRADE}{fields}");
    let is_allowed = is_served(policy, WEBSOCKET, host, origin, &by_websocket);
    // In some browsers, a script chooses the `User-Agent` of a `POST`.
    for agent in [BROWSER, "User-Agent: curl/8\r\n"] {
        for line in [POST, "POST /v3beta/kv/put", "POST /%763/kv/put"] {
            let fields = format!("{agent}{fields}");
            assert_eq!(is_served(policy, line, host, origin, &fields), is_allowed, "{origin}");
        }
    }
    is_allowed
}

#[test]
fn pages_of_other_origins_are_refused_by_default() {
    let policy = policy(&[]);
    for origin in ["https://other.test", "http://localhost:3000", "http://192.0.2.1", "null", ""] {
        assert!(!serves_page(&policy, "localhost:2379", origin, ""), "{origin}");
    }
}

#[test]
fn a_page_whose_name_was_rebound_to_the_server_is_refused() {
    for host in ["other.test:2379", "localhost.other.test:2379", "127.0.0.1.other.test"] {
        for fields in ["", SAME_ORIGIN] {
            assert!(!serves_page(&policy(&[]), host, &format!("http://{host}"), fields), "{host}");
        }
    }
}

#[test]
fn a_page_behind_the_same_proxy_is_served() {
    for (host, origin, fields) in [
        ("localhost:8080", "http://localhost:8080", ""),
        ("[2001:db8::1]", "http://[2001:db8::1]", ""),
        ("admin.test", "https://admin.test", ""),
        ("127.0.0.1:2379", "https://admin.test", SAME_ORIGIN),
    ] {
        assert!(serves_page(&policy(&[]), host, origin, fields), "{origin}");
    }
}

#[test]
fn the_flag_admits_the_origins_that_it_names() {
    let listed = policy(&["--cors=https://a.test,http://b.test:80,http://c.test:8080"]);
    for origin in ["https://a.test", "http://b.test", "http://c.test:8080"] {
        assert!(serves_page(&listed, "h", origin, ""), "{origin}");
    }
    for origin in ["http://a.test", "https://a.test:8443", "http://c.test"] {
        assert!(!serves_page(&listed, "h", origin, ""), "{origin}");
        assert!(serves_page(&policy(&["--cors=*"]), "h", origin, ""), "{origin}");
    }
}

#[test]
fn programs_are_served() {
    let (policy, host) = (policy(&[]), "store.test:2379");
    for (line, fields) in [(POST, ""), (POST, BROWSER), (WEBSOCKET, UPGRADE)] {
        assert!(matches!(decide(&policy, line, host, fields), Decision::Gateway(_)), "{line}");
    }
    for origin in ["http://store.test:2379", "ws://store.test", "http://localhost/"] {
        assert!(is_served(&policy, WEBSOCKET, host, origin, UPGRADE), "{origin}");
    }
    assert!(!is_served(&policy, WEBSOCKET, host, "http://other.test", UPGRADE));
}

/// Without CORS fields, a browser keeps the response from a page of another origin.
#[test]
fn other_routes_respond_without_cors_fields() {
    for line in ["GET /ui", "GET /metrics", "GET /debug/vars"] {
        let decision = decide(&policy(&[]), line, "h", "Origin: https://other.test\r\n");
        assert!(matches!(decision, Decision::Route(fields) if fields.is_empty()), "{line}");
    }
}
