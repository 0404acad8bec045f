//! Mount points, full and read-only disks, and too little memory, each in a mount namespace.

use std::io::Read;
use std::process::{Child, Command, Stdio};

use prost::Message;
use ringbolt_proto::etcdserverpb::alarm_request::AlarmAction;
use ringbolt_proto::etcdserverpb::{AlarmRequest, AlarmResponse, PutRequest};
use ringbolt_proto::method::Name;
use ringbolt_test_support::skip;
use rustix::process::geteuid;

use super::reference::{assert_refused, refusal};
use super::{FLATTEN, WAL, assert_serves, with_data, with_etcd};
use crate::support::refusal::{after, follow};
use crate::support::site::{DEFAULT, Site};
use crate::support::{Call, Harness};

/// Puts `data` on a file system of its own.
const OWN_DISK: &str = "mv data old && mkdir data && mount -t tmpfs none data && cp -a old/. data";

/// The command that resizes that file system to leave `kib` free. It ignores the mount's own
/// options, which a user namespace rejects.
fn resize(kib: u64) -> String {
    format!(
        "mount --options-mode=ignore -o remount,size=$(($(du -sk data | cut -f1) + {kib}))k data"
    )
}

/// Puts `data` on a full file system, of which `data/filler` takes 1 MiB.
fn fill_disk(harness: &Harness) {
    harness.shell(&format!("{OWN_DISK} && {} && ! cat /dev/zero > data/filler", resize(1024)));
}

/// The process that holds a mount namespace, until its input ends.
struct Namespace(Child);

impl Namespace {
    /// Makes `harness` run everything in a new namespace. `None` if this user may have none.
    fn enter(harness: &mut Harness) -> Option<Namespace> {
        let (create, enter) = if geteuid().is_root() { ("-m", "-m") } else { ("-rm", "-U") };
        if skip::cannot_run(&format!("unshare {create} mount -t tmpfs tmpfs /tmp")) {
            return None;
        }
        let mut command = Command::new("unshare");
        command.args([create, "sh", "-c", "echo && exec cat"]).current_dir(&harness.path);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut holder = Namespace(command.spawn().expect("unshare starts"));
        holder.0.stdout.as_mut().expect("a pipe").read_exact(&mut [0]).expect("a namespace");
        let target = format!("--target={}", holder.0.id());
        let words = ["nsenter", &target, enter, "-m", "-w", "--preserve-credentials"];
        harness.wrapper = words.map(str::to_owned).into();
        Some(holder)
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        let _ = self.0.wait();
    }
}

#[test]
fn a_migration_into_another_file_system() {
    for step in ["umount data/member", "mv data/ringbolt data/keyspaces data/member"] {
        let mut harness = with_data("other-disk", &[]);
        let Some(_namespace) = Namespace::enter(&mut harness) else { return };
        harness.shell(&format!("{FLATTEN} && mkdir data/member && mount -t tmpfs x data/member"));
        let advice = "unmount or remove that folder, or move ringbolt and keyspaces/ into it";
        assert_refused(&harness, &[], advice);
        harness.shell(step);
        assert_serves(&harness, &[]);
    }
}

#[test]
fn a_migration_of_a_mount_point() {
    for path in ["data/keyspaces", "data/keyspaces/default"] {
        let mut harness = with_data("mounted-keyspace", &[]);
        let Some(_namespace) = Namespace::enter(&mut harness) else { return };
        harness.shell(&format!("{FLATTEN} && mv {path} disk && mkdir {path}"));
        harness.shell(&format!("mount --bind disk {path}"));
        let error = assert_refused(&harness, &[], "replace the empty folder by a symbolic link");
        assert!(error.starts_with(&format!("{path} ")), "{error}");
        harness.shell(&format!("umount {path} && mkdir outside && mount --bind disk outside"));
        harness.shell(&format!("rmdir {path} && ln -s \"$PWD/outside\" {path}"));
        assert_serves(&harness, &[]);
    }
}

#[test]
fn a_conversion_of_a_mount_point() {
    let mut harness = with_etcd("mounted-etcd", "true");
    let Some(_namespace) = Namespace::enter(&mut harness) else { return };
    harness.shell("mount --bind data/member data/member");
    assert_refused(&harness, &[], "copy it into another data directory, and start there");
    harness.shell("mkdir other && cp -a data/member other");
    assert_serves(&harness, &["--data-dir=other"]);
}

#[test]
fn a_read_only_mount() {
    let converts = with_etcd("read-only-etcd", "mv data/member/wal wal");
    for mut harness in [with_data("read-only", &[WAL]), converts] {
        let Some(_namespace) = Namespace::enter(&mut harness) else { return };
        harness.shell("mount --bind -o ro data data && mount --bind -o ro wal wal");
        for path in ["data", "wal"] {
            let error = refusal(&harness, &[WAL], "mount it for writing");
            assert!(
                harness.path.join(after(&error, "findmnt -T")).starts_with(harness.path.join(path)),
                "{error}"
            );
            follow(&harness, &error);
            harness.shell(&format!("mount -o remount,bind,rw {path}"));
        }
        assert_serves(&harness, &[WAL]);
    }
}

