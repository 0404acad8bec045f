//! The data directory that a restore or an import makes, described by etcdutl's flags.

use std::fmt;
use std::path::{Path, PathBuf};

use ringbolt_connect::quantity::size_text;
use ringbolt_engine::mvcc::HashKv;
use ringbolt_engine::replica::Identity;
use ringbolt_engine::state::members::{bootstrap_member_id, cluster_id};
use ringbolt_engine::state::quota::effective_quota_bytes;
use ringbolt_engine::state::{Member, Members, State};
use ringbolt_engine::store::NewStore;
use ringbolt_engine::wal::HardState;
use ringbolt_io::process;

use super::progress;
use super::restore_revision::NewRevision;
use crate::config::initial_cluster::InitialCluster;
use crate::config::keyspace::{self, DEFAULT_NAME};
use crate::config::resolve_path;
use crate::config::url::Url;
use crate::disk::convert::resources::Needs;
use crate::disk::data_dir::marker::{self, MARKER};
use crate::disk::data_dir::owner::Owner;
use crate::disk::data_dir::staging::{OTHER_FILES, Staging};
use crate::disk::data_dir::{self, MEMBER, etcd, kept, migration, teardown};
use crate::process::fatal::{io_error_text, quoted};

/// The flags that name the new data directory and its member.
#[derive(Clone, Debug, clap::Args)]
pub struct RestoreTarget {
    /// The data directory to make; it must hold no store [default: NAME.ringbolt]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// The server's --wal-dir, if it has one
    #[arg(long, value_name = "DIR")]
    pub wal_dir: Option<PathBuf>,
    /// The name of this member
    #[arg(long, default_value = "default")]
    pub name: String,
    /// All members of the new cluster, as comma-separated NAME=URL pairs [default: only this
    /// member]
    #[arg(long, value_name = "MEMBERS")]
    pub initial_cluster: Option<String>,
    /// The token that the ids of the new cluster are derived from
    #[arg(long, value_name = "TOKEN", default_value = "etcd-cluster")]
    pub initial_cluster_token: String,
    /// The peer URLs of this member [default: those in --initial-cluster, or http://localhost:2380]
    #[arg(long, value_name = "URLS")]
    pub initial_advertise_peer_urls: Option<String>,
}

/// A data directory that is being made. Dropping it removes what has been written.
pub struct Restore {
    staging: Staging,
    data_dir: PathBuf,
    wal: Option<PathBuf>,
    identity: Identity,
    members: Members,
}

/// The report of a finished restore.
#[derive(Debug)]
pub struct Restored {
    /// The new data directory.
    pub data_dir: PathBuf,
    /// The ids of the new member and its cluster.
    pub identity: Identity,
    /// `HashKV` at the store's revision.
    pub hash: HashKv,
    /// Why clients may miss changes. The caller prints it.
    pub warning: Option<String>,
    /// What has happened to the revision.
    note: Option<String>,
    keys: u64,
    leases: usize,
    size_bytes: u64,
    /// Whether root has restored into a directory that root owns, so that a server under another
    /// user cannot open it.
    belongs_to_root: bool,
    /// Why the disk is too small for the server to take writes.
    disk_shortage: Option<String>,
    /// Why folders of an earlier conversion stay beside the new store.
    kept_folders: Vec<String>,
}

