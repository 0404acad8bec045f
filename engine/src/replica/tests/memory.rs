//! Behaviour that does not depend on durability, mostly in memory mode: limits, leases, compaction.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use super::harness::{
    Harness, compact, config, delete, expensive_txn, grant, put, put_revision, put_with_lease,
    revoke, value,
};
use crate::error::{Error, Reason};
use crate::limits::{
    LEASE_REVOKES_KEYS_MAX, PROPOSALS_SCAN_KEYS_MAX, PROPOSALS_WAITING_MAX, TXN_SCAN_KEYS_MAX,
};
use crate::replica::{Mode, Observation, Replica};
use crate::state::{Command, Reply};
use crate::types::{LeaseId, Revision};

/// A new store is at revision 1 and knows its member and version. Puts get ascending revisions, are
/// published before they are acknowledged, and are visible after a read barrier.
#[test]
fn puts_are_published_acknowledged_and_readable() {
    Harness::new(1).run(|io| async move {
        let replica = Replica::open(io, config(Mode::Memory)).await.expect("it opens");
        let status = replica.status();
        assert!(status.is_leader && status.leader == Some(status.member_id));
        assert_eq!((status.revision, status.compacted), (Revision::FIRST, Revision::NEVER));
        assert_eq!(replica.state().cluster_version, "3.7.0");
        let named = replica.state().members.get(status.member_id).map(|one| one.name.clone());
        assert_eq!(named.as_deref(), Some("one"));

        let published = Rc::new(RefCell::new(Vec::new()));
        let seen = published.clone();
        replica.on_publish(move |from, to| seen.borrow_mut().push((from.0, to.0)));
        assert_eq!(put_revision(&replica.propose(put("a", "1")).await), Revision(2));
        assert_eq!(*published.borrow(), [(1, 2)]);
        // Three proposals in one turn are published together.
        let receipts: Vec<_> = ["b", "c", "d"]
            .map(|key| replica.submit(put(key, "x"), None).expect("admitted"))
            .into();
        for (receipt, revision) in receipts.into_iter().zip(3..) {
            let result = receipt.await.expect("a result");
            assert_eq!(put_revision(&result), Revision(revision));
        }
        assert_eq!(*published.borrow(), [(1, 2), (2, 5)]);
        replica.read_barrier().await.expect("a sole voter reads");
        assert_eq!(value(&replica, "c").as_deref(), Some("x"));
        replica.close().await;
        assert_eq!(replica.propose(put("e", "x")).await, Err(Error::Stop));
    });
}

/// A write rejected for its size, its deadline, a full queue or an alarm has no effect.
#[test]
fn limits_refuse_before_anything_happens() {
    Harness::new(2).run(|io| async move {
        let mut config = config(Mode::Memory);
        config.max_request_bytes = 4096;
        config.quota_bytes = 20_000;
        let replica = Replica::open(io.clone(), config).await.expect("it opens");
        let large = "x".repeat(5000);
        let refused = replica.propose(put("large", &large)).await;
        assert_eq!(refused, Err(Error::Refuse(Reason::RequestTooLarge)));

        let past = io.now();
        let receipt = replica.submit(put("late", "x"), Some(past)).expect("admitted");
        let late = receipt.await.expect("a result");
        assert_eq!(late, Err(Error::Refuse(Reason::DeadlineExceeded)));

        let mut receipts = Vec::new();
        for _ in 0..PROPOSALS_WAITING_MAX {
            receipts.push(replica.submit(compact(0, false), None).expect("admitted"));
        }
        let full = replica.submit(compact(0, false), None).err();
        assert_eq!(full, Some(Error::Retry(Reason::TooManyRequests)));
        for receipt in receipts {
            assert!(receipt.await.is_some());
        }

        let mut refused = None;
        for round in 0..100 {
            let result = replica.propose(put(&format!("k{round}"), &"y".repeat(1000))).await;
            if result.is_err() {
                refused = Some(result);
                break;
            }
        }
        assert_eq!(refused, Some(Err(Error::Refuse(Reason::NoSpace))));
        replica.propose(Command::Nothing).await.expect("the alarm is applied before this no-op");
        assert!(replica.state().alarms.no_space());
        let small = replica.propose(put("small", "")).await;
        assert_eq!(small, Err(Error::Refuse(Reason::NoSpace)));
        assert_eq!(value(&replica, "late"), None);
    });
}

