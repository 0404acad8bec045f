//! The simple tokens that this member accepts.
//!
//! Tokens are issued through the Raft log, so that all members learn them, but they are not
//! replicated state: each member expires them by its own clock, and forgets them when it restarts
//! or installs a snapshot. A client then authenticates again, as it does with etcd.
//!
//! A member may apply a login long after it happened: when it restarts, joins or was cut off. So a
//! token's first lifetime counts from the login, and an entry that this member may have applied
//! before its restart issues no token.
//!
//! TK1: the table has at most `TOKENS_MAX` tokens, however many clients log in.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ringbolt_io::MonoTime;

use super::AuthChange;
use crate::limits::{TOKENS_MAX, TOKENS_SWEEP_MIN};
use crate::types::{RaftIndex, Term};

/// The SHA-256 hash of a token's secret. The secret itself is in no entry and no file, unless
/// the cluster is mixed (`state::etcd::login_token`).
pub type TokenDigest = [u8; 32];

struct Token {
    user: Arc<str>,
    digest: TokenDigest,
    valid_until: MonoTime,
}

/// The valid tokens, by the index of the entry that issued each.
pub struct TokenTable {
    ttl: Duration,
    tokens: BTreeMap<RaftIndex, Token>,
    /// Expired tokens are removed when the table has grown to this size.
    sweep_at: usize,
    /// The last entry that the log had when this process started. Entries up to it issue no token.
    /// The term is compared first, so that an entry which overwrites an inherited one does issue a
    /// token.
    inherited: (Term, RaftIndex),
    /// A time such that every entry that was committed before it is applied here.
    current_at: Option<MonoTime>,
}

impl TokenTable {
    /// An empty table whose tokens expire `ttl` after their last use. The entries up to `inherited`
    /// issue no token.
    #[must_use]
    pub fn new(ttl: Duration, inherited: (Term, RaftIndex)) -> TokenTable {
        let (tokens, sweep_at) = (BTreeMap::new(), TOKENS_SWEEP_MIN);
        TokenTable { ttl, tokens, sweep_at, inherited, current_at: None }
    }

    /// Records that the wait for a linearizable read, begun at `asked`, has ended. A login that is
    /// applied from now on cannot be older than `asked`, whatever the clock of the member that
    /// received it says.
    pub fn note_current(&mut self, asked: MonoTime) {
        self.current_at = self.current_at.max(Some(asked));
    }

    /// The user to whom the entry at `index` issued this token, if it is still valid. Its lifetime
    /// starts anew.
    pub fn use_token(
        &mut self,
        index: RaftIndex,
        digest: &TokenDigest,
        now: MonoTime,
    ) -> Option<Arc<str>> {
        let token = self.tokens.get_mut(&index)?;
        // Compare in constant time, because in a mixed cluster the table holds the secrets
        // themselves, not their hashes.
        let difference = token.digest.iter().zip(digest).fold(0, |all, (a, b)| all | (a ^ b));
        if std::hint::black_box(difference) != 0 || now > token.valid_until {
            return None;
        }
        token.valid_until = now + self.ttl;
        Some(token.user.clone())
    }

    /// Issues or invalidates tokens, after `change` was applied successfully at `index`. By the
    /// wall clocks, it was proposed `age` ago.
    pub fn on_applied(
        &mut self,
        (term, index): (Term, RaftIndex),
        change: &AuthChange,
        age: Duration,
        now: MonoTime,
    ) {
        match change {
            AuthChange::Authenticate { user, token, .. } => {
                let age = self.current_at.map_or(age, |current_at| age.min(now.since(current_at)));
                let Some(left) =
                    self.ttl.checked_sub(age).filter(|_| (term, index) > self.inherited)
                else {
                    return;
                };
                self.insert(index, user, *token, now, left);
            }
            AuthChange::UserDelete { user } | AuthChange::UserChangePassword { user, .. } => {
                self.tokens.retain(|_, token| *token.user != **user);
            }
            AuthChange::Disable => self.clear(),
            _ => {}
        }
    }

    /// Issues a token without a log entry, and returns the index that names it. If possible the
    /// index is at most `applied`, because etcd waits until it has applied a token's index before
    /// it rejects the token.
    pub fn issue_local(
        &mut self,
        user: &str,
        digest: TokenDigest,
        applied: RaftIndex,
        now: MonoTime,
    ) -> RaftIndex {
        let mut indexes = (1..=applied.0).rev().chain(applied.0 + 1..).map(RaftIndex);
        let index = indexes.find(|it| !self.tokens.contains_key(it)).expect("TK1: one is unused");
        self.insert(index, user, digest, now, self.ttl);
        index
    }

    fn insert(
        &mut self,
        index: RaftIndex,
        user: &str,
        digest: TokenDigest,
        now: MonoTime,
        lifetime: Duration,
    ) {
        if self.tokens.len() >= self.sweep_at {
            self.sweep(now);
        }
        self.tokens.insert(index, Token { user: user.into(), digest, valid_until: now + lifetime });
        assert!(self.tokens.len() <= TOKENS_MAX, "TK1: the sweep has made no room");
    }

