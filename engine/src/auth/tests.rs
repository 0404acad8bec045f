//! The auth store against a model that tests each key of a small key space on its own.

use bytes::BytesMut;
use ringbolt_io::sim::Rng;

use super::*;
use crate::codec::Reader;
use crate::limits::AUTH_STORE_BYTES_MAX;

const USERS: [&str; 4] = [ROOT, "ada", "bob", "eve"];
const ROLES: [&str; 4] = [ROOT, "r1", "r2", "r3"];
/// Byte 0 makes a key the direct successor of another, and as a range end it means "open".
const ALPHABET: [u8; 3] = [0, b'a', b'b'];

/// All keys of `size_max` bytes or fewer.
fn keys(size_max: usize) -> Vec<Bytes> {
    let longer = |key: &Bytes| ALPHABET.map(|byte| Bytes::from([&key[..], &[byte]].concat()));
    let (mut all, mut level) = (Vec::new(), vec![Bytes::new()]);
    for _ in 0..size_max {
        level = level.iter().flat_map(longer).collect();
        all.extend(level.iter().cloned());
    }
    all.sort();
    all
}

/// The keys of `space` that a range contains, as a bit set.
fn members(space: &[Bytes], key: &[u8], end: &[u8]) -> u64 {
    let contains = |other: &[u8]| match end {
        [] => other == key,
        [0] => other >= key,
        _ => other >= key && other < end,
    };
    space.iter().enumerate().map(|(bit, other)| u64::from(contains(other)) << bit).sum()
}

fn pick<T: Clone>(rng: &mut Rng, from: &[T]) -> T {
    from[rng.index(from.len())].clone()
}

fn random_range(rng: &mut Rng, bounds: &[Bytes]) -> (Bytes, Bytes) {
    let end = if rng.below(3) == 0 { Bytes::new() } else { pick(rng, bounds) };
    (pick(rng, bounds), end)
}

fn random_change(rng: &mut Rng, bounds: &[Bytes]) -> AuthChange {
    let (user, role) = (pick(rng, &USERS).to_owned(), pick(rng, &ROLES).to_owned());
    let (key, range_end) = random_range(rng, bounds);
    let password_hash = pick(rng, bounds);
    match rng.below(32) {
        0..=2 => AuthChange::UserAdd { user, password_hash: pick(rng, &[None, Some(key)]) },
        3 => AuthChange::UserDelete { user },
        4 => AuthChange::UserChangePassword { user, password_hash },
        5..=8 if role != ROOT || rng.below(4) == 0 => AuthChange::UserGrantRole { user, role },
        5..=9 => AuthChange::UserRevokeRole { user, role },
        10..=12 => AuthChange::RoleAdd { role },
        13 => AuthChange::RoleDelete { role },
        14..=21 => AuthChange::RoleRevokePermission { role, key, range_end },
        _ => {
            let permission = Permission { perm_type: pick(rng, &[0, 1, 2, 7]), key, range_end };
            AuthChange::RoleGrantPermission { role, permission }
        }
    }
}

/// Who holds which role, and each role's permission type by range.
#[derive(Default)]
struct Model {
    holders: BTreeSet<(String, String)>,
    permissions: BTreeMap<(String, Bytes, Bytes), i32>,
}

impl Model {
    /// Applies a change that the store has accepted to the model.
    fn follow(&mut self, change: AuthChange) {
        match change {
            AuthChange::UserDelete { user } => self.holders.retain(|held| held.0 != user),
            AuthChange::UserGrantRole { user, role } => drop(self.holders.insert((user, role))),
            AuthChange::UserRevokeRole { user, role } => {
                assert!(self.holders.remove(&(user, role)))
            }
            AuthChange::RoleDelete { role } => {
                self.holders.retain(|held| held.1 != role);
                self.permissions.retain(|granted, _| granted.0 != role);
            }
            AuthChange::RoleGrantPermission { role, permission: it } => {
                self.permissions.insert((role, it.key, it.range_end), it.perm_type);
            }
            AuthChange::RoleRevokePermission { role, key, range_end } => {
                assert!(self.permissions.remove(&(role, key, range_end)).is_some());
            }
            _ => {}
        }
    }

    /// The keys of `space` that `user` may access, as a bit set.
    fn allowed(&self, space: &[Bytes], user: &str, access: KeyAccess) -> u64 {
        let holds = |role: &str| self.holders.contains(&(user.to_owned(), role.to_owned()));
        let types = if access == KeyAccess::Read { [0, 2] } else { [1, 2] };
        let granted =
            self.permissions.iter().filter(|(it, kind)| holds(&it.0) && types.contains(kind));
        let all = if holds(ROOT) { u64::MAX } else { 0 };
        granted.fold(all, |all, ((_, key, end), _)| all | members(space, key, end))
    }
}

fn enabled_store() -> AuthStore {
    let mut store = AuthStore::default();
    let (user, role) = (ROOT.to_owned(), ROOT.to_owned());
    store.apply(&AuthChange::UserAdd { user: user.clone(), password_hash: None }).unwrap();
    store.apply(&AuthChange::UserGrantRole { user, role }).unwrap();
    store.apply(&AuthChange::Enable).unwrap();
    store
}

fn encoded(store: &AuthStore) -> BytesMut {
    let mut out = BytesMut::new();
    store.encode(&mut out);
    out
}