/// The scan limit also applies to all pending transactions together. Otherwise thousands of
/// transactions of one second each could block other writes for hours.
#[test]
fn expensive_transactions_share_one_scan_limit() {
    const KEYS: usize = 2500;
    Harness::new(8).run(|io| async move {
        let replica = Replica::open(io, config(Mode::Memory)).await.expect("it opens");
        for number in 0..KEYS {
            replica.propose(put(&format!("k{number}"), "")).await.expect("written");
        }
        let times = usize::try_from(TXN_SCAN_KEYS_MAX).expect("small") / KEYS / 2;
        let mut receipts = Vec::new();
        let refused = loop {
            match replica.submit(expensive_txn(times), None) {
                Ok(receipt) => receipts.push(receipt),
                Err(error) => break error,
            }
        };
        assert_eq!(refused, Error::Retry(Reason::TooManyRequests));
        // Each transaction costs slightly more than half of `TXN_SCAN_KEYS_MAX`.
        assert_eq!(receipts.len() as u64, 2 * PROPOSALS_SCAN_KEYS_MAX / TXN_SCAN_KEYS_MAX - 1);
        for receipt in receipts {
            receipt.await.expect("a result").expect("written");
        }
        replica.propose(expensive_txn(times)).await.expect("there is capacity again");
    });
}

/// An expired lease deletes its keys in one revision and cannot be renewed. A renewed lease stays.
#[test]
fn lease_expiry_deletes_attached_keys() {
    Harness::new(3).run(|io| async move {
        let replica = Replica::open(io.clone(), config(Mode::Memory)).await.expect("it opens");
        for (id, key) in [(1, "a"), (1, "b"), (2, "c")] {
            let _ = replica.propose(grant(id, 3)).await;
            replica.propose(put_with_lease(key, id)).await.expect("the lease is there");
        }
        let before = replica.status().revision;
        for _ in 0..4 {
            io.sleep(Duration::from_secs(1)).await;
            assert_eq!(replica.lease_renew(LeaseId(2)).await, Ok(3));
        }
        io.sleep(Duration::from_millis(600)).await;
        assert_eq!((value(&replica, "a"), value(&replica, "b")), (None, None));
        assert!(value(&replica, "c").is_some());
        assert_eq!(replica.status().revision, before.next());
        assert_eq!(replica.lease_renew(LeaseId(1)).await, Ok(0));
        replica.propose(revoke(2)).await.expect("it is there");
        let gone = replica.propose(revoke(2)).await;
        assert_eq!(gone, Err(Error::Refuse(Reason::LeaseNotFound)));
        assert_eq!(value(&replica, "c"), None);
    });
}

/// A lease is revoked soon after its deadline, wherever that lies between two ticks.
#[test]
fn a_lease_ends_just_after_its_ttl() {
    Harness::new(3).run(|io| async move {
        let replica = Replica::open(io.clone(), config(Mode::Memory)).await.expect("it opens");
        for id in 1..=5 {
            io.sleep(Duration::from_millis(130)).await;
            let start = io.now();
            replica.propose(grant(id, 3)).await.expect("the id is free");
            replica.propose(put_with_lease("a", id)).await.expect("the lease is there");
            io.sleep_until(start + Duration::from_millis(2999)).await;
            assert!(value(&replica, "a").is_some());
            io.sleep_until(start + Duration::from_millis(3060)).await;
            assert_eq!(value(&replica, "a"), None);
        }
    });
}

/// Two thousand leases that expire together are all revoked without starving a client write.
#[test]
fn many_leases_expire_together() {
    Harness::new(4).run(|io| async move {
        let replica = Replica::open(io.clone(), config(Mode::Memory)).await.expect("it opens");
        let mut receipts = Vec::new();
        for id in 1..=2000 {
            receipts.push(replica.submit(grant(id, 2), None).expect("admitted"));
        }
        for receipt in receipts {
            receipt.await.expect("a result").expect("granted");
        }
        io.sleep(Duration::from_millis(2600)).await;
        let start = io.now();
        replica.propose(put("a", "1")).await.expect("a write passes");
        assert!(io.now().since(start) < Duration::from_millis(50));
        io.sleep(Duration::from_millis(2500)).await;
        assert_eq!(replica.state().leases.len(), 0);
    });
}

/// After a restart, Kubernetes event leases with a thousand keys each all expire together. The keys
/// in flight are limited, so that a client write never waits behind all those deletes.
#[test]
fn leases_with_many_keys_are_revoked_in_small_batches() {
    const KEYS: usize = LEASE_REVOKES_KEYS_MAX * 2 / 5;
    Harness::new(10).run(|io| async move {
        let replica = Replica::open(io.clone(), config(Mode::Safe)).await.expect("it opens");
        for id in 1..=12 {
            replica.propose(grant(id, 60)).await.expect("granted");
            for key in 0..KEYS {
                let put = put_with_lease(&format!("{id}/{key}"), id);
                replica.propose(put).await.expect("written");
            }
        }
        // The writes have taken time, so give all leases the same deadline.
        for id in 1..=12 {
            assert_eq!(replica.lease_renew(LeaseId(id)).await, Ok(60));
        }
        io.sleep(Duration::from_secs(59)).await;
        let mut most = 0;
        while !replica.state().leases.is_empty() {
            io.sleep(Duration::from_micros(10)).await;
            most = most.max(replica.lessor.borrow().keys_in_flight());
        }
        assert_eq!(most, 2 * KEYS);
    });
}

