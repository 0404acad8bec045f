//! Decides whether the server withstood an attack.
//!
//! There are two kinds of failure. Wrong responses and memory growth are the server's fault and
//! count at once. High latency may be noise on a shared machine, so only latency failures allow a
//! retry.

use super::Attack;
use super::probe::{PAUSE, ProbeStats};

/// Allowed ratio of the probe's median latency to its baseline. The server and the attacker share
/// the machine.
const P50_FACTOR: u64 = 4;
/// On average, the probe must complete at least one put per this multiple of the allowed median
/// latency.
const PUT_EVERY: u64 = 10;
/// With fewer puts, the 99th percentile is the slowest put, which has its own limit.
const P99_PUTS_MIN: usize = 101;

/// Returns the failures in the attack's own outcome and in the server's memory growth.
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

/// Returns a failure if a probe put failed or was rejected. No attack excuses either.
#[must_use]
pub fn check_responses(name: &str, stats: &ProbeStats) -> Vec<String> {
    let mut failures = Vec::new();
    if stats.rejected > 0 {
        failures.push(format!("{name}: {} probe puts were rejected", stats.rejected));
    }
    if let Some(failure) = &stats.failure {
        let reconnects = stats.reconnects;
        failures.push(format!(
            "{name}: the probe failed and reconnected {reconnects} times: {failure}"
        ));
    }
    failures
}

/// Returns the probe's latency and throughput failures, relative to `baseline`.
#[must_use]
pub fn check_latency(attack: &Attack, baseline: &ProbeStats, stats: &ProbeStats) -> Vec<String> {
    let (name, limit) = (attack.name, attack.latency);
    let p50_max = P50_FACTOR * baseline.percentile(0.5) + limit.p50_us_more;
    let p99_max = if stats.times_us.len() < P99_PUTS_MIN { u64::MAX } else { limit.p99_us_max };
    let slowest = stats.times_us.last().copied().unwrap_or(0);
    let times = [
        ("the median probe put took", stats.percentile(0.5), p50_max),
        ("the 99th percentile probe put took", stats.percentile(0.99), p99_max),
        ("the slowest probe put took", slowest, limit.slowest_us_max),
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
        failures.push(format!("{name}: {done} probe puts, at least {least} expected"));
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

    /// The statistics of `puts` consecutive puts that took `us` microseconds each.
    fn stats_of(puts: usize, us: u64) -> ProbeStats {
        let lasted = Duration::from_micros(us) * u32::try_from(puts).expect("few");
        ProbeStats { times_us: vec![us; puts], duration: lasted, ..ProbeStats::default() }
    }

    /// A rejected or failed put is a failure under every attack. It is not a latency failure, so a
    /// retry cannot hide it.
    #[test]
    fn a_rejected_or_failed_put_fails_at_once() {
        let healthy = stats_of(300, 1_000);
        assert_eq!(check_responses("any", &healthy), [""; 0]);
        let refused = ProbeStats { rejected: 1, ..healthy.clone() };
        assert_eq!(check_responses("any", &refused), ["any: 1 probe puts were rejected"]);
        let failed =
            ProbeStats { failure: Some("Closed".to_owned()), reconnects: 1, ..healthy.clone() };
        assert_eq!(check_responses("any", &failed).len(), 1);
        for attack in attacks() {
            assert_eq!(check_latency(&attack, &healthy, &refused), [""; 0], "{}", attack.name);
        }
    }

    /// The allowed slowdown depends on the attack: full lists may cost more than a rejected flood.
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

    /// A few slow puts do not move the median, so they have their own limits.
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

    /// A put that hangs leaves no latency sample, so the number of puts is checked too.
    #[test]
    fn low_probe_throughput_is_detected() {
        let baseline = stats_of(300, 1_000);
        let stuck = ProbeStats { duration: Duration::from_secs(10), ..stats_of(90, 1_000) };
        assert_eq!(
            check_latency(&attack("ping"), &baseline, &stuck),
            ["ping: 90 probe puts, at least 100 expected"]
        );
    }

    /// Excess memory growth and a wrong response each fail the attack.
    #[test]
    fn growth_and_a_wrong_response_are_failures() {
        let ping = attack("ping");
        let healthy = Ok(String::new());
        assert_eq!(check_attack(&ping, &healthy, ping.growth_bytes_max), [""; 0]);
        assert_eq!(check_attack(&ping, &healthy, ping.growth_bytes_max + 1).len(), 1);
        assert_eq!(check_attack(&ping, &Err("Closed".to_owned()), 0), ["ping: Closed"]);
    }
}
