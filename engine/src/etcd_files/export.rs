//! Encodes a state as etcd's database file, in steps, while the state goes on changing.
//!
//! All but the keys is copied at the start. The keys are read from the store twice, first to
//! measure the file and then to write it, so the caller must keep them from being removed.
//!
//! The file has no field for the revision. etcd derives it from the last record or the last
//! compaction, and `etcdutl` only from the last record. If that record is older than the store's
//! revision, as after a fence has jumped the revision ahead, a tombstone without a key is therefore
//! added at the store's revision.
//!
//! After a fence, that tombstone is compacted, so etcd's `HashKV` skips it. But if the store was
//! imported with a revision above both its last record and its compaction, etcd hashes the
//! tombstone, and its hash differs from ours until a compaction passes it.

use std::collections::BTreeMap;

use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, int64};
use ringbolt_proto::etcdserverpb::AlarmMember;
use ringbolt_proto::{authpb, leasepb};
use serde_json::json;

use super::bbolt::write::{Value, Writer};
use super::buckets;
use crate::auth::AuthStore;
use crate::limits::EXPORT_SCAN_VERSIONS_MAX;
use crate::mvcc::{EventRef, ExportCursor, ExportForm, Kind, Mvcc};
use crate::paged_set::PagedSet;
use crate::state::{ConfState, Member, State};
use crate::types::{LeaseId, Revision};

/// The records of a bucket that is small enough to be encoded at once.
type Records = BTreeMap<Vec<u8>, Vec<u8>>;

/// The database file of one state. Call `measure_step` until it has the size, then `read_step`.
#[derive(Debug)]
pub struct DatabaseFile {
    start: ExportCursor,
    /// The revision of the empty record that `etcdutl --bump-revision` left, if the file must have
    /// one. See [`Mvcc::bump`].
    bump: Option<Revision>,
    /// Ids and TTLs, in the order of their records.
    leases: PagedSet<(LeaseId, i64)>,
    others: Vec<(&'static [u8], Records)>,
    is_measured: bool,
    stage: Stage,
    writer: Writer,
}

/// The position within a pass.
#[derive(Debug)]
enum Stage {
    /// `last` is the revision of the newest record so far.
    Keys {
        cursor: ExportCursor,
        last: Revision,
    },
    Leases {
        last: LeaseId,
    },
    Others,
    Ended,
}

/// The lease that follows `last` in the file, where the negative ids come after the others.
fn lease_after(leases: &PagedSet<(LeaseId, i64)>, last: LeaseId) -> Option<(LeaseId, i64)> {
    let next = leases.first_from(&(last, i64::MAX)).or(leases.first());
    next.copied().filter(|(id, _)| id.0.cast_unsigned() > last.0.cast_unsigned())
}

impl DatabaseFile {
    /// Begins the file of `state`. etcd refuses a `storage_version` above its own; 3.5 has none.
    #[must_use]
    pub fn new(state: &State, storage_version: &str) -> DatabaseFile {
        let start = ExportCursor::new(&state.mvcc, ExportForm::Whole);
        DatabaseFile {
            stage: Stage::Keys { cursor: start.clone(), last: Revision::FIRST },
            start,
            bump: state.mvcc.bump(),
            leases: state.leases.ttls().clone(),
            others: other_buckets(state, storage_version),
            is_measured: false,
            writer: Writer::counting(),
        }
    }

    /// The memory that the copies of leases, users and roles take.
    #[must_use]
    pub fn copied_bytes(&self) -> usize {
        let records = self.others.iter().flat_map(|(_, records)| records);
        let others: usize = records.map(|(key, value)| key.len() + value.len()).sum();
        others + self.leases.len() * size_of::<(LeaseId, i64)>()
    }

    /// Measures a bounded number of records. After the last one, returns the size of the file.
    pub fn measure_step(&mut self, mvcc: &Mvcc) -> Option<u64> {
        assert!(!self.is_measured, "the file is measured once");
        self.advance(mvcc, usize::MAX);
        if !matches!(self.stage, Stage::Ended) {
            return None;
        }
        let layout = self.writer.finish();
        (self.writer, self.is_measured) = (Writer::emitting(layout), true);
        self.stage = Stage::Keys { cursor: self.start.clone(), last: Revision::FIRST };
        Some(layout.file_bytes())
    }

