//! Writes etcd's WAL and `.snap` files, for the tests and for the seeds of the fuzzer.

use prost::encoding::{WireType, encode_key, encode_varint};

/// A protobuf message under construction.
#[derive(Clone, Default)]
pub struct Proto(pub Vec<u8>);

impl Proto {
    pub fn number(mut self, field: u32, value: u64) -> Proto {
        encode_key(field, WireType::Varint, &mut self.0);
        encode_varint(value, &mut self.0);
        self
    }

    pub fn bytes(mut self, field: u32, value: impl AsRef<[u8]>) -> Proto {
        encode_key(field, WireType::LengthDelimited, &mut self.0);
        encode_varint(value.as_ref().len() as u64, &mut self.0);
        self.0.extend_from_slice(value.as_ref());
        self
    }

    /// Adds the header of a request by this user.
    pub fn by(self, user: &str, auth_revision: u64) -> Proto {
        self.bytes(100, bytes(2, user).number(3, auth_revision))
    }
}

impl AsRef<[u8]> for Proto {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

pub fn number(field: u32, value: u64) -> Proto {
    Proto::default().number(field, value)
}

pub fn bytes(field: u32, value: impl AsRef<[u8]>) -> Proto {
    Proto::default().bytes(field, value)
}

/// A request that writes the value `v`.
pub fn put(key: &str) -> Proto {
    bytes(4, bytes(1, key).bytes(2, "v"))
}

/// A `ConfChange` of this type. `extra` is added to the member's JSON.
pub fn change(kind: u64, id: u64, extra: &str) -> Proto {
    let json = format!(r#"{{"id":{id},"peerURLs":["http://m{id}:2380"]{extra}}}"#);
    number(2, kind).number(3, id).bytes(4, json)
}

/// The segments of the WAL of member 1 in cluster 2.
#[derive(Clone, Default)]
pub struct Writer {
    pub segments: Vec<Vec<u8>>,
    checksum: u32,
}

impl Writer {
    pub fn new() -> Writer {
        let mut writer = Writer::default();
        writer.cut().snapshot(0, 0);
        writer
    }

    /// Begins a segment.
    pub fn cut(&mut self) -> &mut Writer {
        self.segments.push(Vec::new());
        self.record(4, &[]).record(1, &number(1, 1).number(2, 2).0)
    }

    pub fn record(&mut self, kind: u64, data: &[u8]) -> &mut Writer {
        self.checksum = crc32c::crc32c_append(self.checksum, data);
        let record = number(1, kind).number(2, self.checksum.into());
        let Proto(record) = if data.is_empty() { record } else { record.bytes(3, data) };
        let padding = record.len().wrapping_neg() % 8;
        let top = if padding == 0 { 0 } else { 0x80 | padding as u64 };
        let segment = self.segments.last_mut().expect("`new` begins a segment");
        segment.extend((top << 56 | record.len() as u64).to_le_bytes());
        segment.extend(record.into_iter().chain(vec![0; padding]));
        self
    }

    pub fn entry(&mut self, term: u64, index: u64, request: Proto) -> &mut Writer {
        self.record(2, &number(2, term).number(3, index).bytes(4, request).0)
    }

    pub fn change(&mut self, term: u64, index: u64, change: Proto) -> &mut Writer {
        self.record(2, &number(1, 1).number(2, term).number(3, index).bytes(4, change).0)
    }

    /// A hard state with a vote for member 1.
    pub fn commit(&mut self, term: u64, index: u64) -> &mut Writer {
        self.record(3, &number(1, term).number(2, 1).number(3, index).0)
    }

    pub fn snapshot(&mut self, term: u64, index: u64) -> &mut Writer {
        self.record(5, &number(1, index).number(2, term).0)
    }

    /// The first entries of a cluster whose voters are 1 to `size`.
    pub fn found(&mut self, size: u64) -> &mut Writer {
        for id in 1..=size {
            self.change(1, id, change(0, id, &format!(r#","name":"m{id}""#)));
        }
        self.commit(1, size)
    }

    pub fn names(&self) -> Vec<String> {
        (0..self.segments.len()).map(|number| format!("{number:016x}-{:016x}.wal", 0)).collect()
    }
}

/// The snapshot in a `.snap` file: voter 1, learner 5 that the v2 store takes for a voter, removed
/// member 9, and a v2 key.
pub fn snapshot(term: u64, index: u64) -> Proto {
    let store = r#"{"Root":{"Children":{"1":{"Children":{"k":{}}},"0":{"Children":{
        "removed_members":{"Children":{"9":{}}},
        "members":{"Children":{
            "1":{"Children":{"raftAttributes":{"Value":"{\"peerURLs\":[\"http://m1:2380\"]}"},
                "attributes":{"Value":"{\"name\":\"m1\",\"clientURLs\":[\"http://m1\"]}"}}},
            "5":{"Children":{"raftAttributes":{"Value":"{\"peerURLs\":[\"http://m5:2380\"]}"}}}
        }}}}}}}"#;
    let configuration = number(1, 1).bytes(2, [5]);
    bytes(1, store).bytes(2, bytes(1, configuration).number(2, index).number(3, term))
}

pub fn snap_file(snapshot: &[u8]) -> Vec<u8> {
    number(1, crc32c::crc32c(snapshot).into()).bytes(2, snapshot).0
}
