//! The login that a JWT records, and the check that this login is still valid.
//!
//! etcd compares only the auth revision. But a restore or a loss of writes sets that revision back,
//! and a deleted user can be added again, so a token that had become invalid would work again. Our
//! tokens therefore also identify the store's history and the user's password at the time of the
//! login. Tokens of other issuers lack both claims.

use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};
use ringbolt_engine::auth::{Principal, User};
use ringbolt_engine::state::State;

/// The claims of a JWT about its login.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Login {
    /// The user's name.
    pub user: Arc<str>,
    /// The auth revision at which the password was verified.
    pub revision: u64,
    /// Identifies the keyspace's history, which a restore or a new bootstrap replaces, and its
    /// latest fence (the revision jump after writes may have been lost).
    pub history: Option<u64>,
    /// Identifies the user's password hash. The hash is salted, so this reveals nothing about the
    /// password.
    pub password: Option<u64>,
}

/// Why a login no longer counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outdated {
    /// Since the login, the store has been restored or bootstrapped anew, or has lost writes.
    History,
    /// The user's password has changed since the login.
    Password,
}

impl Login {
    /// The login of `user`, whose password was verified in `state`.
    #[must_use]
    pub fn new(state: &State, user: &str) -> Login {
        let (revision, password) = (state.auth.revision(), state.auth.user(user).map(password_tag));
        Login { user: user.into(), revision, history: history_tag(state), password }
    }

    /// Checks this login against `state`, and returns the user on whose behalf the call runs. As in
    /// etcd, that may be a user who has been deleted.
    ///
    /// # Errors
    /// The login is outdated, and the client has to log in again.
    pub fn principal(self, state: &State) -> Result<Principal, Outdated> {
        if self.history.is_some() && self.history != history_tag(state) {
            return Err(Outdated::History);
        }
        let passwords = self.password.zip(state.auth.user(&self.user));
        if passwords.is_some_and(|(tag, user)| tag != password_tag(user)) {
            return Err(Outdated::Password);
        }
        // An auth revision that this store has not reached yet becomes 0, so that the token is
        // treated like one with an outdated revision.
        let revision = if self.revision > state.auth.revision() { 0 } else { self.revision };
        Ok(Principal::user(self.user, revision))
    }
}

fn history_tag(state: &State) -> Option<u64> {
    state.history.map(|history| history.id.0.wrapping_add_signed(state.fenced.0))
}

fn password_tag(user: &User) -> u64 {
    let digest = digest(&SHA256, user.password_hash().map_or(&[], |hash| hash));
    u64::from_le_bytes(*digest.as_ref().first_chunk().expect("SHA-256 has 32 bytes"))
}

#[cfg(test)]
mod tests {
    use ringbolt_engine::auth::AuthChange;
    use ringbolt_engine::state::{History, Origin, StateConfig};
    use ringbolt_engine::{HistoryId, Revision, Term};

    use super::*;

    fn state(history: u64, fenced: i64, hash: &'static str) -> State {
        let mut state = State::new(StateConfig::default());
        let (id, origin) = (HistoryId(history), Origin::Founding);
        (state.history, state.fenced) =
            (Some(History { id, origin, term: Term(2) }), Revision(fenced));
        let user = AuthChange::UserAdd { user: "ada".into(), password_hash: Some(hash.into()) };
        state.auth.apply(&user).unwrap();
        state
    }

    /// A login is rejected in a store with another history or another password. All the stores here
    /// have the same auth revision, so etcd's claims alone could not tell them apart.
    #[test]
    fn a_login_counts_only_in_its_history_and_with_its_password() {
        let login = Login::new(&state(7, 0, "a"), "ada");
        let ada = |revision| Ok(Principal::user("ada".into(), revision));
        for (store, expected) in [
            (state(7, 0, "a"), ada(2)),
            (state(8, 0, "a"), Err(Outdated::History)),
            (state(7, 100, "a"), Err(Outdated::History)),
            (state(7, 0, "b"), Err(Outdated::Password)),
        ] {
            assert_eq!(login.clone().principal(&store), expected);
            let of_etcd = |revision| Login { user: "ada".into(), revision, ..Login::default() };
            assert_eq!([2, 3].map(|it| of_etcd(it).principal(&store)), [ada(2), ada(0)]);
        }
    }
}
