//! Follows the store with one watch, across lost connections, and gives each revision its time.

use std::io;
use std::time::{Duration, Instant};

use indicatif::ProgressBar;
use prost::Message;
use ringbolt_proto::etcdserverpb::{RangeResponse, WatchCreateRequest, WatchResponse};
use ringbolt_proto::mvccpb::event::EventType;

use super::encoder::Encoder;
use super::source::Source;
use crate::client::method;
use crate::driver::watch::create_request;
use crate::driver::{Pool, check_interrupt, float, progress};
use crate::kube::apiservers::decode;
use crate::limits::{
    POLL_TIME_MAX, RECORD_CATCH_UP_MAX, RECORD_CHECK_INTERVAL, RECORD_SILENCE_MAX,
};
use crate::report::text::printable;
use crate::workloads::replay::format::Flaw;

/// The recorder counts as behind if it is busy for this share of the time between two checks.
const BUSY_SHARE_MAX: f64 = 0.9;

/// The progress of the watch.
pub struct Watch {
    /// The revisions up to this one were made during the listing, and get no time.
    pub start_revision: i64,
    /// The last revision of which all events are encoded.
    pub revision: i64,
    /// The time up to which the recording is complete.
    pub time: Duration,
    duration: Duration,
    opened: Instant,
    start: Instant,
    /// The revision whose events are arriving, and how many of its events are encoded so far.
    partial: (i64, usize),
    /// How many events of the revision in `partial` a new watch sends again, so that they must be
    /// skipped.
    repeated: usize,
    /// The revision and the time at which the connection was last regained.
    regained: (i64, Duration),
    bar: ProgressBar,
}

#[derive(Clone, Copy)]
enum Tag {
    Watch,
    Check,
}

impl Watch {
    /// Returns a watch of what follows the listing at `revision`. The store is at `start_revision`.
    pub fn new(revision: i64, start_revision: i64, duration: Duration) -> Watch {
        Watch {
            start_revision,
            revision,
            time: Duration::ZERO,
            duration,
            opened: Instant::now(),
            start: Instant::now(),
            partial: (0, 0),
            repeated: 0,
            regained: (0, Duration::ZERO),
            bar: progress::bar("recording", duration.as_secs()),
        }
    }

    /// Records until the duration is over.
    pub fn run(&mut self, source: &mut Source, encoder: &mut Encoder) -> io::Result<()> {
        let mut last_cause = String::new();
        while let Some(cause) = self.follow(source, encoder)? {
            encoder.writer.flush()?;
            if self.start.elapsed() >= self.duration {
                return Err(io::Error::other(cause));
            }
            if cause != last_cause {
                self.bar.suspend(|| eprintln!("warning: {}; trying again", printable(&cause)));
            }
            last_cause = cause;
            source.fail_over()?;
            let revision = source.revision(self.duration.saturating_sub(self.start.elapsed()))?;
            self.regained = (revision, self.start.elapsed());
        }
        Ok(())
    }

    /// Returns [`Watch::time`] as the file has it.
    pub fn ms(&self) -> u32 {
        u32::try_from(self.time.as_millis()).unwrap_or(u32::MAX)
    }

    /// Watches one member. Returns the cause if that ends early, and another attempt may succeed.
    fn follow(&mut self, source: &Source, encoder: &mut Encoder) -> io::Result<Option<String>> {
        let mut pool = match Pool::open(&source.member(), 1) {
            Ok(pool) => pool,
            Err(error) => return Ok(Some(error.to_string())),
        };
        let stream = pool.open_stream(0, method::WATCH, Tag::Watch);
        let (key, range_end) = (source.key.clone(), source.range_end.clone());
        let create = WatchCreateRequest { key, range_end, ..self.resume() };
        pool.send(stream, &create_request(create));
        let (mut replies, mut checked, mut busy) = (Vec::new(), Instant::now(), Duration::ZERO);
        // The events of an outage shortly before the end need time to arrive.
        let grace = (self.regained.0 > 0).then(|| self.regained.1 + RECORD_CHECK_INTERVAL);
        let end = self.duration.max(grace.unwrap_or_default());
        // A check after the end gives the last revision, and shows that the member still works.
        let mut last = None;
        loop {
            check_interrupt()?;
            let is_due = checked.elapsed() >= RECORD_CHECK_INTERVAL || self.start.elapsed() >= end;
            if is_due && last.is_none() && pool.calls() == 0 {
                let period = checked.elapsed().max(RECORD_CHECK_INTERVAL);
                if encoder.writes > 0 && busy > period.mul_f64(BUSY_SHARE_MAX) {
                    encoder.note(Flaw::Behind)?;
                }
                (checked, busy) = (Instant::now(), Duration::ZERO);
                pool.call(0, method::RANGE, &source.check().encode_to_vec(), Tag::Check);
                encoder.writer.flush()?;
                self.bar.set_position(self.start.elapsed().as_secs());
                self.bar.set_message(format!("{} writes", encoder.writes));
            }
            let until = Instant::now() + POLL_TIME_MAX;
            let polled = pool.poll(until, &mut replies);
            let now = Instant::now();
            for reply in replies.drain(..) {
                let cause = match (reply.tag, reply.result) {
                    (Tag::Check, Ok(bytes)) => {
                        if checked - self.start >= end {
                            let header = RangeResponse::decode(bytes)?.header.unwrap_or_default();
                            last = Some((header.revision, now));
                        } else {
                            self.note_idle(checked);
                        }
                        None
                    }
                    (_, result) => match decode(result) {
                        Ok(response) => self.receive(&response, now, encoder)?,
                        Err(status) => Some(format!("the watch has failed: {status}")),
                    },
                };
                if cause.is_some() {
                    return Ok(cause);
                }
            }
            busy += now.min(until).elapsed();
            if let Err(error) = polled {
                return Ok(Some(error.to_string()));
            }
            if let Some(last) = last
                && self.try_finish(last, now - pool.last_input, source, encoder)?
            {
                return Ok(None);
            }
        }
    }

