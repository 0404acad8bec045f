//! An auth token, and when to replace it.
//!
//! A simple token lasts while it is used. A JWT expires, by default after five minutes. It is
//! replaced halfway there, so that no measured call fails or waits for a password hash.

use std::time::{Duration, Instant, SystemTime};

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};

use crate::limits::TOKEN_RENEWAL_INTERVAL_MIN;

/// The token of a user. The default is none.
#[derive(Clone, Default)]
pub struct Token {
    /// What a call carries.
    pub text: String,
    /// `None` if it is used until a server refuses it.
    pub renew_at: Option<Instant>,
}

impl Token {
    /// Reads the expiry of a JWT.
    pub fn new(text: String) -> Token {
        let wait = time_to_renewal(&text, SystemTime::now());
        Token { text, renew_at: wait.and_then(|wait| Instant::now().checked_add(wait)) }
    }

    /// Returns true once it should be replaced.
    pub fn is_due(&self) -> bool {
        self.renew_at.is_some_and(|time| time <= Instant::now())
    }
}

/// Returns half of a JWT's remaining lifetime. Returns `None` for a simple token, and if the clocks
/// differ so much that a JWT looks expired.
fn time_to_renewal(token: &str, now: SystemTime) -> Option<Duration> {
    let claims = BASE64_URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
    let expiry_s = serde_json::from_slice::<serde_json::Value>(&claims).ok()?["exp"].as_u64()?;
    let expiry = SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(expiry_s))?;
    Some((expiry.duration_since(now).ok()? / 2).max(TOKEN_RENEWAL_INTERVAL_MIN))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_jwt_is_renewed_and_halfway_to_its_expiry() {
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(1000);
        let waits = [1300, 1000, 999, u64::MAX].map(|expiry_s| {
            let claims = BASE64_URL_SAFE_NO_PAD.encode(format!(r#"{{"exp":{expiry_s}}}"#));
            time_to_renewal(&format!("a.{claims}.b"), now).map(|wait| wait.as_secs())
        });
        assert_eq!(waits, [Some(150), Some(1), None, None]);
        assert_eq!(time_to_renewal("RkZmLqWbXcTnVhYe.1300", now), None);
    }
}
