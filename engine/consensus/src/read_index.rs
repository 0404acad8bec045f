//! Reads that wait for a read point.
//!
//! ```text
//! waiting ──ask──► asked(number) ──answer──► ready
//!    ▲                 │ leader or term changed, or no answer in time
//!    └─────────────────┘ under a new number
//! ```

use crate::limits::READS_WAITING_MAX;

/// The reads of one member.
#[derive(Default)]
pub(crate) struct ReadIndexQueue {
    waiting: Vec<u64>,
    in_flight: Option<Request>,
    last_number: u64,
}

struct Request {
    number: u64,
    reads: Vec<u64>,
    ticks: u32,
}

impl ReadIndexQueue {
    /// Takes reads in. They are answered by a question asked from now on.
    pub(crate) fn push(&mut self, reads: Vec<u64>) {
        self.waiting.extend(reads);
        assert!(self.waiting.len() <= READS_WAITING_MAX, "reads are bounded by the caller");
    }

    /// Lets go of reads with names up to `name`.
    pub(crate) fn expire(&mut self, id: u64) {
        self.waiting.retain(|read| *read > id);
        if let Some(request) = &mut self.in_flight {
            request.reads.retain(|read| *read > id);
        }
    }

    /// Whether a question should be asked now.
    pub(crate) fn needs_request(&self) -> bool {
        self.in_flight.is_none() && !self.waiting.is_empty()
    }

    /// Makes every waiting read depend on one question; gives its number.
    pub(crate) fn start_request(&mut self) -> u64 {
        assert!(self.in_flight.is_none(), "one question at a time");
        self.last_number += 1;
        let reads = std::mem::take(&mut self.waiting);
        self.in_flight = Some(Request { number: self.last_number, reads, ticks: 0 });
        self.last_number
    }

    /// The reads an answer sets free; none for an answer to an abandoned question.
    pub(crate) fn complete_request(&mut self, number: u64) -> Vec<u64> {
        match self.in_flight.take_if(|request| request.number == number) {
            Some(request) => request.reads,
            None => Vec::new(),
        }
    }

    /// Every waiting read, when no question is needed.
    pub(crate) fn take_all(&mut self) -> Vec<u64> {
        self.abandon_request();
        std::mem::take(&mut self.waiting)
    }

    /// Abandons the open question; its reads wait again, before later ones.
    pub(crate) fn abandon_request(&mut self) {
        if let Some(request) = self.in_flight.take() {
            self.waiting.splice(0..0, request.reads);
        }
    }

    /// Counts a tick; a question older than `ticks_max` is abandoned.
    pub(crate) fn tick(&mut self, ticks_max: usize) {
        let Some(request) = &mut self.in_flight else { return };
        request.ticks += 1;
        if request.ticks as usize >= ticks_max {
            self.abandon_request();
        }
    }
}
