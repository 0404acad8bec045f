//! Tests `Deadlines` against a sorted list as a model, followed by one test per expiry rule.

use proptest::prelude::*;

use super::*;

const RETRY: Duration = Duration::from_secs(7);

fn at(seconds: u64) -> MonoTime {
    MonoTime(seconds * 1_000_000_000)
}

#[derive(Clone, Debug)]
enum Step {
    Grant(i64, i64),
    Renew(i64),
    Remove(i64),
    Wait(u64),
    Due(usize),
    Promote(u64),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (0_i64..12, 1_i64..9).prop_map(|(id, ttl_s)| Step::Grant(id, ttl_s)),
        4 => (0_i64..12).prop_map(Step::Renew),
        1 => (0_i64..12).prop_map(Step::Remove),
        3 => (0_u64..6).prop_map(Step::Wait),
        3 => (0_usize..5).prop_map(Step::Due),
        1 => (0_u64..3).prop_map(Step::Promote),
    ]
}

/// The model: one row per lease, sorted on demand.
#[derive(Default)]
struct Model {
    rows: Vec<Row>,
}

#[derive(Clone, Copy)]
struct Row {
    due_at: MonoTime,
    id: LeaseId,
    ttl_s: i64,
    expiry: MonoTime,
    revoking: bool,
}

impl Model {
    fn row(&mut self, id: LeaseId) -> Option<&mut Row> {
        self.rows.iter_mut().find(|row| row.id == id)
    }

    fn put(&mut self, id: LeaseId, ttl_s: i64, expiry: MonoTime) {
        self.rows.retain(|row| row.id != id);
        self.rows.push(Row { due_at: expiry, id, ttl_s, expiry, revoking: false });
    }

    fn renew(&mut self, id: LeaseId, now: MonoTime) -> Renewal {
        let Some(row) = self.row(id) else { return Renewal::Unknown };
        if row.revoking || row.expiry <= now {
            return Renewal::Expired;
        }
        let ttl_s = row.ttl_s;
        self.put(id, ttl_s, now + seconds(ttl_s));
        Renewal::Renewed { ttl_s }
    }

    fn due(&mut self, now: MonoTime, count_max: usize) -> Vec<LeaseId> {
        self.rows.sort_by_key(|row| (row.due_at, row.id));
        let mut due = Vec::new();
        for row in self.rows.iter_mut().filter(|row| row.due_at <= now).take(count_max) {
            row.due_at = now + RETRY;
            row.revoking = true;
            due.push(row.id);
        }
        due
    }
}

proptest! {
    /// `Deadlines` and the model agree after each step of any sequence of operations.
    #[test]
    fn agrees_with_a_sorted_list(steps in prop::collection::vec(step(), 0..60)) {
        let mut deadlines = Deadlines::new(RETRY);
        let mut model = Model::default();
        let mut now = at(100);
        for step in steps {
            match step {
                Step::Grant(id, ttl_s) => {
                    deadlines.grant(LeaseId(id), ttl_s, now);
                    model.put(LeaseId(id), ttl_s, now + seconds(ttl_s));
                }
                Step::Renew(id) => {
                    let id = LeaseId(id);
                    prop_assert_eq!(deadlines.renew(id, now), model.renew(id, now));
                }
                Step::Remove(id) => {
                    deadlines.remove(LeaseId(id));
                    model.rows.retain(|row| row.id != LeaseId(id));
                }
                Step::Wait(wait_s) => now = now + Duration::from_secs(wait_s),
                Step::Due(count_max) => {
                    prop_assert_eq!(deadlines.due(now, count_max), model.due(now, count_max));
                }
                Step::Promote(grace_s) => {
                    let grace = Duration::from_secs(grace_s);
                    let leases: Vec<_> = model.rows.iter().map(|row| (row.id, row.ttl_s)).collect();
                    drop(deadlines.take());
                    for (id, ttl_s) in leases {
                        deadlines.adopt(id, ttl_s, now + grace);
                        model.put(id, ttl_s, now + seconds(ttl_s) + grace);
                    }
                }
            }
            deadlines.check();
            for id in 0..12 {
                let expected = model.row(LeaseId(id)).map(|row| row.expiry.since(now));
                prop_assert_eq!(deadlines.remaining(LeaseId(id), now), expected);
            }
            prop_assert_eq!(deadlines.next(), model.rows.iter().map(|row| row.due_at).min());
            prop_assert_eq!(deadlines.len(), model.rows.len());
        }
    }
}

