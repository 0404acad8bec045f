//! Reads a keyspace's directory and a WAL directory into plain facts, so that every command judges
//! the same evidence. Nothing here decides anything or changes a file.

use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};

use ringbolt_engine::store::MEMBER_FILE;

use crate::config::keyspace::DEFAULT_NAME;
use crate::disk::data_dir::pairing::{
    ADOPT, DATA_RECORD, Listing, PENDING, Record, UNFINISHED, WAL_RECORD,
};
use crate::disk::data_dir::{KEYSPACES, UNSTARTED};

/// Everything that the verdict depends on.
pub struct Facts {
    /// The keyspace's directory.
    pub data: DataFacts,
    /// The WAL directory that the command would use, if it has one.
    pub wal: Option<WalFacts>,
    /// The WAL directory that the keyspace's record names. `None` also if it cannot be listed, as
    /// on a dead disk.
    pub recorded: Option<WalFacts>,
    /// Whether `wal` and `recorded` are the same directory.
    pub is_at_recorded_path: bool,
    /// Whether `wal` has every WAL file that is in the keyspace's directory.
    pub has_copies: bool,
    /// Whether the keyspace's WAL is still in `recorded`, and `wal` is not an exact copy of it.
    pub differs_from_recorded: bool,
    /// A subfolder of `wal` that holds the keyspace's WAL.
    pub subfolder: Option<PathBuf>,
}

/// What is in a keyspace's directory.
pub struct DataFacts {
    /// The path of the keyspace's directory and the file names in it.
    pub listing: Listing,
    /// The record in the keyspace's directory that names its WAL directory, unless the record is
    /// missing or damaged.
    pub record: Option<Record>,
    /// Whether the file that holds `record` exists.
    pub has_record_file: bool,
    /// The id of the pair that an interrupted first start was creating.
    pub pending_id: Option<u64>,
    /// Whether the operator has created `wal-dir.adopt`.
    pub wants_adoption: bool,
    /// Whether the keyspace's directory is really a WAL directory.
    pub is_wal_directory: bool,
    /// Whether WAL files are in this directory itself.
    pub has_wal: bool,
    /// Whether the keyspace's directory has a checkpoint.
    pub has_checkpoint: bool,
    /// Whether the keyspace may have other members, which can repair it.
    pub has_peers: bool,
    /// Whether a restore or a conversion wrote the keyspace, and no server has opened it yet.
    pub is_unstarted: bool,
}

/// What is in a WAL directory.
pub struct WalFacts {
    /// The path of the WAL directory and the file names in it.
    pub listing: Listing,
    /// The record in the WAL directory that names the keyspace's directory, unless the record is
    /// missing or damaged.
    pub record: Option<Record>,
    /// The directory that `record` names.
    pub last_user: LastUser,
    /// Whether the WAL directory has a segment or a manifest.
    pub has_wal: bool,
    /// Whether the WAL directory has a segment of etcd.
    pub has_etcd_wal: bool,
    /// Whether the WAL directory is really a keyspace's directory.
    pub is_keyspace: bool,
    /// Whether it exists and has no file, apart from a record that was never finished.
    pub is_blank: bool,
}

/// Which keyspace directory last used a WAL directory, relative to the keyspace directory that is
/// being judged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LastUser {
    /// The WAL directory has no intact record.
    Unknown,
    /// The directory that is being judged.
    This,
    /// A path that does not exist. It was moved, or is the path inside a container.
    Gone,
    /// Another directory, whose own record no longer names this WAL directory.
    Other,
    /// Another directory, which still needs this WAL directory.
    Active,
}

impl Facts {
    /// Reads the keyspace's directory `data` and the WAL directory `wal`. Either may be missing.
    pub fn read(data: &Path, wal: Option<&Path>) -> Result<Facts, String> {
        let data = DataFacts::read(data)?;
        let (path, ours) = (&data.listing.path, data.record.as_ref());
        let wal = wal.map(|wal| WalFacts::read(wal, path)).transpose()?;
        let recorded = ours.and_then(|ours| WalFacts::read(&ours.path, path).ok());
        let (mut is_at_recorded_path, mut differs_from_recorded) = (false, false);
        let mut subfolder = None;
        if let (Some(wal), Some(ours)) = (&wal, ours) {
            is_at_recorded_path = ours.points_to(&wal.listing.path);
            differs_from_recorded = recorded.as_ref().is_some_and(|recorded| {
                let is_ours = recorded.id() == Some(ours.id) && recorded.was_used_here();
                is_ours && !is_at_recorded_path && differs(&recorded.listing, &wal.listing)
            });
            subfolder = find_subfolder(&wal.listing.path, ours.id);
        }
        let has_copies = wal
            .as_ref()
            .is_some_and(|wal| data.listing.wal_files().all(|name| wal.listing.has(name)));
        Ok(Facts {
            data,
            wal,
            recorded,
            is_at_recorded_path,
            has_copies,
            differs_from_recorded,
            subfolder,
        })
    }
}

