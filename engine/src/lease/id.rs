//! What a proposer decides about a lease before it is granted: its id and its time to live.
//!
//! Both travel in the log entry, so that every member applies the same numbers.

use std::time::Duration;

use ringbolt_io::time::WallTime;

use crate::types::{LeaseId, MemberId};

/// Bits of the counter at the low end of an id.
const COUNTER_BITS: u32 = 8;
/// Bits of time and counter together, below the member's sixteen.
const LOW_BITS: u32 = 48;

/// Picks the id of a lease whose client left the choice to the server.
///
/// *Shape*: the member's id, the wall clock and the ticket of the id before (0 at first) in; a
/// positive id, never 0, and its ticket out. Whether the id is in use is seen at apply.
///
/// ```text
///   bit 63   62 .. 48            47 .. 8                          7 .. 0
///   0        member id, low 15   milliseconds since the epoch     counter: together the ticket
/// ```
///
/// More than 256 leases in one millisecond borrow from the next one. Ids run ahead of the clock by
/// no more than that, so that those of a life that begins soon after are others. Source: etcd
/// `LeaseGrant`, id 0.
#[must_use]
pub fn choose_id(member: MemberId, now: WallTime, previous: u64) -> (LeaseId, u64) {
    let low_mask = (1_u64 << LOW_BITS) - 1;
    let milliseconds = now.0 / 1_000_000;
    let sequence = (milliseconds << COUNTER_BITS).max(previous.wrapping_add(1));
    let id = ((member.0 & 0xffff) << LOW_BITS | (sequence & low_mask)) & (u64::MAX >> 1);
    // Zero means "no lease". It would take a member id that ends in sixteen zero bits (or one) and
    // a clock at the epoch.
    (LeaseId(i64::try_from(id.max(1)).expect("63 bits fit an i64")), sequence)
}

/// The least time to live a lease can have: 1.5 times the ticks of an election timeout, in whole
/// ticks, and then in whole seconds rounded up. A shorter lease could end before a new leader was
/// found.
///
/// Unit: seconds. 2 with the default of ten ticks of 100 ms.
#[must_use]
pub fn ttl_min_s(tick: Duration, election_ticks: usize) -> i64 {
    let ticks = u128::try_from(election_ticks.saturating_mul(3) / 2).unwrap_or(u128::MAX);
    let milliseconds = tick.as_millis().saturating_mul(ticks);
    i64::try_from(milliseconds.div_ceil(1000)).unwrap_or(i64::MAX)
}

/// The time to live a grant really gets: what was asked for, but at least the minimum. Zero and
/// negative requests get the minimum too. A time that is too large stays as it is: apply refuses
/// it.
///
/// Unit: seconds. Source: etcd `LeaseGrantResponse.TTL`.
#[must_use]
pub fn effective_ttl_s(requested_s: i64, min_s: i64) -> i64 {
    requested_s.max(min_s)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Ids are positive, carry the member's low bits and follow the clock and the counter.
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
        // The 257th lease of a millisecond borrowed from the next one.
        let later = WallTime(now.0 + 1_000_000);
        assert_eq!(choose_id(member, later, 0).0.0, first.0 + 256);
        assert_eq!(choose_id(member, later, sequence).0.0, first.0 + 257);
    }

    /// Ids ran ahead of the clock by all the leases of a life: one that began soon after gave out
    /// the same again.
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

    /// The sign bit is cut off, and zero is never chosen.
    #[test]
    fn an_id_is_positive() {
        let (top, _) = choose_id(MemberId(u64::MAX), WallTime(u64::MAX), u64::MAX);
        assert!(top.0 > 0);
        assert_eq!(choose_id(MemberId(0), WallTime(0), u64::MAX), (LeaseId(1), 0));
        assert_eq!(choose_id(MemberId(0x8000), WallTime(0), u64::MAX), (LeaseId(1), 0));
    }

    /// 1.5 election timeouts, rounded up to seconds; short requests are raised to it.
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
