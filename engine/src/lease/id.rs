//! The id and the TTL of a new lease, which the proposer chooses before it proposes the grant.
//!
//! Both are part of the Raft entry, so every member applies the same values.

use std::time::Duration;

use ringbolt_io::time::WallTime;

use crate::types::{LeaseId, MemberId};

/// The width of the counter in the low bits of an id.
const COUNTER_BITS: u32 = 8;
/// The width of the sequence number (timestamp and counter). The member id is above it.
const LOW_BITS: u32 = 48;

/// Generates an id for a `LeaseGrant` whose request has id 0.
///
/// `previous` is the sequence number that the last call returned, initially 0. Returns a positive
/// id and its sequence number. Apply checks whether the id is already in use.
///
/// ```text
///   bit 63   62 .. 48            47 .. 8                        7 .. 0
///   0        member id, low 15   milliseconds since the epoch   counter
///                                └───────── sequence number ──────────┘
/// ```
///
/// After 256 leases in one millisecond, the counter overflows into the next millisecond. Ids get
/// ahead of the clock only in that case, so a quick restart does not reuse them.
#[must_use]
pub fn choose_id(member: MemberId, now: WallTime, previous: u64) -> (LeaseId, u64) {
    let low_mask = (1_u64 << LOW_BITS) - 1;
    let milliseconds = now.0 / 1_000_000;
    let sequence = (milliseconds << COUNTER_BITS).max(previous.wrapping_add(1));
    let id = ((member.0 & 0xffff) << LOW_BITS | (sequence & low_mask)) & (u64::MAX >> 1);
    // Id 0 means "no lease". It would need a sequence number of 0 and a member id whose low 15 bits
    // are zero.
    (LeaseId(i64::try_from(id.max(1)).expect("63 bits fit an i64")), sequence)
}

/// The minimum TTL of a lease: 1.5 election timeouts, rounded down to whole ticks and then up to
/// whole seconds. A shorter lease could expire before a new leader is elected.
///
/// Unit: seconds. The default of ten ticks of 100 ms gives 2.
#[must_use]
pub fn ttl_min_s(tick: Duration, election_ticks: usize) -> i64 {
    let ticks = u128::try_from(election_ticks.saturating_mul(3) / 2).unwrap_or(u128::MAX);
    let milliseconds = tick.as_millis().saturating_mul(ticks);
    i64::try_from(milliseconds.div_ceil(1000)).unwrap_or(i64::MAX)
}

/// The TTL that a grant gets: the requested TTL, raised to the minimum. This also covers zero and
/// negative requests. A TTL above the maximum is not changed here; apply rejects it.
///
/// Unit: seconds. Source: etcd `LeaseGrantResponse.TTL`.
#[must_use]
pub fn effective_ttl_s(requested_s: i64, min_s: i64) -> i64 {
    requested_s.max(min_s)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An id consists of the low bits of the member id, the timestamp and the counter.
    #[test]
    fn an_id_is_member_time_and_counter() {
        let member = MemberId(0x8e9e_05c5_2164_694d);
        let now = WallTime(1_700_000_000_000_000_000);
        let (first, mut sequence) = choose_id(member, now, 0);
        assert_eq!(first.0 >> 48, 0x694d);
        assert_eq!((first.0 & 0xffff_ffff_ffff) >> 8, 1_700_000_000_000 & 0xff_ffff_ffff);
        for count in 1..=256 {
            let (id, next) = choose_id(member, now, sequence);
            assert_eq!(id.0, first.0 + count);
            sequence = next;
        }
        // The 257th lease of a millisecond overflowed into the next millisecond.
        let later = WallTime(now.0 + 1_000_000);
        assert_eq!(choose_id(member, later, 0).0.0, first.0 + 256);
        assert_eq!(choose_id(member, later, sequence).0.0, first.0 + 257);
    }

    /// Ids must not drift ahead of the clock with the number of leases granted, or a process that
    /// restarts soon afterwards would issue the same ids again.
    #[test]
    fn ids_are_not_reused_after_a_restart() {
        let at = |ms: u64| WallTime((1_700_000_000_000 + ms) * 1_000_000);
        let (mut sequence, mut last) = (0, LeaseId(0));
        for count in 0..100_000 {
            (last, sequence) = choose_id(MemberId(7), at(count / 10), sequence);
        }
        let (first, _) = choose_id(MemberId(7), at(10_000), 0);
        assert!(first > last);
    }

    /// The sign bit is cleared, and zero is never chosen.
    #[test]
    fn an_id_is_positive() {
        let (top, _) = choose_id(MemberId(u64::MAX), WallTime(u64::MAX), u64::MAX);
        assert!(top.0 > 0);
        assert_eq!(choose_id(MemberId(0), WallTime(0), u64::MAX), (LeaseId(1), 0));
        assert_eq!(choose_id(MemberId(0x8000), WallTime(0), u64::MAX), (LeaseId(1), 0));
    }

    /// The minimum TTL is 1.5 election timeouts, rounded up to seconds. Shorter TTLs are raised.
    #[test]
    fn a_short_ttl_is_raised() {
        let tick = Duration::from_millis;
        assert_eq!(ttl_min_s(tick(100), 10), 2);
        assert_eq!(ttl_min_s(tick(10), 10), 1);
        assert_eq!(ttl_min_s(tick(100), 20), 3);
        assert_eq!(ttl_min_s(tick(1000), 5), 7, "half a tick does not count");
        for requested in [i64::MIN, -1, 0, 1, 2] {
            assert_eq!(effective_ttl_s(requested, 2), 2);
        }
        assert_eq!(effective_ttl_s(60, 2), 60);
        assert_eq!(effective_ttl_s(i64::MAX, 2), i64::MAX);
    }
}
