//! Small bbolt files for tests and fuzz seeds, built page by page so that any rule can be broken.

use prost::Message;
use ringbolt_proto::authpb::{Permission, Role, User, UserAddOptions};
use ringbolt_proto::etcdserverpb::AlarmMember;
use ringbolt_proto::leasepb::Lease;
use ringbolt_proto::mvccpb::KeyValue;

use super::page;

/// The records of a bucket.
pub type Records = std::collections::BTreeMap<Vec<u8>, Vec<u8>>;
/// The buckets of a database, by name.
pub type Buckets = std::collections::BTreeMap<&'static str, Records>;

/// A file under construction.
pub struct Pages {
    page_bytes: usize,
    bytes: Vec<u8>,
}

impl Pages {
    /// Starts with two empty meta pages.
    pub fn new(page_bytes: usize) -> Pages {
        Pages { page_bytes, bytes: vec![0; 2 * page_bytes] }
    }

    /// Appends a node, and returns the id of its first page.
    pub fn add(&mut self, mut node: Vec<u8>) -> u64 {
        let id = (self.bytes.len() / self.page_bytes) as u64;
        let pages = node.len().div_ceil(self.page_bytes);
        node.resize(pages * self.page_bytes, 0);
        node[..8].copy_from_slice(&id.to_le_bytes());
        node[12..16].copy_from_slice(&word(pages - 1));
        self.bytes.extend(node);
        id
    }

    /// Adds the root page for these bucket values, and the meta pages.
    pub fn finish(mut self, buckets: &Records) -> Vec<u8> {
        let root = self.add(leaf(page::BUCKET_ELEMENT, buckets));
        let pages = (self.bytes.len() / self.page_bytes) as u64;
        for (txid, offset) in [(0, 0), (1, self.page_bytes)] {
            let mut meta = header(page::META, 0);
            meta.extend([page::MAGIC, page::VERSION].map(u32::to_le_bytes).concat());
            meta.extend([word(self.page_bytes), word(0)].concat());
            meta.extend([root, 0, u64::MAX, pages, txid].map(u64::to_le_bytes).concat());
            self.bytes[offset..][..meta.len()].copy_from_slice(&meta);
            seal(&mut self.bytes, offset);
        }
        self.bytes
    }
}

/// Corrects the checksum of the meta page at `offset`, if the file is long enough.
pub fn seal(file: &mut [u8], offset: usize) {
    let start = offset + page::HEADER_BYTES;
    if let Some(meta) = file.get_mut(start..start + page::META_CHECKED_BYTES + 8) {
        let (fields, checksum) = meta.split_at_mut(page::META_CHECKED_BYTES);
        checksum.copy_from_slice(&page::meta_checksum(fields).to_le_bytes());
    }
}

fn word(value: usize) -> [u8; 4] {
    u32::try_from(value).expect("samples are small").to_le_bytes()
}

fn header(flags: u16, count: usize) -> Vec<u8> {
    [&[0; 8][..], &flags.to_le_bytes(), &word(count)[..2], &[0; 4]].concat()
}

/// A leaf whose elements all have `flags`.
pub fn leaf(flags: u32, records: &Records) -> Vec<u8> {
    let (mut node, mut data) = (header(page::LEAF, records.len()), Vec::new());
    for (at, (key, value)) in records.iter().enumerate() {
        let position = (records.len() - at) * page::ELEMENT_BYTES + data.len();
        node.extend(flags.to_le_bytes());
        node.extend([position, key.len(), value.len()].map(word).concat());
        data.extend(key.iter().chain(value));
    }
    [node, data].concat()
}

/// A branch. Its keys are empty, since a scan does not use them.
pub fn branch(children: &[u64]) -> Vec<u8> {
    let mut node = header(page::BRANCH, children.len());
    for (at, child) in children.iter().enumerate() {
        node.extend([(children.len() - at) * page::ELEMENT_BYTES, 0].map(word).concat());
        node.extend(child.to_le_bytes());
    }
    node
}