impl RestoreTarget {
    /// Checks the flags and claims the directory.
    ///
    /// # Errors
    /// The flags contradict each other, or the directory is not empty or cannot be written.
    pub fn begin(&self) -> Result<Restore, String> {
        let (identity, members) = self.members()?;
        let default = || PathBuf::from(format!("{}.ringbolt", self.name));
        let data_dir = self.data_dir.clone().unwrap_or_else(default);
        let directory = keyspace::directory(&data_dir, DEFAULT_NAME);
        let root = self.wal_dir.as_ref().map(|it| migration::paths::configured(&data_dir, it));
        let wal = root.as_ref().map(|root| root.join(DEFAULT_NAME));
        let wal = wal.filter(|wal| resolve_path(wal) != resolve_path(&directory));
        // A killed restore may have left these files, so they are allowed here. `Staging` and
        // `teardown` check that they really are its leftovers.
        let (member, mut leftovers) = (data_dir.join(MEMBER), Vec::new());
        if marker::is_unfinished(&member) {
            leftovers.extend(OTHER_FILES.iter().chain([&MARKER]).map(|name| member.join(name)));
            leftovers.extend(wal.iter().chain([&directory]).cloned());
        }
        let earlier = migration::leftovers::of_restore(&data_dir, wal.as_deref());
        leftovers.extend(earlier.iter().flatten().cloned());
        require_no_store(&data_dir, &leftovers)?;
        root.iter().try_for_each(|root| require_empty("wal-dir", root, &leftovers, &|_| false))?;
        if earlier.is_some() {
            teardown::remove_leftovers(&data_dir, root.as_deref())?;
        }
        let staging = Staging::begin(&data_dir, wal.as_deref())?;
        Ok(Restore { staging, data_dir, wal, identity, members })
    }

    /// The new cluster, with the ids that etcd derives from the same flags.
    fn members(&self) -> Result<(Identity, Members), String> {
        let parse = |text: &str| {
            Url::parse_list(text).map_err(|error| format!("--initial-advertise-peer-urls: {error}"))
        };
        let advertised = self.initial_advertise_peer_urls.as_deref().map(parse).transpose()?;
        let cluster = match (&self.initial_cluster, &advertised) {
            (Some(text), _) => InitialCluster::parse(text)
                .map_err(|error| format!("--initial-cluster: {error}"))?,
            (None, Some(urls)) => InitialCluster::of_member(&self.name, urls),
            (None, None) => InitialCluster::of_member(&self.name, &parse("http://localhost:2380")?),
        };
        let listed = cluster.members();
        let members = Members::of(listed.iter().map(|(name, urls)| {
            let id = bootstrap_member_id(urls, &self.initial_cluster_token);
            Member { name: name.clone(), ..Member::new(id, urls.clone()) }
        }));
        let mut urls: Vec<_> = listed.iter().flat_map(|(_, urls)| urls).collect();
        urls.sort();
        if let Some([url, _]) = urls.array_windows().find(|[one, next]| one == next) {
            return Err(format!("--initial-cluster has the URL {url} twice; give each its own"));
        }
        let name = &self.name;
        let own = members.iter().find(|member| member.name == *name).ok_or_else(|| {
            format!("couldn't find local name {name:?} in --initial-cluster; add it, or set --name")
        })?;
        if advertised.is_some_and(|urls| !cluster.lists(name, &urls, &process::resolve)) {
            return Err(format!(
                "--initial-cluster has {} for {name:?}, which differs from \
                 --initial-advertise-peer-urls; make the two agree",
                own.peer_urls.join(",")
            ));
        }
        members.validate().map_err(|error| format!("--initial-cluster: {error}"))?;
        let ids: Vec<_> = members.iter().map(|member| member.id).collect();
        Ok((Identity { cluster_id: cluster_id(&ids), member_id: own.id }, members))
    }
}

/// Fails unless `data_dir` holds only what remains after `member/` is deleted, and `leftovers`.
fn require_no_store(data_dir: &Path, leftovers: &[PathBuf]) -> Result<(), String> {
    let member = data_dir.join(MEMBER);
    let may_stay = |name: &str| {
        let is_blank = || !etcd::is_present(data_dir) && !data_dir::has_own_member(data_dir);
        data_dir::is_beside_store(name) || (name == MEMBER && member.is_dir() && is_blank())
    };
    require_empty("data-dir", data_dir, leftovers, &may_stay)?;
    match marker::is_unfinished(&member) {
        true => require_empty("data-dir", &member, leftovers, &kept::is_name),
        false => Ok(()),
    }
}

