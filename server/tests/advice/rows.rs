//! The rows of `docs/reference/refusals.md`. Messages that share a next step share a row.

/// Messages, and what the manual says about them in Markdown.
pub struct Row {
    /// Words of each message. ` … ` stands for any text.
    pub words: &'static [&'static str],
    /// What has happened.
    pub cause: &'static str,
    /// What the operator does.
    pub next: &'static str,
}

/// The headings of the page, and their rows.
pub const SECTIONS: [(&str, &[Row]); 4] = [
    ("The cluster", CLUSTER),
    ("The directories", DIRECTORIES),
    ("The machine or the release", MACHINE),
    ("A directory of etcd", ETCD),
];

const CLUSTER: &[Row] = &[
    Row {
        words: &["its data is gone", "another cluster … counts it as a member"],
        cause: "The data directory is missing, empty or old.",
        next: "Mount the volume, or [replace the \
               member](../manual/cluster.md#replacing-a-member).",
    },
    Row {
        words: &["already been bootstrapped, and runs at"],
        cause: "The data directory is empty, and the flags are those of a member that is already \
                running.",
        next: "Give the new cluster its own addresses.",
    },
    Row {
        words: &["no WAL names the peers"],
        cause: "The keyspace's file `members` is damaged or missing.",
        next: "If other members have the data, [replace this \
               one](../manual/cluster.md#replacing-a-member). Otherwise [recover what is \
               left](recovery.md#accepting-a-loss), or in the mode `memory` move only that \
               keyspace's directory away.",
    },
    Row {
        words: &["none is repaired in place"],
        cause: "This member's data is damaged or incomplete, and its peers cannot repair it.",
        next: "[Replace it](../manual/cluster.md#replacing-a-member).",
    },
    Row {
        words: &["cannot link through an HTTP proxy"],
        cause: "A proxy at a peer URL forwards only HTTP, which Ringbolt's peer protocol is not.",
        next: "Make the proxy pass TCP through. To bypass it, change the peer URL with `etcdctl \
               member update`, which needs a quorum: the flags set the peer URLs only at the first \
               start. If the conversion of etcd's directory was refused, run etcd until this is \
               fixed.",
    },
    Row {
        words: &["differs from the majority's", "cannot catch up", "has outgrown"],
        cause: "During a move from etcd, this member's keys differ from the others', or it has too \
                little memory or disk space.",
        next: "See [differences](../manual/moving-from-etcd.md#if-members-differ) and \
               [shortages](moving-from-etcd.md#if-the-member-runs-short).",
    },
    Row {
        words: &["cannot fetch cluster info"],
        cause: "No member in `--initial-cluster` answers.",
        next: "Start one, or name one that runs.",
    },
    Row {
        words: &[
            "has no member with the peer URL",
            "was removed from this cluster",
            "cluster ID mismatch: these flags",
        ],
        cause: "The new member was not added to the cluster, or it was added but its flags \
                bootstrap a new cluster.",
        next: "Run `etcdctl member add`, unless that is done, and start with the flags that it \
               prints.",
    },
    Row {
        words: &["would split the cluster"],
        cause: "`--force-new-cluster` is unsafe: a quorum is running, or a peer is starting, was \
                itself forced, has committed more, or fails the TLS handshake.",
        next: "Remove `--force-new-cluster`, or force the member that has committed more. If the \
               cluster has etcd members, first check that the others have this member's keys. To \
               give up the others' data, stop them, delete the file that the message names, and \
               start with the flag again. A failed TLS handshake blocks only the first attempt.",
    },
    Row {
        words: &["--force-new-cluster is ignored"],
        cause: "The flag acts only once, and an earlier start had it too.",
        next: "Remove the flag. To force again, delete the file that the message names, and \
               restart.",
    },
    Row {
        words: &["two processes have run as member"],
        cause: "A copy of a member's data directory runs at the same time as the original, and is \
                refused.",
        next: "Stop the copy.",
    },
    Row {
        words: &["lacks entries that its cluster has committed"],
        cause: "The directory is an old copy.",
        next: "Start all other voters. This member then catches up.",
    },
    Row {
        words: &["no leader is elected"],
        cause: "Too few voters run with their data.",
        next: "Start the voters that the log line lists in `missing`. If their data is gone, \
               [force a new cluster](recovery.md#forcing-a-new-cluster).",
    },
    Row {
        words: &["this keyspace has not started"],
        cause: "The keyspace has no leader to add this member.",
        next: "Run the other members with the same `--keyspace` flag.",
    },
    Row {
        words: &["the leader lacks entries"],
        cause: "A quorum was started from old copies of the data, and lacks entries that this \
                member has.",
        next: "[Choose whose data to keep](recovery.md#a-peer-belongs-to-another-history).",
    },
    Row {
        words: &["the voters have lost entries", "were converted again"],
        cause: "The other members have continued after losing entries, or went back to etcd and \
                were converted again.",
        next: "Start the member again. It moves its outdated files aside.",
    },
    Row {
        words: &["permanently removed", "was removed from its cluster"],
        cause: "The member was removed, or another member was started with `--force-new-cluster`.",
        next: "Move its data directory away, run `etcdctl member add`, and start with the flags \
               that it prints. If `--force-new-cluster` was a mistake, stop the forced member and \
               start this one; its data is unchanged.",
    },
];

