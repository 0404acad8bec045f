//! Flood protection: token buckets for frames that are cheap to send and costly to handle.
//!
//! A client's own resets are not limited, as in etcd. All its calls may time out at once, and a
//! call that is reset costs no more than one that is answered.

use ringbolt_io::MonoTime;

use crate::limits::{
    IDLE_FRAMES_BURST, IDLE_FRAMES_PER_S, REACTIONS_MAX, REACTIONS_PER_SENT_FRAME, RESETS_BURST,
    RESETS_PER_S,
};

/// One connection's rate limits: one for provoked resets, one for frames that advance no request.
#[derive(Debug)]
pub struct FloodGuard {
    resets: TokenBucket,
    idle_frames: TokenBucket,
    /// How many more frames the client may send in reaction to ours, without using up tokens.
    reactions: u32,
}

impl FloodGuard {
    /// Starts with both buckets full.
    #[must_use]
    pub fn new(now: MonoTime) -> FloodGuard {
        FloodGuard {
            resets: TokenBucket { tokens: RESETS_BURST, refilled_at: now },
            idle_frames: TokenBucket { tokens: IDLE_FRAMES_BURST, refilled_at: now },
            reactions: 0,
        }
    }

    /// Counts a reset that the client provoked. Returns false if the limit is exceeded.
    #[must_use]
    pub fn reset(&mut self, now: MonoTime) -> bool {
        self.resets.take(now, RESETS_BURST, RESETS_PER_S)
    }

    /// Counts a received frame that advances no request. Returns false if the limit is exceeded.
    #[must_use]
    pub fn idle_frame(&mut self, now: MonoTime) -> bool {
        self.idle_frames.take(now, IDLE_FRAMES_BURST, IDLE_FRAMES_PER_S)
    }

    /// Like [`FloodGuard::idle_frame`], for a frame that may be a reaction to one of ours.
    #[must_use]
    pub fn reaction(&mut self, now: MonoTime) -> bool {
        let is_earned = self.reactions > 0;
        self.reactions -= u32::from(is_earned);
        is_earned || self.idle_frame(now)
    }

    /// Records a sent frame, which entitles the client to a few frames in reaction: window updates
    /// and bandwidth-estimation pings after data, and frames that were on their way when we ended
    /// their stream.
    pub fn sent_frame(&mut self) {
        self.reactions = (self.reactions + REACTIONS_PER_SENT_FRAME).min(REACTIONS_MAX);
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

    /// A client can react to every sent frame, however late, without reaching the limit.
    #[test]
    fn sent_frames_earn_reactions() {
        const SENT: u32 = 3 * IDLE_FRAMES_BURST;
        let start = MonoTime(0);
        let mut flood = FloodGuard::new(start);
        (0..SENT).for_each(|_| flood.sent_frame());
        let allowed = (0..).find(|_| !flood.reaction(start));
        assert_eq!(allowed, Some(SENT * REACTIONS_PER_SENT_FRAME + IDLE_FRAMES_BURST));
    }
}