/// A renewal restores the full TTL. A lease that has expired, or is being revoked, is never
/// renewed, even though it still exists.
#[test]
fn an_expired_lease_is_not_renewed() {
    let mut deadlines = Deadlines::new(RETRY);
    deadlines.grant(LeaseId(1), 10, at(0));
    assert_eq!(deadlines.renew(LeaseId(1), at(9)), Renewal::Renewed { ttl_s: 10 });
    assert_eq!(deadlines.remaining(LeaseId(1), at(9)), Some(Duration::from_secs(10)));
    assert_eq!(deadlines.renew(LeaseId(1), at(19)), Renewal::Expired);
    assert_eq!(deadlines.due(at(19), 100), [LeaseId(1)]);
    assert_eq!(deadlines.renew(LeaseId(1), at(19)), Renewal::Expired);
    assert_eq!(deadlines.remaining(LeaseId(1), at(20)), Some(Duration::ZERO));
    deadlines.remove(LeaseId(1));
    assert_eq!(deadlines.renew(LeaseId(1), at(19)), Renewal::Unknown);
    assert_eq!(deadlines.remaining(LeaseId(1), at(20)), None);
}

/// If the revoke proposal is lost, the lease becomes due again after the retry interval.
#[test]
fn a_lost_revocation_is_repeated() {
    let mut deadlines = Deadlines::new(RETRY);
    deadlines.grant(LeaseId(1), 10, at(0));
    assert_eq!(deadlines.due(at(10), 100), [LeaseId(1)]);
    assert_eq!(deadlines.due(at(16), 100), []);
    assert_eq!(deadlines.due(at(17), 100), [LeaseId(1)]);
}

/// As in etcd, a new leader gives every lease its full TTL plus one election timeout.
#[test]
fn a_new_leader_resets_every_ttl() {
    let mut deadlines = Deadlines::new(RETRY);
    deadlines.grant(LeaseId(1), 10, at(0));
    deadlines.due(at(10), 100);
    drop(deadlines.take());
    deadlines.adopt(LeaseId(1), 10, at(51));
    deadlines.adopt(LeaseId(2), 5, at(51));
    deadlines.adopt(LeaseId(2), 5, at(0));
    assert_eq!(deadlines.remaining(LeaseId(1), at(50)), Some(Duration::from_secs(11)));
    assert_eq!(deadlines.next(), Some(at(56)));
    assert_eq!(deadlines.renew(LeaseId(1), at(50)), Renewal::Renewed { ttl_s: 10 });
    assert_eq!(deadlines.ids().collect::<Vec<_>>(), [LeaseId(2), LeaseId(1)]);
}

/// 100 000 leases that expire at once are returned in batches, by ascending id. The cost of a batch
/// depends only on its size.
#[test]
fn mass_expiry_is_handed_out_in_batches() {
    let mut deadlines = Deadlines::new(RETRY);
    for id in (1..=100_000).rev() {
        deadlines.grant(LeaseId(id), 60, at(0));
    }
    assert_eq!(deadlines.due(at(59), 500), []);
    let mut seen = 0;
    while seen < 100_000 {
        let due = deadlines.due(at(60), 500);
        assert_eq!(due.len(), 500);
        for id in due {
            seen += 1;
            assert_eq!(id, LeaseId(seen));
            deadlines.remove(id);
        }
    }
    assert!(deadlines.is_empty());
}

/// The maximum TTL does not overflow the monotonic clock.
#[test]
fn a_huge_ttl_does_not_overflow() {
    let mut deadlines = Deadlines::new(RETRY);
    deadlines.grant(LeaseId(1), crate::limits::LEASE_TTL_S_MAX, at(1));
    assert_eq!(deadlines.due(at(1_000_000), 10), []);
    let remaining = deadlines.remaining(LeaseId(1), at(1)).map(|left| left.as_secs());
    assert_eq!(remaining, Some(9_000_000_000));
}
