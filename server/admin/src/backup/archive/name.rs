//! The names of objects. They hold all that listing, resuming and pruning need, so none of these
//! reads an object or needs a key.
//!
//! ```text
//! format 2   full/END[_xHASH][_oTIME].zst[.age]
//!            log/END_START.zst[.age]
//!     END    TIME_CLUSTER_yHISTORY_fFENCED_iINDEX_tTERM_rREVISION[_kKEYS]_hHASH_dDIGEST
//!
//! format 1   full/END.zst[.age]
//!            log/END_after_START.zst[.age]
//!     END    TIME_CLUSTER_iINDEX_tTERM_rREVISION_cCOMPACTED_hHASH_dDIGEST
//!
//! START      TIME_iINDEX_rREVISION_hHASH
//! TIME       20261226T060635.123456789Z, in UTC, so that names sort by time
//! ```
//!
//! `HISTORY` is 0 for a store without an id, and has the tag `u` if it came from an upgrade. `_x`
//! names the end of the log that the cluster had forked from. `_o` is the logical time (`order`)
//! after a clock has gone back; release 0.2.0 ignores such a name. Ids, hashes and digests have 16
//! hex digits, and the other numbers are decimal. A name is valid only if it is exactly what
//! [`Object::name_in`] makes of its fields.
//!
//! The formats differ only in these names. A release that knows only format 1 neither reads nor
//! deletes an object of format 2. Format 2 omits `_after` and `_cCOMPACTED`, so that its new fields
//! fit into a file name's 255 bytes.
//!
//! Every later format must begin with `TIME_CLUSTER_` too, and must not merely append to a name of
//! these formats. This release then notices newer backups that it cannot read ([`Foreign`]).

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use ringbolt_engine::Revision;
use ringbolt_engine::limits::COUNTER_MAX;
use ringbolt_engine::state::RollingHash;
use ringbolt_proto::ringboltpb::Position;

use super::order::Order;

/// The folder of the full backups.
pub(super) const FULL: &str = "full";
/// The folder of the log segments.
pub(super) const LOG: &str = "log";
/// The folder of the digests of encrypted full backups.
pub(super) const DIGESTS: &str = "digests";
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
    /// Empty for a segment.
    pub lineage: Lineage,
}

/// What a full backup's name says about the objects before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lineage {
    /// If the backup was taken because the cluster's history had forked from the stored log, the
    /// rolling hash at the end of that log.
    pub forked_from: Option<u64>,
    /// The backup's logical time, if that is later than the wall time of its position.
    pub logical_ns: Option<u64>,
}

/// An object whose name begins like that of a backup, but is of no known format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Foreign<'a> {
    /// The name below the location, with its folder.
    pub name: &'a str,
    /// The cluster that the name gives.
    pub cluster_id: u64,
    /// The time that the name begins with. Unit: nanoseconds since the Unix epoch.
    pub time_ns: u64,
}

/// The version of a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// Without history id, fence and keys. It is only read.
    One,
    /// The one that is written.
    Two,
}

impl Start {
    pub(super) fn of(position: &Position) -> Start {
        let Position { index, revision, rolling_hash: hash, time_ns, .. } = *position;
        Start { index, revision, hash, time_ns }
    }
}

impl Foreign<'_> {
    /// Reads a name that [`Object::parse`] has rejected. `None` for a stray file, which includes a
    /// known name with a suffix, such as the `.partial` of a copying tool.
    pub(super) fn parse(name: &str) -> Option<Foreign<'_>> {
        let mut fields = name.split_once('/')?.1.split('_');
        let (time_ns, cluster_id) = (parse_time(fields.next()?)?, hex(fields.next()?)?);
        let mut ends = name.match_indices(".zst").map(|(at, suffix)| at + suffix.len());
        let has_known_start = ends.any(|end| Object::parse(&name[..end], 0).is_some());
        (!has_known_start).then_some(Foreign { name, cluster_id, time_ns })
    }
}

