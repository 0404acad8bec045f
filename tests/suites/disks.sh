#!/usr/bin/env bash
# Measures Ringbolt beside etcd on models of slow disks. It needs root and 12 GB of memory, and judges no time.
#   disks.sh [PART...]   all by default. PART: burst rate checkpoint turns start space
# OURS, MEASURES and HARNESS name programs that are already built. ROUNDS, SECONDS_EACH and MEGABYTES resize the parts.
set -euo pipefail
source tests/suites/lib.sh

PARTS=(burst rate checkpoint turns start space)
for part in "$@"; do
    [[ " ${PARTS[*]} " == *" $part "* ]] || fail "there is no part $part; choose from: ${PARTS[*]}"
done
[[ $EUID = 0 && -c /dev/fuse ]] || skip "the disks need root and /dev/fuse"
need losetup mkfs.ext4
peers etcd
[ -n "${MEASURES:-}" ] || build_tools ringbolt-measures
[ -n "${HARNESS:-}" ] || build_tools harness

measure() { # measure NAME MEGABYTES MODEL...: one member on each disk
    # shellcheck disable=SC2016 # the harness sets these variables
    local place='--directory "$DISK1"' places='--member-directory={"$DISK1","$DISK2","$DISK3"} --directory "$0"'
    [ $# = 3 ] || place=$places
    echo "== $1 on $3"
    "${HARNESS:-$TOOLS/harness}" disk "${@:3}" -- bash -c "exec \"\$@\" $place" "$WORK" \
        "${MEASURES:-$TOOLS/ringbolt-measures}" compare --etcd "$PEERS_DIR/bin/etcd" --ringbolt "$BIN" --only "$1" \
        --rounds "${ROUNDS:-3}" --seconds "${SECONDS_EACH:-4}" --store-megabytes "${MEGABYTES:-$2}" --details 2>&1 || failed+=("$1 on $3")
}

failed=()
for part in "${@:-${PARTS[@]}}"; do
    case $part in
        burst) for model in gp3 sd; do measure "after a burst" 1 $model; done ;;
        rate) measure "steady rate" 1 iops500 ;;
        checkpoint) measure "during a checkpoint" 50 sd ;;
        turns) measure "checkpoint turns" 30 sd sd sd ;;
        start) measure "cold start" 1000 gp3 ;;
        space) measure "peak space" 100 gp3 ;;
    esac
done
[ ${#failed[@]} = 0 ] || fail "not measured: ${failed[*]}"
