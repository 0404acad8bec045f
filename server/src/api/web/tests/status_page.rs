//! The response of `/ui`. The suite `page` tests what a browser makes of it.

use aws_lc_rs::digest::{SHA256, digest};
use base64::prelude::{BASE64_STANDARD, Engine};

use super::*;

fn between<'a>(text: &'a str, start: &str, end: &str) -> &'a str {
    let (_, rest) = text.split_once(start).expect(start);
    rest.split_once(end).expect(end).0
}

/// The hashes are computed from the body as a browser reads it, up to the first closing tag.
#[test]
fn the_policy_allows_only_the_inline_style_and_script() {
    let response = get(Port::Metrics, FakeStatus::default(), "/ui");
    let (_, body) = status_and_body(&response);
    let style = between(body, "<style>", "</style");
    let script = between(body, "<script type=\"module\">", "</script");
    assert_eq!(style, include_str!("../page/page.css"));
    assert_eq!(script, include_str!("../page/page.js"));
    let hash = |text: &str| BASE64_STANDARD.encode(digest(&SHA256, text.as_bytes()));
    let policy: Vec<_> =
        between(&response, "Content-Security-Policy: ", "\r\n").split("; ").collect();
    let expected = [
        "default-src 'none'",
        &format!("script-src 'sha256-{}'", hash(script)),
        &format!("style-src 'sha256-{}'", hash(style)),
        "connect-src 'self'",
        "img-src data:",
        "base-uri 'none'",
        "form-action 'none'",
        "frame-ancestors 'none'",
        "require-trusted-types-for 'script'",
    ];
    assert_eq!(policy, expected);
    for field in [
        "Content-Type: text/html; charset=utf-8",
        "Cache-Control: no-cache",
        "Referrer-Policy: no-referrer",
        "X-Content-Type-Options: nosniff",
        "X-Frame-Options: DENY",
    ] {
        assert!(response.contains(&format!("\r\n{field}\r\n")), "{field}");
    }
}

#[test]
fn only_the_page_gets_a_verdict_with_the_metrics() {
    let body = |path| get(Port::Metrics, FakeStatus::default(), path);
    assert!(!body("/metrics").contains("VERDICT"));
    assert!(body("/metrics?verdict").contains("a_metric 1\n# VERDICT {"));
}

#[test]
fn only_get_and_head_are_allowed() {
    let send = |method| send_request(Port::Client, FakeStatus::default(), method, "/ui");
    assert_eq!(status_and_body(&send("HEAD")), (200, ""));
    let refused = send("POST");
    assert_eq!(status_and_body(&refused).0, 405);
    assert!(refused.contains("\r\nAllow: GET, HEAD\r\n"), "{refused}");
}

#[test]
fn the_host_whitelist_applies() {
    for (host, status) in [("known", 200), ("other", 421)] {
        let policy = Policy { host_whitelist: vec!["known".to_owned()], ..policy() };
        let request = format!("GET /ui HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
        let response = exchange(Port::Client, FakeStatus::default(), policy, &request);
        assert_eq!(status_and_body(&response).0, status, "{host}");
    }
}
