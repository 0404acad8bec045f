#!/usr/bin/env bash
# Measures this commit beside etcd, and rewrites the tables of docs/RESULTS.md and the README's plot.
# It needs an idle machine with 24 GiB of memory and 60 GB of disk, and takes about four hours.
#   results.sh            every part, and then the tables
#   results.sh PART...    only these parts; their output is kept in target/results/COMMIT
#   results.sh tables     only the tables of the parts that have such output
# BIN_DIR names programs that are already built, and COMMIT the commit that they are from.
# EARLIER names an earlier ringbolt for tail and tail_random. TAIL_ROUNDS, TAIL_SCALE and SOAK_MINUTES shorten parts.
set -euo pipefail
source tests/suites/lib.sh
need jq
peers etcd

PARTS=(sustained large_cluster tail tail_random tail_cluster tail_large three_members one_member large_values tls capacity soak)
if [ -z "${COMMIT:-}" ]; then
    git diff --quiet HEAD -- . ':!docs' ':!README.md' || fail "the tables name a commit; commit your changes first"
    COMMIT=$(git rev-parse --short=7 HEAD)
fi
OUT=target/results/$COMMIT
mkdir -p "$OUT"

build() {
    [ -n "${BIN_DIR:-}" ] || cargo build --locked --release --workspace --bin ringbolt --bin ringbolt-bench
    BIN_DIR=$(realpath "${BIN_DIR:-target/release}")
}

# A figure that misses its bound is a result, so a failed part still keeps its output.
measure() { # measure PART
    local before
    echo "== $1"
    before=$(cpu_ticks)
    "part_$1" | tee "$OUT/$1.txt" || echo "the part $1 has ended with an error; see $OUT/$1.txt"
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

[ $# -gt 0 ] || set -- "${PARTS[@]}" tables
for part in "$@"; do
    [[ " ${PARTS[*]} tables " == *" $part "* ]] || fail "there is no part $part; choose from: ${PARTS[*]} tables"
done
for part in "$@"; do
    if [ "$part" = tables ]; then write_tables; else build && measure "$part"; fi
done
