//! The request rate and the time scale of a run.
//!
//! This applies swarm testing to time. A dense run makes hundreds of requests a second for some
//! seconds, so that clients conflict and many operations are in flight. A sparse run makes a few to
//! tens a second for many minutes, so that leases expire, clocks drift, WAL segments are recycled
//! and checkpoints follow each other under little load.

use std::time::Duration;

use ringbolt_io::sim::Rng;

/// The pace of one run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pace {
    /// Hundreds of requests a second.
    Dense,
    /// At most tens of requests a second, for over a hundred times as long.
    Sparse,
}

/// How much longer a sparse run is.
const SPARSE_SPANS: u32 = 120;

impl Pace {
    /// Chooses `Dense` or `Sparse` from the seed, with equal probability.
    #[must_use]
    pub fn draw(seed: u64) -> Pace {
        if Rng::new(seed ^ 0x7061_6365).coin() { Pace::Sparse } else { Pace::Dense }
    }

    /// The virtual duration of a run that would last `span` if it were dense.
    #[must_use]
    pub fn stretch(self, span: Duration) -> Duration {
        match self {
            Pace::Dense => span,
            Pace::Sparse => SPARSE_SPANS * span,
        }
    }

    /// Draws the time until a fault hits the process or ends it. Most are short, because bugs
    /// cluster around startup and shutdown.
    #[must_use]
    pub fn incarnation_span(self, rng: &mut Rng, busy: bool) -> Duration {
        let span = match self {
            Pace::Dense => Duration::from_millis(5 << rng.below(if busy { 9 } else { 13 })),
            Pace::Sparse => Duration::from_millis(500 << rng.below(10)),
        };
        span + Duration::from_millis(rng.below(5))
    }

    /// Draws the length of a clock jump or pause: seconds, or up to minutes in a sparse run.
    #[must_use]
    pub fn jump(self, rng: &mut Rng) -> Duration {
        let by = Duration::from_millis(rng.between((1, 3_000)));
        match self {
            Pace::Sparse if rng.coin() => 60 * by,
            _ => by,
        }
    }

    /// How long to wait for an event that the load triggers, such as the n-th write.
    #[must_use]
    pub fn load_timeout(self) -> Duration {
        match self {
            Pace::Dense => Duration::from_secs(2),
            Pace::Sparse => Duration::from_secs(60),
        }
    }

    /// Draws a client's maximum think time between requests, in microseconds.
    #[must_use]
    pub fn think_us(self, rng: &mut Rng) -> u64 {
        match self {
            Pace::Dense => [1_000, 10_000, 50_000, 100_000, 400_000, 1_000_000][rng.index(6)],
            Pace::Sparse => [400_000, 2_000_000, 10_000_000][rng.index(3)],
        }
    }

    /// Draws the number of clients of a keyspace.
    #[must_use]
    pub fn clients(self, rng: &mut Rng) -> u64 {
        match self {
            Pace::Dense => rng.between((1, 8)),
            Pace::Sparse => rng.between((1, 4)),
        }
    }

    /// Draws the minimum and maximum lease TTL in seconds.
    #[must_use]
    pub fn lease_ttl_s(self, rng: &mut Rng) -> (u64, u64) {
        match self {
            Pace::Sparse if rng.coin() => (5, 90),
            _ => (2, 6),
        }
    }
}
