//! The `etcd_network_*` families about the other members. Only current members have series.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use ringbolt_engine::MemberId;
use ringbolt_engine::peer::PeerStatus;

use super::counter::Histogram;
use super::text::{Exposition, Kind, float};
use crate::limits::TIMED_PEERS_MAX;

/// What the replica has observed of each peer.
#[derive(Default)]
pub(super) struct PeerMetrics(RefCell<BTreeMap<MemberId, Observed>>);

/// The latencies and bytes of one peer, indexed by [`Timing`].
struct Observed {
    times: [Histogram; 3],
    bytes: [u64; 3],
}

/// What was timed. It indexes [`Observed`] and [`TIMINGS`].
#[derive(Clone, Copy)]
pub(super) enum Timing {
    RoundTrip,
    SnapshotSend,
    SnapshotReceive,
}

/// The name, label and help of each histogram.
const TIMINGS: [(&str, &str, &str); 3] = [
    ("etcd_network_peer_round_trip_time_seconds", "To", "Round-trip time to a peer."),
    ("etcd_network_snapshot_send_total_duration_seconds", "To", "Time to send a snapshot."),
    ("etcd_network_snapshot_receive_total_duration_seconds", "From", "Time to receive a snapshot."),
];

impl PeerMetrics {
    /// Records one exchange with `peer`. `bytes` are those that [`PeerStatus`] does not count.
    pub(super) fn observe(&self, peer: MemberId, timing: Timing, bytes: u64, took: Duration) {
        let mut peers = self.0.borrow_mut();
        // A scrape drops removed members. This bounds the map if nothing scrapes.
        if peers.len() >= TIMED_PEERS_MAX && !peers.contains_key(&peer) {
            peers.clear();
        }
        let snapshot = || Histogram::exponential(0.1, 2.0, 10);
        let fresh = || Observed {
            times: [Histogram::exponential(0.0001, 2.0, 16), snapshot(), snapshot()],
            bytes: [0; 3],
        };
        let observed = peers.entry(peer).or_insert_with(fresh);
        observed.times[timing as usize].observe_time(took);
        observed.bytes[timing as usize] += bytes;
    }

    /// Writes all families of `peers`, as seen from the member `local`.
    pub(super) fn write(&self, out: &mut Exposition, local: MemberId, peers: &[PeerStatus]) {
        let mut timed = self.0.borrow_mut();
        for peer in peers {
            let bytes = timed.get(&peer.id).map_or([0; 3], |observed| observed.bytes);
            connection(out, local, peer);
            sent(out, peer, peer.sent_bytes + bytes[Timing::SnapshotSend as usize]);
            received(out, peer, peer.received_bytes + bytes[Timing::SnapshotReceive as usize]);
        }
        timed.retain(|id, _| peers.iter().any(|peer| peer.id == *id));
        for (id, observed) in timed.iter() {
            for ((name, label, help), histogram) in TIMINGS.into_iter().zip(&observed.times) {
                if histogram.count() > 0 {
                    out.histogram(name, help, &[(label, &id.to_string())], histogram.snapshot());
                }
            }
        }
    }
}

fn connection(out: &mut Exposition, local: MemberId, peer: &PeerStatus) {
    let (local, remote) = (local.to_string(), peer.id.to_string());
    let labels = [("Local", local.as_str()), ("Remote", remote.as_str())];
    let (name, help) = ("etcd_network_active_peers", "1 while the peer is connected.");
    out.value(Kind::Gauge, name, help, &labels, float(peer.is_connected.into()));
    let (name, help) = ("etcd_network_disconnected_peers_total", "Lost connections to a peer.");
    out.value(Kind::Counter, name, help, &labels, float(peer.disconnects));
    let help = "Lower bound on how far a peer's clock is ahead, or behind if negative. It is 0 \
                unless the clocks have differed by more than a second for some time.";
    out.value(Kind::Gauge, "ringbolt_peer_clock_drift_seconds", help, &labels, peer.clock_drift_s);
    if let Some(lag) = peer.lag {
        let help = "Committed entries that a peer has not applied. For a peer that runs etcd, only \
                    the leader has a series, which counts the entries missing from the peer's log.";
        out.value(Kind::Gauge, "ringbolt_peer_lag_entries", help, &labels, float(lag));
    }
}

fn sent(out: &mut Exposition, peer: &PeerStatus, bytes: u64) {
    let id = peer.id.to_string();
    let labels = [("To", id.as_str())];
    for (name, help, count) in [
        ("etcd_network_peer_sent_bytes_total", "Bytes sent to a peer.", bytes),
        ("etcd_network_peer_sent_failures_total", "Failed sends to a peer.", peer.send_failures),
        ("etcd_network_snapshot_send_success", "Snapshots sent.", peer.snapshots_sent),
        ("etcd_network_snapshot_send_failures", "Snapshots not sent.", peer.snapshot_send_failures),
    ] {
        out.value(Kind::Counter, name, help, &labels, float(count));
    }
    let (name, help) = ("etcd_network_snapshot_send_inflights_total", "Snapshots being sent.");
    out.value(Kind::Gauge, name, help, &labels, float(peer.is_sending_snapshot.into()));
}

fn received(out: &mut Exposition, peer: &PeerStatus, bytes: u64) {
    let id = peer.id.to_string();
    let labels = [("From", id.as_str())];
    let failed_snapshots = peer.snapshot_receive_failures;
    for (name, help, count) in [
        ("etcd_network_peer_received_bytes_total", "Bytes from a peer.", bytes),
        (
            "etcd_network_peer_received_failures_total",
            "Failed receives from a peer.",
            peer.receive_failures,
        ),
        ("etcd_network_snapshot_receive_success", "Snapshots received.", peer.snapshots_received),
        ("etcd_network_snapshot_receive_failures", "Snapshots not received.", failed_snapshots),
    ] {
        out.value(Kind::Counter, name, help, &labels, float(count));
    }
    let name = "etcd_network_snapshot_receive_inflights_total";
    let receiving = float(peer.is_receiving_snapshot.into());
    out.value(Kind::Gauge, name, "Snapshots being received.", &labels, receiving);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A snapshot counts as traffic to its peer, and a removed member loses its series.
    #[test]
    fn series_follow_the_members() {
        let (metrics, mut out) = (PeerMetrics::default(), Exposition::default());
        let (current, removed, took) = (MemberId(0xb), MemberId(0xc), Duration::from_secs(1));
        metrics.observe(current, Timing::SnapshotSend, 500, took);
        metrics.observe(removed, Timing::RoundTrip, 0, took);
        let peer = PeerStatus { id: current, sent_bytes: 7, ..PeerStatus::default() };
        metrics.write(&mut out, MemberId(0xa), &[peer]);
        let text = out.text();
        for line in [
            r#"etcd_network_active_peers{Local="a",Remote="b"} 0"#,
            r#"etcd_network_peer_sent_bytes_total{To="b"} 507"#,
            r#"etcd_network_peer_received_bytes_total{From="b"} 0"#,
            r#"etcd_network_snapshot_send_total_duration_seconds_count{To="b"} 1"#,
        ] {
            assert!(text.lines().any(|found| found == line), "{line}");
        }
        assert!(!text.contains(r#""c""#), "{text}");
    }
}
