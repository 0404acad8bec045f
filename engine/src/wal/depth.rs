//! Chooses the WAL's queue depth: whether up to K small batches may be in flight, or only one.
//!
//! A serial device, or a volume at its IOPS limit, only queues concurrent writes. An append then
//! waits for K writes where one larger write would do. The rule compares median latencies:
//!
//! ```text
//!        a window at full depth is much slower than lone writes were
//! depth K ──────────────────────────────────────────────────────────► depth 1
//!         ◄──────────────────────────────────────────────────────────
//!        lone writes are not much faster after all, or the hold is over
//! ```
//!
//! The *hold* is the number of windows (groups of writes) for which depth 1 stays in force. It
//! grows only while depth K keeps proving slow, so a passing disturbance costs little. A busy shard
//! adds to both latencies, which favours depth K.

use std::time::Duration;

use crate::limits::{
    WAL_DEPTH_FADE_DIVISOR, WAL_DEPTH_HOLD_WINDOWS_MAX, WAL_DEPTH_WINDOW_WRITES,
    WAL_QUEUED_LATENCY_MIN, WAL_QUEUED_PERCENT, WAL_SMALL_BATCH_BYTES,
};

/// The queue depth of one WAL.
#[derive(Default)]
pub(super) struct Depth {
    /// K, the configured maximum of writes in flight.
    max: usize,
    /// The latencies of the current window, and how many of its writes ended at full depth.
    window: Vec<Duration>,
    full_count: usize,
    /// The median latency at full depth that caused the last switch to depth 1.
    queued: Duration,
    /// The lowest median latency since the last switch to depth 1, which estimates the latency of a
    /// lone write. It decays at depth K, so that depth 1 is eventually tried again.
    alone: Duration,
    /// For how many windows (groups of writes) queue depth 1 was last chosen. `windows_left` is how
    /// many of those windows remain, and is 0 at the maximum depth.
    hold_windows: u32,
    windows_left: u32,
}

impl Depth {
    /// Begins at depth `max`.
    pub fn new(max: usize) -> Depth {
        Depth { max, ..Depth::default() }
    }

    /// The number of writes that may be in flight with a batch of `record_bytes`. Large batches
    /// need the full depth to use the device's bandwidth.
    pub fn limit(&self, record_bytes: usize) -> usize {
        if self.windows_left > 0 && record_bytes <= WAL_SMALL_BATCH_BYTES { 1 } else { self.max }
    }

    /// Records the latency of a completed write. `in_flight_count` includes that write.
    pub fn note_write(&mut self, latency: Duration, in_flight_count: usize) {
        assert!(in_flight_count <= self.max, "W3: {in_flight_count} writes in flight");
        self.window.push(latency);
        self.full_count += usize::from(in_flight_count == self.max);
        if self.window.len() == WAL_DEPTH_WINDOW_WRITES {
            let half = WAL_DEPTH_WINDOW_WRITES / 2;
            let median = *self.window.select_nth_unstable(half).1;
            self.end_window(median, self.full_count >= half);
            self.window.clear();
            self.full_count = 0;
        }
    }

