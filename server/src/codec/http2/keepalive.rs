//! Keepalive: the rate limit on client pings, and the server's pings to idle clients.
//!
//! The policy is etcd's. A ping that arrives too early is a strike, and too many strikes close the
//! connection. Sending headers or data resets the strikes, because clients estimate bandwidth by
//! pinging after they receive data.

use std::time::Duration;

use ringbolt_io::MonoTime;

use super::Limits;
use crate::limits::{GOAWAY_IDLE_TIME_MAX, PING_INTERVAL_WITHOUT_STREAM_MIN, PING_STRIKES_MAX};

#[derive(Debug)]
pub(super) struct Keepalive {
    interval: Duration,
    timeout: Duration,
    ping_interval_min: Option<Duration>,
    last_ping: Option<MonoTime>,
    strikes: u32,
    reset_strikes: bool,
    last_received: MonoTime,
    ping_sent_at: Option<MonoTime>,
    goaway_received: bool,
}

/// The result of [`Keepalive::poll`].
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

    /// Records a GOAWAY from the client, which shortens the ping interval. Most clients close the
    /// socket right after it, and some kernels do not report that close (Linux 6.17 to 6.18.19, on
    /// Unix sockets). A ping detects it.
    pub(super) fn received_goaway(&mut self) {
        self.goaway_received = true;
    }

    /// Records that headers or data were sent. The next ping then resets the strikes.
    pub(super) fn sent_payload(&mut self) {
        self.reset_strikes = true;
    }

    /// Records activity. Any received byte counts as a response to the server's ping.
    pub(super) fn received(&mut self, now: MonoTime) {
        self.last_received = now;
        self.ping_sent_at = None;
    }

    /// Records a client ping. Returns false if the client has too many strikes.
    pub(super) fn received_ping(&mut self, now: MonoTime, streams_open: bool) -> bool {
        let Some(interval_min) = self.ping_interval_min else { return true };
        let last = self.last_ping.replace(now);
        if std::mem::take(&mut self.reset_strikes) {
            self.strikes = 0;
            return true;
        }
        let interval_min =
            if streams_open { interval_min } else { PING_INTERVAL_WITHOUT_STREAM_MIN };
        if last.is_some_and(|last| last + interval_min > now) {
            self.strikes += 1;
        }
        self.strikes <= PING_STRIKES_MAX
    }

    /// Returns the time at which [`Keepalive::poll`] should be called next.
    pub(super) fn next_deadline(&self) -> MonoTime {
        match self.ping_sent_at {
            Some(ping_sent_at) => ping_sent_at + self.timeout,
            None if self.goaway_received => {
                self.last_received + self.interval.min(GOAWAY_IDLE_TIME_MAX)
            }
            None => self.last_received + self.interval,
        }
    }

    /// Checks for an idle client. Returning `Ping` starts the keepalive timeout.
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

    /// The third early ping is rejected. One ping every 5 s is allowed while a stream is open.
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

    /// Without open streams even infrequent pings are strikes. Sending resets the strikes.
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

    /// A client that stays connected after its GOAWAY is pinged at the shorter interval.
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

    /// An idle client is pinged once and then disconnected. Any received byte counts as a response.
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