/// Fails unless every entry of `path` passes `may_stay`, is one of `leftovers`, or contains one.
fn require_empty(
    flag: &str,
    path: &Path,
    leftovers: &[PathBuf],
    may_stay: &dyn Fn(&str) -> bool,
) -> Result<(), String> {
    let names = process::list(path).map_err(|error| io_error_text(path, &error))?;
    let is_allowed = |name: &String| {
        let entry = resolve_path(&path.join(name));
        name == "lost+found"
            || may_stay(name)
            || leftovers.iter().any(|own| resolve_path(own).starts_with(&entry))
    };
    match names.iter().flatten().find(|name| !is_allowed(name)) {
        None => Ok(()),
        Some(name) => Err(format!(
            "{flag} {path:?} not empty (it holds {name:?}); nothing was changed; move it away, or \
             name another --{flag}"
        )),
    }
}

impl Restore {
    /// The data directory, which exists by now.
    #[must_use]
    pub fn directory(&self) -> &Path {
        &self.data_dir
    }

    /// As `finish`, for a store that clients have used before. Its revision goes to `revision`, and
    /// its term jumps ahead at the first start.
    ///
    /// # Errors
    /// As `finish`, or the revision is out of range.
    pub fn finish_at(self, mut state: State, revision: NewRevision) -> Result<Restored, String> {
        let old = state.mvcc.revision();
        self.staging.request(revision.apply(&mut state)?)?;
        let (note, warning) = (revision.explain(old), revision.warning(old));
        Ok(Restored { note, warning, ..self.finish(state)? })
    }

    /// Writes `state` as the first state of the new cluster, and makes the directory startable.
    ///
    /// # Errors
    /// A file cannot be written. The directory is then as it was before `begin`.
    pub fn finish(self, mut state: State) -> Result<Restored, String> {
        let Restore { mut staging, data_dir, wal, identity, members } = self;
        while state.mvcc.compact_slice(usize::MAX / 2) {}
        let hash = state.restart_with(members);
        let store = NewStore { identity, state, hard_state: HardState::default(), entries: vec![] };
        let state = &store.state;
        let restored = Restored {
            disk_shortage: Needs::of(&store, 0).check_disks(&data_dir, wal.as_deref()).err(),
            belongs_to_root: rustix::process::geteuid().is_root() && Owner::of(&data_dir).is_none(),
            data_dir,
            identity,
            hash,
            keys: state.mvcc.keys_count(),
            leases: state.leases.len(),
            size_bytes: state.db_size_bytes(),
            warning: None,
            note: None,
            kept_folders: Vec::new(),
        };
        let bar = progress::bytes("writing the store", Some(state.checkpoint_bytes()));
        staging.write(store, move |bytes| bar.set_position(bytes))?;
        staging.commit()?;
        let moves = kept::move_in(&restored.data_dir, &[]).into_iter();
        Ok(Restored { kept_folders: moves.filter_map(Result::err).collect(), ..restored })
    }
}

impl fmt::Display for Restored {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let HashKv { hash, compact_revision, hash_revision } = self.hash;
        let rows = [
            ("data directory", self.data_dir.display().to_string()),
            ("cluster id", self.identity.cluster_id.to_string()),
            ("member id", self.identity.member_id.to_string()),
            ("revision", hash_revision.to_string()),
            ("compacted revision", compact_revision.max(0).to_string()),
            ("keys", self.keys.to_string()),
            ("leases", self.leases.to_string()),
            ("size", size_text(self.size_bytes)),
            ("hashkv", hash.to_string()),
        ];
        let lines = rows.map(|(name, value)| format!("{name:<20}{value}"));
        write!(f, "{}", lines.join("\n"))?;
        self.note.iter().try_for_each(|note| write!(f, "\n\n{note}"))?;
        if effective_quota_bytes(0).is_some_and(|quota| self.size_bytes >= quota / 4 * 3) {
            let quota = 2 * self.size_bytes;
            write!(f, "\n\nThe default quota leaves this store little or no room; ")?;
            write!(f, "start the server with --quota-backend-bytes={quota} or more.")?;
        }
        if self.belongs_to_root {
            write!(f, "\n\nThe files belong to root. For a server that runs as another user: ")?;
            write!(f, "chown -R USER: {}", quoted(&self.data_dir))?;
        }
        if let Some(shortage) = &self.disk_shortage {
            write!(f, "\n\nThe server may refuse writes: the store needs {shortage}")?;
        }
        self.kept_folders.iter().try_for_each(|reason| write!(f, "\n\n{reason}."))
    }
}