impl Object {
    /// Reads a name. `None` if it is of no known format.
    pub(super) fn parse(name: &str, bytes: u64) -> Option<Object> {
        let (folder, file) = name.split_once('/')?;
        let stem = file.strip_suffix(".age").unwrap_or(file).strip_suffix(".zst")?;
        let mut fields = stem.split('_').peekable();
        let mut next = |tag: &str| fields.next_if(|it| it.starts_with(tag))?.strip_prefix(tag);
        let (time_ns, cluster_id) = (parse_time(next("")?)?, hex(next("")?)?);
        let upgraded = next("u");
        let history = upgraded.or_else(|| next("y"));
        let position = Position {
            time_ns,
            cluster_id,
            history_id: history.map_or(Some(0), hex)?,
            is_upgraded: upgraded.is_some(),
            fenced: next("f").unwrap_or("0").parse().ok()?,
            index: next("i")?.parse().ok()?,
            term: next("t")?.parse().ok()?,
            revision: next("r")?.parse().ok()?,
            compacted: next("c").unwrap_or("0").parse().ok()?,
            keys: next("k").and_then(|keys| keys.parse().ok()),
            rolling_hash: hex(next("h")?)?,
            entry_digest: hex(next("d")?)?,
        };
        let (forked_from, mut after) = (next("x").and_then(hex), None);
        let lineage = Lineage { forked_from, logical_ns: next("o").and_then(parse_time) };
        if folder == LOG {
            let _only_in_format_1 = next("after");
            after = Some(Start {
                time_ns: parse_time(next("")?)?,
                index: next("i")?.parse().ok()?,
                revision: next("r")?.parse().ok()?,
                hash: hex(next("h")?)?,
            });
        }
        let object = Object { name: name.to_owned(), bytes, end: position, after, lineage };
        let counters = [position.index, position.term, position.revision.cast_unsigned()];
        let ascends = |start: Start| {
            start.index < position.index && (0..=position.revision).contains(&start.revision)
        };
        let format = if history.is_some() { Format::Two } else { Format::One };
        let is_valid = counters.iter().all(|counter| *counter <= COUNTER_MAX)
            && after.is_none_or(ascends)
            && object.name_in(format, object.is_encrypted()) == name;
        is_valid.then_some(object)
    }

    /// The name that the other fields give.
    #[must_use]
    pub fn name_in(&self, format: Format, is_encrypted: bool) -> String {
        let Position { cluster_id, history_id, fenced, index, term, revision, .. } = self.end;
        let counters = format!("i{index}_t{term}_r{revision}");
        let (middle, lineage) = match format {
            Format::One => (format!("{counters}_c{}", self.end.compacted), String::new()),
            Format::Two => {
                let tag = if self.end.is_upgraded { 'u' } else { 'y' };
                let keys = self.end.keys.map(|keys| format!("_k{keys}")).unwrap_or_default();
                let fork = self.lineage.forked_from.map(|hash| format!("_x{hash:016x}"));
                let order = self.lineage.logical_ns.map(|it| format!("_o{}", format_time(it)));
                let lineage = fork.into_iter().chain(order).collect();
                (format!("{tag}{history_id:016x}_f{fenced}_{counters}{keys}"), lineage)
            }
        };
        let Position { time_ns, rolling_hash: hash, entry_digest: digest, .. } = self.end;
        let time = format_time(time_ns);
        let end = format!("{time}_{cluster_id:016x}_{middle}_h{hash:016x}_d{digest:016x}");
        let suffix = if is_encrypted { "zst.age" } else { "zst" };
        match self.after {
            None => format!("{FULL}/{end}{lineage}.{suffix}"),
            Some(Start { index, revision, hash, time_ns }) => {
                let time = format_time(time_ns);
                let joint = if format == Format::One { "_after_" } else { "_" };
                format!("{LOG}/{end}{joint}{time}_i{index}_r{revision}_h{hash:016x}.{suffix}")
            }
        }
    }

    /// Whether a position from the object's stream is its end, in the fields that both have.
    pub(super) fn ends_at(&self, stored: &Position) -> bool {
        let common = |it: &Position| (it.cluster_id, it.term, it.entry_digest, Start::of(it));
        common(&self.end) == common(stored)
    }

    /// Whether the state at this revision is the object's, or is made by one of its entries.
    #[must_use]
    pub fn holds(&self, revision: i64) -> bool {
        match self.after {
            Some(start) => start.revision < revision && revision <= self.end.revision,
            None => self.end.revision == revision,
        }
    }

    /// The object's [`Order`] judged by its own name alone, so that it does not change when other
    /// objects are pruned.
    #[must_use]
    pub fn own_order(&self) -> Order {
        Order { time_ns: self.lineage.logical_ns.unwrap_or(0), index: 0 }.continued_by(&self.end)
    }

    /// True for a full backup, false for a log segment.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.after.is_none()
    }

    /// Whether the store has no keys at the object's end. If the number of keys is unknown, only a
    /// store that was never written to is known to be empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.end.keys.map_or(self.end.revision <= Revision::FIRST.0, |keys| keys == 0)
    }

    /// True if reading it takes a private key.
    #[must_use]
    pub fn is_encrypted(&self) -> bool {
        self.name.ends_with(".age")
    }
}

