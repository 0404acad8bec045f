#!/usr/bin/env bash
# ringbolt-tuning against real servers: the probe, every profile, and check on Ringbolt and etcd.
# The full tier also measures what two profiles claim, and compares the plan with a kube run.
# Arguments name the parts to run. PLAN_RUNS lists "NODES,PODS,CHURN,INTERVAL_S,SECONDS" to compare.
set -euo pipefail
CLIENT_PORT=${CLIENT_PORT:-24860}
source tests/suites/lib.sh
need jq openssl
peers etcd
source tests/lib/members.sh
source tests/lib/pki.sh
source tests/lib/secured.sh
[ -n "${BIN_DIR:-}" ] || build_tools ringbolt-bench ringbolt-tuning
TUNING=${BIN_DIR:-$TOOLS}/ringbolt-tuning
BENCH=${BIN_DIR:-$TOOLS}/ringbolt-bench
PROBE=$WORK/probe.json
# The run must include a whole cycle of WAL and checkpoint, which eight times the usual churn shortens.
# The pace of real clusters is "500,15000,2,300,960 5000,150000,20,300,960", on 12 GB of disk.
PLAN_RUNS=${PLAN_RUNS:-500,15000,16,20,360}

expect() { # expect STATUS TEXT ARGUMENT...: the tuner's exit code, and a text in its output
    local status=0
    "$TUNING" "${@:3}" >"$WORK/output" 2>&1 || status=$?
    [ $status = "$1" ] || fail "'${*:3}' ends with $status, not $1: $(cat "$WORK/output")"
    tr -s ' \n' ' ' <"$WORK/output" | grep -F -- "$2" >/dev/null ||
        fail "'${*:3}' does not say '$2': $(cat "$WORK/output")"
}

holds() { jq -e "$2" "$1" >/dev/null || fail "not true: $2, in $(cat "$1")"; } # holds FILE FILTER

has_open_file() { find "/proc/$1/fd" -lname "$2/*" | grep . || ! kill -0 "$1"; }

part_probe() {
    local directory=$WORK/probed pid
    mkdir "$directory"
    expect 0 'The disk is' probe --directory="$directory" --json="$PROBE"
    holds "$PROBE" '(.writes | length) == 8 and ([.round_trips[].socket] == ["unix", "tcp"])
        and all(.writes[], .round_trips[]; .count > 0) and .machine.cores >= 1'
    env --default-signal=INT "$TUNING" probe --directory="$directory" --io-engine=epoll >/dev/null &
    pid=$!
    wait_for "$PATIENCE" "the probe to begin" has_open_file $pid "$directory"
    kill -INT $pid 2>/dev/null || true
    wait $pid || true
    rmdir "$directory" || fail "the probe has left a file"
    expect 1 'writable directory' probe --directory="$directory"
    if [ "$(stat -fc %T /dev/shm)" = tmpfs ] && [ -w /dev/shm ]; then
        "$TUNING" probe --directory=/dev/shm --json=- >"$WORK/shm.json"
        holds "$WORK/shm.json" '.disk.storage == "memory" and .verdict.grade == "not durable"'
    fi
}

configure() { # configure N PROFILE [DATA_DIR]: the configuration of member N, in $WORK/mN.yaml
    rm -rf "$WORK/m$1"
    [ -f "$PROBE" ] || "$TUNING" probe --directory="$WORK" --json="$PROBE" >/dev/null
    expect 0 wrote advise --probe="$PROBE" --profile="$2" --port=$((CLIENT_PORT + 2 * $1)) \
        --data-dir="${3:-$WORK/m$1/data}" --output="$WORK/m$1.yaml" --force
}

is_serving() { at "$1" endpoint health || has_ended "$1"; }

serve() { # serve N: some profiles do not log that they are ready
    spawn "$1" "$BIN" --config-file="$WORK/m$1.yaml"
    wait_for "$PATIENCE" "m$1 to listen" bash -c ": </dev/tcp/127.0.0.1/$((CLIENT_PORT + 2 * $1))"
    wait_for "$PATIENCE" "m$1 to serve" is_serving "$1"
}