    /// Works towards the next `count` bytes of the file, which must have that many left. Once they
    /// are ready, appends them to `out` and returns true.
    pub fn read_step(&mut self, mvcc: &Mvcc, count: usize, out: &mut Vec<u8>) -> bool {
        assert!(self.is_measured, "the file is measured first");
        if self.writer.unread_bytes() < count {
            self.advance(mvcc, count);
            if matches!(self.stage, Stage::Ended) {
                self.writer.finish();
            }
        }
        let is_ready = self.writer.unread_bytes() >= count;
        if is_ready {
            self.writer.read(count, out);
        }
        is_ready
    }

    /// Gives the writer a bounded number of records, and stops early at `bytes` of unread output.
    fn advance(&mut self, mvcc: &Mvcc, bytes: usize) {
        let (writer, bump) = (&mut self.writer, self.bump);
        let put_bump = |writer: &mut Writer, last: &mut Revision, next: Revision| {
            if let Some(bump) = bump.filter(|bump| *last < *bump && *bump < next) {
                writer.put(&revision_key(bump, 0)[..17], &[]);
                *last = bump;
            }
        };
        match &mut self.stage {
            Stage::Keys { cursor, last } => {
                let mut scratch = Vec::new();
                mvcc.export_step(cursor, |event| {
                    let is_wanted = writer.unread_bytes() < bytes;
                    if is_wanted {
                        put_bump(writer, last, event.main);
                        put_version(writer, event, &mut scratch);
                        *last = event.main;
                    }
                    is_wanted
                });
                if cursor.has_ended() {
                    put_bump(writer, last, cursor.revision().next());
                    if *last < cursor.revision() {
                        writer.put(&revision_key(cursor.revision(), 0), &[]);
                    }
                    writer.end_bucket(buckets::KEY);
                    self.stage = Stage::Leases { last: LeaseId(0) };
                }
            }
            Stage::Leases { last } => {
                for _ in 0..EXPORT_SCAN_VERSIONS_MAX {
                    let Some((LeaseId(id), ttl)) = lease_after(&self.leases, *last) else {
                        writer.end_bucket(buckets::LEASE);
                        self.stage = Stage::Others;
                        break;
                    };
                    let lease = leasepb::Lease { id, ttl, remaining_ttl: 0 };
                    writer.put(&id.to_be_bytes(), &lease.encode_to_vec());
                    *last = LeaseId(id);
                }
            }
            Stage::Others => {
                for (name, records) in &self.others {
                    records.iter().for_each(|(key, value)| writer.put(key, value));
                    writer.end_bucket(name);
                }
                self.stage = Stage::Ended;
            }
            Stage::Ended => unreachable!("a read beyond the end of the file"),
        }
    }
}

/// The key of a tombstone. That of a put is the same without the last byte.
fn revision_key(main: Revision, sub: i64) -> [u8; 18] {
    let mut key = *b"00000000_00000000t";
    key[..8].copy_from_slice(&main.0.to_be_bytes());
    key[9..17].copy_from_slice(&sub.to_be_bytes());
    key
}

/// Adds a `mvccpb.KeyValue` without copying a whole value. The bytes must be exactly etcd's, as
/// its `HashKV` covers them: fields ascend, zeros are omitted, and a tombstone has only the key.
fn put_version(writer: &mut Writer, event: &EventRef<'_>, scratch: &mut Vec<u8>) {
    let length = |tag, size: usize, out: &mut Vec<u8>| {
        encode_key(tag, WireType::LengthDelimited, out);
        encode_varint(size as u64, out);
    };
    let key = revision_key(event.main, event.sub);
    scratch.clear();
    length(1, event.key.len(), scratch);
    scratch.extend_from_slice(event.key);
    if event.kind == Kind::Delete {
        return writer.put(&key, scratch);
    }
    for (tag, number) in [(2, event.create.0), (3, event.main.0), (4, event.version)] {
        int64::encode(tag, &number, scratch);
    }
    if !event.value.is_empty() {
        length(5, event.value.len(), scratch);
    }
    let head_bytes = scratch.len();
    if event.lease.0 != 0 {
        int64::encode(6, &event.lease.0, scratch);
    }
    let (head, tail) = scratch.split_at(head_bytes);
    writer.put_parts(&key[..17], Value { head, body: &event.value.to_bytes(), tail });
}

/// All buckets but those of the keys and the leases.
fn other_buckets(state: &State, storage_version: &str) -> Vec<(&'static [u8], Records)> {
    let alarms = state.alarms.iter().map(|(alarm, member)| {
        (AlarmMember { member_id: member.0, alarm }.encode_to_vec(), Vec::new())
    });
    let auth = [
        (buckets::AUTH_ENABLED.to_vec(), vec![u8::from(state.auth.is_enabled())]),
        (buckets::AUTH_REVISION.to_vec(), state.auth.revision().to_be_bytes().to_vec()),
    ];
    let members = state.members.iter().map(|it| (format!("{:x}", it.id.0).into(), member_json(it)));
    let removed =
        state.members.removed().map(|id| (format!("{:x}", id.0).into(), "removed".into()));
    vec![
        (buckets::ALARM, alarms.collect()),
        (buckets::AUTH, auth.into()),
        (buckets::AUTH_ROLES, roles(&state.auth)),
        (buckets::AUTH_USERS, users(&state.auth)),
        (buckets::CLUSTER, cluster(state)),
        (buckets::MEMBERS, members.collect()),
        (buckets::MEMBERS_REMOVED, removed.collect()),
        (buckets::META, meta(state, storage_version)),
    ]
}

fn roles(auth: &AuthStore) -> Records {
    let record = |name: &String| {
        let key_permission = auth.role(name).expect("a listed role exists").to_vec();
        let role = authpb::Role { name: name.clone().into(), key_permission };
        (name.clone().into(), role.encode_to_vec())
    };
    auth.role_names().map(record).collect()
}

fn users(auth: &AuthStore) -> Records {
    let record = |name: &String| {
        let user = auth.user(name).expect("a listed user exists");
        let user = authpb::User {
            name: name.clone().into(),
            password: user.password_hash().cloned().unwrap_or_default(),
            roles: user.roles().iter().cloned().collect(),
            options: Some(authpb::UserAddOptions { no_password: user.password_hash().is_none() }),
        };
        (name.clone().into(), user.encode_to_vec())
    };
    auth.user_names().map(record).collect()
}

fn member_json(member: &Member) -> Vec<u8> {
    let fields = json!({
        "id": member.id.0,
        "peerURLs": member.peer_urls,
        "isLearner": member.is_learner,
        "name": member.name,
        "clientURLs": member.client_urls,
    });
    fields.to_string().into()
}

fn cluster(state: &State) -> Records {
    let mut records = Records::new();
    if !state.cluster_version.is_empty() {
        records.insert(buckets::CLUSTER_VERSION.into(), state.cluster_version.clone().into());
    }
    if let Some(target) = &state.downgrade_target {
        let downgrade = json!({"target-version": target, "enabled": true});
        records.insert(buckets::DOWNGRADE.into(), downgrade.to_string().into());
    }
    records
}

fn meta(state: &State, storage_version: &str) -> Records {
    let ConfState { voters, learners } = state.members.conf_state();
    let conf_state = json!({"voters": voters, "learners": learners, "auto_leave": false});
    let mut records = Records::from([
        (buckets::CONF_STATE.into(), conf_state.to_string().into()),
        (buckets::CONSISTENT_INDEX.into(), state.applied().0.to_be_bytes().into()),
        (buckets::TERM.into(), state.applied_term().0.to_be_bytes().into()),
    ]);
    if !["3.4.0", "3.5.0"].contains(&storage_version) {
        records.insert(buckets::STORAGE_VERSION.into(), storage_version.into());
    }
    if state.mvcc.compacted() != Revision::NEVER {
        // The compaction is recorded as finished, because the file has none of the versions that it
        // removes.
        let compacted = &revision_key(state.mvcc.compacted(), 0)[..17];
        records.insert(buckets::SCHEDULED_COMPACTION.into(), compacted.into());
        records.insert(buckets::FINISHED_COMPACTION.into(), compacted.into());
    }
    records
}

#[cfg(test)]
mod tests;
