//! Counts what a member of Ringbolt writes over whole checkpoint cycles.
//!
//! A checkpoint can be as large as all WAL writes of its cycle, so the bytes of a fixed time depend
//! on where in a cycle that time begins and ends. This count runs from the end of the first
//! checkpoint in a window to the end of the last.

use std::ffi::OsString;
use std::time::Instant;

use crate::report::model::{Better, Figure};
use crate::server::Server;

/// The checkpoints that one member has completed during a window.
#[derive(Default)]
pub struct Cycles {
    /// The newest checkpoint at the last sample. `None` before the first sample.
    newest: Option<Option<OsString>>,
    first: Option<End>,
    last: Option<End>,
    count: u32,
}

/// The end of a checkpoint.
#[derive(Clone, Copy)]
struct End {
    time: Instant,
    /// All that the member had written by then.
    written_bytes: u64,
}

impl Cycles {
    /// Looks for a new checkpoint. Servers other than Ringbolt never have one.
    pub fn sample(&mut self, member: &Server) {
        let Ok((newest, _)) = member.checkpoints() else { return };
        let Ok(written_bytes) = member.stored_bytes() else { return };
        self.record(newest, End { time: Instant::now(), written_bytes });
    }

    fn record(&mut self, newest: Option<OsString>, now: End) {
        if self.newest.as_ref().is_some_and(|before| *before != newest) {
            self.count += u32::from(self.first.is_some());
            self.first.get_or_insert(now);
            self.last = Some(now);
        }
        self.newest = Some(newest);
    }

    /// Returns the seconds and the bytes of all whole cycles, if there was one.
    fn totals(&self) -> Option<(f64, f64)> {
        let (first, last) = self.first.zip(self.last).filter(|_| self.count > 0)?;
        let bytes = last.written_bytes.saturating_sub(first.written_bytes);
        Some(((last.time - first.time).as_secs_f64(), bytes as f64))
    }
}

/// Returns the figures of a window with `per_second` operations, or none unless every member had a
/// whole cycle. `name` is that of the bytes per operation in the whole window.
pub fn figures(members: &[Cycles], name: &str, per_second: f64) -> Vec<Figure> {
    let totals: Option<Vec<_>> = members.iter().map(Cycles::totals).collect();
    let Some(totals) = totals.filter(|it| !it.is_empty()) else { return Vec::new() };
    let bytes_per_s: f64 = totals.iter().map(|(seconds, bytes)| bytes / seconds).sum();
    let seconds: f64 = totals.iter().map(|(seconds, _)| seconds).sum();
    let count = f64::from(members.iter().map(|member| member.count).sum::<u32>());
    let name = format!("{name}, over whole checkpoint cycles");
    vec![
        Figure::new(&name, "B", bytes_per_s / per_second, Better::Neither),
        Figure::new("checkpoint cycle", "s", seconds / count, Better::Neither),
    ]
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// The bytes before the first checkpoint of a window and after its last one do not count.
    #[test]
    fn only_whole_cycles_count() {
        let (begin, mut members) = (Instant::now(), [Cycles::default()]);
        let mut sample = |second, newest: &str, written_bytes| {
            let time = begin + Duration::from_secs(second);
            members[0].record(Some(newest.into()), End { time, written_bytes });
            figures(&members, "written", 10.0).iter().map(|it| it.value).collect::<Vec<_>>()
        };
        assert!(sample(0, "a", 0).is_empty());
        assert!(sample(1, "b", 9000).is_empty());
        assert_eq!(sample(5, "c", 13_000), [100.0, 4.0]);
        assert_eq!(sample(11, "d", 29_000), [200.0, 5.0]);
        assert_eq!(sample(12, "d", 99_000), [200.0, 5.0]);
    }
}
