//! Flood protection: token buckets for frames that are cheap to send and costly to handle.

use ringbolt_io::MonoTime;

use crate::limits::{
    IDLE_FRAMES_BURST, IDLE_FRAMES_PER_S, IDLE_FRAMES_PER_SENT_FRAME, RESETS_BURST, RESETS_PER_S,
};

/// One connection's rate limits: one for stream resets, one for frames that advance no request.
#[derive(Debug)]
pub struct FloodGuard {
    resets: TokenBucket,
    idle_frames: TokenBucket,
}

impl FloodGuard {
    /// Starts with both buckets full.
    #[must_use]
    pub fn new(now: MonoTime) -> FloodGuard {
        FloodGuard {
            resets: TokenBucket { tokens: RESETS_BURST, refilled_at: now },
            idle_frames: TokenBucket { tokens: IDLE_FRAMES_BURST, refilled_at: now },
        }
    }

    /// Counts a reset that the client sent or provoked. Returns false if the limit is exceeded.
    #[must_use]
    pub fn reset(&mut self, now: MonoTime) -> bool {
        self.resets.take(now, RESETS_BURST, RESETS_PER_S)
    }

    /// Counts a received frame that advances no request. Returns false if the limit is exceeded.
    #[must_use]
    pub fn idle_frame(&mut self, now: MonoTime) -> bool {
        self.idle_frames.take(now, IDLE_FRAMES_BURST, IDLE_FRAMES_PER_S)
    }

    /// Adds tokens for a sent frame, because a client legitimately reacts to data with window
    /// updates and bandwidth-estimation pings.
    pub fn sent_frame(&mut self) {
        let left = self.idle_frames.tokens + IDLE_FRAMES_PER_SENT_FRAME;
        self.idle_frames.tokens = left.min(IDLE_FRAMES_BURST);
    }
}

#[derive(Debug)]
struct TokenBucket {
    tokens: u32,
    refilled_at: MonoTime,
}

impl TokenBucket {
    /// Takes a token. The bucket is refilled only when it is empty.
    fn take(&mut self, now: MonoTime, burst: u32, per_s: u32) -> bool {
        if self.tokens == 0 {
            let ns = (now - self.refilled_at).as_nanos();
            let earned = ns.saturating_mul(u128::from(per_s)) / 1_000_000_000;
            self.tokens = u32::try_from(earned).unwrap_or(u32::MAX).min(burst);
            if self.tokens == 0 {
                return false;
            }
            self.refilled_at = now;
        }
        self.tokens -= 1;
        true
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// One burst is allowed at once; after that, tokens return at the configured rate.
    #[test]
    fn burst_then_rate() {
        let start = MonoTime(5);
        let mut flood = FloodGuard::new(start);
        for _ in 0..RESETS_BURST {
            assert!(flood.reset(start));
        }
        assert!(!flood.reset(start));
        let later = start + Duration::from_secs(1);
        for _ in 0..RESETS_PER_S {
            assert!(flood.reset(later));
        }
        assert!(!flood.reset(later));
    }

    /// A client can react to every sent frame without reaching the limit.
    #[test]
    fn sent_frames_earn_tokens() {
        let start = MonoTime(0);
        let mut flood = FloodGuard::new(start);
        for _ in 0..3 * IDLE_FRAMES_BURST {
            flood.sent_frame();
            for _ in 0..IDLE_FRAMES_PER_SENT_FRAME {
                assert!(flood.idle_frame(start));
            }
        }
    }
}