    /// Invalidates all tokens.
    pub fn clear(&mut self) {
        self.tokens.clear();
    }

    /// Removes the expired tokens, and the least recently used ones if the table is nearly full.
    fn sweep(&mut self, now: MonoTime) {
        self.tokens.retain(|_, token| now <= token.valid_until);
        let excess = self.tokens.len().saturating_sub(TOKENS_MAX / 8 * 7);
        if excess > 0 {
            let mut uses: Vec<_> =
                self.tokens.iter().map(|(at, it)| (it.valid_until, *at)).collect();
            for (_, index) in uses.select_nth_unstable(excess).0 {
                self.tokens.remove(index);
            }
        }
        self.sweep_at = (2 * self.tokens.len()).clamp(TOKENS_SWEEP_MIN, TOKENS_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(300);

    fn at(seconds: u64) -> MonoTime {
        MonoTime(0) + Duration::from_secs(seconds)
    }

    fn issue(table: &mut TokenTable, index: u64, user: &str, seconds: u64) {
        issue_late(table, index, user, 0, seconds);
    }

    fn issue_late(table: &mut TokenTable, index: u64, user: &str, age_s: u64, seconds: u64) {
        let change = AuthChange::Authenticate { user: user.into(), revision: 1, token: [7; 32] };
        table.on_applied(
            (Term(2), RaftIndex(index)),
            &change,
            Duration::from_secs(age_s),
            at(seconds),
        );
    }

    fn user(table: &mut TokenTable, index: u64, seconds: u64) -> Option<String> {
        table.use_token(RaftIndex(index), &[7; 32], at(seconds)).map(|name| name.to_string())
    }

    /// Each use starts the lifetime anew, but a failed attempt does not.
    #[test]
    fn a_token_expires_after_its_last_use() {
        let mut table = TokenTable::new(TTL, Default::default());
        issue(&mut table, 5, "ada", 0);
        assert_eq!(user(&mut table, 5, 300).as_deref(), Some("ada"));
        assert_eq!(user(&mut table, 5, 600).as_deref(), Some("ada"));
        assert_eq!(user(&mut table, 6, 600), None);
        assert_eq!(table.use_token(RaftIndex(5), &[8; 32], at(800)), None);
        assert_eq!(user(&mut table, 5, 901), None);
    }

    /// A login that is applied late has only the rest of its lifetime, and one from the log of an
    /// earlier process has none. A wrong clock does not matter on a member that is current.
    #[test]
    fn a_late_login_gets_no_fresh_lifetime() {
        let mut table = TokenTable::new(TTL, (Term(2), RaftIndex(1)));
        for (index, age_s) in [(1, 0), (2, 301), (3, 200), (4, 200)] {
            issue_late(&mut table, index, "ada", age_s, 0);
        }
        table.note_current(at(0));
        issue_late(&mut table, 5, "ada", 3600, 10);
        let uses = [(1, 10), (2, 10), (3, 100), (4, 101), (5, 300)];
        let are_valid = uses.map(|(index, seconds)| user(&mut table, index, seconds).is_some());
        assert_eq!(are_valid, [false, false, true, false, true]);
    }

    /// A deposed leader restarts with entries that its successor replaces. A login among the new
    /// entries must issue its token, although its index is within the inherited log.
    #[test]
    fn a_login_that_replaces_an_inherited_entry_issues_its_token() {
        let mut table = TokenTable::new(TTL, (Term(1), RaftIndex(300)));
        issue(&mut table, 5, "ada", 0);
        assert_eq!(user(&mut table, 5, 0).as_deref(), Some("ada"));
    }

    /// A new password and a deletion end that user's tokens, and disabling auth ends all.
    #[test]
    fn changes_invalidate_tokens() {
        let password =
            AuthChange::UserChangePassword { user: "a".into(), password_hash: "".into() };
        let rows = [
            (password, [false, true]),
            (AuthChange::UserDelete { user: "b".into() }, [true, false]),
            (AuthChange::Disable, [false, false]),
            (AuthChange::RoleDelete { role: "a".into() }, [true, true]),
        ];
        for (change, are_valid) in rows {
            let mut table = TokenTable::new(TTL, Default::default());
            issue(&mut table, 1, "a", 0);
            issue(&mut table, 2, "b", 0);
            table.on_applied((Term(2), RaftIndex(3)), &change, Duration::ZERO, at(0));
            assert_eq!([1, 2].map(|index| user(&mut table, index, 0).is_some()), are_valid);
        }
    }

    /// Clients that log in for every request must not push out a token that is in use.
    #[test]
    fn a_full_table_drops_the_least_recently_used() {
        let mut table = TokenTable::new(TTL, Default::default());
        let full = TOKENS_MAX as u64;
        (1..=full).for_each(|index| issue(&mut table, index, "a", 0));
        assert!(user(&mut table, 1, 1).is_some());
        issue(&mut table, full + 1, "a", 1);
        assert_eq!(table.tokens.len(), TOKENS_MAX / 8 * 7 + 1);
        assert_eq!([1, 2].map(|index| user(&mut table, index, 2).is_some()), [true, false]);
    }
}