const DIRECTORIES: &[Row] = &[
    Row {
        words: &["has no store, but there is one in"],
        cause: "The path is one directory level too high or too low, or etcd ran without \
                `--data-dir`.",
        next: "Start with the printed path. For an empty store, run the printed `mkdir` as the \
               server's user.",
    },
    Row {
        words: &["the files of its default keyspace are missing"],
        cause: "The folder `member/keyspaces/default` is missing or empty, as after an incomplete \
                copy, so the server would serve an empty store without a login.",
        next: "Mount the folder, or copy it again. If it is lost, see [The default keyspace is \
               missing](recovery.md#the-files-of-its-default-keyspace-are-missing).",
    },
    Row {
        words: &["as if to reset this member"],
        cause: "A script for etcd has emptied `member/snap` or `member/wal`, which leaves \
                Ringbolt's store in place. The start is refused if the flags ask for a new \
                cluster.",
        next: "[Finish the reset](recovery.md#as-if-to-reset-this-member), or run the \
               printed command to keep the old store.",
    },
    Row {
        words: &["was restored for a cluster of"],
        cause: "The restore lacked this cluster's `--name` and `--initial-cluster`, so each member \
                would serve a store of its own.",
        next: "[Restore again](../manual/backup.md#restoring-a-cluster) with the printed \
               flags. To serve the store alone, start it without `--initial-cluster`.",
    },
    Row {
        words: &["not a data directory", "one level too deep"],
        cause: "`--data-dir` names `member/` or a part of it, or that folder was moved into \
                another.",
        next: "Run the printed command, or start with the printed `--data-dir`.",
    },
    Row {
        words: &[
            "holds two stores",
            "holds files of both Ringbolt and etcd",
            "and --wal-dir hold a WAL of etcd",
        ],
        cause: "The files of two stores lie side by side.",
        next: "Decide which to serve, and move the other away as printed.",
    },
    Row {
        words: &["from an older copy", "mixes the files of two", "is an earlier copy than its WAL"],
        cause: "A copy was written over existing files, or the data directory was restored without \
                its WAL.",
        next: "Restore the data directory and a separate WAL from the same copy, into empty \
               directories.",
    },
    Row {
        words: &["A copy needs its own copy of the WAL"],
        cause: "A data directory and its copy share one WAL: this is the copy and points to the \
                original's WAL, or it is the original and the copy has used its WAL.",
        next: "Stop the server that last ran on this WAL, copy both of its directories, and give \
               both new paths.",
    },
    Row {
        words: &["belongs to another store"],
        cause: "The WAL or keyspace directory is paired with another data directory.",
        next: "Correct the paths. If the other store is gone, follow the advice in the message.",
    },
    Row {
        words: &[
            "no WAL directory is set",
            "its WAL is not in",
            "its WAL is in",
            "its WAL is being moved",
            "hold a WAL; start without",
            "is recorded as separate",
            "is such a folder itself",
        ],
        cause: "`--wal-dir` does not say where the WAL is.",
        next: "Correct the flag, or move the files as printed.",
    },
    Row {
        words: &[
            "WAL directory … overlaps",
            "is a keyspace's directory",
            "is a WAL directory",
            "it holds etcd's *.wal files",
        ],
        cause: "The directory is already used for other data, such as a keyspace or a WAL.",
        next: "Choose another one. To convert etcd's store, give its `--data-dir` and `--wal-dir`.",
    },
    Row {
        words: &["that the two belong together"],
        cause: "The server cannot verify that this WAL belongs to this data directory.",
        next: "Check both paths. If they are right, run the printed command.",
    },
    Row {
        words: &["files were set aside; bring them back"],
        cause: "Another store has used the WAL or keyspace directory, and this store's files were \
                moved aside.",
        next: "Run the printed command.",
    },
    Row {
        words: &["--fsync=memory would"],
        cause: "The directory has stored data, which memory mode would give up.",
        next: "Start with another `--fsync`, or on an empty directory.",
    },
    Row {
        words: &["is missing or empty, but", "no WAL found"],
        cause: "The WAL's disk is not mounted, or has died.",
        next: "Mount it. If the WAL is gone, the printed `recover` command [keeps the last \
               checkpoint](recovery.md#accepting-a-loss). If no other member of \
               the cluster is left, then use `--force-new-cluster`.",
    },
    Row {
        words: &["holds a WAL … is missing or empty"],
        cause: "The data directory is gone, and its WAL is left.",
        next: "Mount the data directory, or [replace the \
               member](../manual/cluster.md#replacing-a-member), which sets that WAL aside.",
    },
    Row {
        words: &["There is no checkpoint"],
        cause: "All data was in the lost WAL.",
        next: "Restore a backup, or move the named directory away and run the printed command to \
               start empty.",
    },
    Row {
        words: &["is older than the checkpoint"],
        cause: "The WAL is an earlier copy.",
        next: "Start with the current WAL, or run the printed command, which keeps the checkpoint \
               and gives up any later writes.",
    },
    Row {
        words: &["or give up what follows with", "the manifest … is missing"],
        cause: "The WAL is damaged. In a [copy of a running \
                member](backup.md#a-copy-of-a-running-member), the files changed during the \
                copying, or the server cannot rule out damage.",
        next: "The printed command keeps the last intact state, and discards the later writes. \
               [Make a dry run and a copy first](recovery.md#accepting-a-loss), \
               and restore a backup if that is newer.",
    },
    Row {
        words: &[
            "the file was left as it is",
            "Ringbolt's files are missing",
            "is missing. Restore it from a copy",
        ],
        cause: "A checkpoint is damaged, or the files of the store are gone.",
        next: "Restore a [backup](../manual/backup.md), or follow other advice in the message.",
    },
    Row {
        words: &["is an outdated copy"],
        cause: "The WAL is an earlier copy, or `recover` ran while its volume was unmounted.",
        next: "Put the current WAL back. After such a `recover`, it may be hidden under the mount \
               point. Keep the outdated WAL, and [rescue its \
               writes](recovery.md#is-an-outdated-copy).",
    },
    Row {
        words: &["which this keyspace used last"],
        cause: "The WAL is a copy that differs from its original.",
        next: "Use the original, or copy it again while the server is stopped.",
    },
    Row {
        words: &["lacks the WAL of"],
        cause: "The WAL is in a subfolder of the directory that was named.",
        next: "Give the printed flag, or run the printed command.",
    },
    Row {
        words: &["this keyspace has been served"],
        cause: "The keyspace had data, but its volume is missing on too many members.",
        next: "Mount it, or [accept the loss](recovery.md#this-keyspace-has-been-served).",
    },
];

