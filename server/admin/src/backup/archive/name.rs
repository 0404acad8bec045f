//! The names of objects. They hold all that listing, resuming and pruning need, so none of these
//! reads an object or needs a key.
//!
//! ```text
//! full/END.zst[.age]
//! log/END_after_TIME_iINDEX_rREVISION_hHASH.zst[.age]
//!
//! END     TIME_CLUSTER_iINDEX_tTERM_rREVISION_cCOMPACTED_hHASH_dDIGEST
//! TIME    20261226T060635.123456789Z, in UTC, so that names sort by time
//! ```
//!
//! Cluster id, rolling hash and digest have 16 hex digits, and the other numbers are decimal. A
//! name is valid only if it is exactly what [`format`] makes of its fields.

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use ringbolt_engine::limits::COUNTER_MAX;
use ringbolt_proto::ringboltpb::Position;

/// The folder of the full backups.
pub(super) const FULL: &str = "full";
/// The folder of the log segments.
pub(super) const LOG: &str = "log";
/// The folder of the uploads in progress.
pub(super) const UPLOADS: &str = "uploads";

/// What a log segment's name says about the position before its first entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Start {
    /// The Raft index.
    pub index: u64,
    /// The store's revision.
    pub revision: i64,
    /// The rolling hash.
    pub hash: u64,
    /// When the position was taken. Unit: nanoseconds since the Unix epoch.
    pub time_ns: u64,
}

/// A full backup or a log segment, as a listing shows it.
#[derive(Clone, Debug, PartialEq)]
pub struct Object {
    /// The name below the location, with its folder.
    pub name: String,
    /// The stored size.
    pub bytes: u64,
    /// The position of a full backup, or at the end of a segment.
    pub end: Position,
    /// Where a segment starts; `None` for a full backup.
    pub after: Option<Start>,
}

impl Start {
    pub(super) fn of(position: &Position) -> Start {
        let Position { index, revision, rolling_hash: hash, time_ns, .. } = *position;
        Start { index, revision, hash, time_ns }
    }
}

impl Object {
    /// Reads a name. `None` if this release did not make it.
    pub(super) fn parse(name: &str, bytes: u64) -> Option<Object> {
        let (folder, file) = name.split_once('/')?;
        let stem = file.strip_suffix(".age").unwrap_or(file).strip_suffix(".zst")?;
        let mut fields = stem.split('_');
        let mut next = |tag: &str| fields.next()?.strip_prefix(tag);
        let position = Position {
            time_ns: parse_time(next("")?)?,
            cluster_id: hex(next("")?)?,
            index: next("i")?.parse().ok()?,
            term: next("t")?.parse().ok()?,
            revision: next("r")?.parse().ok()?,
            compacted: next("c")?.parse().ok()?,
            rolling_hash: hex(next("h")?)?,
            entry_digest: hex(next("d")?)?,
        };
        let mut after = None;
        if folder == LOG {
            next("after")?;
            after = Some(Start {
                time_ns: parse_time(next("")?)?,
                index: next("i")?.parse().ok()?,
                revision: next("r")?.parse().ok()?,
                hash: hex(next("h")?)?,
            });
        }
        let object = Object { name: name.to_owned(), bytes, end: position, after };
        let counters = [position.index, position.term, position.revision.cast_unsigned()];
        let ascends = |start: Start| {
            start.index < position.index && (0..=position.revision).contains(&start.revision)
        };
        let is_valid = counters.iter().all(|counter| *counter <= COUNTER_MAX)
            && after.is_none_or(ascends)
            && format(&position, after.as_ref(), object.is_encrypted()) == name;
        is_valid.then_some(object)
    }

    /// True for a full backup, false for a log segment.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.after.is_none()
    }

    /// True if reading it takes a private key.
    #[must_use]
    pub fn is_encrypted(&self) -> bool {
        self.name.ends_with(".age")
    }
}

/// The name of the full backup at `at`, or of the segment from `after` to `at`.
pub(super) fn format(at: &Position, after: Option<&Start>, is_encrypted: bool) -> String {
    let Position { cluster_id, index, term, revision, compacted, rolling_hash: hash, .. } = *at;
    let point = format!(
        "{}_{cluster_id:016x}_i{index}_t{term}_r{revision}_c{compacted}_h{hash:016x}_d{:016x}",
        format_time(at.time_ns),
        at.entry_digest
    );
    let suffix = if is_encrypted { "zst.age" } else { "zst" };
    match after {
        None => format!("{FULL}/{point}.{suffix}"),
        Some(Start { index, revision, hash, time_ns }) => {
            let time = format_time(*time_ns);
            format!("{LOG}/{point}_after_{time}_i{index}_r{revision}_h{hash:016x}.{suffix}")
        }
    }
}

/// Converts nanoseconds since the Unix epoch.
#[must_use]
pub fn timestamp(time_ns: u64) -> Timestamp {
    Timestamp::from_nanosecond(time_ns.into()).expect("2^64 ns end in the year 2554")
}

/// This machine's wall time. Unit: nanoseconds since the Unix epoch.
#[must_use]
pub fn now_ns() -> u64 {
    u64::try_from(Timestamp::now().as_nanosecond()).unwrap_or(0)
}

pub(super) fn format_time(time_ns: u64) -> String {
    let seconds = timestamp(time_ns).strftime("%Y%m%dT%H%M%S");
    format!("{seconds}.{:09}Z", time_ns % 1_000_000_000)
}

pub(super) fn parse_time(text: &str) -> Option<u64> {
    let time: DateTime = text.strip_suffix('Z')?.parse().ok()?;
    u64::try_from(TimeZone::UTC.to_timestamp(time).ok()?.as_nanosecond()).ok()
}

fn hex(text: &str) -> Option<u64> {
    u64::from_str_radix(text, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEGMENT: &str = "log/20270115T080000.000000123Z_00000000000000c1_i90_t2_r70_c-1_\
        h00000000000000ab_d0000000000000007_after_20270115T075955.000000000Z_i80_r61_\
        h00000000000000aa.zst.age";

    #[test]
    fn golden_name() {
        let object = Object::parse(SEGMENT, 9).unwrap();
        let position = Position {
            cluster_id: 0xc1,
            index: 90,
            term: 2,
            revision: 70,
            compacted: -1,
            rolling_hash: 0xab,
            entry_digest: 7,
            time_ns: 1_800_000_000_000_000_123,
        };
        assert_eq!(object.end, position);
        let time_ns = 1_799_999_995_000_000_000;
        assert_eq!(object.after, Some(Start { index: 80, revision: 61, hash: 0xaa, time_ns }));
        assert!(object.is_encrypted());
        let full = format(&object.end, None, false);
        assert_eq!(Object::parse(&full, 9).map(|full| full.end), Some(object.end));
    }

    #[test]
    fn other_names_are_not_ours() {
        for (from, to) in [
            ("log/", "full/"),
            (".zst.age", ".zst.age.part"),
            ("_i90", "_i090"),
            ("_i80", "_i90"),
            ("_r61", "_r71"),
            ("_r70", "_r9223372036854775807"),
            ("_after", "_x1_after"),
            ("20270115T08", "19690115T08"),
        ] {
            assert_eq!(Object::parse(&SEGMENT.replace(from, to), 9), None, "{to}");
        }
    }
}
