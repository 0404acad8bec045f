#!/usr/bin/env bash
# ringbolt-bench as its users run it: on this server and a real etcd, over every transport, and with
# servers that stall, die or are full. No check fails because the machine is slow.
#   bench.sh [PART...]   all parts by default, side by side
set -euo pipefail
CLIENT_PORT=${CLIENT_PORT:-25400}
source tests/suites/lib.sh
source tests/lib/parts.sh
source tests/lib/pki.sh
need curl jq openssl
peers etcd
[ -n "${BIN_DIR:-}" ] || build_tools ringbolt-bench ringbolt-measures
if [ $# != 1 ]; then
    [ $# != 0 ] || set -- etcd ringbolt compare guards stalled running values measures
    BIN_DIR=${BIN_DIR:-$TOOLS} side_by_side 3 20 "$@"
    exit
fi
OUR_SERVER=$BIN
source tests/suites/bench/lib.sh
source tests/suites/bench/measures.sh
source tests/suites/bench/running.sh

start_load() { # start_load ARGUMENT...: in the background, as LOAD_PID; returns once it writes
    rm -f "$REPORT"
    env --default-signal=INT "$BENCH" --endpoints "$ENDPOINT" "$@" --json "$REPORT" >"$WORK/out" 2>&1 &
    LOAD_PID=$!
    wait_for 30 "the first key of the load" has_keys
}

await_load() { # await_load EXIT_CODE
    local status=0
    wait "$LOAD_PID" || status=$?
    ended "$1" $status
}

check_workloads() { # the lines are those of etcd's benchmark, with its flags before the subcommand
    local common=(--endpoints="$ENDPOINT,unix://$SOCKET" --target-leader=false --conns=2 --clients=6) before
    ctl put /ringbolt-bench0 mine >/dev/null
    before=$(revision)
    bench 0 "${common[@]}" put --key-size=8 --val-size=70000 --sequential-keys --key-space-size=20 --total=60 \
        --check-hashkv --compact-interval=1ms --compact-index-delta=1
    holds '.requests == 60 and .errors == 0 and .latency_us.p50 <= .latency_us["p99.9"]'
    says 'no effect without --compact'
    says '^Requests/sec:'
    is_summary
    [ "$(revision)" = $((before + 61)) ] || fail "60 puts and one delete are not 61 revisions"
    bench 0 "${common[@]}" range /ringbolt-bench0 --consistency=s --total=50
    holds '.requests == 50 and (.warnings | all(contains("no key matches") | not))'
    bench 0 "${common[@]}" txn-put --txn-ops=3 --key-space-size=9 --rate=500 --total=50
    holds '.requests == 50'
    "$BENCH" "${common[@]}" put --val-size=10KB --total=1 --json >"$REPORT" 2>"$WORK/out"
    holds '.runs[0].parameters["val-size"] == "10000"'
    bench 0 "${common[@]}" txn-mixed '' --rw-ratio=3 --key-space-size=5 --limit=5 --total=80
    holds '.runs[0].operations | map(.requests) | .[0] == 80 and .[1] + .[2] == 80 and .[1] > .[2]'
    bench 0 "${common[@]}" watch --streams=3 --watch-per-stream=4 --watched-key-total=2 --key-space-size=2 \
        --sequential-keys --put-total=10
    holds '.requests == 10 * 6'
    bench 0 "${common[@]}" watch-latency --streams=2 --watchers-per-stream=3 --put-total=10 --prevkv
    holds '.requests == 10 * 6'
    bench 0 "${common[@]}" lease-keepalive --total=40
    holds '.requests == 40'
    bench 0 --endpoints "$ENDPOINT" kube --nodes 500 --pods 200 --events 500 --duration 1500ms \
        --warm-up 200ms --full-list-interval 1500ms
    holds '.errors == 0 and .requests > 100 and ([.runs[0].operations[].errors] | add == 0)'
    holds '.runs[0].operations | INDEX(.name) | .["full list"].requests == 1 and .["periodic call"].requests > 70'
    holds '.runs[0].figures[] | select(.name == "stored events at the start") | .value > 500' # from the warm-up
    holds '[.runs[0].operations[].name | select(test("get"))] == []'
    bench 0 --endpoints "$ENDPOINT" kube --kubernetes 1.38 --get-rate 200 --apiservers 2 --nodes 500 --pods 20 \
        --events 0 --duration 500ms
    says 'pod get'
    holds '[.runs[0].operations[].errors] | add == 0'
    holds '.runs[0].operations[2:4] | map(.name) == ["get", "pod get"] and all(.requests > 50)'

    expect_cleanup
    ctl get none --rev=1 || fail "a run without --compact has compacted"
    bench 0 --endpoints "$ENDPOINT" put --total=5 --compact
    fails_with 'has been compacted' ctl get none --rev=1
}

has_recorded() { [ "$(zcat "$1" 2>/dev/null | grep -c '"write":{"ms"')" = "$2" ]; } # has_recorded FILE WRITES

check_replay() { # check_replay PRODUCT: each kind of write comes back as one revision
    local file=$WORK/$1.rec pods=/registry/pods/private lease before
    ctl put $pods/a "private $(seq 100)" >/dev/null
    env --default-signal=INT "$BENCH" record --endpoints "$ENDPOINT" --duration 5m --to "$file" >"$WORK/record" 2>&1 &
    LOAD_PID=$!
    wait_for 30 "the listing" grep -q 'recording for' "$WORK/record"
    [ "$(grep THP "/proc/$LOAD_PID/status")" = "$(grep THP /proc/self/status)" ] ||
        fail "the benchmark has turned huge pages off, which the servers that it starts would inherit"
    before=$(revision)
    lease=$(ctl lease grant 600 | cut -d' ' -f2)
    {
        ctl put $pods/a "private $(seq 2 101)"
        printf '\nput %s/b 1\nput %s/c 2\nput /registry/private.io/privates/a 3\n\n\n' $pods $pods | ctl txn
        ctl put /registry/events/private/a 1 --lease "$lease" && ctl put private 2 --lease "$lease"
        ctl lease revoke "$lease" && ctl del --prefix $pods/ && ctl del --prefix /registry/
    } >/dev/null
    wait_for 30 "seven recorded writes" has_recorded "$file" 7
    cp "$file" "$WORK/cut.rec"
    kill -INT $LOAD_PID
    await_load 130
    rm "$WORK/record"
    [ "$(must zcat "$file" | grep -c private)" = 0 ] || fail "a name or a value is in the recording"
    fails_with exists "$BENCH" record --endpoints "$ENDPOINT" --duration 1s --to "$file"
    bench 0 --endpoints "$ENDPOINT" replay "$file" --speed 20
    holds '.requests == 7 and (.warnings | any(contains("has no reads")) and all(contains("is cut") | not))'
    # The writes, two stored keys, the writes again, and the removal of the one key that is left.
    [ "$(revision)" = $((before + 7 + 2 + 7 + 1)) ] || fail "record or replay has made other revisions"
    bench 0 --endpoints "$ENDPOINT" replay "$WORK/cut.rec" --speed 20 --p99 100s
    holds '.requests == 7 and (.runs[0].figures[0] | .value == 20 and .is_lower_bound)'
    says 'the file is cut'
    for file in tests/compat/recording1-{adc0632,0016f2f,bc0564b}.rec; do
        bench 0 --endpoints "$ENDPOINT" replay "$file" --speed 20
        holds '.requests == 7 and .errors == 0 and (.warnings | all(contains("is cut") | not))'
    done
    expect_cleanup
    ctl get none --rev="$before" || fail "a replay without --compact has compacted"
}

metric() { curl -fsS "http://$ENDPOINT/metrics" | awk -v name="ringbolt_$1" '$1 == name { printf "%d", $2 }'; }

shares() { # shares LOWEST HIGHEST: checks the stored size, in percent of the logical size
    local percent=$((100 * $(metric store_stored_bytes) / $(metric store_logical_bytes)))
    ((percent >= $1 && percent <= $2)) || fail "the store takes $percent % of its values, not $1 to $2 %"
}

check_values() { # what a fresh server, which stores similar values as patches, makes of each kind
    local kube=(--endpoints "$ENDPOINT" kube --nodes 20 --events 0 --duration 200ms)
    bench 0 --endpoints "$ENDPOINT" put --val-size=10000 --key-space-size=3 --total=30 --csv "$WORK/values.csv"
    says 'values: random'
    grep -q ',parameter,values,random,' "$WORK/values.csv" || fail "the CSV lacks the kind of values"
    bench 0 "${kube[@]}" --pods 20 --values random
    cp "$REPORT" "$WORK/random.json"
    [ "$(metric store_bases),$(metric patched_entries_total)" = 0,0 ] || fail "random values share something"
    kill_server

    start_server similar
    bench 0 "${kube[@]}" --pods 810 --pod-churn 50
    holds '.runs[0].parameters.values == "similar"'
    # A patch has 4 % of its pod, one pod in 40 is a base, and keys and versions take 2 to 3 %.
    shares 7 10
    [ "$(metric patched_entries_total)" -gt 0 ] || fail "no update was logged as a patch"
    "$BENCH" diff "$WORK/random.json" "$REPORT" >"$WORK/out" || true
    says 'values is random in A and similar in B'
    kill_server
}

check_failures() {
    bench 1 --endpoints "$ENDPOINT" put --val-size=1700000 --total=3
    holds '.requests == 0 and .latency_us.p50 == null and (.errors_by_status | has("InvalidArgument"))'
    ctl put other key >/dev/null
    bench 1 --endpoints "$ENDPOINT" put --val-size=100KB --clients=20 --duration=200s
    says 'stopped before it fills the quota'
    bench 1 --endpoints "$ENDPOINT" put --val-size=1.5MB --total=1
    holds '.requests == 0'
    ctl put other again >/dev/null || fail "the run has filled a store with other keys"
    ctl del other >/dev/null
    bench 1 --endpoints "$ENDPOINT" put --val-size=100000 --clients=4 --duration=200s
    holds '.requests > 0 and (.errors_by_status | has("ResourceExhausted"))'
    says 'the store is full'
    ! has_keys || fail "the keys of a full store are left"
}

check_guard() { # check_guard RESOURCE MOUNTS [FLAG...]: a run spares a server that MOUNTS makes small
    local resource=$1 mounts=$2
    shift 2
    printf '#!/bin/sh\nexec unshare -rm sh -ec '\''%s; exec "$@"'\'' - "%s" "$@"\n' "$mounts" "$OUR_SERVER" >"$WORK/confined"
    chmod +x "$WORK/confined"
    BIN=$WORK/confined start_server "small-$resource-$#" "$@"
    # More bytes than the first credit covers are in flight at once, but they fit the server.
    bench 0 --endpoints "$ENDPOINT" put --val-size=100KB --clients=120 --total=120
    # With another key in the store, the run may not compact, and so frees nothing.
    ctl put other key >/dev/null
    bench 1 --endpoints "$ENDPOINT" "${FILLER[@]}" --duration=200s
    says "stopped before it fills the $resource"
    holds '.requests > 100 and .errors_by_status == {}'
    ctl put other key >/dev/null || fail "the run has filled the server's $resource"
    kill_server
}

check_guards() {
    unshare -rm true 2>/dev/null || { not_checked "a small memory and disk, which need namespaces"; return; }
    local memory="mount --bind $WORK/meminfo /proc/meminfo"
    echo 'MemTotal: 131072 kB' >"$WORK/meminfo"
    local FILLER=(txn-put --txn-ops=128 --key-size=4 --val-size=1 --key-space-size=1000000 --clients=2000 --conns=4)
    check_guard memory "$memory"
    FILLER=(put --val-size=100KB --clients=8)
    # With this flag, the endpoint serves no /metrics.
    check_guard memory "$memory" --listen-client-http-urls="http://127.0.0.1:$((CLIENT_PORT + 2))"
    mkdir "$WORK/disk"
    check_guard disk "mount -t tmpfs -o size=100m none $WORK/disk" --data-dir="$WORK/disk/data"
}

check_tls_and_auth() { # check_tls_and_auth PRODUCT: with JWTs, which are longer than simple tokens
    local pki=$WORK/pki url=https://$ENDPOINT
    local tls=(--cacert "$pki/ca.crt" --cert "$pki/member.crt" --key "$pki/member.key")
    start_server "$1-tls" --listen-client-urls="$url,unix://$WORK/$1-tls/sock" --advertise-client-urls="$url" \
        --cert-file="$pki/member.crt" --key-file="$pki/member.key" --trusted-ca-file="$pki/ca.crt" \
        --client-cert-auth --bcrypt-cost=4 --auth-token="jwt,priv-key=$pki/member.key,sign-method=ES256"
    bench 0 --endpoints "$ENDPOINT" "${tls[@]}" put --val-size=100000 --clients=8 --total=40
    holds '.requests == 40'
    [ "$1" = etcd ] || holds '.runs[0].stages | map(.name) == ["queue", "wal", "replication", "apply", "send"]'
    bench 1 --endpoints "$url" "${tls[@]}" --cacert "$pki/other.crt" put
    says 'UnknownIssuer.*--cacert'
    bench 1 --endpoints "$url" --cacert "$pki/ca.crt" put
    says '--cert and --key'
    bench 1 --endpoints "$ENDPOINT" put
    says 'https://'
    {
        ctl user add root:root && ctl user grant-role root root
        ctl role add bench && ctl role grant-permission bench readwrite /ringbolt-bench/ --prefix
        ctl user add bench:s3cret && ctl user grant-role bench bench && ctl auth enable
    } >/dev/null 2>&1
    bench 0 --endpoints "$url" "${tls[@]}" --user bench:s3cret watch-latency --put-total=5
    holds '.requests == 500 and (.warnings | all(contains("may still be stored") | not))'
    ! grep -q s3cret "$REPORT" "$WORK/out" || fail "the password is in a report"
    bench 0 compare --server "a=$url" --server "b=$ENDPOINT" "${tls[@]}" --rounds 1 put --total=5 --user bench:s3cret
    holds '(.runs | length == 2) and any(.warnings[]; contains("same cluster"))'
    says 'over TLS'
    bench 1 --endpoints "$url" "${tls[@]}" --user bench:wrong put
    says 'authentication failed'
    bench 1 --endpoints "$url" "${tls[@]}" --user bench put --prefix /other/ <<<s3cret
    holds '.errors_by_status | has("PermissionDenied")'
    kill_server
}

check_open_loop() {
    # A closed loop would have one slow request. Here a quarter of them are due during the freeze.
    start_load put --rate 500 --duration 8s --html "$WORK/frozen.html"
    kill -STOP "$SERVER_PID"
    sleep 2
    kill -CONT "$SERVER_PID"
    await_load 0
    holds '.requests == 4000 and .errors == 0 and .latency_us.p90 > 1000000'
    grep -q '<svg' "$WORK/frozen.html" || fail "the page has no plot"
    cp "$REPORT" "$WORK/frozen.json"
    "$BENCH" diff "$WORK/frozen.json" "$WORK/frozen.json" >"$WORK/out" || fail "a report differs from itself"

    bench 1 --endpoints "$ENDPOINT" range none --rate 100000000 --duration 200s
    holds '.requests > 0 and (.error | contains("cannot be reached"))'
}

check_searches() { # their results depend on the machine, so only their steps are judged
    local before
    before=$(revision)
    # The watchers must live through several steps, and --total must not shorten these.
    start_load watch-latency --streams 1 --watchers-per-stream 1 --p99 100s --duration 200ms --total 1
    wait_for 60 "the third step of a sweep" is_beyond $((before + 20 + 80))
    kill -INT "$LOAD_PID"
    await_load 130
    holds '.runs[0].steps[0:2] | map(.offered) == [100, 400] and all(.missed == null and .per_second > 0)'
    holds '.runs[0].figures[0] | .value >= 400 and .is_lower_bound'
    says 'no effect in a sweep'
    bench 1 --endpoints "$ENDPOINT" put --sweep --p99 1us --rate 50 --duration 100ms
    holds '.verdict | contains("found no load") and (contains("ended early") | not)'
    bench 0 --endpoints "$ENDPOINT" kube --p99 10s --search-time 10s --duration 200ms --nodes 100 --pods 10 --events 10 --compact
    holds '.runs[0] | .figures[0].value == ([.steps[] | select(.missed == null) | .offered] | max)'
    ! has_keys || fail "keys are left after a search"
    bench 0 --endpoints "$ENDPOINT" kube --p99 10s --search-time 4s --duration 200ms --nodes 100 --pods 10 --events 10 --compact \
        --sustain 1s --sustain-trials 2
    holds '.runs[0] | .seconds >= 1 and .steps[-1].missed == null and .figures[0].value == .steps[-1].per_second'
    holds '.runs[0] | .steps[-1].offered == 1.25 * .steps[-2].offered and .figures[0].is_lower_bound'
    holds '.runs[0].operations[] | select(.name == "compaction") | .requests >= 2'
    holds '.runs[0].figures[] | select(.name == "stored events at the start") | .value == 10'
}

check_early_ends() {
    start_load put --rate 200 --duration 200s
    kill -INT "$LOAD_PID"
    await_load 130
    holds '.requests > 0 and .error == "interrupted"'
    ! has_keys || fail "keys are left after Ctrl-C"

    start_load put --rate 200 --duration 200s --timeout 4s
    kill -STOP "$SERVER_PID"
    await_load 1
    holds '(.errors_by_status | has("DeadlineExceeded")) and (.error | contains("has not responded"))'
    says 'may still be stored'
    kill -CONT "$SERVER_PID"
    PATH=$(dirname "$ETCDCTL"):$PATH ETCDCTL_ENDPOINTS=unix://$WORK/another-cluster \
        bash -c "$(grep 'etcdctl del' "$WORK/out")" >/dev/null || fail "the advice fails"
    ! has_keys || fail "the advice has left the run's keys"
    kill_server

    start_server dying
    start_load put --clients 10 --duration 200s
    kill_server
    await_load 1
    holds '(.errors_by_status | has("Unavailable")) and (.error | contains("lost the connection"))'

    local name='unix:///<b>=1+1</b>'
    bench 1 --endpoints "$name" put --html "$WORK/dead.html" --csv "$WORK/dead.csv"
    holds '.error | contains("cannot connect")'
    grep -q '&lt;b&gt;=1+1' "$WORK/dead.html" || fail "the page lacks the endpoint"
    ! grep -q '<b>=' "$WORK/dead.html" || fail "an endpoint has become markup"
}

check_compare() {
    mkdir "$WORK/compare"
    bench 0 compare --ringbolt "$OUR_SERVER" --etcd "$PEERS_DIR/bin/etcd" --directory "$WORK/compare" \
        --port $((CLIENT_PORT + 2)) "$@" --html "$WORK/compare.html" kube --nodes 500 --pods 100 --events 100 --duration 1s
    holds '.runs | all(.error == null and .operations[0].requests > 0)'
    holds '.probes | length > 0'
    holds '.warnings | all(contains("at its own rate") | not)'
    [ -z "$(must ls -A "$WORK/compare")" ] || fail "compare has left files"
}

check_saved_report() { # the report of a comparison, shown again
    "$BENCH" report "$REPORT" >"$WORK/out"
    is_summary
    says 'Histogram of the write latency'
    "$BENCH" report "$REPORT" --details >"$WORK/out"
    is_summary
    says '^| written to disk per .*B |' # the row's name wraps if the servers have long names
    "$BENCH" report --markdown "$REPORT" >"$WORK/out"
    says '^\*\*Verdict:\*\* '
    "$BENCH" report "$REPORT" --html "$WORK/again.html" >"$WORK/out"
    cmp "$WORK/compare.html" "$WORK/again.html" || fail "the page of a saved report differs"
    fails_with 'would replace the saved report' "$BENCH" report "$REPORT" --html "$REPORT"
    "$BENCH" diff "$REPORT" "$REPORT" --markdown --html "$WORK/diff.html" >"$WORK/out"
    says 'B has no regression'
    grep -q 'B has no regression' "$WORK/diff.html" || fail "the page of a diff has no verdict"
}

check_released_report() { # the figures that 0.5.0 printed for it, and a comparison with it
    local file=tests/compat/report1-bc0564b.json
    "$BENCH" report "$file" >"$WORK/out"
    says 'put: p50 *| 2.64 ms |  3.25 ms |'
    says 'server CPU per put *| 1.08 ms |   494 us | 2.2 times lower'
    says 'Histogram of the put latency'
    "$BENCH" diff "$file" "$file" >"$WORK/out"
    says 'B has no regression'
}

check_compared_reads() { # a fresh server is given keys to read: 1 000 of 256 bytes
    bench 0 compare --ringbolt "$OUR_SERVER" --etcd "$PEERS_DIR/bin/etcd" --directory "$WORK/compare" \
        --port $((CLIENT_PORT + 2)) --rounds 1 --tls --etcd-separate-http range a b --total 5
    holds '[.runs[].figures | from_entries | ."busiest thread per range" / ."server CPU per range"]
        | length == 2 and all(. > 0 and . <= 1)'
    holds '.warnings | any(contains("at its own rate"))'
    holds '[.runs[].figures[] | select(.name == "response size") | .value] | length >= 2 and all(. > 256000)'
}

check_transports() { # one report has both, each with its own floor
    bench 0 compare --ringbolt "$OUR_SERVER" --servers ringbolt --directory "$WORK/compare" --rounds 3 \
        put --rate 100 --total 5 --port $((CLIENT_PORT + 2)) --transport tcp,unix --rounds 1 --plot "$WORK/both.svg"
    holds '[.runs[].parameters.transport] == ["TCP", "Unix socket"] and .runs[1].baseline == .runs[0].server'
    says 'over TCP and a Unix socket; values: random, 8 B; keys: 1'
    says 'a paced Unix socket echo has'
    grep -q 'put over TCP and a Unix socket' "$WORK/both.svg" || fail "the plot lacks the transports"
}

check_wrong_programs() { # no report may name a product that was not measured
    local common=(--directory "$WORK/compare" --port $((CLIENT_PORT + 2)) --rounds 1 put --total 1)
    mkdir "$WORK/links"
    ln -s "$(realpath "$OUR_SERVER")" "$WORK/links/etcd"
    # With this flag, the endpoint serves no /metrics.
    PATH=$WORK/links:$PATH bench 1 compare --ringbolt "$OUR_SERVER" --etcd etcd --etcd-separate-http "${common[@]}"
    says 'is Ringbolt, not etcd'
    [ ! -e "$REPORT" ] || fail "there is a report about the wrong program"
    is_quick || { bench 1 compare --ringbolt "$PEERS_DIR/bin/etcd" --servers ringbolt "${common[@]}"; says 'is not Ringbolt'; }
}

check_default_comparison() { # its verdict comes first
    "$BENCH" compare --ringbolt "$OUR_SERVER" --etcd "$PEERS_DIR/bin/etcd" --directory "$WORK/compare" \
        --port $((CLIENT_PORT + 2)) --json "$REPORT" >"$WORK/out" 2>"$WORK/progress" || ended 0 $?
    holds '.runs | length >= 2 and all(.workload == "kube" and .error == null)'
    [[ $(tr '\n' ' ' <"$WORK/out") == "$(jq -r '.verdict | gsub("µ"; "u")' "$REPORT") "* ]] ||
        fail "the verdict is not first: $(head "$WORK/out")"
}

check_stalls() { # the benchmark is frozen for half of the time, which its probe takes for the machine's stalls
    local pid disks=("$WORK"/compare/{1,2,3})
    mkdir "${disks[@]}"
    "$BENCH" compare --ringbolt "$OUR_SERVER" --servers ringbolt --directory "$WORK/compare" --port $((CLIENT_PORT + 2)) \
        --members 3 "${disks[@]/#/--member-directory=}" --rounds 1 --repeat-stalled 20ms --json "$REPORT" \
        put --rate 100 --duration 1s >"$WORK/out" 2>&1 &
    pid=$!
    while kill -STOP $pid 2>/dev/null; do
        sleep 0.05
        find "${disks[@]}" -maxdepth 2 -name member >>"$WORK/members" 2>/dev/null || true
        kill -CONT $pid 2>/dev/null || true
        sleep 0.05
    done
    wait $pid || ended 0 $?
    holds '(.runs | length == 1) and (.report_warnings | index("runs repeated for a stall: 2"))'
    says 'round 1: the machine stalled for .* even in the calmest attempt'
    [ "$(sed 's|/bench\.[^/]*/member$||' "$WORK/members" | sort -u | wc -l)" = 3 ] || fail "a member's disk had no data"
    [ -z "$(must find "${disks[@]}" -mindepth 1)" ] || fail "compare has left files on a member's disk"
}

check_product() { # check_product PRODUCT
    pki_ca "$WORK/pki" ca
    pki_ca "$WORK/pki" other
    pki_cert "$WORK/pki" ca member member IP:127.0.0.1
    start_server "$1"
    check_workloads
    check_replay "$1"
    kill_server
    start_server "$1-small" --quota-backend-bytes=$((8 << 20))
    check_failures
    kill_server
    check_tls_and_auth "$1"
    echo "the workloads, a replay, their cleanup, failures by status, TLS and auth"
}

check_comparisons() {
    if is_quick; then
        check_compare --rounds 1
        holds '.runs | length == 2'
    else
        peers kine
        check_compare --kine "$PEERS_DIR/bin/kine" --members 1,3 --fsync safe,memory --rounds 2
        holds '[.runs[].server] | unique | length >= 7'
    fi
    check_saved_report
    check_released_report
    check_compared_reads
    check_transports
    check_wrong_programs
    check_stalls
    is_quick || check_default_comparison
}

case $1 in
    etcd) BIN=$PEERS_DIR/bin/etcd; check_product etcd ;;
    ringbolt) check_product ringbolt ;;
    compare) check_comparisons ;;
    guards) check_guards ;;
    stalled) start_server stalled; check_open_loop; check_searches; check_early_ends ;;
    running) check_two_running_servers ;;
    values) start_server random; check_values ;;
    measures) check_measures ;;
    *) fail "there is no part $1" ;;
esac
