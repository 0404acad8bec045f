#!/usr/bin/env bash
# Power cuts under the release binary on ext4, xfs and FUSE, over a disk of our own: what was not flushed is
# lost, torn or kept, flushes and writes fail, the disk is slow or full; then the same disk is mounted
# again and must hold what the mode promises.
#   powercut.sh [LIVES]               lives per file system, mode and io engine (default 16)
#   powercut.sh --file-system F …     one run of the program below, as a failure prints it
set -euo pipefail
source tests/suites/lib.sh

[ "$(id -u)" = 0 ] || skip "only root can mount a disk: run this as root"
need mkfs.ext4 mkfs.xfs mount umount losetup unshare setpriv timeout find mountpoint fuse-overlayfs mergerfs
[ -c /dev/fuse ] || skip "there is no /dev/fuse: modprobe fuse, or give the container --device /dev/fuse"
[ -c /dev/loop-control ] || skip "there are no loop devices: modprobe loop, or a privileged container"
unshare --mount true 2>/dev/null || skip "no mount namespaces: they need CAP_SYS_ADMIN"
for kind in ext4 xfs; do
    refusal=$(mount -t $kind /dev/null "$WORK" 2>&1) || true
    [[ $refusal != *"unknown filesystem"* ]] || skip "this kernel has no $kind"
done
build_tools harness
port=${POWERCUT_PORT:-26990}

cuts() { # cuts PORT FLAGS...: one disk after the other; it ends by itself, whatever hangs
    local port=$1
    shift
    # It ends with this shell, and the server with it.
    setpriv --pdeathsig KILL -- "$TOOLS/harness" powercut --server "$BIN" --directory "$WORK/$port" --port "$port" "$@"
}

planted() { # planted FLAGS...: a mistake is planted and must be found
    local status=0
    cuts "$port" "$@" --lives 30 >"$WORK/planted" 2>&1 || status=$?
    [ $status = 1 ] || fail "$*: ended with $status: $(tail -n 3 "$WORK/planted")"
    # By a rule, not by a disk that could not be had.
    grep -qE '[: ]D[1-4]: ' "$WORK/planted" || fail "$*: ended by another cause: $(head -n 3 "$WORK/planted")"
    head -n 1 "$WORK/planted" | sed 's/^FAILED/found:/'
}

if [[ ${1-} == --* ]]; then
    cuts "$port" "$@"
    exit
fi

planted --file-system ext4 --fsync safe --planted lying-disk --seed 21
planted --file-system xfs --fsync unsafe-no-fsync --planted same-boot --seed 5
lives=${1:-${POWERCUT_LIVES:-16}}
find_engines

all_of() { # all_of PORT FILE-SYSTEM SEED MODE...
    local seed=$3
    for mode in "${@:4}"; do
        for engine in "${ENGINES[@]}"; do
            cuts "$1" --file-system "$2" --fsync "$mode" --io-engine "$engine" --lives "$lives" --seed "$seed" \
                ${POWERCUT_KEEP:+--keep "$POWERCUT_KEEP.$2"} || return
            seed=$((seed + 1)) # other lives in each
        done
    done
}

# Much of a life is waiting: two disks at a time.
seed=${POWERCUT_SEED:-1}
# On FUSE the server cannot notice a new mount, which `unsafe-no-fsync` needs after a disk fault.
{ all_of "$port" ext4 "$seed" safe unsafe-no-fsync && all_of "$port" fuse-overlayfs $((seed + 8)) safe; } &
one=$!
{ all_of $((port + 2)) xfs $((seed + 4)) safe unsafe-no-fsync && all_of $((port + 2)) mergerfs $((seed + 10)) safe; } &
two=$!
status=0
wait "$one" || status=$?
wait "$two" || status=$?
exit "$status"