#[test]
fn a_full_disk_at_the_first_start() {
    let mut harness = Harness::new("full-new");
    let Some(_namespace) = Namespace::enter(&mut harness) else { return };
    harness.shell("mkdir data");
    fill_disk(&harness);
    for step in ["rm data/filler", &resize(1 << 20)] {
        refusal(&harness, &[], "free some and start again");
        harness.shell(step);
    }
    harness.start(&[]).put("key", "old");
    assert_serves(&harness, &[]);
}

/// A conversion on a full disk is refused, and succeeds with the free space that the refusal asks
/// for.
#[test]
fn a_full_disk_at_a_conversion() {
    let mut harness = with_etcd("full-etcd", "true");
    let Some(_namespace) = Namespace::enter(&mut harness) else { return };
    fill_disk(&harness);
    let error = refusal(&harness, &[], "make room");
    follow(&harness, &error);
    harness.shell(&resize(kib_after(&error, "the conversion needs")));
    harness.start(&[]).put("takes", "writes");
    assert_serves(&harness, &[]);
}

#[test]
fn a_full_disk_at_a_repair_from_the_peers() {
    let (mut site, [_a, _b, mut c]) = Site::with_cluster("full-member");
    c.terminate();
    // Restart once to bring the `members` file up to date. Otherwise the start on the full disk
    // would fail on saving that file, before the repair.
    site.spawn(2, &[]).ready().terminate();
    let Some(_namespace) = Namespace::enter(&mut site.hosts[2]) else { return };
    let host = &site.hosts[2];
    host.shell(&format!("head -c 8192 /dev/zero > {DEFAULT}/mark"));
    for step in [&resize(1 << 20), &format!("mkdir other && mv {DEFAULT}/*.wal other")] {
        fill_disk(host);
        site.refusal(2, &[], &["free space, or move the *.wal and *.checkpoint files"]);
        host.shell(step);
        site.spawn(2, &[]).ready().assert_keys(&["old"]);
        host.shell("umount -l data && rmdir data && mv old data");
    }
}

/// A conversion with too little memory is refused, and succeeds with the amount that the refusal
/// asks for.
#[test]
fn too_little_memory_for_a_conversion() {
    let mut harness = with_etcd("memory", "echo MemTotal: 16384 kB > meminfo");
    let Some(_namespace) = Namespace::enter(&mut harness) else { return };
    harness.shell("mount --bind meminfo /proc/meminfo");
    let error = assert_refused(&harness, &[], "raise its memory limit");
    harness.shell(&format!("echo MemTotal: {} kB > meminfo", kib_after(&error, "needs at least")));
    harness.start(&[]).put("takes", "writes");
    assert_serves(&harness, &[]);
}

/// The size that follows `words`, rounded up to whole MiB.
fn kib_after(error: &str, words: &str) -> u64 {
    let number = after(error, words);
    assert_eq!(after(error, number), "MiB");
    let whole: u64 = number.split('.').next().and_then(|it| it.parse().ok()).expect("a number");
    (whole + 1) * 1024
}

/// The limit is a mocked file. The steps are those that the log gives for NOSPACE.
#[test]
fn a_memory_limit_is_lowered_and_raised_without_a_restart() {
    const CHANGED: &str = "the memory limit has changed";
    let mut harness = Harness::new("resized");
    let Some(_namespace) = Namespace::enter(&mut harness) else { return };
    let resize = |mib: u64| {
        let files = "ln -f new memory.max && mv new memory/memory.limit_in_bytes";
        harness.shell(&format!("cd /sys/fs/cgroup && echo {} >new && {files}", mib << 20));
    };
    harness.shell("mount -t tmpfs mock /sys/fs/cgroup && mkdir /sys/fs/cgroup/memory");
    resize(128);
    let mut server = harness.start(&["--fsync=memory"]);
    resize(1);
    assert!(server.read_until(CHANGED));
    let put = PutRequest { key: "a".into(), ..Default::default() };
    let refused = Call::start(server.connect(), Name::Put, None, &put.encode_to_vec()).response();
    assert_eq!(refused, Err("etcdserver: mvcc: database space exceeded".into()));
    resize(1024);
    assert!(server.read_while(CHANGED, |server| server.count(CHANGED) < 2));
    let raised = server.call::<AlarmResponse>(Name::Alarm, &()).alarms[0];
    let (action, member_id) = (AlarmAction::Deactivate.into(), raised.member_id);
    server.call::<()>(Name::Alarm, &AlarmRequest { action, member_id, alarm: raised.alarm });
    server.call::<()>(Name::Put, &put);
}
