//! What of an attack is a failure.
//!
//! Two kinds are kept apart. What the server answered, and what it grew by, is its own doing and
//! counts at once. How long it took may be the doing of another moment of a shared machine: the
//! attack may be tried again for that alone.

use super::Attack;
use super::probe::{PAUSE, ProbeStats};

/// The median of the quiet puts against that of the client alone: server and attack share the
/// machine.
const P50_FACTOR: u64 = 4;
/// The client must do one put in so many of the longest medians.
const PUT_EVERY: u64 = 10;
/// Of fewer puts the slowest one is their 99th percentile; it has a limit of its own.
const P99_PUTS_MIN: usize = 101;

/// What the attack got that it must not, or did not get, and what the server grew by.
#[must_use]
pub fn check_attack(attack: &Attack, outcome: &Result<String, String>, grown: u64) -> Vec<String> {
    let name = attack.name;
    let mut failures = Vec::new();
    if let Err(error) = outcome {
        failures.push(format!("{name}: {error}"));
    }
    if grown > attack.growth_bytes_max {
        let (grown, limit) = (grown >> 20, attack.growth_bytes_max >> 20);
        failures.push(format!("{name}: the server grew by {grown} MiB, {limit} are allowed"));
    }
    failures
}

/// The quiet puts that were not answered: none may fail or be refused, whatever others do.
#[must_use]
pub fn check_responses(name: &str, stats: &ProbeStats) -> Vec<String> {
    let mut failures = Vec::new();
    if stats.rejected > 0 {
        failures.push(format!("{name}: {} quiet puts were turned away", stats.rejected));
    }
    if let Some(failure) = &stats.failure {
        let reconnects = stats.reconnects;
        failures
            .push(format!("{name}: the quiet client failed, {reconnects} times anew: {failure}"));
    }
    failures
}

/// The quiet puts that took too long, against those of the client `alone`.
#[must_use]
pub fn check_latency(attack: &Attack, baseline: &ProbeStats, stats: &ProbeStats) -> Vec<String> {
    let (name, limit) = (attack.name, attack.latency);
    let p50_max = P50_FACTOR * baseline.percentile(0.5) + limit.p50_us_more;
    let p99_max = if stats.times_us.len() < P99_PUTS_MIN { u64::MAX } else { limit.p99_us_max };
    let slowest = stats.times_us.last().copied().unwrap_or(0);
    let times = [
        ("half the quiet puts took", stats.percentile(0.5), p50_max),
        ("one in a hundred quiet puts took", stats.percentile(0.99), p99_max),
        ("a quiet put took", slowest, limit.slowest_us_max),
    ];
    let long = times.into_iter().filter(|(_, took, limit)| took > limit);
    let mut failures: Vec<String> = long
        .map(|(what, took, limit)| format!("{name}: {what} {took} µs, {limit} are allowed"))
        .collect();
    let done = u64::try_from(stats.times_us.len()).unwrap_or(u64::MAX);
    let round = PUT_EVERY * (p50_max + u64::try_from(PAUSE.as_micros()).unwrap_or(0));
    let lasted = u64::try_from(stats.duration.as_micros()).unwrap_or(u64::MAX);
    let least = (lasted / round).max(1);
    if done < least {
        failures.push(format!("{name}: {done} quiet puts, {least} are the least"));
    }
    failures
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::hostile::attacks;

    fn attack(name: &str) -> Attack {
        attacks().into_iter().find(|attack| attack.name == name).expect("an attack of this name")
    }

    /// A client that did so many puts, each in this time and right after the other.
    fn stats_of(puts: usize, us: u64) -> ProbeStats {
        let lasted = Duration::from_micros(us) * u32::try_from(puts).expect("few");
        ProbeStats { times_us: vec![us; puts], duration: lasted, ..ProbeStats::default() }
    }

    /// A refused put was forgotten when a second try of the attack had none, and one attack was
    /// allowed to have puts refused. No attack is, and a second try is only made for the times.
    #[test]
    fn a_rejected_or_failed_put_fails_at_once() {
        let healthy = stats_of(300, 1_000);
        assert_eq!(check_responses("any", &healthy), [""; 0]);
        let refused = ProbeStats { rejected: 1, ..healthy.clone() };
        assert_eq!(check_responses("any", &refused), ["any: 1 quiet puts were turned away"]);
        let failed =
            ProbeStats { failure: Some("Closed".to_owned()), reconnects: 1, ..healthy.clone() };
        assert_eq!(check_responses("any", &failed).len(), 1);
        for attack in attacks() {
            assert_eq!(check_latency(&attack, &healthy, &refused), [""; 0], "{}", attack.name);
        }
    }

    /// A server that made every put wait for twenty times as long passed. It may take the time that
    /// the kind of attack explains: lists of everything more than a flood that is refused.
    #[test]
    fn each_attack_has_its_own_latency_limits() {
        let baseline = stats_of(300, 1_000);
        let long = |name: &str, us| {
            !check_latency(&attack(name), &baseline, &stats_of(300, us)).is_empty()
        };
        assert!(!long("ping", 8_000));
        assert!(long("ping", 8_001));
        assert!(!long("silent-listers", 54_000));
        assert!(long("silent-listers", 54_001));
        for attack in attacks() {
            assert!(long(attack.name, 60_000), "{}", attack.name);
        }
    }

    /// A few long puts do not move the median: they have limits too.
    #[test]
    fn tail_latency_is_checked() {
        let (baseline, ping) = (stats_of(300, 1_000), attack("ping"));
        let with = |count: usize, us: u64| {
            let mut stats = stats_of(300, 1_000);
            stats.times_us[300 - count..].fill(us);
            check_latency(&ping, &baseline, &stats).len()
        };
        assert_eq!((with(2, 400_000), with(2, 400_001)), (0, 1));
        assert_eq!((with(3, 100_000), with(3, 100_001)), (0, 1));
    }

    /// Puts that hang are not among the times: their number tells.
    #[test]
    fn low_probe_throughput_is_detected() {
        let baseline = stats_of(300, 1_000);
        let stuck = ProbeStats { duration: Duration::from_secs(10), ..stats_of(90, 1_000) };
        assert_eq!(
            check_latency(&attack("ping"), &baseline, &stuck),
            ["ping: 90 quiet puts, 100 are the least"]
        );
    }

    /// Growth and a wrong answer are the server's own doing.
    #[test]
    fn growth_and_a_wrong_response_are_failures() {
        let ping = attack("ping");
        let healthy = Ok(String::new());
        assert_eq!(check_attack(&ping, &healthy, ping.growth_bytes_max), [""; 0]);
        assert_eq!(check_attack(&ping, &healthy, ping.growth_bytes_max + 1).len(), 1);
        assert_eq!(check_attack(&ping, &Err("Closed".to_owned()), 0), ["ping: Closed"]);
    }
}
