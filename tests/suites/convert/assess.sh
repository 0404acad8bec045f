#!/usr/bin/env bash
# The parts of the suite `convert` that run `ringbolt-admin assess` on the real etcd and on its
# snapshots. Sourced by convert.sh.

assess() { # assess STATUS ARGUMENT...: the output is in $WORK/assessed, and has no stored value
    local status=0
    "$ADMIN" assess "${@:2}" >"$WORK/assessed" 2>&1 || status=$?
    [ $status = "$1" ] || fail "assess ${*:2} ended with $status: $(cat "$WORK/assessed")"
    ! grep -q confidential "$WORK/assessed" || fail "a key, a value or a password is printed"
}

says() { tr -s ' \n' ' ' <"$WORK/assessed" | grep -qF -- "$1" || fail "'$1' is not in: $(cat "$WORK/assessed")"; }

assessed() { jq -r "$1" "$WORK/assessed"; } # assessed FILTER

calls() { # calls URL: etcd's own count of the calls of each method
    curl -fsS "$1/metrics" | sed -nE 's/^grpc_server_started_total\{grpc_method="(\w+)".* ([1-9].*)/\1 \2/p'
}

expect_calls() { # expect_calls METRICS_URL CALLS: those of a live assessment of m1
    local made
    calls "$1" >"$WORK/calls"
    assess 0 --json --endpoints "$(client_url 1)"
    made=$(calls "$1" | awk 'FILENAME != "-" { before[$1] = $2; next } $2 > before[$1] { print $1, $2 - before[$1] }' \
        "$WORK/calls" - | sort | xargs)
    [ "$made" = "$2" ] || fail "a live assessment has made the calls '$made', and not '$2'"
}

put_small_keys() { # in one revision, each with the lease $1
    local key
    for key in $(seq 120); do printf 'put --lease=%s %s confidential\n' "$1" "$key"; done |
        { echo; cat; printf '\n\n'; } | at 1 txn >/dev/null
}

with_unit() { # with_unit STATUS LINE...: assesses before.db with a unit of these lines
    printf '%s\n' '[Service]' "${@:2}" >"$WORK/unit"
    assess "$1" "$WORK/before.db" --settings "$WORK/unit"
}

check_verdicts() { # beside a running m1
    with_unit 3 "EnvironmentFile=-$WORK/none" 'ExecStart=etcd --proxy=on'
    says 'a setting is refused: --proxy=on' && says 'none, which cannot be read here'
    with_unit 3 'Environment=ETCD_MAX_WALS=%i' 'ExecStart=etcd'
    with_unit 0 "EnvironmentFile=-$WORK/none" 'MemoryMax=1G' 'ExecStart=docker run -v /mnt:/data image etcd --data-dir=/data/a'
    says 'Some settings could not be checked' && says 'convert --dry-run --data-dir /mnt/a'
    with_unit 3 'ExecStart=etcd --data-dir=/var/lib/rancher/rke2/server/db/etcd'
    says 'restore a snapshot into an external Ringbolt'
    with_unit 1 'ExecStart=etcd'
    with_unit 3 'MemoryMax=16M' 'ExecStart=etcd --data-dir=/data'
    assess 3 --endpoints "$(client_url 1)" --settings "$WORK/unit"
    says 'the memory limit is 16.00 MiB; raise it'
    assess 1 "$WORK/unit"
    says "--settings $WORK/unit"
    fails_with "assess --settings $WORK/unit" "$BIN" convert --dry-run "$WORK/unit"
}

