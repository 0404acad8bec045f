//! The status page at `/ui`: one static response, which a browser fills from `/metrics`. The
//! verdict on the health comes with the metrics, from `ringbolt_health::Witness`.
//!
//! The style and the script are inlined into the HTML. The content security policy names their
//! hashes, which are computed from the same texts, so no other style or script can run.

use std::sync::LazyLock;

use aws_lc_rs::digest::{SHA256, digest};
use base64::prelude::{BASE64_STANDARD, Engine};

use crate::codec::http::{Request, Response};

const HTML: &str = include_str!("page.html");
const STYLE: &str = include_str!("page.css");
const SCRIPT: &str = include_str!("page.js");

static PAGE: LazyLock<Response> = LazyLock::new(assemble);

/// Whether `path` is that of the status page.
#[must_use]
pub fn is_at(path: &str) -> bool {
    matches!(path, "/ui" | "/ui/")
}

/// Responds to a request for the status page.
#[must_use]
pub fn respond(request: &Request) -> Response {
    match request.method.as_str() {
        "GET" | "HEAD" => PAGE.clone(),
        _ => Response::wrong_method("GET, HEAD"),
    }
}

fn assemble() -> Response {
    let body = HTML
        .replace("<style></style>", &format!("<style>{STYLE}</style>"))
        .replace("></script>", &format!(">{SCRIPT}</script>"));
    // The only image is the icon, whose `data:` URL keeps browsers from asking for /favicon.ico.
    let policy = format!(
        "default-src 'none'; script-src {}; style-src {}; connect-src 'self'; img-src data:; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
         require-trusted-types-for 'script'",
        hash_source(SCRIPT),
        hash_source(STYLE),
    );
    Response::new(200, "text/html; charset=utf-8", body).with_fields(vec![
        ("Cache-Control", "no-cache".to_owned()),
        ("Content-Security-Policy", policy),
        ("Cross-Origin-Resource-Policy", "same-origin".to_owned()),
        ("Referrer-Policy", "no-referrer".to_owned()),
        ("X-Content-Type-Options", "nosniff".to_owned()),
        ("X-Frame-Options", "DENY".to_owned()),
    ])
}

/// The expression with which a content security policy allows an inline element with this text.
fn hash_source(text: &str) -> String {
    format!("'sha256-{}'", BASE64_STANDARD.encode(digest(&SHA256, text.as_bytes())))
}
