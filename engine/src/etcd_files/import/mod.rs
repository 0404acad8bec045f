//! Builds a state from etcd's database: a snapshot, or the `member/snap/db` of etcd 3.4 to 3.7.
//!
//! Errors and warnings are clauses about the file ("it is truncated: …"), to be shown after its
//! name. A snapshot's digest is not checked here.

mod auth;
mod keys;
mod members;
mod summary;
#[cfg(test)]
mod tests;

pub use summary::{Summary, summarize};

use crate::protobuf::fields::{self, Field};

use super::bbolt::read::{Bucket, Database, Record, Visitor, corrupt, shown};
use super::{ReadAt, buckets};
use crate::auth::AuthStore;
use crate::limits::{COUNTER_MAX, SHOWN_NAME_BYTES_MAX};
use crate::mvcc::{Builder, Kind, Mvcc};
use crate::state::{Alarms, ForeignState, Members, State};
use crate::types::{LeaseId, MemberId, RaftIndex, Revision, Term};

/// The newest storage version whose buckets are known, as (major, minor).
const STORAGE_VERSION_MAX: (u64, u64) = (3, 7);
const DOWNGRADE_DROPPED: &str = "a downgrade of etcd was in progress; it does not carry over";
const BUMP_DROPPED: &str = "the empty record of etcdutl's --bump-revision is dropped; no key \
    changes, but `endpoint hashkv` differs from etcd's";

/// The contents of a database.
#[derive(Debug)]
pub struct Imported {
    /// The state after the entry at the consistent index. Its members are those that the buckets
    /// list, which before etcd 3.6 need not be the cluster's. Before etcd 3.5 its term is 0.
    pub state: ForeignState,
    /// The version of the buckets' schema, such as `3.6.0`. etcd stores it from 3.6 on.
    pub storage_version: Option<String>,
    /// The lowest version among the cluster's members, such as `3.5.0`.
    pub cluster_version: Option<String>,
    /// The version that the cluster is being downgraded to.
    downgrade_target: Option<String>,
    /// What was left out or changed. The caller must show them.
    pub warnings: Vec<String>,
}

/// The cluster version and the downgrade target. Only a member that stays in a cluster with etcd
/// members takes them over.
#[derive(Debug)]
pub struct Versions {
    cluster: Option<String>,
    downgrade_target: Option<String>,
}

impl Imported {
    /// Takes the versions, for a member of a mixed cluster. Such a member keeps a downgrade in
    /// progress and the record of etcdutl's `--bump-revision`, so the warnings that they are
    /// dropped are removed.
    pub fn take_versions(&mut self) -> Versions {
        self.warnings.retain(|warning| warning != DOWNGRADE_DROPPED && warning != BUMP_DROPPED);
        Versions {
            cluster: self.cluster_version.take(),
            downgrade_target: self.downgrade_target.take(),
        }
    }
}

impl Versions {
    /// Makes an imported state that of a mixed cluster with these versions.
    pub(crate) fn begin_mixed(self, state: &mut State) {
        state.begin_mixed();
        state.cluster_version = self.cluster.unwrap_or_default();
        state.downgrade_target = self.downgrade_target;
    }
}

/// What a database says about its cluster. The fields are as in [`Imported`].
#[derive(Debug)]
pub struct Cluster {
    /// The members, and the ids of the removed ones.
    pub members: Members,
    /// The consistent index.
    pub applied: RaftIndex,
    /// The term of that entry, if it is stored.
    pub term: Option<Term>,
    /// The version of the buckets' schema.
    pub storage_version: Option<String>,
    /// The lowest version among the members.
    pub cluster_version: Option<String>,
}

/// Reads a whole database. `progress` is called with the number of bytes read so far, which ends
/// below the file's size by the free pages.
///
/// # Errors
/// The file is not a database of etcd, is from a newer etcd, is corrupt, or cannot be read.
pub fn import(file: &dyn ReadAt, progress: &mut dyn FnMut(u64)) -> Result<Imported, String> {
    let mut source = Source::open(file, progress)?;
    let meta = read_meta(&mut source)?;
    check_storage_version(meta.storage_version.as_deref())?;
    let mut warnings = Vec::new();
    if !source.database.layout().has_both_metas {
        let lost = "one of its two meta pages is corrupt; its last transaction may be missing";
        warnings.push(lost.to_owned());
    }
    let Versions { cluster: cluster_version, downgrade_target } = read_versions(&mut source)?;
    warnings.extend(downgrade_target.as_ref().map(|_| DOWNGRADE_DROPPED.to_owned()));
    let members = members::read(&mut source)?;
    let (leases, alarms) = (read_leases(&mut source)?, read_alarms(&mut source)?);
    let auth = auth::read(&mut source, &mut warnings)?;
    let mvcc = read_keys(&mut source, meta.compacted, &auth, &mut warnings)?;
    warn_of_unknown_buckets(source, &mut warnings)?;
    let (applied, term) = (meta.applied, meta.term.unwrap_or_default());
    Ok(Imported {
        state: ForeignState { mvcc, leases, auth, alarms, members, applied, term },
        storage_version: meta.storage_version,
        cluster_version,
        downgrade_target,
        warnings,
    })
}