    /// Ends the recording if the events up to the `last` revision have arrived, or will not.
    fn try_finish(
        &mut self,
        (last, read): (i64, Instant),
        silence: Duration,
        source: &Source,
        encoder: &mut Encoder,
    ) -> io::Result<bool> {
        let is_silent = silence > RECORD_SILENCE_MAX;
        // If only a prefix is recorded, the last revision may have no event for it, so silence also
        // counts as complete.
        let is_complete = self.revision >= last || (is_silent && source.key != "\0");
        if !is_complete && !is_silent && read.elapsed() <= RECORD_CATCH_UP_MAX {
            return Ok(false);
        }
        if !is_complete || self.time > self.duration + RECORD_SILENCE_MAX {
            encoder.note(Flaw::Behind)?;
        }
        self.time = self.time.max(self.duration);
        Ok(true)
    }

    /// Returns the request for a new watch, without its keys.
    pub fn resume(&mut self) -> WatchCreateRequest {
        self.repeated = self.partial.1;
        WatchCreateRequest {
            start_revision: self.revision.saturating_add(1),
            prev_kv: true,
            fragment: true,
            progress_notify: true,
            ..WatchCreateRequest::default()
        }
    }

    /// Encodes the events of a response. Returns the cause if it cancels the watch.
    pub fn receive(
        &mut self,
        response: &WatchResponse,
        now: Instant,
        encoder: &mut Encoder,
    ) -> io::Result<Option<String>> {
        let current = response.header.as_ref().map_or(0, |header| header.revision);
        if response.compact_revision > 0 {
            self.end_revision(encoder)?;
            let is_listed = response.compact_revision <= self.start_revision;
            encoder.note(if is_listed { Flaw::Stale } else { Flaw::Gap })?;
            self.revision = self.revision.max(response.compact_revision - 1);
            return Ok(Some("a compaction has overtaken the watch".to_owned()));
        }
        if response.canceled {
            return Ok(Some(format!("the server canceled the watch: {}", response.cancel_reason)));
        }
        let repeated = self.repeated.min(response.events.len());
        self.repeated -= repeated;
        for event in &response.events[repeated..] {
            let Some(kv) = &event.kv else { continue };
            if kv.mod_revision != self.partial.0 {
                self.end_revision(encoder)?;
                self.begin_revision(kv.mod_revision, current, now, encoder)?;
            }
            let ms = (kv.mod_revision > self.start_revision).then(|| self.ms());
            let last_version = event.prev_kv.as_ref().map_or(&[][..], |kv| &kv.value);
            match event.r#type() {
                EventType::Put => encoder.put(ms, kv, last_version)?,
                EventType::Delete => encoder.delete(ms, kv)?,
            }
            self.partial.1 += 1;
        }
        if !response.fragment && !response.created {
            self.end_revision(encoder)?;
            if response.events.is_empty() {
                self.revision = self.revision.max(current);
            }
        }
        Ok(None)
    }

    /// Sets the time of a revision. Revisions that were made during an outage are spread evenly
    /// over it, so that they do not look like a burst.
    fn begin_revision(
        &mut self,
        revision: i64,
        current: i64,
        now: Instant,
        encoder: &mut Encoder,
    ) -> io::Result<()> {
        self.partial = (revision, 0);
        let (regained_revision, regained_time) = self.regained;
        if revision <= self.start_revision {
            if self.opened.elapsed() < RECORD_CATCH_UP_MAX {
                self.start_revision = self.start_revision.max(current).max(regained_revision);
            } else {
                encoder.note(Flaw::Behind)?;
            }
            (self.start, self.time) = (now, Duration::ZERO);
            self.regained.1 = Duration::ZERO;
        } else if self.revision < revision && revision <= regained_revision {
            encoder.note(Flaw::Reconnected)?;
            let [step, all] =
                [revision, regained_revision].map(|it| float(it.abs_diff(self.revision)));
            self.time += regained_time.saturating_sub(self.time).mul_f64(step / all);
        } else {
            self.time = self.time.max(now - self.start);
        }
        Ok(())
    }

    /// Moves the time to that of an answered check, unless the events of an outage may still come.
    fn note_idle(&mut self, checked: Instant) {
        let (time, (revision, regained)) = (checked - self.start, self.regained);
        if self.revision >= revision || time > regained + RECORD_CATCH_UP_MAX {
            self.time = self.time.max(time);
        }
    }

    fn end_revision(&mut self, encoder: &mut Encoder) -> io::Result<()> {
        self.revision = self.revision.max(std::mem::take(&mut self.partial).0);
        encoder.end_revision()
    }
}
