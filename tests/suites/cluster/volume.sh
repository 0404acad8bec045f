#!/bin/sh
# Mounts a file system that can fail on DIRECTORY/data, and prints a line. At a line of input it
# makes it fail, and prints another. At the end of the input it thaws and unmounts everything.
# usage: volume.sh DIRECTORY hang|fill
set -eu
cd "$1"
# Only the end of the input ends this script, so it cleans up however its parent ends.
trap '' HUP INT PIPE TERM

clean_up() {
    set +e
    if mountpoint -q device; then fsfreeze --unfreeze device 2>/dev/null; fi
    for mounted in data device; do
        if mountpoint -q "$mounted"; then umount --lazy "$mounted"; fi
    done
}
trap clean_up EXIT

mount_image() {
    truncate --size "$3" "$1"
    mkfs.ext4 -q -N 1024 -E lazy_itable_init=0,lazy_journal_init=1 "$1"
    mount -o loop "$1" "$2"
    rmdir "$2/lost+found"
}

# Shrinks the file system to a little more than it holds. That fails if it has grown meanwhile.
shrink() {
    used_kib=$(df -k --output=used data | tail -n 1)
    mount -o "remount,size=$((used_kib + 16384))k" data
}

mkdir data device
if [ "$2" = hang ]; then
    # The inner file system sees a device whose writes never complete.
    mount_image device.img device 3G
    mount_image device/data.img data 2G
else
    mount -t tmpfs -o size=4g tmpfs data
fi
chmod 700 data
echo mounted

read -r _ || exit 0
if [ "$2" = hang ]; then
    fsfreeze --freeze device
else
    shrink 2>/dev/null || shrink 2>/dev/null || shrink
    cat /dev/zero >data/filler 2>/dev/null || true
fi
echo failed
read -r _ || exit 0
