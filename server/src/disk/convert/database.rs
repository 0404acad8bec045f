//! Converts etcd's database when it has no WAL.
//!
//! Operators recover etcd by copying a snapshot to `member/snap/db`, or by deleting a damaged WAL,
//! and then starting with `--force-new-cluster`. The same must work with Ringbolt. As in a restore,
//! the database becomes the store of a new cluster that has only this member.

use std::path::Path;

use ringbolt_engine::etcd_files::ReadAt;
use ringbolt_engine::etcd_files::import::import;
use ringbolt_engine::replica::Identity;
use ringbolt_engine::state::members::{bootstrap_member_id, cluster_id};
use ringbolt_engine::state::{Member, Members};
use ringbolt_engine::store::{ACCEPT_LOSS_FILE, NewStore};
use ringbolt_engine::wal::HardState;

use super::source::Loaded;
use crate::config::Config;
use crate::config::url::to_strings;
use crate::disk::data_dir::etcd;
use crate::disk::etcd_db::EtcdFile;
use crate::process::fatal::{io_error_text, quoted};

/// Checks that the operator means to serve the database in `member_dir` without its WAL.
/// `--force-new-cluster` alone does not show that: it may be left over from an earlier start, while
/// an unmounted disk or a peer has later writes.
///
/// # Errors
/// The operator has neither put a snapshot there nor accepted the loss.
pub fn check_wal_is_lost(member_dir: &Path) -> Result<(), String> {
    let (db, consent) = (member_dir.join(etcd::DB), member_dir.join(ACCEPT_LOSS_FILE));
    let is_snapshot = EtcdFile::open(&db).map_err(|it| io_error_text(&db, &it))?.has_digest();
    if is_snapshot || consent.exists() {
        return Ok(());
    }
    Err(format!(
        "--force-new-cluster would serve {} without its WAL, and give up the later writes; nothing \
         was changed. If the WAL exists, mount its disk and give etcd's --wal-dir. If other \
         members have the data, remove the flag and replace this member. Otherwise accept the loss \
         with: touch {}",
        db.display(),
        quoted(&consent)
    ))
}

/// Reads the database at `path`. `progress` gets the bytes done and the total.
///
/// # Errors
/// The file is unreadable, damaged or too new. The text has its path, the cause and the next step.
pub fn load(
    path: &Path,
    config: &Config,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<Loaded, String> {
    let at = |problem: String| format!("{}: {problem}", path.display());
    let file = EtcdFile::open(path).map_err(|error| io_error_text(path, &error))?;
    // Both branches read the whole file, which also fills the page cache for the import.
    let lack = if file.has_digest() {
        file.verify_digest(&mut |_| ()).map_err(at)?;
        "it is a snapshot without a WAL, so the writes after it was saved are not served"
    } else {
        file.read_through(file.size(), &mut |_| ()).map_err(|error| io_error_text(path, &error))?;
        "it has no WAL, so the writes that were only there are not served"
    };
    let imported = import(&file, &mut |done| progress(done, file.size())).map_err(at)?;
    let (mut state, of_state) = imported.state.into_state().map_err(at)?;
    while state.mvcc.compact_slice(usize::MAX / 2) {}
    let urls = to_strings(&config.cluster.initial_advertise_peer_urls);
    let member_id = bootstrap_member_id(&urls, &config.cluster.initial_cluster_token);
    let own = Member { name: config.name.clone(), ..Member::new(member_id, urls) };
    let hard_state = HardState { term: state.applied_term(), ..HardState::default() };
    state.restart_with(Members::of([own]));
    let identity = Identity { cluster_id: cluster_id(&[member_id]), member_id };
    let lack = format!("{lack}, and their revisions are given out again; restart the clients");
    let warnings = [lack].into_iter().chain(imported.warnings).chain(of_state);
    let version = imported.storage_version.or(imported.cluster_version).unwrap_or_default();
    Ok(Loaded {
        store: NewStore { identity, state, hard_state, entries: Vec::new() },
        version: version.trim_end_matches(".0").to_owned(),
        replayed: 0,
        warnings: warnings.map(at).collect(),
    })
}