/// Bounds have up to two bytes and the key space three, so every gap between two bounds holds a key
/// of the space, and the model's answer is exact.
#[test]
fn a_million_decisions_equal_those_of_the_model() {
    let (bounds, space, mut rng) = (keys(2), keys(3), Rng::new(1));
    let (mut store, mut model) = (enabled_store(), Model::default());
    model.holders.insert((ROOT.to_owned(), ROOT.to_owned()));
    let mut counts = [0; 2];
    for _ in 0..20_000 {
        let (change, before) = (random_change(&mut rng, &bounds), store.clone());
        match store.apply(&change) {
            Ok(()) => model.follow(change),
            Err(_) => assert_eq!(store, before, "{change:?} failed"),
        }
        let name = pick(&mut rng, &USERS[1..]);
        let access = pick(&mut rng, &[KeyAccess::Read, KeyAccess::Write]);
        let allowed = model.allowed(&space, name, access);
        let rights = store.rights(&Principal::user(name.into(), store.revision()));
        for _ in 0..50 {
            let (key, end) = random_range(&mut rng, &bounds);
            let asked = members(&space, &key, &end) | members(&space, &key, &[]);
            let is_allowed = rights.and_then(|it| it.check(access, &key, &end)).is_ok();
            assert_eq!(is_allowed, asked & !allowed == 0, "{name} {access:?} {key:?} {end:?}");
            counts[usize::from(is_allowed)] += 1;
        }
        let some: BTreeSet<Bytes> = (0..3).map(|_| pick(&mut rng, &space)).collect();
        let asked = some.iter().fold(0, |asked, key| asked | members(&space, key, &[]));
        let mut set = PagedSet::default();
        some.iter().for_each(|key| assert!(set.insert(key.clone())));
        let is_allowed = rights.and_then(|it| it.check_each(access, &set)).is_ok();
        assert_eq!(is_allowed, asked & !allowed == 0, "{name} {access:?} {some:?}");
    }
    assert!(counts.iter().all(|count| *count > 200_000), "denied and allowed: {counts:?}");
}

/// The store and every change survive their encoding, and the accounted size is the encoded one.
#[test]
fn encodings_round_trip() {
    let (bounds, mut rng, mut store) = (keys(2), Rng::new(2), enabled_store());
    let empty = encoded(&AuthStore::default()).len();
    let login = AuthChange::Authenticate { user: "ada".into(), revision: 9, token: [3; 32] };
    let random = std::iter::repeat_with(|| random_change(&mut rng, &bounds)).take(2000);
    for change in [login, AuthChange::Disable, AuthChange::Enable].into_iter().chain(random) {
        let mut out = BytesMut::new();
        put_change(&mut out, &change);
        assert_eq!(take_change(&mut Reader::new(&out)).as_ref(), Ok(&change));
        assert!(take_change(&mut Reader::new(&out[..out.len() - 1])).is_err());
        let _accepted_or_not = store.apply(&change);
        let bytes = encoded(&store);
        assert_eq!(bytes.len(), empty + store.size_bytes());
        assert_eq!(AuthStore::decode(&mut Reader::new(&bytes)).as_ref(), Ok(&store));
    }
}

/// Each row is a principal with its results as an authenticated caller, an admin and a reader.
#[test]
fn principals() {
    let mut store = enabled_store();
    store.apply(&AuthChange::UserAdd { user: "ada".into(), password_hash: None }).unwrap();
    let now = store.revision();
    let (empty, denied) = (Err(Reason::UserEmpty), Err(Reason::PermissionDenied));
    let rows = [
        (Principal::Server, [Ok(()); 3]),
        (Principal::Anonymous, [empty; 3]),
        (Principal::user("".into(), now), [empty; 3]),
        (Principal::user(ROOT.into(), now), [Ok(()); 3]),
        (Principal::user(ROOT.into(), now - 1), [Ok(()), Ok(()), Err(Reason::AuthOldRevision)]),
        (Principal::user("ada".into(), now), [Ok(()), denied, denied]),
        (Principal::user("bob".into(), now), [Ok(()), Err(Reason::UserNotFound), denied]),
    ];
    let results = |store: &AuthStore, principal: &Principal| {
        let read = store.rights(principal).and_then(|it| it.check(KeyAccess::Read, b"k", b""));
        [store.check_authenticated(principal), store.check_admin(principal), read]
    };
    for (principal, expected) in &rows {
        assert_eq!(results(&store, principal), *expected, "{principal:?}");
    }
    store.apply(&AuthChange::Disable).unwrap();
    assert!(rows.iter().all(|(principal, _)| results(&store, principal) == [Ok(()); 3]));
}

/// A password that was verified before the last change of the store gets no token.
#[test]
fn a_login_needs_the_current_revision() {
    let mut store = enabled_store();
    let login = |revision| AuthChange::Authenticate { user: ROOT.into(), revision, token: [0; 32] };
    let now = store.revision();
    assert_eq!(store.apply(&login(now)), Ok(()));
    assert_eq!(store.apply(&login(now - 1)), Err(Reason::AuthOldRevision));
    store.apply(&AuthChange::Disable).unwrap();
    assert_eq!(store.apply(&login(now + 1)), Err(Reason::AuthNotEnabled));
}

/// A full store rejects additions, and accepts them again after a deletion.
#[test]
fn the_store_is_limited() {
    let mut store = AuthStore::default();
    let name = |letter: &str| letter.repeat(AUTH_STORE_BYTES_MAX / 2);
    assert_eq!(store.apply(&AuthChange::RoleAdd { role: name("a") }), Ok(()));
    assert_eq!(store.apply(&AuthChange::RoleAdd { role: name("b") }), Err(Reason::AuthStoreFull));
    assert_eq!(store.apply(&AuthChange::RoleDelete { role: name("a") }), Ok(()));
    assert_eq!(store.apply(&AuthChange::RoleAdd { role: name("b") }), Ok(()));
}
