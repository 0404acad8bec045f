#!/usr/bin/env bash
# Who loads a cluster, and who has changed it: `top`, the slow-request line, `--limit` with its reload,
# and `backup log`.
set -euo pipefail
CLIENT_PORT=${CLIENT_PORT:-24660}
source tests/suites/lib.sh
need curl jq
peers etcd
source tests/lib/members.sh
source tests/lib/secured.sh

VERSION=$("$BIN" --version | sed -n 's/^ringbolt Version: //p')

metric() { curl -fsS "$(client_url "$1")/metrics" | NAME=$2 awk '$1 == ENVIRON["NAME"] { print $2 }'; } # metric N SERIES

has_metric() { [ "$(metric "$1" "$2")" = "$3" ]; }

expect_metric() { wait_for "$PATIENCE" "$2 to be $3" has_metric "$@"; } # expect_metric N SERIES VALUE

configure() { # configure LIMIT...: of m4, a cluster of its own
    cat >"$WORK/m4.yaml" <<Y
data-dir: $WORK/m4/data
listen-client-urls: $(client_url 4)
advertise-client-urls: $(client_url 4)
listen-peer-urls: $(peer_url 4)
limit:
$(printf '  - %s\n' "$@")
Y
}

start_limited() {
    spawn 4 "$BIN" --config-file="$WORK/m4.yaml"
    await_ready 4
}

reload() {
    configure "$@"
    kill -HUP "${PIDS[4]}"
}

letters() { head -c "$1" /dev/zero | tr '\0' x; }

put_many() { local n; for n in $(seq 200); do at 4 put "$1" "$n" || return; done; }

check_limits() {
    local keys='{prefix="/keys/",resource="keys"}'
    configure /keys/,keys=2 /bytes/,bytes=4KiB /rate/,writes-per-second=1
    start_limited
    at 4 put /keys/1 a && at 4 put /keys/2 a
    fails_with 'the limit /keys/,keys=2 is reached' at 4 put /keys/3 a
    fails_with /keys/,keys=2 at 4 txn <<<$'\nput /free/1 a\nput /keys/3 a\n\n'
    expect_value 4 /free/1 ''
    at 4 put /keys/2 updated && at 4 put /keys0 outside
    at 4 del /keys/1 && at 4 put /keys/3 a

    at 4 put /bytes/1 "$(letters 4000)"
    fails_with /bytes/,bytes=4096 at 4 put /bytes/2 "$(letters 100)"
    fails_with /bytes/,bytes=4096 at 4 put /bytes/1 "$(letters 5024)"
    at 4 put /bytes/1 "$(letters 5023)"
    fails_with /rate/,writes-per-second=1 put_many /rate/1
    at 4 del /rate/1

    expect_metric 4 "ringbolt_limit_refused_total$keys" 2
    kill_members 4
    start_limited
    expect_metric 4 "ringbolt_limit_used$keys" 2
    fails_with /keys/,keys=2 at 4 put /keys/4 a

    reload /keys/,kyes=3
    expect_log 4 'unknown name .*kyes'
    fails_with /keys/,keys=2 at 4 put /keys/4 a
    : >"$WORK/m4.yaml"
    kill -HUP "${PIDS[4]}"
    expect_log 4 'the file is empty'
    configure /keys/,keys=9 # without a signal, so that no retry may read it
    sleep 1.5
    expect_metric 4 "ringbolt_limit$keys" 2
    reload /keys/,keys=3
    expect_metric 4 "ringbolt_limit$keys" 3
    expect_log 4 'a limit is removed.*/bytes/'
    at 4 put /keys/4 a && at 4 put /bytes/2 "$(letters 9000)"
    fails_with /keys/,keys=3 at 4 put /keys/5 a
    stop_members 4
}

check_history() { # each replaced value counts 1080 bytes, so the limit is passed by 19 and its grace by 24
    local used='ringbolt_limit_used{prefix="/loop/",resource="history-bytes"}' value n
    value=$(letters 1000)
    configure /loop/,history-bytes=20KiB c,writes-per-second=0
    start_limited
    for n in $(seq 20); do at 4 put /loop/hot "$value"; done
    fails_with '/loop/,history-bytes=20480 is reached; compact' at 4 put /loop/hot "$value"
    kill_members 4
    start_limited
    expect_metric 4 "$used" 20520
    fails_with history-bytes at 4 put /loop/hot "$value"
    for n in $(seq 6); do at 4 put /loop/quiet "$value"; done
    fails_with history-bytes at 4 put /loop/quiet "$value"
    at 4 del /loop/quiet
    at 4 txn <<<$'\nput compact_rev_key 1\n\n'
    at 4 compaction "$(revision_of 4)"
    expect_metric 4 "$used" 0
    at 4 put /loop/hot "$value"

    reload /keys/,keys=9 '/loop/*,keys=9' /lopo/,keys=9
    expect_log 4 'may not match.*"/loop/\*"'
    expect_log 4 'matches no key.*"/lopo/"'
    ! grep 'match.*"/keys/"' "$WORK/m4/log" || fail "a limit that matches is questioned"
    stop_members 4
}

