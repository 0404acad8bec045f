//! JSON Web Tokens with etcd's claims: `username`, `revision` (the auth revision) and `exp`.
//!
//! All keyspaces share the keys but not their users. A token of a keyspace other than the default
//! one therefore has the claim `keyspace` too, and is valid only there. Two more claims bind a
//! token to its [`Login`].

mod keys;
mod login;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};

use self::keys::{Keys, Method};
pub use self::login::{Login, Outdated};
use super::INVALID_OPTIONS;
use super::limits::JWT_CACHE_BYTES_MAX;
use crate::config::keyspace::DEFAULT_NAME;
use crate::config::number::GoDuration;
use crate::log;
use crate::process::reload::{Reloadable, Reloader};

/// The lifetime of a token without the option `ttl`, as in etcd.
const TTL_DEFAULT: Duration = Duration::from_secs(300);

/// The keys and the token lifetime of `--auth-token=jwt,…`. Clones share the keys.
#[derive(Clone)]
pub struct Jwt {
    keys: Arc<Reloadable<Keys>>,
    ttl: Duration,
}

impl fmt::Debug for Jwt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Jwt").field("ttl", &self.ttl).finish_non_exhaustive()
    }
}

impl Jwt {
    pub(super) fn load(options: &[(&str, &str)], reloader: &Reloader) -> Result<Jwt, String> {
        let invalid = |cause: String| format!("{INVALID_OPTIONS}: {cause}");
        let (mut method, mut public, mut private, mut ttl) = ("", None, None, TTL_DEFAULT);
        for (name, value) in options.iter().filter(|(_, value)| !value.is_empty()) {
            match *name {
                "sign-method" => method = value,
                "pub-key" => public = Some(PathBuf::from(value)),
                "priv-key" => private = Some(PathBuf::from(value)),
                "ttl" => ttl = GoDuration::parse(value).map_err(invalid)?.to_std(),
                _ => log::warn("unknown JWT options", vec![("keys", (*name).into())]),
            }
        }
        let method = Method::parse(method).ok_or_else(|| {
            invalid(format!(
                "sign-method {method:?} is not EdDSA, or HS, RS, PS or ES with 256, 384 or 512"
            ))
        })?;
        let files = public.iter().chain(&private).cloned().collect();
        let load = move || Keys::load(method, public.as_deref(), private.as_deref());
        Ok(Jwt { keys: reloader.watch("JWT keys", files, load)?, ttl })
    }

    /// Signs a token for a login to `keyspace`. `now_s` is the Unix time. An RSA signature takes a
    /// millisecond or more, so this runs off the shard.
    ///
    /// # Errors
    /// etcd's text if there is no private key.
    pub fn issue(&self, keyspace: &str, login: &Login, now_s: u64) -> Result<String, String> {
        let expires_s = now_s.saturating_add(self.ttl.as_secs());
        let Login { user, revision, history, password } = login;
        let mut claims = json!({ "username": &**user, "revision": revision, "exp": expires_s });
        for (name, tag) in [("ringbolt_history", history), ("ringbolt_password", password)] {
            if let Some(tag) = tag {
                claims[name] = format!("{tag:x}").into();
            }
        }
        if keyspace != DEFAULT_NAME {
            claims["keyspace"] = keyspace.into();
        }
        self.keys.current().sign(&claims)
    }
}

/// What a token with a valid signature says.
struct Claims {
    login: Login,
    /// The span of Unix time in which the token is valid.
    valid_s: std::ops::Range<u64>,
}

impl Claims {
    fn parse(claims: &Value, keyspace: &str) -> Option<Claims> {
        if claims.get("keyspace").map_or(Some(DEFAULT_NAME), Value::as_str) != Some(keyspace) {
            return None;
        }
        let time = |name, absent| claims.get(name).map_or(Some(absent), whole_number);
        let (name, revision) = (claims.get("username")?.as_str()?, claims.get("revision")?);
        let tag = |name| u64::from_str_radix(claims.get(name)?.as_str()?, 16).ok();
        let (history, password) = (tag("ringbolt_history"), tag("ringbolt_password"));
        Some(Claims {
            login: Login {
                user: name.into(),
                revision: whole_number(revision)?,
                history,
                password,
            },
            valid_s: time("nbf", 0)?..time("exp", u64::MAX)?,
        })
    }
}

/// JSON has one number type, and some issuers write times with a fraction.
#[allow(clippy::cast_possible_truncation, reason = "the cast saturates and drops the fraction")]
fn whole_number(value: &Value) -> Option<u64> {
    value.as_u64().or_else(|| value.as_f64().map(|number| number as u64))
}

/// Verifies the tokens of one keyspace. A signature costs more than a whole write, so each token's
/// is verified only once.
pub struct Verifier {
    jwt: Jwt,
    keyspace: String,
    /// The reload count of the keys that verified the tokens in `verified`. When the keys are
    /// reloaded, that cache is cleared.
    generation: u64,
    /// The cached result for each token. Rejections are cached too, as `None`, because an
    /// unauthenticated client can repeat a bad token at a cost of a few bytes per call.
    verified: HashMap<Box<str>, Option<Claims>>,
    verified_bytes: usize,
}

impl Verifier {
    /// A verifier that accepts only the tokens of `keyspace`.
    #[must_use]
    pub fn new(jwt: Jwt, keyspace: &str) -> Verifier {
        let (keyspace, generation) = (keyspace.to_owned(), jwt.keys.generation());
        Verifier { jwt, keyspace, generation, verified: HashMap::new(), verified_bytes: 0 }
    }

    /// The login of a token that is valid at Unix time `now_s`.
    pub fn verify(&mut self, token: &str, now_s: u64) -> Option<Login> {
        let generation = self.jwt.keys.generation();
        if generation != self.generation || self.verified_bytes > JWT_CACHE_BYTES_MAX {
            (self.generation, self.verified_bytes) = (generation, 0);
            self.verified.clear();
        }
        let if_valid = |claims: &Option<Claims>| {
            let valid = claims.as_ref().filter(|claims| claims.valid_s.contains(&now_s));
            valid.map(|claims| claims.login.clone())
        };
        if let Some(claims) = self.verified.get(token) {
            return if_valid(claims);
        }
        let signed = self.jwt.keys.current().verify(token);
        let claims = signed.and_then(|claims| Claims::parse(&claims, &self.keyspace));
        let login = if_valid(&claims);
        self.verified_bytes += token.len() + size_of::<(Box<str>, Option<Claims>)>();
        self.verified.insert(token.into(), claims);
        login
    }
}