/// The value of a bucket with this root page.
pub fn bucket(root: u64) -> Vec<u8> {
    [root, 0].map(u64::to_le_bytes).concat()
}

/// A whole file. A bucket of up to two records is inline; a larger one has a leaf per two records.
pub fn database(page_bytes: usize, buckets: &Buckets) -> Vec<u8> {
    let (mut pages, mut values) = (Pages::new(page_bytes), Records::new());
    for (name, records) in buckets {
        let value = if records.len() <= 2 {
            [bucket(0), leaf(0, records)].concat()
        } else {
            let all: Vec<_> = records.clone().into_iter().collect();
            let leaves = all.chunks(2).map(|two| leaf(0, &two.iter().cloned().collect()));
            let children: Vec<u64> = leaves.map(|leaf| pages.add(leaf)).collect();
            bucket(pages.add(branch(&children)))
        };
        values.insert(name.as_bytes().to_vec(), value);
    }
    pages.finish(&values)
}

/// The key of a record in the bucket `key`. `mark` is `t` for a tombstone.
pub fn position(main: i64, mark: &str) -> Vec<u8> {
    [&main.to_be_bytes()[..], b"_", &[0; 8], mark.as_bytes()].concat()
}

/// Something of everything that etcd stores. `a` is put at 2, 3 and 6, and has the lease 7; `b` is
/// put at 4 and deleted at 5. A compaction at 3 has not run yet.
pub fn etcd_buckets() -> Buckets {
    let put = |key: &'static str, create_revision, mod_revision, version| {
        let (key, value) = (key.into(), "value".into());
        let pair = KeyValue { key, create_revision, mod_revision, version, value, lease: 7 };
        (position(mod_revision, ""), pair.encode_to_vec())
    };
    let tombstone = KeyValue { key: "b".into(), ..KeyValue::default() }.encode_to_vec();
    let keys = [put("a", 2, 2, 1), put("a", 2, 3, 2), put("b", 4, 4, 1), put("a", 2, 6, 3)];
    let number = |value: u64| value.to_be_bytes().to_vec();
    let user = |name: &'static str, role: &str, options| {
        let (password, roles) = ("hash".into(), vec![role.to_owned()]);
        (name.into(), User { name: name.into(), password, roles, options }.encode_to_vec())
    };
    let no_password = Some(UserAddOptions { no_password: true });
    let key_permission = vec![Permission { perm_type: 0, key: "a".into(), range_end: "b".into() }];
    let role = Role { name: "reader".into(), key_permission }.encode_to_vec();
    let member = r#"{"id":18446744073709551615,"peerURLs":["http://p:1"],"name":"m"}"#;
    let meta = [
        ("consistent_index".into(), number(20)),
        ("scheduledCompactRev".into(), position(3, "")),
        ("storageVersion".into(), "3.7.0".into()),
        ("term".into(), number(4)),
    ];
    let lease = Lease { id: 7, ttl: 60, remaining_ttl: 0 }.encode_to_vec();
    Buckets::from([
        ("alarm", [(AlarmMember { member_id: 9, alarm: 1 }.encode_to_vec(), vec![])].into()),
        ("auth", [("authEnabled".into(), vec![1]), ("authRevision".into(), number(8))].into()),
        ("authRoles", [("reader".into(), role)].into()),
        ("authUsers", [user("root", "root", None), user("cert", "reader", no_password)].into()),
        ("cluster", [("clusterVersion".into(), "3.7.0".into())].into()),
        ("key", keys.into_iter().chain([(position(5, "t"), tombstone)]).collect()),
        ("lease", [(number(7), lease)].into()),
        ("members", [("ffffffffffffffff".into(), member.into())].into()),
        ("members_removed", [("ab".into(), "removed".into())].into()),
        ("meta", meta.into()),
    ])
}