impl DataFacts {
    fn read(path: &Path) -> Result<DataFacts, String> {
        let listing = Listing::of(path)?;
        let is_default = path.ends_with(Path::new(KEYSPACES).join(DEFAULT_NAME));
        let member = path.ancestors().nth(2).filter(|_| is_default);
        Ok(DataFacts {
            record: listing.record(WAL_RECORD)?,
            has_record_file: listing.has(WAL_RECORD),
            pending_id: listing.record(PENDING)?.map(|pending| pending.id),
            wants_adoption: listing.has(ADOPT),
            is_wal_directory: listing.has(DATA_RECORD),
            has_wal: listing.has_wal(),
            has_checkpoint: listing.has_checkpoint(),
            has_peers: listing.has_peers(),
            is_unstarted: member.is_some_and(|member| member.join(UNSTARTED).exists()),
            listing,
        })
    }

    /// The id of the pair that the keyspace has, or was about to get.
    #[must_use]
    pub fn id(&self) -> Option<u64> {
        self.record.as_ref().map(|ours| ours.id).or(self.pending_id)
    }
}

impl WalFacts {
    /// Reads the WAL directory `path`, on behalf of the keyspace's directory `data`.
    ///
    /// # Errors
    /// An I/O error, formatted with advice for the operator.
    pub fn read(path: &Path, data: &Path) -> Result<WalFacts, String> {
        let listing = Listing::of(path)?;
        let record = listing.record(DATA_RECORD)?;
        let last_user = match &record {
            None => LastUser::Unknown,
            Some(theirs) if theirs.points_to(data) => LastUser::This,
            Some(theirs) if !theirs.path.exists() => LastUser::Gone,
            Some(theirs) => match Listing::of(&theirs.path).and_then(|it| it.record(WAL_RECORD)) {
                Ok(Some(back)) if back.id == theirs.id && back.points_to(path) => LastUser::Active,
                _ => LastUser::Other,
            },
        };
        let has_keyspace_file = listing.has(MEMBER_FILE) || listing.has(WAL_RECORD);
        Ok(WalFacts {
            record,
            last_user,
            has_wal: listing.has_wal(),
            has_etcd_wal: listing.has_etcd_wal(),
            is_keyspace: has_keyspace_file || listing.has_checkpoint(),
            is_blank: path.is_dir() && listing.names.iter().all(|name| name == UNFINISHED),
            listing,
        })
    }

    /// The id of the pair in its record.
    #[must_use]
    pub fn id(&self) -> Option<u64> {
        self.record.as_ref().map(|theirs| theirs.id)
    }

    /// Whether it holds a WAL that was last used with the path of the keyspace directory that is
    /// being judged. The store at that path may have been replaced since.
    #[must_use]
    pub fn was_used_here(&self) -> bool {
        self.has_wal && self.last_user == LastUser::This
    }
}

fn find_subfolder(wal: &Path, id: u64) -> Option<PathBuf> {
    let is_ours = |folder: &Listing| {
        folder.has_wal() && matches!(folder.record(DATA_RECORD), Ok(Some(it)) if it.id == id)
    };
    Listing::below(wal).into_iter().find(is_ours).map(|folder| folder.path)
}

/// Whether `copy` lacks a WAL file of `original`, or has other bytes in it. The manifests alone do
/// not tell, because a write does not always change the manifest. A file that cannot be read does
/// not count, since a failing disk is a usual reason to move a WAL.
fn differs(original: &Listing, copy: &Listing) -> bool {
    original.wal_files().any(|name| {
        let is_equal = || have_equal_bytes(&original.path.join(name), &copy.path.join(name));
        !copy.has(name) || is_equal().is_ok_and(|is_equal| !is_equal)
    })
}

fn have_equal_bytes(one: &Path, other: &Path) -> io::Result<bool> {
    let (mut one, mut other) =
        (BufReader::new(File::open(one)?), BufReader::new(File::open(other)?));
    loop {
        let (left, right) = (one.fill_buf()?, other.fill_buf()?);
        let count = left.len().min(right.len());
        if count == 0 || left[..count] != right[..count] {
            return Ok(left.is_empty() && right.is_empty());
        }
        one.consume(count);
        other.consume(count);
    }
}
