//! Pings: how often a client may send them, and ours to a silent client.
//!
//! Source: etcd 0.12 and 0.13 of the contract. A ping that comes too early is a strike; whatever
//! payload or headers we send forgives all strikes, because clients measure bandwidth with pings
//! after data.

use std::time::Duration;

use ringbolt_io::MonoTime;

use super::Limits;
use crate::limits::{GOAWAY_IDLE_TIME_MAX, PING_INTERVAL_WITHOUT_STREAM_MIN, PING_STRIKES_MAX};

#[derive(Debug)]
pub(super) struct Keepalive {
    interval: Duration,
    timeout: Duration,
    ping_interval_min: Duration,
    last_ping: Option<MonoTime>,
    strikes: u32,
    reset_strikes: bool,
    last_received: MonoTime,
    ping_sent_at: Option<MonoTime>,
    /// The client said that it goes.
    goaway_received: bool,
}

/// What to do now about a silent client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Nothing,
    Ping,
    Close,
}

impl Keepalive {
    pub(super) fn new(limits: &Limits, now: MonoTime) -> Keepalive {
        Keepalive {
            interval: limits.keepalive_interval,
            timeout: limits.keepalive_timeout,
            ping_interval_min: limits.ping_interval_min,
            last_ping: None,
            strikes: 0,
            reset_strikes: false,
            last_received: now,
            ping_sent_at: None,
            goaway_received: false,
        }
    }

    /// The client said that it goes. Most close at once, which some kernels do not tell of (Linux
    /// 6.17 to 6.18.19, on Unix sockets): so it is asked soon, and again while it is silent.
    pub(super) fn received_goaway(&mut self) {
        self.goaway_received = true;
    }

    /// Headers or payload were sent.
    pub(super) fn sent_payload(&mut self) {
        self.reset_strikes = true;
    }

    /// Bytes were received.
    pub(super) fn received(&mut self, now: MonoTime) {
        self.last_received = now;
        self.ping_sent_at = None;
    }

    /// A ping came. False: one strike too many.
    pub(super) fn received_ping(&mut self, now: MonoTime, streams_open: bool) -> bool {
        let last = self.last_ping.replace(now);
        if std::mem::take(&mut self.reset_strikes) {
            self.strikes = 0;
            return true;
        }
        let interval_min =
            if streams_open { self.ping_interval_min } else { PING_INTERVAL_WITHOUT_STREAM_MIN };
        if last.is_some_and(|last| last + interval_min > now) {
            self.strikes += 1;
        }
        self.strikes <= PING_STRIKES_MAX
    }

    /// When [`Keepalive::due`] should be asked next.
    pub(super) fn next_deadline(&self) -> MonoTime {
        match self.ping_sent_at {
            Some(ping_sent_at) => ping_sent_at + self.timeout,
            None if self.goaway_received => {
                self.last_received + self.interval.min(GOAWAY_IDLE_TIME_MAX)
            }
            None => self.last_received + self.interval,
        }
    }

    /// Looks at the silence; after `Ping` the answer is awaited.
    pub(super) fn poll(&mut self, now: MonoTime) -> Action {
        if now < self.next_deadline() {
            return Action::Nothing;
        }
        if self.ping_sent_at.is_some() {
            return Action::Close;
        }
        self.ping_sent_at = Some(now);
        Action::Ping
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// The third early ping ends it; a ping every five seconds with a stream open never does.
    #[test]
    fn third_strike() {
        let start = MonoTime(0);
        let mut keepalive = Keepalive::new(&Limits::default(), start);
        for second in 0..3 {
            assert!(keepalive.received_ping(start + SECOND * second, true), "ping {second}");
        }
        assert!(!keepalive.received_ping(start + SECOND * 3, true));
        let mut keepalive = Keepalive::new(&Limits::default(), start);
        for count in 0..100 {
            assert!(keepalive.received_ping(start + SECOND * 5 * count, true));
        }
    }

    /// Without streams even a slow ping is a strike, and sending anything forgives.
    #[test]
    fn strikes_without_streams_are_reset_by_sending() {
        let start = MonoTime(0);
        let mut keepalive = Keepalive::new(&Limits::default(), start);
        for count in 0..3 {
            assert!(keepalive.received_ping(start + SECOND * 30 * count, false));
        }
        keepalive.sent_payload();
        for count in 3..6 {
            assert!(keepalive.received_ping(start + SECOND * 30 * count, false));
        }
        assert!(!keepalive.received_ping(start + SECOND * 180, false));
    }

    /// One that said goodbye and is still there is no longer waited for as long as others.
    #[test]
    fn a_client_is_pinged_soon_after_its_goaway() {
        let start = MonoTime(0);
        let mut keepalive = Keepalive::new(&Limits::default(), start);
        keepalive.received_goaway();
        let ping_sent_at = start + GOAWAY_IDLE_TIME_MAX;
        assert_eq!(
            (keepalive.next_deadline(), keepalive.poll(ping_sent_at)),
            (ping_sent_at, Action::Ping)
        );
        keepalive.received(ping_sent_at);
        assert_eq!(keepalive.next_deadline(), ping_sent_at + GOAWAY_IDLE_TIME_MAX);
    }

    /// A silent client is asked once and then given up; any byte is an answer.
    #[test]
    fn a_silent_client_is_pinged_then_closed() {
        let start = MonoTime(0);
        let limits = Limits::default();
        let mut keepalive = Keepalive::new(&limits, start);
        let ping_sent_at = start + limits.keepalive_interval;
        assert_eq!(keepalive.poll(start), Action::Nothing);
        assert_eq!(keepalive.poll(ping_sent_at), Action::Ping);
        assert_eq!(keepalive.poll(ping_sent_at + SECOND), Action::Nothing);
        keepalive.received(ping_sent_at + SECOND);
        assert_eq!(keepalive.poll(ping_sent_at + SECOND * 60), Action::Nothing);
        let again = ping_sent_at + SECOND + limits.keepalive_interval;
        assert_eq!(keepalive.poll(again), Action::Ping);
        assert_eq!(keepalive.poll(again + limits.keepalive_timeout), Action::Close);
    }
}
