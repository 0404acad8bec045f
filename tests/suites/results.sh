#!/usr/bin/env bash
# Measures this commit beside etcd, and rewrites the tables and plots of docs/RESULTS.md and the README
# after each part. It needs an idle machine with 24 GiB of memory and 60 GB of disk, and about six hours.
# The part disks needs root.
#   results.sh            the parts that are not yet measured on this commit
#   results.sh PART...    only these parts; their output is kept in target/results/COMMIT
#   results.sh tables     only the tables of the parts that have such output
# Commits that change only those pages and plots do not count, so each table can be committed at once.
# BIN_DIR names programs that are already built, and COMMIT the commit that they are from.
# EARLIER names an earlier ringbolt for tail and tail_random. TAIL_ROUNDS, TAIL_SCALE and SOAK_MINUTES shorten parts.
set -euo pipefail
source tests/suites/lib.sh
need jq
peers etcd

PARTS=(kube kube_random zones tail tail_random tail_cluster tail_large three_members one_member large_values
    tls cores disks large_cluster sustained capacity soak)
SOURCES=(. ':!README.md' ':!docs/RESULTS.md' ':!docs/*.svg')
if [ -z "${COMMIT:-}" ]; then
    git diff --quiet HEAD -- "${SOURCES[@]}" || fail "the tables name a commit; commit your changes first"
    COMMIT=$(git log -1 --format=%h --abbrev=8 -- "${SOURCES[@]}")
fi
OUT=target/results/$COMMIT
mkdir -p "$OUT"

build() {
    [ -n "${BIN_DIR:-}" ] || cargo build --locked --release --workspace --bin ringbolt --bin ringbolt-bench
    BIN_DIR=$(realpath "${BIN_DIR:-target/release}")
}

measure() { # measure PART
    local before
    echo "== $1"
    rm -f "$OUT/$1".*
    before=$(cpu_ticks)
    "part_$1" | tee "$OUT/$1.txt" || echo "the part $1 has ended with an error; see $OUT/$1.txt" | tee "$OUT/$1.failed"
    echo "$before $(cpu_ticks)" | awk '{ printf "steal time: %.0f %%\n", 100 * ($3 - $1) / ($4 - $2) }' | tee -a "$OUT/$1.txt"
}

# A busy host raises a virtual machine's tail latencies, and so lowers what it sustains.
cpu_ticks() { # prints those that the host has taken, and all
    awk '$1 == "cpu" { print $9, $2 + $3 + $4 + $5 + $6 + $7 + $8 + $9 }' /proc/stat
}

compare() { # compare NAME ARGUMENT...
    echo "ringbolt-bench compare --etcd etcd ${*:2}" | sed 's/--earlier [^ ]*/--earlier earlier-ringbolt/' >"$OUT/$1.command"
    "$BIN_DIR/ringbolt-bench" compare --etcd "$PEERS_DIR/bin/etcd" --ringbolt "$BIN_DIR/ringbolt" \
        --directory "$WORK" --json "$OUT/$1.json" --plot "$OUT/$1.svg" "${@:2}"
}

# Each round has two compactions, and each of its three apiservers lists every resource in full once.
compare_kube() { # compare_kube NAME VALUES
    compare "$1" --members 3 --tls --rounds 3 --timeout 3m kube --values "$2" --nodes 2000 --pods 60000 \
        --warm-up 1m --duration 5m --compaction-interval 2m
}

part_kube() { compare_kube kube similar; }

part_kube_random() { compare_kube kube_random random; }

# The store is small and has no full lists, so that the network decides the latency, not the cores.
part_zones() {
    compare zones --members 3 --tls --peer-delay 2ms --rounds 3 kube --nodes 1000 --pods 2000 \
        --events 2000 --warm-up 3s --duration 20s --full-list-interval 0
}

# The long trials begin at the result of the search. In a trial of a few seconds, one stall decides the p99.
part_sustained() {
    compare sustained --rounds 1 kube --sustain 10m --p99 50ms --pods 150000 --events 288000 \
        --compaction-interval 2m --nodes 12000 --search-time 9m --duration 30s
}

# The warm-up reads the whole store, which a machine that pages out idle files would otherwise make
# etcd do during the measurement.
part_large_cluster() {
    compare large_cluster --rounds 1 --timeout 3m kube --warm-up 150s --duration 630s \
        --pods 150000 --events 288000 --nodes 5000 --compaction-interval 5m
}

compare_tail() { # compare_tail NAME VALUES FLAG...
    compare "$1" ${EARLIER:+--earlier "$EARLIER"} --rounds "${TAIL_ROUNDS:-3}" "${@:3}" \
        tail --delay 35s --values "$2" ${TAIL_SCALE:+--scale "$TAIL_SCALE"}
}

part_tail() { compare_tail tail similar; }

part_tail_random() { compare_tail tail_random random; }

part_tail_cluster() {
    EARLIER='' compare_tail tail_cluster similar --servers ringbolt --members 3 \
        --ringbolt-flag={--election-timeout=200,--heartbeat-interval=20}
}

part_tail_large() { EARLIER='' TAIL_SCALE=10 compare_tail tail_large similar --servers ringbolt; }

part_three_members() { compare three_members --members 3 --rounds 3 --seconds 2 --trials 5; }

part_one_member() { compare one_member --rounds 3 --seconds 2; }

part_large_values() {
    compare large_values --rounds 1 --only Kubernetes --only device --only stalled --only storm --only home
}

part_tls() { compare tls --tls --rounds 3 --seconds 2; }

part_cores() { compare cores --members 3 --rounds 3 --seconds 5 --only four; }

part_disks() {
    echo "bash tests/suites/disks.sh" >"$OUT/disks.command"
    OURS=$BIN_DIR/ringbolt BENCH=$BIN_DIR/ringbolt-bench bash tests/suites/disks.sh
}

part_capacity() {
    local command=(bash tests/suites/capacity.sh 30 similar restart)
    echo "${command[*]}" >"$OUT/capacity.command"
    OURS=$BIN_DIR/ringbolt BENCH=$BIN_DIR/ringbolt-bench "${command[@]}"
}

part_soak() {
    local flags=(--members 3 --minutes "${SOAK_MINUTES:-45}")
    echo "ringbolt-bench soak ${flags[*]}" >"$OUT/soak.command"
    "$BIN_DIR/ringbolt-bench" soak --ours "$BIN_DIR/ringbolt" --directory "$WORK" --plot "$OUT/soak.svg" "${flags[@]}"
}

source tests/lib/tables.sh

for part in "$@"; do
    [[ " ${PARTS[*]} tables " == *" $part "* ]] || fail "there is no part $part; choose from: ${PARTS[*]} tables"
done
if [ $# = 0 ]; then
    for part in "${PARTS[@]}"; do is_measured "$part" || set -- "$@" "$part"; done
fi
failed=()
for part in "${@:-tables}"; do
    [ "$part" != tables ] || { write_tables; continue; }
    build
    measure "$part"
    # In a process of its own, so that a fault in a table does not end the other parts.
    is_measured "$part" && COMMIT=$COMMIT bash "$0" tables || failed+=("$part")
done
[ ${#failed[@]} = 0 ] || fail "these parts have no new table: ${failed[*]}; see $OUT"