top() { "$ADMIN" top --endpoints="$(client_url 1)" "$@"; }

top_has() { top --json --sort=written >"$WORK/top.json" && jq -e "$1" "$WORK/top.json"; }

as_app() { ETCDCTL_USER="app:$APP_PASSWORD" "$@"; }

flood() { while true; do as_app at 2 put $'/app/a\e[2J/key' "$(letters 5000)" || true; done; }

check_top() {
    local flooder
    flood >/dev/null 2>&1 &
    flooder=$!
    "$ETCDCTL" --endpoints="$(client_url 3)" watch /app/watched/ --prefix >/dev/null &
    wait_for "$PATIENCE" "the flood and the watcher in top" top_has '.clients[0].user == "app"
        and .prefixes[0].written_bytes_per_second > 0 and (.prefixes[0].prefix | startswith("/app/a"))
        and any(.prefixes[]; .prefix == "/app/watched/" and .watchers == 1)
        and ([.members[].role] | sort) == ["follower", "follower", "leader"]'
    kill $!
    top_has "all(.members[]; .version == \"$VERSION\" and .resident_bytes > 0)" >/dev/null || fail "$(cat "$WORK/top.json")"
    top --keys --json | jq -e 'any(.prefixes[]; .prefix | endswith("/key"))' >/dev/null || fail "top --keys lacks the key"
    top --interval=3s | tee "$WORK/top.txt"
    ! grep -q $'\e' "$WORK/top.txt" || fail "a key has reached the terminal as a control sequence"
    kill $flooder
    fails_with 'permission denied' as_app top
    expect_metric 2 "ringbolt_build_info{version=\"$VERSION\"}" 1
    stop_members 3
    wait_for "$PATIENCE" "top to show the stopped member" top_has '.members[2].role == "no answer"'
}

check_slow_line() {
    as_app put 2 /app/slow secret-value
    wait_for "$PATIENCE" "the slow-request line" grep -F '"key":"/app/slow"' "$WORK/m2/log"
    grep -F '"key":"/app/slow"' "$WORK/m2/log" | jq -es '.[0] | .user == "app" and (.remote | startswith("127.0.0.1:"))
        and .["request size"] == 25' >/dev/null || fail "$(grep -F /app/slow "$WORK/m2/log")"
    ! grep -e secret-value -e "$APP_PASSWORD" "$WORK/m2/log" || fail "the log has a value or a password"
}

backup() { "$ADMIN" backup "$1" --from="file://$WORK/backups" "${@:2}"; }

back_up() { "$ADMIN" backup run --once --endpoints="$(endpoints 1 2)" --to="file://$WORK/backups" 2>"$WORK/runner.log"; }

check_backup_log() {
    local before begin
    back_up
    begin=$(date -u +%FT%T.%NZ)
    put 1 /app/shop/1 a
    put 1 /app/shop/2 a
    put 1 /app/other a
    put 1 /app/shop/2 b
    before=$(revision_of 1)
    as_app at 1 del /app/shop/ --prefix
    back_up
    backup log --prefix=/app/shop/ --since="$begin" --json >"$WORK/changes"
    diff <(jq -r '"\(.revision) \(.user) \(.operation) \(.key)"' "$WORK/changes") - <<T || fail "backup log"
$((before - 3)) root create /app/shop/1
$((before - 2)) root create /app/shop/2
$before root update /app/shop/2
$((before + 1)) app delete /app/shop/1
$((before + 1)) app delete /app/shop/2
T
    [ -z "$(must backup log --until="$begin")" ] || fail "--until has no effect"
    fails_with 'the backups begin at' backup log --since=1h
    fails_with 'backup' backup restore --to-time=2020-01-01T00:00:00Z --data-dir="$WORK/early"
    ! grep -- "--to-revision $((before + 1))" "$WORK/output" || fail "a later revision is suggested"
}

check_limits >/dev/null
check_history >/dev/null
echo "limits refuse, survive a restart and reload"
FLAGS=(--warning-unary-request-duration=1us --bcrypt-cost=4)
start_cluster 1 2 3
enable_auth /app/
check_top
check_slow_line
check_backup_log