/// Reads only the few pages that describe the cluster.
///
/// # Errors
/// As [`import`].
pub fn cluster(file: &dyn ReadAt) -> Result<Cluster, String> {
    let mut progress = |_| {};
    let mut source = Source::open(file, &mut progress)?;
    let Meta { applied, term, storage_version, .. } = read_meta(&mut source)?;
    check_storage_version(storage_version.as_deref())?;
    let cluster_version = read_versions(&mut source)?.cluster;
    let members = members::read(&mut source)?;
    Ok(Cluster { members, applied, term, storage_version, cluster_version })
}

/// The index of the last Raft entry that the database includes, or 0. Reads only a few pages.
///
/// # Errors
/// The file is not a database of etcd, is corrupt, or cannot be read.
pub fn consistent_index(file: &dyn ReadAt) -> Result<RaftIndex, String> {
    Ok(read_meta(&mut Source::open(file, &mut |_| {})?)?.applied)
}

/// Checks that this build knows the buckets of a storage version.
///
/// # Errors
/// The version is newer, or is not a version.
pub fn check_storage_version(version: Option<&str>) -> Result<(), String> {
    let Some(version) = version else { return Ok(()) };
    let mut numbers = version.split('.').map(|number| number.parse::<u64>().ok());
    let (major, minor) = STORAGE_VERSION_MAX;
    let version = shown(version.as_bytes());
    match numbers.next().flatten().zip(numbers.next().flatten()) {
        Some(found) if found <= STORAGE_VERSION_MAX => Ok(()),
        Some(_) => Err(format!(
            "it has storage version {version}, and this build reads up to {major}.{minor}; use a \
             newer Ringbolt, or downgrade the etcd cluster to {major}.{minor} first"
        )),
        None => Err(corrupt(&format!("its storage version is {version}"))),
    }
}

/// An open database of etcd.
struct Source<'a> {
    database: Database<'a>,
    /// The buckets that have not been scanned, by name.
    buckets: Vec<Bucket>,
}

impl<'a> Source<'a> {
    fn open(file: &'a dyn ReadAt, progress: &'a mut dyn FnMut(u64)) -> Result<Source<'a>, String> {
        let mut database = Database::open(file, progress)?;
        let all = database.buckets()?;
        for name in [buckets::KEY, buckets::META] {
            if !all.iter().any(|bucket| bucket.name == name) {
                return Err(format!(
                    "it is a bbolt file, but not etcd's: it has no bucket {}; use a file from \
                     `etcdctl snapshot save`",
                    shown(name)
                ));
            }
        }
        Ok(Source { database, buckets: all })
    }

    /// Scans a bucket, which counts as empty if it is missing. An error of `visit` says what is
    /// wrong with the record.
    fn scan(&mut self, name: &[u8], visit: &mut Visitor<'_>) -> Result<(), String> {
        let Some(at) = self.buckets.iter().position(|bucket| bucket.name == name) else {
            return Ok(());
        };
        self.database.scan(&self.buckets.remove(at), &mut |record| {
            let visited = match record.is_bucket {
                true => Err("a nested bucket".to_owned()),
                false => visit(record),
            };
            visited.map_err(|problem| in_record(name, record.key, &problem))
        })
    }
}

/// The bucket `meta`.
struct Meta {
    applied: RaftIndex,
    term: Option<Term>,
    compacted: Revision,
    storage_version: Option<String>,
}

fn read_meta(source: &mut Source<'_>) -> Result<Meta, String> {
    let (applied, compacted) = (RaftIndex(0), Revision::NEVER);
    let mut meta = Meta { applied, term: None, compacted, storage_version: None };
    source.scan(buckets::META, &mut |Record { key, value, .. }| {
        match key {
            buckets::CONSISTENT_INDEX => meta.applied = RaftIndex(counter(value)?),
            buckets::TERM => meta.term = Some(Term(counter(value)?)),
            buckets::STORAGE_VERSION => meta.storage_version = Some(text(value)?),
            // Clients were told of a scheduled compaction, and etcd finishes it when it starts.
            buckets::SCHEDULED_COMPACTION | buckets::FINISHED_COMPACTION => {
                meta.compacted = meta.compacted.max(keys::parse_position(value)?.0);
            }
            _ => {}
        }
        Ok(())
    })?;
    Ok(meta)
}

fn read_versions(source: &mut Source<'_>) -> Result<Versions, String> {
    let mut versions = Versions { cluster: None, downgrade_target: None };
    source.scan(buckets::CLUSTER, &mut |Record { key, value, .. }| {
        if key == buckets::CLUSTER_VERSION {
            versions.cluster = Some(text(value)?);
        } else if key == buckets::DOWNGRADE
            && let Ok(json) = serde_json::from_slice::<serde_json::Value>(value)
            && json["enabled"] == true
        {
            let target = json["target-version"].as_str().unwrap_or_default();
            versions.downgrade_target = Some(text(target.as_bytes())?);
        }
        Ok(())
    })?;
    Ok(versions)
}

