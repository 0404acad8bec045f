#!/usr/bin/env bash
# Measures this commit beside etcd and kine, and rewrites the tables and plots of docs/RESULTS.md and the
# README after each part. It needs root, an idle machine with 16 GiB of memory, and up to three hours.
#   results.sh            the parts that are not yet measured on this commit
#   results.sh PART...    only these parts; their output is kept in target/results/COMMIT
#   results.sh tables     only the tables of the parts that have such output
# Commits that change only Markdown and plots do not count, so each table can be committed at once.
# The parts that count bytes need the idle machine too: without CPU, etcd falls behind and batches grow.
# BIN_DIR names programs that are already built, and COMMIT the commit that they are from.
set -euo pipefail
source tests/suites/lib.sh
need jq

PARTS=(cluster gets apiserver-local apiserver-zones rates features local jobs failover machines
    restart restart-others similar random small cycles-similar cycles-random cycles-default first-minute)
SOURCES=(. ':!*.md' ':!docs/*.svg')
if [ -z "${COMMIT:-}" ]; then
    git diff --quiet HEAD -- "${SOURCES[@]}" || fail "the tables name a commit; commit your changes first"
    COMMIT=$(git log -1 --format=%h --abbrev=8 -- "${SOURCES[@]}")
fi
OUT=target/results/$COMMIT
mkdir -p "$OUT"

# For latencies and rates. Without the lock, a machine can evict idle pages of etcd's database.
TIMED=(--repeat-stalled 20ms --etcd-flag=--memory-mlock)

prepare() {
    [[ $EUID = 0 && -c /dev/fuse ]] || skip "the modelled disks and the probe's priority need root and /dev/fuse"
    need losetup mkfs.ext4 chrt unshare ip
    peers etcd
    [ -n "${BIN_DIR:-}" ] || TIER=full build_tools ringbolt ringbolt-bench ringbolt-measures harness
    PATH=$(realpath "${BIN_DIR:-target/release}"):$PEERS_DIR/bin:$PATH
}

measure() { # measure PART: it counts as measured once it has its seconds
    local begin=$SECONDS
    echo "== $1"
    case $1 in
        local) peers kine ;;
        apiserver-*) peers kube-apiserver ;;
    esac
    rm -f "$OUT/$1".*
    PART=$1
    "part_$1" 2>&1 | tee "$OUT/$1.txt" && echo $((SECONDS - begin)) >"$OUT/$1.seconds"
}

# Ringbolt switches to Reno within a host. Under a default of BBR, only etcd's large responses would be paced.
with_reno() { # with_reno COMMAND...: in a network namespace of its own
    unshare --net sh -ec 'ip link set lo up; echo reno >/proc/sys/net/ipv4/tcp_congestion_control; exec "$@"' sh "$@"
}

compare() { # compare ARGUMENT...: three rounds. With DISKS, it runs where $DISK1 and so on are those models
    local program=ringbolt-bench
    [[ " $* " != *' --only '* ]] || program=ringbolt-measures
    local line="$program compare --etcd etcd $*" harness=()
    local own=(--ringbolt "$(command -v ringbolt)" --details --json "$OUT/$PART.json" --plot "$OUT/$PART.svg")
    [[ $line == *' --directory '* ]] || own+=(--directory "$WORK")
    echo "$line" >"$OUT/$PART.command"
    if [ -n "${DISKS:-}" ]; then
        read -ra harness <<<"harness disk $DISKS --"
        echo "${harness[*]} bash -c '$line'" >"$OUT/$PART.command"
    fi
    with_reno "${harness[@]}" bash -c "${line/ compare / compare \"\$@\" }" bash "${own[@]}"
}

# A virtual disk can stop whenever a server frees memory or a file, so repeats do not help there. A model does not.
# shellcheck disable=SC2016 # the harness sets the variables
compare_three() { # compare_three ARGUMENT...: each of three members on a modelled disk
    DISKS='--gibibytes 3 gp3 gp3 gp3' compare "${TIMED[@]}" '--member-directory={$DISK1,$DISK2,$DISK3}' "$@"
}

# Each apiserver lists all pods once in five minutes, so 100 s of three apiservers have one such list.
part_cluster() {
    compare_three --members 3 --tls --etcd-separate-http --peer-delay 2ms \
        kube --nodes 500 --pods 5000 --warm-up 10s --duration 100s --compaction-interval 60s
}

part_gets() {
    compare_three --members 3 --tls --etcd-separate-http --peer-delay 2ms \
        kube --kubernetes 1.38 --nodes 500 --pods 2000 --events 1000 --duration 15s --full-list-interval 0
}