part_assess() {
    local lease bound stored commands http
    fresh
    start_etcd 1
    lease=$(at 1 lease grant 3600 | cut -d' ' -f2)
    for _ in 1 2 3 4 5; do put_small_keys "$lease"; done
    put 1 /registry/leases/kube-system/confidential confidential
    at 1 defrag >/dev/null # commits etcd's batch, so that its size is current

    # Beside a running etcd: no call that reads the store, and advice that works.
    expect_calls "$(client_url 1)" 'MemberList 1 Status 2'
    [ "$(assessed '[.verdict, .method, .store.keys, .needs.is_upper_bound] | join(" ")')" = 'ready too_few_voters 121 true' ] ||
        fail "wrong facts: $(cat "$WORK/assessed")"
    bound=$(assessed .needs.stored_bytes) commands=$(assessed '.next | join(" && ")')
    rm -f "$WORK/before.db"
    env -C "$WORK" PATH="$(dirname "$(realpath "$ADMIN")"):$(dirname "$ETCDCTL"):$PATH" sh -c "$commands" >"$WORK/assessed" 2>&1 ||
        fail "the next commands have failed: $(cat "$WORK/assessed")"
    says '1 member, 121 keys'
    fails_with 'run: ringbolt-admin assess' convert 1 --dry-run
    "$BIN" convert --dry-run -- --data-dir "$DATA" >"$WORK/assessed" || fail "a valid start line fails beside a running etcd"
    says 'etcd is running'
    fails_with "ringbolt-admin assess $WORK/before.db" "$BIN" convert --dry-run "$WORK/before.db"

    # A packed snapshot needs no folder to unpack it in.
    gzip <"$WORK/before.db" | TMPDIR=$WORK/none assess 0 --json -
    stored=$(assessed .needs.stored_bytes)
    [ "$bound" -ge "$stored" ] || fail "the bound $bound is below the stored size $stored"
    printf '%s\n' '[Service]' 'MemoryMax=16M' 'ExecStart=/usr/bin/etcd --no-such=confidential --max-wals=9' >"$WORK/unit"
    assess 3 "$WORK/before.db" --settings "$WORK/unit"
    says 'not defined: -no-such' && says 'the memory limit is 16.00 MiB; raise it' && says 'no effect: - --max-wals'
    head -c 20000 "$WORK/before.db" | assess 1 -
    check_verdicts

    # Without the metrics, a sample from four narrow ranges takes their place.
    stop_members 1
    http=$(client_url 2)
    BIN=$ETCD launch_1 --listen-client-http-urls="$http"
    await_ready 1
    expect_calls "$http" 'MemberList 1 Range 4 Status 2'
    says 'upper bounds are loose'

    stop_members 1
    launch_1 --listen-client-http-urls="$http"
    await_ready 1
    assess 4 --endpoints "$(client_url 1)"
    assess 4 --endpoints "$http"
    says 'run Ringbolt already'
    [ "$(curl -fsS "$http/metrics" | awk '/^ringbolt_store_stored_bytes/ { print $2 + 0 }')" = "$stored" ] ||
        fail "the converted store does not have the assessed size $stored"
    kill_members 1
}

is_assessed_as() { (MAY_FAIL=1 assess "$@") 2>/dev/null; }

part_assess_obstacles() {
    fresh --quota-backend-bytes=400000
    start_etcd 1 2 3
    put 1 key confidential
    wait_for "$PATIENCE" "a ready cluster" is_assessed_as 0 --endpoints "$(client_url 1)"
    if can_mix; then says 'one member at a time'; else says 'too old to be in one cluster'; fi

    stop_members 3
    wait_for "$PATIENCE" "a missing member" is_assessed_as 3 --endpoints "$(client_url 1)"
    says 'cannot reach the member m3'
    assess 1 --endpoints "$(client_url 3)"

    at 1 user add root:confidential >/dev/null
    at 1 user grant-role root root >/dev/null
    at 1 user add reader:confidential >/dev/null
    head -c 500000 /dev/zero | tr '\0' x | fails_with 'space exceeded' at 1 put large
    at 1 snapshot save "$WORK/full.db" >/dev/null 2>&1
    assess 3 "$WORK/full.db"
    says 'the alarm NOSPACE is active' && says "the members' health was not checked"
    at 1 auth enable >/dev/null 2>&1
    assess 3 --endpoints "$(client_url 1)" --user root:confidential
    says 'the alarm NOSPACE is active'
    assess 1 --endpoints "$(client_url 1)" --user reader:wrong
    says 'check --user and its password'
    kill_members 1 2
}

part_assess_peak() { # the estimate for a snapshot, beside the server's real peak
    local key estimate peak
    fresh
    start_etcd 1
    for key in $(seq 160); do head -c 700000 /dev/urandom | at 1 put "$key" >/dev/null; done
    at 1 snapshot save "$WORK/large.db" >/dev/null 2>&1
    stop_members 1
    assess 0 --json "$WORK/large.db"
    estimate=$(assessed .needs.peak_ram_bytes)
    start_cluster 1
    peak=$(awk '/^VmHWM/ { print $2 * 1024 }' "/proc/${PIDS[1]}/status")
    echo "estimate $estimate, peak $peak"
    [ "$estimate" -ge "$peak" ] || fail "the conversion has taken more memory than was estimated"
    kill_members 1
}