/// Returns the id and the granted TTL of each `leasepb.Lease`.
fn read_leases(source: &mut Source<'_>) -> Result<Vec<(LeaseId, i64)>, String> {
    let mut leases = Vec::new();
    source.scan(buckets::LEASE, &mut |record| {
        let (mut id, mut ttl_s) = (0, 0);
        fields::for_each(record.value, |number, field| {
            match (number, field) {
                (1, Field::Number(value)) => id = value,
                (2, Field::Number(value)) => ttl_s = value,
                // Leases have no checkpoints here: each starts again with its whole TTL.
                (3, Field::Number(_remaining_s)) => {}
                _ => return fields::unknown(number),
            }
            Ok(())
        })?;
        if record.key != id.to_be_bytes() {
            return Err(format!("the lease {id:x} under another id"));
        }
        leases.push((LeaseId(id), ttl_s));
        Ok(())
    })?;
    Ok(leases)
}

/// Each alarm is an `AlarmMember` in the key of a record.
fn read_alarms(source: &mut Source<'_>) -> Result<Alarms, String> {
    let mut alarms = Alarms::default();
    source.scan(buckets::ALARM, &mut |record| {
        let (mut member, mut alarm) = (0, 0);
        fields::for_each(record.key, |number, field| {
            match (number, field) {
                (1, Field::Number(id)) => member = id.cast_unsigned(),
                (2, Field::Number(kind)) => alarm = fields::enumeration(kind)?,
                _ => return fields::unknown(number),
            }
            Ok(())
        })?;
        alarms.raise(MemberId(member), alarm);
        Ok(())
    })?;
    Ok(alarms)
}

fn read_keys(
    source: &mut Source<'_>,
    compacted: Revision,
    auth: &AuthStore,
    warnings: &mut Vec<String>,
) -> Result<Mvcc, String> {
    // A compaction can remove the newest records, if they are tombstones.
    let mut revision = compacted.max(Revision::FIRST);
    let bucket = source.buckets.iter().find(|bucket| bucket.name == buckets::KEY);
    if let Some(key) = source.database.last_key(bucket.expect("`Source::open` has found it"))? {
        let last = keys::parse_position(&key);
        revision = revision.max(last.map_err(|problem| in_record(buckets::KEY, &key, &problem))?.0);
    }
    let mut builder = Builder::new(revision, compacted).map_err(|problem| corrupt(&problem))?;
    builder.mvcc.boundaries.permissions = auth.boundaries();
    let mut bump = None;
    source.scan(buckets::KEY, &mut |record| {
        let change = keys::decode(record)?;
        // A record without a value only marks a revision. Ringbolt's snapshots use a tombstone for
        // that, and etcdutl's `--bump-revision` a compacted put. Any other put without a value is
        // corrupt.
        match (record.value, change.kind) {
            ([], Kind::Delete) => {}
            ([], Kind::Put) if change.main <= compacted => bump = Some(change.main),
            _ => builder.push(change)?,
        }
        Ok(())
    })?;
    warnings.extend(bump.map(|_| BUMP_DROPPED.to_owned()));
    let mut mvcc = builder.finish();
    mvcc.imported_bump = bump;
    Ok(mvcc)
}

/// etcd ignores a bucket that it does not know, so one is no reason to refuse the file.
fn warn_of_unknown_buckets(source: Source<'_>, warnings: &mut Vec<String>) -> Result<(), String> {
    let Source { mut database, buckets } = source;
    for bucket in buckets {
        let mut records = 0_u64;
        database.scan(&bucket, &mut |_| {
            records += 1;
            Ok(())
        })?;
        if records > 0 {
            let name = shown(&bucket.name);
            warnings.push(format!(
                "the bucket {name} is not one of etcd's, and is left out (records: {records})"
            ));
        }
    }
    Ok(())
}

fn integer(value: &[u8]) -> Result<u64, String> {
    let bytes = value.try_into().map_err(|_| format!("{} bytes for an integer", value.len()))?;
    Ok(u64::from_be_bytes(bytes))
}

fn counter(value: &[u8]) -> Result<u64, String> {
    let counter = integer(value)?;
    if counter > COUNTER_MAX { Err(format!("{counter} is out of range")) } else { Ok(counter) }
}

/// A version. It is shown to the user, so it may have no control characters.
fn text(value: &[u8]) -> Result<String, String> {
    let is_valid = value.len() <= SHOWN_NAME_BYTES_MAX && value.iter().all(u8::is_ascii_graphic);
    let text = str::from_utf8(value).ok().filter(|_| is_valid);
    text.map(str::to_owned).ok_or_else(|| "not a version".to_owned())
}

/// The message for a problem with the record of this key.
fn in_record(bucket: &[u8], key: &[u8], problem: &str) -> String {
    let record = match keys::parse_position(key) {
        Ok((main, ..)) if bucket == buckets::KEY => format!("revision {main}"),
        _ => format!("record {}", shown(key)),
    };
    corrupt(&format!("bucket {}, {record}: {problem}", shown(bucket)))
}
