#!/usr/bin/env bash
# A part of the suite `convert`: power cuts right after a conversion and after its undo, on mergerfs
# with two branches.
# mergerfs ignores the sync of a directory, so a renamed folder could come back on one branch.

POOL=$WORK/pool

mount_pool() { # the branches commit their journals only when they are asked to
    local n
    for n in 1 2; do
        mkdir -p "$POOL/$n"
        mount -o loop,commit=300 "$POOL/$n.img" "$POOL/$n"
        mkdir -p "$POOL/$n/branch"
    done
    mergerfs -f -o minfreespace=1M,category.create=mfs "$POOL/1/branch:$POOL/2/branch" "$DATA" &
    POOL_PID=$!
    wait_for "$PATIENCE" "mergerfs to mount" mountpoint -q "$DATA"
}

unmount_pool() {
    wait_for "$PATIENCE" "mergerfs to unmount" umount "$DATA"
    wait "$POOL_PID"
    umount "$POOL/1" "$POOL/2"
}

cut_pool() { # a copy of a device lacks what its file system has not written yet
    local n
    for n in 1 2; do cp --sparse=always "$POOL/$n.img" "$POOL/$n.cut"; done
    unmount_pool
    for n in 1 2; do mv "$POOL/$n.cut" "$POOL/$n.img"; done
    mount_pool
}

part_pooled() {
    local n
    if [ -z "${IN_MOUNT_NAMESPACE:-}" ]; then
        if command -v mergerfs >/dev/null && [ -c /dev/fuse ] && unshare --mount losetup -f &>/dev/null; then
            IN_MOUNT_NAMESPACE=1 unshare --mount bash tests/suites/convert.sh pooled
        else
            not_checked "a power cut on mergerfs, which needs root, FUSE and loop devices"
        fi
        return
    fi
    fresh
    mkdir -p "$DATA" "$POOL"
    for n in 1 2; do
        truncate -s 1G "$POOL/$n.img"
        mkfs.ext4 -q -E lazy_itable_init=0,lazy_journal_init=0 "$POOL/$n.img"
    done
    mount_pool
    start_etcd 1
    put 1 by etcd
    stop_members 1
    sync -f "$POOL/1" "$POOL/2"
    start_cluster 1
    put 1 after conversion
    kill_members 1
    cut_pool
    start_cluster 1
    expect_value 1 by etcd
    expect_value 1 after conversion
    kill_members 1
    convert 1 --undo --accept-loss
    cut_pool
    start_etcd 1
    expect_value 1 by etcd
    kill_members 1
    unmount_pool
}
