//! Marker files, by which one start leaves a fact for later starts, such as "this directory is a
//! copy".
//!
//! An operator must be able to overrule these facts with `touch` and `rm`. So each is an empty file
//! in the directory of `default`, and not a field of the file `members`.

use std::io::{self, ErrorKind};
use std::path::Path;

use ringbolt_io::bulk::BulkWriter;
use ringbolt_io::{Io, OpenFlags, error_text};

/// This directory is a copy: another process has answered as this member at its peer URL, and no
/// process on this directory has answered there since.
pub const COPY_FILE: &str = "members.copy";
/// The last start had `--force-new-cluster`, so the flag is a leftover.
pub const FORCED_FILE: &str = "members.forced";
/// `--force-new-cluster` was refused once, because a server at a peer URL failed the TLS handshake.
/// The next attempt is not refused for that reason.
pub(super) const DELAYED_FILE: &str = "members.delayed";

pub(super) async fn exists(io: &Io, directory: &Path, name: &str) -> bool {
    io.disk().size(&directory.join(name)).await.is_ok_and(|size| size.is_some())
}

/// Creates or removes an empty file. Returns whether that is durable. A failure is only logged,
/// because a member must start on a full disk.
pub(super) async fn set(io: &Io, directory: &Path, name: &str, is_present: bool) -> bool {
    let path = directory.join(name);
    let changed = async {
        if is_present {
            io.disk().open(&path, OpenFlags::CREATE).await?.sync().await?;
        } else if let Err(error) = io.disk().remove(&path).await
            && error.kind() != ErrorKind::NotFound
        {
            return Err(error);
        }
        io.disk().sync_dir(directory).await
    };
    let warn = |error: &io::Error| {
        let (error, verb) = (error_text(error), if is_present { "create" } else { "delete" });
        tracing::warn!(path = %path.display(), error, "cannot {verb} a file; {verb} it");
    };
    changed.await.inspect_err(warn).is_ok()
}

/// Replaces a file atomically. It is durable on return. A deleted `directory` is not created again:
/// `kubeadm reset` deletes it while the member still runs, and the next join needs it gone.
pub(super) async fn replace(io: &Io, directory: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    // Write to a temporary name: a writer that fails may remove its target, and the old file must
    // survive that.
    let next = directory.join(format!("{name}.next"));
    let mut writer = BulkWriter::create(io, &next).await?;
    if let Err(error) = writer.write(bytes).await {
        let _ = writer.discard().await;
        return Err(error);
    }
    writer.finish().await?;
    io.disk().rename(&next, &directory.join(name)).await?;
    io.disk().sync_dir(directory).await
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::rc::Rc;
    use std::time::Duration;

    use ringbolt_io::sim::{SimConfig, World};

    use super::*;

    /// Fails each write and sync in turn. Without its file `members`, a member in memory mode would
    /// start as a cluster of one.
    #[test]
    fn a_failed_replacement_leaves_the_old_file_or_the_new_one() {
        let path = Path::new("/data/file");
        for passed in 0.. {
            let mut world = World::new(passed, SimConfig::default());
            let machine = world.add_machine();
            world.make_dir(machine, "/data".as_ref());
            world.make_file(machine, path, b"old");
            world.disk_faults(machine, |faults| faults.fail_after = Some(passed));
            let outcome = Rc::new(Cell::new(None));
            world.start(machine, |io| {
                let (own, outcome) = (io.clone(), outcome.clone());
                io.spawn("replace", async move {
                    let result = replace(&own, "/data".as_ref(), "file", b"new").await;
                    outcome.set(Some(result.is_ok()));
                });
            });
            world.run_for(Duration::from_secs(10));
            let has = |content| world.has_content(machine, path, content);
            if outcome.get().expect("it has ended") {
                assert!(has(b"new") && passed >= 3, "{passed} operations have failed");
                return;
            }
            assert!(has(b"old") || has(b"new"), "after {passed} operations");
        }
    }
}
