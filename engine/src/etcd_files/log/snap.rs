//! The file `<term>-<index>.snap`, which has the member list of etcd 3.4 and 3.5. The list in their
//! database can have members that were removed, and miss promotions.
//!
//! ```text
//!   file        {1 CRC-32C of field 2, 2 snapshot}
//!   snapshot    {1 the v2 store as JSON, 2 {1 configuration, 2 index, 3 term}}
//!   configuration   {1 voters, 2 learners}
//!   v2 store    /0/members/<id>/{raftAttributes,attributes}, /0/removed_members/<id>, /1/<keys>
//! ```

use prost::encoding::decode_varint;
use ringbolt_io::error_text;
use serde_json::Value;

use super::Files;
use super::scan::Snapshot;
use crate::etcd_files::ReadAt;
use crate::limits::{ETCD_SNAP_BYTES_MAX, MEMBERS_MAX};
use crate::protobuf::Message;
use crate::protobuf::fields::Field;
use crate::state::etcd::members::parse_id;
use crate::state::etcd::members::parse_member;
use crate::state::{Member, Members};
use crate::types::{MemberId, RaftIndex, Term};

/// What is used of the file.
#[derive(Default)]
pub(super) struct Snap {
    pub(super) members: Members,
    pub(super) has_v2_keys: bool,
}

/// The name of the file of the snapshot at this entry.
pub(super) fn name(term: Term, index: RaftIndex) -> String {
    format!("{:016x}-{:016x}.snap", term.0, index.0)
}

/// Reads the file that belongs to a snapshot record. The error has the file and the cause.
pub(super) fn read(files: &Files<'_>, snapshot: &Snapshot) -> Result<Snap, String> {
    if snapshot.index.0 == 0 {
        return Ok(Snap::default());
    }
    let path = files.snap_dir.join(name(snapshot.term, snapshot.index));
    let snap = contents(&*files.open(&path)?).and_then(|bytes| decode(&bytes, snapshot));
    snap.map_err(|problem| format!("{}: {problem}", path.display()))
}

fn contents(file: &dyn ReadAt) -> Result<Vec<u8>, String> {
    let size = usize::try_from(file.size()).ok().filter(|size| *size <= ETCD_SNAP_BYTES_MAX);
    let mut bytes = vec![0; size.ok_or(format!("larger than {ETCD_SNAP_BYTES_MAX} bytes"))?];
    file.read_at(&mut bytes, 0).map_err(|error| error_text(&error))?;
    Ok(bytes)
}

fn decode(bytes: &[u8], expected: &Snapshot) -> Result<Snap, String> {
    let file = Message::parse(bytes)?;
    if file.number(1) != u64::from(crc32c::crc32c(file.bytes(2))) {
        return Err("wrong checksum".to_owned());
    }
    let snapshot = file.message(2)?;
    let metadata = snapshot.message(2)?;
    if (metadata.number(2), metadata.number(3)) != (expected.index.0, expected.term.0) {
        return Err("not the snapshot that its name says".to_owned());
    }
    let store: Value = serde_json::from_slice(snapshot.bytes(1))
        .map_err(|error| format!("the v2 store: {error}"))?;
    let root = &store["Root"]["Children"];
    let cluster = &root["0"]["Children"];
    let mut members = Members::default();
    // Raft's configuration decides who votes: a change of URLs clears the flag in the v2 store.
    for (field, is_learner) in [(1, false), (2, true)] {
        for id in ids(metadata.message(1)?, field)? {
            let node = &cluster["members"]["Children"][id.to_string()]["Children"];
            members.insert(Member { is_learner, ..member(id, node)? });
        }
    }
    let removed = cluster["removed_members"]["Children"].as_object();
    for id in removed.into_iter().flat_map(|nodes| nodes.keys()) {
        members.mark_removed(parse_id(id).ok_or("a removed member without an id")?);
    }
    let has_v2_keys = root["1"]["Children"].as_object().is_some_and(|keys| !keys.is_empty());
    Ok(Snap { members, has_v2_keys })
}

/// A repeated field of ids, packed or not.
fn ids(configuration: Message<'_>, number: u32) -> Result<Vec<MemberId>, String> {
    let mut ids = Vec::new();
    let mut add = |id| {
        ids.push(MemberId(id));
        if ids.len() > MEMBERS_MAX { Err("too many members") } else { Ok(()) }
    };
    for field in configuration.all(number) {
        match field {
            Field::Number(id) => add(id.cast_unsigned())?,
            Field::Bytes(mut packed) => {
                while !packed.is_empty() {
                    add(decode_varint(&mut packed).map_err(|_| "invalid protobuf")?)?;
                }
            }
        }
    }
    Ok(ids)
}

fn member(id: MemberId, node: &Value) -> Result<Member, String> {
    let part = |name| node[name]["Value"].as_str().map(|json| parse_member(json.as_bytes()));
    let peer_urls = part("raftAttributes").ok_or(format!("member {id} has no URLs"))??.peer_urls;
    let Member { name, client_urls, .. } = part("attributes").transpose()?.unwrap_or_default();
    Ok(Member { name, client_urls, ..Member::new(id, peer_urls) })
}