    fn end_window(&mut self, median: Duration, is_full: bool) {
        self.alone = self.alone.min(median);
        let threshold = WAL_QUEUED_LATENCY_MIN.max(self.alone * WAL_QUEUED_PERCENT / 100);
        if self.windows_left > 0 {
            self.windows_left = if self.queued > threshold { self.windows_left - 1 } else { 0 };
        } else if is_full && median > threshold {
            (self.queued, self.alone) = (median, median);
            self.hold_windows = (4 * self.hold_windows.max(1)).min(WAL_DEPTH_HOLD_WINDOWS_MAX);
            self.windows_left = self.hold_windows;
        } else {
            self.hold_windows = self.hold_windows * 3 / 4;
            self.alone -= self.alone / WAL_DEPTH_FADE_DIVISOR;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use ringbolt_io::sim::Rng;

    use super::*;

    /// A simulated device: a token bucket limits how often writes start, and each then takes
    /// `latency`. Times are in microseconds. With `interval` equal to the latency and no burst, the
    /// device is serial.
    #[derive(Clone, Copy)]
    struct Device {
        interval: u64,
        burst: u64,
        latency: (u64, u64),
        stall_ppm: u32,
    }

    const SERIAL: Device = Device { interval: 2000, burst: 0, latency: (2000, 2000), stall_ppm: 0 };
    const PARALLEL: Device = Device { interval: 0, ..SERIAL };

    /// Appends every `gap` microseconds. Returns the median latency of an append in microseconds,
    /// and the percentage of appends that met depth 1.
    fn run(depth: &mut Depth, device: Device, gap: u64, count: u64) -> (u64, u64) {
        let (mut rng, mut in_flight) = (Rng::new(1), VecDeque::<(u64, u64)>::new());
        let (mut pending, mut latencies) = (Vec::new(), Vec::new());
        let (mut appended, mut narrow, mut token) = (0_u64, 0, 0_u64);
        while appended < count {
            let mut now = appended * gap;
            if let Some(&(start, end)) = in_flight.front().filter(|(_, end)| *end <= now) {
                depth.note_write(Duration::from_micros(end - start), in_flight.len());
                in_flight.pop_front();
                now = end;
            } else {
                pending.push(now);
                appended += 1;
                narrow += u64::from(depth.limit(0) == 1);
            }
            if !pending.is_empty() && in_flight.len() < depth.limit(0) {
                let start = now.max(token.saturating_sub(device.burst * device.interval));
                token = token.max(now) + device.interval;
                let stall = if rng.chance(device.stall_ppm) { 50_000 } else { 0 };
                let end = start + rng.between(device.latency) + stall;
                let end = end.max(in_flight.back().map_or(0, |(_, end)| *end));
                in_flight.push_back((now, end));
                latencies.extend(pending.drain(..).map(|at| end - at));
            }
        }
        let half = latencies.len() / 2;
        (*latencies.select_nth_unstable(half).1, 100 * narrow / count)
    }

    /// Devices that only queue concurrent writes get depth 1 for small batches. At depth 4, an
    /// append would take about 9 ms on each of them.
    #[test]
    fn a_device_that_only_queues_gets_one_write() {
        let capped = Device { burst: 50, latency: (2000, 2400), ..SERIAL };
        let fast_but_capped = Device { latency: (300, 700), ..capped };
        let noisy = Device { latency: (1500, 3000), stall_ppm: 2_000, ..SERIAL };
        for (at, device) in [SERIAL, capped, fast_but_capped, noisy].into_iter().enumerate() {
            let mut depth = Depth::new(4);
            let (median, narrow) = run(&mut depth, device, 997, 4000);
            assert!(median < 4000 && narrow >= 80, "device {at}: {median} us, {narrow} %");
            assert_eq!(depth.limit(WAL_SMALL_BATCH_BYTES + 1), 4);
        }
    }

    /// A fast device never leaves the full depth, and a slow one only for rare trials.
    #[test]
    fn a_parallel_device_keeps_the_full_depth() {
        let gp3 = Device { interval: 333, latency: (900, 1300), ..PARALLEL };
        let local = Device { interval: 50, latency: (80, 900), stall_ppm: 2_000, ..PARALLEL };
        let noisy = Device { latency: (1000, 6000), stall_ppm: 5_000, ..PARALLEL };
        for (device, gap, narrow_max) in [(gp3, 200, 0), (local, 100, 0), (noisy, 700, 3)] {
            let (_, narrow) = run(&mut Depth::new(4), device, gap, 10_000);
            assert!(narrow <= narrow_max, "{narrow} % at a gap of {gap} us");
        }
    }

    /// The device is serial, then slow but parallel, then serial again, and the depth adapts each
    /// time. The slow device has the same latency as the serial one has at depth 4.
    #[test]
    fn the_depth_follows_a_device_that_changes() {
        let slow = Device { latency: (8000, 8000), ..PARALLEL };
        let mut depth = Depth::new(4);
        for (device, gap, expected) in
            [(SERIAL, 997, 95..=100), (slow, 1900, 0..=6), (SERIAL, 997, 95..=100)]
        {
            run(&mut depth, device, gap, 9000);
            let (_, narrow) = run(&mut depth, device, gap, 2000);
            assert!(expected.contains(&narrow), "{narrow} % instead of {expected:?}");
        }
    }
}