/// A client revokes an expired lease and grants the same id again while the expiry is still queued.
/// The new lease must get its full TTL.
#[test]
fn a_regranted_lease_ignores_its_old_expiry() {
    const LEASES: i64 = 2000;
    Harness::new(6).run(|io| async move {
        let replica = Replica::open(io.clone(), config(Mode::Memory)).await.expect("it opens");
        let grants = (1..=LEASES).map(|id| replica.submit(grant(id, 2), None).expect("admitted"));
        for receipt in grants.collect::<Vec<_>>() {
            receipt.await.expect("a result").expect("granted");
        }
        while replica.state().leases.get(LeaseId(1)).is_some() {
            io.sleep(Duration::from_micros(500)).await;
        }
        // Revocation has begun, and the other expired leases are queued.
        for id in 2..=LEASES {
            if replica.propose(revoke(id)).await.is_ok() {
                replica.propose(grant(id, 60)).await.expect("granted again");
            }
        }
        let granted = replica.state().leases.len();
        assert!(granted > 0, "some were still there to be revoked");
        io.sleep(Duration::from_secs(10)).await;
        assert_eq!(replica.state().leases.len(), granted);
    });
}

/// A physical compaction returns after the history is removed; a logical one returns before.
#[test]
fn physical_compaction_waits() {
    Harness::new(5).run(|io| async move {
        let replica = Replica::open(io, config(Mode::Memory)).await.expect("it opens");
        for round in 0..300 {
            replica.propose(put("a", &round.to_string())).await.expect("written");
        }
        let size = replica.status().db_size_bytes;
        let result = replica.propose(compact(250, true)).await;
        assert!(matches!(result, Ok(Reply::Compact(_))));
        assert!(replica.status().db_size_bytes < size / 2);
        let again = replica.propose(compact(250, true)).await;
        assert_eq!(again, Err(Error::Refuse(Reason::Compacted)));
        // A physical compaction waits for the removal even if it fails with `Compacted`.
        for round in 0..20_000 {
            replica.propose(put("a", &round.to_string())).await.expect("written");
        }
        replica.propose(compact(20_000, false)).await.expect("compacted");
        assert!(replica.state().mvcc.has_pending_removal());
        let again = replica.propose(compact(20_000, true)).await;
        assert_eq!(again, Err(Error::Refuse(Reason::Compacted)));
        assert!(!replica.state().mvcc.has_pending_removal());
        replica.state().check();
    });
}

/// Keys deleted by a lease revocation count as one delete each, like a delete of a client.
#[test]
fn keys_of_revoked_leases_are_counted() {
    Harness::new(7).run(|io| async move {
        let replica = Replica::open(io, config(Mode::Memory)).await.expect("it opens");
        let seen = Rc::new(Cell::new(0));
        let into = seen.clone();
        replica.on_observe(move |observation| {
            if let Observation::Entry { operations, .. } = observation {
                into.set(into.get() + operations.deletes);
            }
        });
        replica.propose(grant(5, 10)).await.expect("granted");
        for key in ["a", "b", "c"] {
            replica.propose(put_with_lease(key, 5)).await.expect("written");
        }
        replica.propose(delete("a")).await.expect("deleted");
        replica.propose(revoke(5)).await.expect("revoked");
        assert_eq!(seen.get(), 3);
    });
}

/// The observer gets the time of each stage, in ascending order.
#[test]
fn stages_are_observed() {
    Harness::new(6).run(|io| async move {
        let replica = Replica::open(io, config(Mode::Memory)).await.expect("it opens");
        let seen = Rc::new(RefCell::new(Vec::new()));
        let into = seen.clone();
        replica.on_observe(move |observation| into.borrow_mut().push(*observation));
        replica.propose(put("a", "1")).await.expect("written");
        let seen = seen.borrow();
        let proposals = seen.iter().filter_map(|one| match one {
            Observation::Proposal(times) => Some(*times),
            _ => None,
        });
        let times: Vec<_> = proposals.collect();
        assert_eq!(times.len(), 1);
        assert!(times[0].queued <= times[0].proposed);
        assert!(times[0].proposed <= times[0].durable);
        assert!(times[0].durable <= times[0].applied);
    });
}