part_profiles() {
    local file profile url
    for file in tuning/profiles/*.toml; do
        profile=$(basename "$file" .toml)
        configure 1 "$profile"
        "$BIN" config check --config-file="$WORK/m1.yaml" | sed -n '/^Warnings/,/^$/s/^  //p' >"$WORK/warnings"
        ! grep -v 'writes can be lost' "$WORK/warnings" || fail "warnings for $profile"
        serve 1
        url=$(sed -n 's/^# *--etcd-servers=//p' "$WORK/m1.yaml")
        "$ETCDCTL" --endpoints="$url" --command-timeout=20s put key value >/dev/null
        expect 0 "ok fsync" check --all --endpoints="$url" --profile="$file" --top=0 --command-timeout=60s
        stop_members 1
    done
    expect 1 'add --force' advise --probe="$PROBE" --output="$WORK/m1.yaml"
    expect 0 'Chose the profile' advise --probe="$PROBE"
    expect 0 ',unix:///run/ringbolt/client.sock' advise --probe="$PROBE" --data-dir=/var/lib/ringbolt
    expect 0 'Chose the profile cloud-volume: the storage is a virtual disk with a p99 of 6.8 ms' \
        advise --probe=tests/compat/probe1-bc0564b.json
    expect 0 'The probed machine has the RAM' plan --nodes=100 --pods=1000 --probe=tests/compat/probe1-bc0564b.json
    expect 1 'would replace' plan --nodes=100 --pods=1000 --probe="$PROBE" --json="$PROBE"
    expect 1 'one of nvme' advise --probe="$PROBE" --profile=nvm
    expect 1 'not a valid probe' advise --probe="$WORK/m1.yaml"
    expect 2 'not in 1..' plan --nodes=0 --pods=0
    configure 1 nvme "$WORK/m1/a: \"b\" #c"
    serve 1
    stop_members 1
    [ -d "$WORK/m1/a: \"b\" #c/member/keyspaces" ] || fail "the data directory was not taken as text"
}

fill() { # fill N: 300 keys of 13 + 1 bytes, one of 12 + 5 000, and one that is no text
    local batch
    for batch in 1 2 3; do
        { echo; seq -f "put /app/many/$batch%02g v" 0 99; echo; echo; } | at "$1" txn >/dev/null
    done
    put "$1" /app/large/a "$(printf '%5000s' '' | tr ' ' x)"
    put "$1" $'/\xff\e[2J/a' v
}

keep_writing() { while at "$1" put /app/busy/a v >/dev/null; do :; done; }

has_counted_writes() { # has_counted_writes ARGUMENT...
    "$TUNING" check "$@" --json="$WORK/check.json" --watch-time=500ms --command-timeout=60s >"$WORK/output"
    jq -e 'any(.prefixes.top[]; .prefix == "/app/busy/" and .writes_per_s > 0)' "$WORK/check.json"
}

check_prefixes() { # check_prefixes N ARGUMENT...
    local writer
    fill "$1"
    keep_writing "$1" 2>/dev/null &
    writer=$!
    wait_for "$PATIENCE" "check to count writes" has_counted_writes "${@:2}"
    kill $writer
    holds "$WORK/check.json" '[.prefixes.top[] | select(.prefix != "/app/busy/") | [.prefix, .keys, .bytes]]
        == [["/app/large/", 1, 5012], ["/app/many/", 300, 4200], ["/\\xff\\u{1b}[2J/", 1, 9]]
        and any(.prefixes.top[]; .prefix == "/app/many/" and .versions >= 300)
        and all(.findings[]; .level != "problem" and .check != "prefixes" and .check != "metrics")'
    ! grep -q $'\e' "$WORK/output" || fail "a key has reached the terminal unescaped"
    expect 0 'about 4.2 kB' check "${@:2}" --read-bytes=30kB --watch-time=0 --prefix=/app/m --command-timeout=60s
}

part_etcd() {
    rm -rf "$WORK"/m?
    BIN=$PEERS_DIR/bin/etcd start_cluster 1
    check_prefixes 1 --endpoints="$(client_url 1)"
    holds "$WORK/check.json" '.members[0].server | startswith("etcd 3.")'
    kill -STOP "${PIDS[1]}"
    expect 1 'no answer within' check --endpoints="$(client_url 1)" --command-timeout=200ms
    kill_members 1
    expect 1 'refused' check --endpoints="$(client_url 1)"
}

tools_reach() { # tools_reach ENDPOINT: as root, with nothing but variables
    local words
    local -x ETCDCTL_ENDPOINTS=$1
    expect 0 '/app/many/' check --watch-time=0
    "$BENCH" put --total=3 >"$WORK/output" 2>&1 || fail "no load on $1: $(cat "$WORK/output")"
    for words in "put --total=3 --compact" "load --seconds=1 --compact-every=1"; do
        # shellcheck disable=SC2086
        ! "$BENCH" $words >"$WORK/output" 2>&1 || fail "'$words' compacts a server that only a variable names"
        grep -qF 'give it with --endpoints' "$WORK/output" || fail "'$words' says: $(cat "$WORK/output")"
    done
    "$ADMIN" backup run --once --to="file://$WORK/backups" 2>"$WORK/output" ||
        fail "no backup from $1: $(cat "$WORK/output")"
}

part_tools() { # all tools, on a member with TLS and authentication that has every kind of listener
    local writer pki=$WORK/tools CLIENT_SCHEME=https
    local -x ETCDCTL_CACERT=$pki/ca.crt ETCDCTL_CERT=$pki/root.crt ETCDCTL_KEY=$pki/root.key
    rm -rf "$WORK"/m?
    pki_ca "$pki" ca
    pki_cert "$pki" ca member member DNS:localhost,IP:127.0.0.1
    pki_cert "$pki" ca root root ''
    launch 1 --initial-cluster="$(initial_cluster 1)" --bcrypt-cost=4 --client-cert-auth \
        --listen-client-urls="$(client_url 1),unixs://$pki/tls.sock,unix://$pki/plain.sock" \
        --listen-client-http-urls="unix://$pki/http.sock" \
        --trusted-ca-file="$pki/ca.crt" --cert-file="$pki/member.crt" --key-file="$pki/member.key"
    await_ready 1
    fill 1
    { at 1 user add root:root-password && at 1 user grant-role root root && at 1 auth enable; } &>/dev/null
    local -x ETCDCTL_COMMAND_TIMEOUT=60s
    tools_reach "127.0.0.1:$((CLIENT_PORT + 2))"
    tools_reach "unix:$pki/tls.sock"
    ETCDCTL_ENDPOINTS=$(client_url 1) "$BENCH" load --seconds=1 --rate=20 --watchers=1 | grep -F ', 0 missing' >/dev/null ||
        fail "load has no watcher over TLS"
    expect 0 'ok leader' check --all --endpoints="$(client_url 1)" --top=0 --cacert=<(cat "$pki/ca.crt")
    expect 1 'Give --user' check --endpoints="unix:$pki/plain.sock"
    local -x ETCDCTL_USER=root ETCDCTL_PASSWORD=root-password
    expect 0 'plain.sock has no TLS' check --endpoints="unix:$pki/plain.sock" --top=0
    ETCDCTL_CACERT='' ETCDCTL_CERT='' ETCDCTL_KEY=''
    expect 2 'set both --cert and --key' check --endpoints="$(client_url 1)" --cert="$pki/root.crt"
    "$ADMIN" backup run --once --to="$WORK/none" --dial-timeout=soon 2>/dev/null && fail "a malformed duration is taken"
    [ $? = 1 ] || fail "a malformed connection flag of a backup does not exit with 1"
    tools_reach "unix:$pki/plain.sock"
    # This listener has the JSON gateway and the metrics, but no gRPC.
    while "$ETCDCTL" --endpoints="unix:$pki/plain.sock" put /app/busy/a v; do :; done &>/dev/null &
    writer=$!
    wait_for "$PATIENCE" "check to count writes" has_counted_writes --endpoints="unix:$pki/http.sock"
    kill $writer
    holds "$WORK/check.json" 'any(.prefixes.top[]; .prefix == "/app/many/" and .bytes == 4200)
        and all(.findings[]; .check != "prefixes" and .check != "metrics")'
    ! must "$BENCH" put --help | cat - "$WORK/check.json" | grep root-password || fail "the password is shown"
    kill_members 1
}

has_no_space() { ! at 1 put /app/fill "$(printf '%100000s' '')"; }

part_cluster() { # three members with mutual TLS and authentication. It changes the settings of members.sh
    local all tls
    rm -rf "$WORK"/m?
    use_mutual_tls
    pki_ca "$PKI" other
    pki_cert "$PKI" other stranger stranger DNS:stranger
    FLAGS+=(--quota-backend-bytes=400000 --bcrypt-cost=4)
    start_cluster 1 2 3
    all=--endpoints=$(endpoints 1 2 3)
    tls=(--cacert="$PKI/ca.crt" --cert="$PKI/gateway-client.crt" --key="$PKI/gateway-client.key")
    enable_auth /app/many/
    check_prefixes 1 "$all" "${tls[@]}" --user=root:root-password
    holds "$WORK/check.json" '[.members[].is_leader] | sort == [false, false, true]'
    ! grep -q root-password "$WORK/output" "$WORK/check.json" || fail "the password is shown"

    expect 1 'as --cacert' check "$all" --cacert="$PKI/other.crt"
    ETCDCTL_CERT='' ETCDCTL_KEY='' expect 1 'Give a --cert' check "$all" --cacert="$PKI/ca.crt"
    expect 1 'Give a --cert' check "$all" "${tls[0]}" --cert="$PKI/stranger.crt" --key="$PKI/stranger.key"
    expect 1 'needs https' check --endpoints="http://127.0.0.1:$((CLIENT_PORT + 2))"
    expect 1 'Check --user' check "$all" "${tls[@]}" --user=root:wrong
    tls+=(--command-timeout=60s)
    ETCDCTL_PASSWORD=$APP_PASSWORD expect 0 'permission denied' check "$all" "${tls[@]}" --user=app
    tls+=(--user=root:root-password --top=0)
    expect 1 'The plan expects a peak' check "$all" "${tls[@]}" --nodes=100 --pods=3000
    wait_for "$PATIENCE" "the quota to be reached" has_no_space
    expect 1 'alarm disarm' check "$all" "${tls[@]}"
    kill_members 3
    expect 1 'm3 is down' check --endpoints="$(client_url 1)" "${tls[@]}"
    kill_members 1 2
}

serve_beside_defaults() { # serve_beside_defaults PROFILE: as m2, and the default settings as m1
    configure 1 "$1"
    sed -i '/^initial-cluster:/q' "$WORK/m1.yaml"
    configure 2 "$1"
    serve 1
    serve 2
}

put_load() { # put_load N FLAG...: one client; the report is in $WORK/put.json
    "$BENCH" put --endpoints="unix://$WORK/m$1/data/client.sock" --val-size=500 --key-space-size=100 \
        --json="$WORK/put.json" "${@:2}" >/dev/null
}

written_bytes() { sed -n 's/^write_bytes: //p' "/proc/${PIDS[$1]}/io"; }

part_claims() {
    local n bytes=() p50=()
    serve_beside_defaults sd-card
    for n in 1 2; do
        bytes[n]=$(written_bytes $n)
        put_load $n --rate=100 --duration=15s
        bytes[n]=$(($(written_bytes $n) - bytes[n]))
    done
    stop_members 1 2
    echo "1 500 puts of 500 B write ${bytes[1]} bytes by default, and ${bytes[2]} with sd-card"
    [ $((3 * bytes[2])) -lt "${bytes[1]}" ] || fail "sd-card does not write less than a third"

    serve_beside_defaults latency-lab
    for n in 1 2 1 2 1 2; do
        put_load $n --duration=2s
        jq '.latency_us.p50 | round' "$WORK/put.json" >>"$WORK/p50.$n"
    done
    stop_members 1 2
    for n in 1 2; do p50[n]=$(sort -n "$WORK/p50.$n" | sed -n 2p); done
    echo "a lone put has a p50 of ${p50[1]} µs by default, and ${p50[2]} µs with latency-lab"
    [ "${p50[2]}" -lt "${p50[1]}" ] || fail "latency-lab is not faster"
}

compare_with_plan() { # compare_with_plan FIELD MEASURED
    local planned
    planned=$(jq ".expected.$1" "$WORK/plan.json")
    echo "$1: planned $planned, measured $2 ($((100 * planned / $2)) %)"
    [ $((4 * planned)) -ge $((3 * $2)) ] && [ $((4 * planned)) -le $((5 * $2)) ]
}

part_plan() {
    local run nodes pods churn interval seconds cluster load disk size status=0
    for run in $PLAN_RUNS; do
        IFS=, read -r nodes pods churn interval seconds <<<"$run"
        cluster=(--nodes="$nodes" --pods="$pods" --pod-churn="$churn" --compaction-interval="${interval}s")
        "$TUNING" plan "${cluster[@]}" --members=1 --json >"$WORK/plan.json"
        rm -rf "$WORK"/m?
        launch 1 --initial-cluster="$(initial_cluster 1)" \
            --quota-backend-bytes="$(jq .provide.quota_bytes "$WORK/plan.json")"
        await_ready 1
        "$BENCH" kube --endpoints="$(client_url 1)" "${cluster[@]}" --duration="${seconds}s" --compact &
        load=$! disk=0
        while kill -0 $load 2>/dev/null; do
            size=$(du -sB1 "$WORK/m1/data" 2>/dev/null | cut -f1) || true # files are renamed meanwhile
            disk=$((size > disk ? size : disk))
            sleep 1
        done
        wait $load || fail "the kube run has failed"
        echo "$run"
        compare_with_plan ram_bytes $((1024 * $(awk '/^VmHWM/ { print $2 }' "/proc/${PIDS[1]}/status"))) || status=1
        compare_with_plan disk_bytes $disk || status=1
        stop_members 1
    done
    [ $status = 0 ] || fail "the plan is off by more than 25 %"
}

# `cluster` is last, because it turns TLS on for all later members.
read -ra parts <<<"${*:-probe profiles etcd tools $(by_tier '' 'claims plan') cluster}"
for part in "${parts[@]}"; do
    "part_$part"
    echo "$part: passed after ${SECONDS}s"
done