/// Whether `position` has a real rolling hash. In a mixed cluster, all positions have the same
/// placeholder instead.
#[must_use]
pub fn has_hash(position: &Position) -> bool {
    position.rolling_hash != RollingHash::UNSEEDED.value()
}

/// Whether two positions are known to be of the same state.
#[must_use]
pub fn is_same_state(one: &Position, other: &Position) -> bool {
    (one.index, one.rolling_hash) == (other.index, other.rolling_hash)
        && (has_hash(one) || is_same_entry(one, other))
}

/// Whether two positions at one Raft index follow the very same log entry, and not merely entries
/// that look alike. It is the same entry if the times or the known entry digests match.
pub(super) fn is_same_entry(one: &Position, other: &Position) -> bool {
    one.time_ns == other.time_ns
        || (one.entry_digest != 0 && one.entry_digest == other.entry_digest)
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

    const FULL_2: &str = "full/20270115T080000.000000123Z_00000000000000c1_u00000000000000e5_f3_\
        i90_t2_r70_k12_h00000000000000ab_d0000000000000007_x00000000000000a9.zst";

    #[test]
    fn golden_name_of_format_1() {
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
            ..Position::default()
        };
        assert_eq!(object.end, position);
        let time_ns = 1_799_999_995_000_000_000;
        assert_eq!(object.after, Some(Start { index: 80, revision: 61, hash: 0xaa, time_ns }));
        assert!(object.is_encrypted());
        let full = Object { after: None, ..object }.name_in(Format::One, false);
        assert_eq!(Object::parse(&full, 9).map(|full| full.end), Some(position));
    }

    #[test]
    fn golden_name_of_format_2() {
        let (object, old) = (Object::parse(FULL_2, 9).unwrap(), Object::parse(SEGMENT, 9).unwrap());
        let (history_id, is_upgraded, fenced, keys) = (0xe5, true, 3, Some(12));
        let position = Position { history_id, is_upgraded, fenced, keys, compacted: 0, ..old.end };
        assert_eq!(
            (object.end, object.after, object.lineage.forked_from),
            (position, None, Some(0xa9))
        );
        let segment = Object { after: old.after, ..object }.name_in(Format::Two, false);
        let start = "_20270115T075955.000000000Z_i80_r61_h00000000000000aa";
        assert_eq!(segment, FULL_2.replace("full/", "log/").replace("_x00000000000000a9", start));
        let late = FULL_2.replace(".zst", "_o20270115T080001.000000000Z.zst");
        assert_eq!(Object::parse(&late, 9).unwrap().own_order().time_ns, 1_800_000_001_000_000_000);
        let founded = Object::parse(&FULL_2.replace("_u", "_y").replace("_k12", ""), 9).unwrap();
        assert_eq!(founded.end, Position { is_upgraded: false, keys: None, ..position });
        for (from, to) in [("_f3", ""), ("_k12", "_kk"), ("_k12", "_c5"), ("_x0", "_x")] {
            assert_eq!(Object::parse(&FULL_2.replace(from, to), 9), None, "{to}");
        }
    }

    /// The name of a segment with a billion keys fits into 255 bytes after three years of 100 000
    /// writes a second with the largest revision bump, and after three years of 10 000 writes a
    /// second with the largest revision and term that a restore's clock gives.
    #[test]
    fn a_long_name_fits_a_file_system() {
        let digits = |count| 10_u64.pow(count) - 1;
        for counters in [[13, 16, 6], [12, 14, 11]] {
            let [index, revision, term] = counters.map(digits);
            let (revision, keys) = (revision.cast_signed(), Some(digits(9)));
            let mut object = Object::parse(SEGMENT, 9).unwrap();
            object.end = Position { index, term, revision, fenced: revision, keys, ..object.end };
            object.after = Some(Start::of(&object.end));
            assert!(object.name_in(Format::Two, true).len() - "log/".len() <= 255);
        }
    }

    #[test]
    fn other_names_are_not_ours() {
        for (from, to) in [
            ("log/", "full/"),
            (".zst.age", ".zst.age.part"),
            ("_i90", "_i090"),
            ("_i80", "_i90"),
            ("_r61", "_r71"),
            ("_i90", "_f1_i90"),
            ("_after", "_x00000000000000a9_after"),
            ("_r70", "_r9223372036854775807"),
            ("_after", "_x1_after"),
            ("20270115T08", "19690115T08"),
        ] {
            assert_eq!(Object::parse(&SEGMENT.replace(from, to), 9), None, "{to}");
        }
    }
}