const MACHINE: &[Row] = &[
    Row {
        words: &["permission denied"],
        cause: "The server's user may not use the file.",
        next: "Run the server as the owner of the files, or give them to its user.",
    },
    Row {
        words: &["read-only file system"],
        cause: "The mount or the systemd unit forbids writes.",
        next: "Mount it for writing, or add it to the unit's `ReadWritePaths=`. If `dmesg` shows \
               errors, repair the disk first.",
    },
    Row {
        words: &["input/output error"],
        cause: "The disk fails.",
        next: "Check the disk and `dmesg`, and start again. If the file stays unreadable, treat it \
               as [damaged](recovery.md#failed-to-open-wal).",
    },
    Row {
        words: &[
            "no space left",
            "the conversion needs",
            "has no room for it beside the old files",
        ],
        cause: "The disk is too full.",
        next: "Free space, and start again. If the message says that the member must fetch the \
               store from its peers, you can also move its `*.wal` and `*.checkpoint` files to \
               another disk.",
    },
    Row {
        words: &["keeps all … in memory"],
        cause: "The store does not fit in memory.",
        next: "Raise the memory limit, or start etcd again and compact.",
    },
    Row {
        words: &["not a directory", "in the way"],
        cause: "A file is where a folder belongs.",
        next: "Move the file that has a folder's name, or choose another path.",
    },
    Row {
        words: &["which is another file system"],
        cause: "An earlier release's store must move into `member/`, which is a mount.",
        next: "Unmount `member/`, or move `ringbolt` and `keyspaces/` into it.",
    },
    Row {
        words: &["has to move into … a mount point"],
        cause: "An earlier release's store must move into `member/`, and has a mount in it.",
        next: "Mount it outside the data directory, and put an absolute symbolic link in its \
               place.",
    },
    Row {
        words: &["cannot be renamed"],
        cause: "etcd's `member/` is a mount point or part of an image.",
        next: "Copy etcd's `member/` into another data directory, and start there.",
    },
    Row {
        words: &["is locked", "in use by another process", "has locked this WAL"],
        cause: "Another process uses the files.",
        next: "Stop that process, or give this one directories of its own. A server with free \
               ports [waits](recovery.md#the-directory-is-in-use-by-another-process) for its data \
               directory instead.",
    },
    Row {
        words: &["changed during the start", "has just converted"],
        cause: "Two processes started at once, or the store was moved during the start.",
        next: "Start again, unless another process already serves the directory.",
    },
    Row {
        words: &["a later release", "lower than the cluster version"],
        cause: "This release is too old for the data.",
        next: "Start the release that wrote the data.",
    },
    Row {
        words: &["has reached its limit of … segments"],
        cause: "The server stopped too many times before it had written a checkpoint.",
        next: "Replace a member of a cluster. For a single member, save a snapshot with the \
               printed command, and restore it into a new directory.",
    },
];