part_apiserver-local() { compare_apiserver; }

# shellcheck disable=SC2016 # the harness sets the variables
part_apiserver-zones() {
    DISKS='--gibibytes 1 gp3 gp3 gp3' compare_apiserver --members 3 '--member-directory={$DISK1,$DISK2,$DISK3}' --peer-delay 2ms
}

compare_apiserver() { # compare_apiserver ARGUMENT...
    "$PEERS_DIR/bin/kube-apiserver" --version >"$OUT/$PART.client"
    compare --etcd-flag=--memory-mlock "$@" script -- bash tests/lib/apiserver-calls.sh 1000
}

part_rates() { compare_three --seconds 4 --only four; }

part_features() { compare --etcd-flag=--memory-mlock --seconds 2 --only feature; }

part_local() {
    compare "${TIMED[@]}" --kine kine --unix --fsync safe,unsafe-no-fsync,memory \
        kube --nodes 1000 --pods 1000 --events 1000 --duration 15s --compaction-interval 10s --full-list-interval 0
}

# shellcheck disable=SC2016 # the harness sets the variable
part_jobs() {
    DISKS=gp3 compare "${TIMED[@]}" '--member-directory=$DISK1' \
        tail --scale 0.4 --values random --jobs lists,snapshot,rewrite,compact,watchers,large,delete
}

part_failover() { compare_three --rounds 9 --only failover; }

part_machines() { # the suite prints its times, and the table needs them as a report
    echo 'bash tests/suites/network.sh machines' >"$OUT/$PART.command"
    OURS=$(command -v ringbolt) bash tests/suites/network.sh machines | tee "$WORK/machines" || return
    jq -Rn '{report_warnings: [], summary: [{measure: "lost machine", better: "lower", servers: [inputs
        | capture("^(?<server>etcd|Ringbolt), leader vanished: (?<median>\\d+) .*\\((?<lowest>\\d+) to (?<highest>\\d+)")
        | (.median, .lowest, .highest) |= tonumber]}]}' "$WORK/machines" >"$OUT/$PART.json"
}

# Without the lock, etcd's restart after a kill would read the pages that the machine has evicted.
# shellcheck disable=SC2016 # the harness sets the variable
compare_restarts() { DISKS=gp3 compare --etcd-flag=--memory-mlock --directory '$DISK1' "$@"; }

part_restart() { compare_restarts --store-megabytes 1000 --only cold; }

part_restart-others() { compare_restarts --store-megabytes 400 --only '"start with"'; }

# The churn rewrites the store twice, so the figures include Ringbolt's checkpoints.
compare_sizes() { # compare_sizes VALUES
    compare kube --values "$1" --nodes 2000 --pods 20000 --events 20000 --pod-churn 150 --duration 60s --compaction-interval 10s
}

part_similar() { compare_sizes similar; }

part_random() { compare_sizes random; }

part_small() { compare --only device; }

# A small store has short checkpoint cycles. It must exceed 64 MiB, though: below that size a
# checkpoint is smaller than the WAL of its cycle, and Ringbolt would write less than with a large store.
compare_cycles() { # compare_cycles TIME ARGUMENT...: TIME, for the warm-up and for the count, is two cycles or more
    compare kube "${@:2}" --events 10000 --compaction-interval 10s --warm-up "$1" --duration "$1"
}

part_cycles-similar() { compare_cycles 30s --values similar --nodes 2000 --pods 40000 --pod-churn 150; }

part_cycles-random() { compare_cycles 50s --values random --nodes 2000 --pods 5000 --pod-churn 150; }

part_cycles-default() { compare_cycles 50s --values random --nodes 5000 --pods 1000; }

part_first-minute() {
    compare --members 3 kube --values similar --nodes 5000 --pods 5000 --events 10000 --duration 60s --full-list-interval 0
}

source tests/suites/results/tables.sh

for part in "$@"; do
    [[ " ${PARTS[*]} tables " == *" $part "* ]] || fail "there is no part $part; choose from: ${PARTS[*]} tables"
done
if [ $# = 0 ]; then
    for part in "${PARTS[@]}"; do is_measured "$part" || set -- "$@" "$part"; done
fi
[ "${*:-tables}" = tables ] || prepare
failed=()
for part in "${@:-tables}"; do
    [ "$part" != tables ] || { write_tables; continue; }
    # In a process of its own, so that a fault in a table does not end the other parts.
    measure "$part" && COMMIT=$COMMIT bash "$0" tables || failed+=("$part")
done
[ ${#failed[@]} = 0 ] || fail "these parts have no new table: ${failed[*]}; see $OUT"