const ETCD: &[Row] = &[
    Row {
        words: &["restore a single member", "Do not restore a cluster member"],
        cause: "etcd's files are damaged or incomplete.",
        next: "Restore a single member from a copy or a snapshot. In a cluster, [replace the \
               member](../manual/cluster.md#replacing-a-member).",
    },
    Row {
        words: &["has no WAL of etcd"],
        cause: "The WAL is elsewhere, or lost.",
        next: "Mount its disk, and give the `--wal-dir` that etcd had. If the WAL is lost, replace \
               the member, or serve the database alone with `--force-new-cluster`.",
    },
    Row {
        words: &["--force-new-cluster would serve"],
        cause: "etcd's database would be served without its WAL, which loses the later writes.",
        next: "Mount the WAL's disk and give etcd's `--wal-dir`, or remove the flag and replace \
               the member. If no other member or copy has the data, accept the loss by creating \
               the file that the message names.",
    },
    Row {
        words: &["cannot be converted", "the log ends before"],
        cause: "The end of the log cannot be replayed.",
        next: "Start etcd again, stop its clients, write any key, stop it with SIGTERM, and start \
               Ringbolt.",
    },
    Row {
        words: &["did not finish restoring"],
        cause: "A restore by `etcdutl` was interrupted.",
        next: "Move the data directory away, and restore the snapshot again.",
    },
    Row {
        words: &["had not finished joining"],
        cause: "The member was added, and has not caught up.",
        next: "Let it catch up under etcd, or move the data directory away and start with \
               `--initial-cluster-state=existing`.",
    },
    Row {
        words: &["it has storage version"],
        cause: "A newer etcd wrote the database.",
        next: "Use a newer Ringbolt, or downgrade the etcd cluster first.",
    },
    Row {
        words: &["etcd still runs on", "cannot convert beside"],
        cause: "A peer runs an etcd that cannot be in one cluster with Ringbolt, or cannot be \
                asked.",
        next: "Stop etcd on every member, and start Ringbolt on each. If the peer cannot be asked, \
               start again; if the error persists, correct the peer TLS flags.",
    },
];
