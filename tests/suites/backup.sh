#!/usr/bin/env bash
# `ringbolt-admin backup run` against real members: what it ships through failures restores exactly.
#   backup.sh [PART...]   default: all; the quick tier leaves out `broken`
set -euo pipefail
CLIENT_PORT=${CLIENT_PORT:-25000}
source tests/suites/lib.sh
need curl jq openssl
peers etcd
source tests/lib/members.sh
source tests/lib/parts.sh
source tests/lib/pki.sh
source tests/lib/secured.sh
if [ -n "${GO_CLIENT:-}" ]; then ln -s "$GO_CLIENT" "$WORK/client"; else build_client; fi
export GO_CLIENT=$WORK/client # for the parts

if [ $# != 1 ]; then
    # The longest come first.
    PARTS=(cluster large secured full slow fork etcdutl emptied clock restarted forced unmounted checksums ranges unreadable listing keyspaces memory alone)
    is_quick || PARTS=(broken "${PARTS[@]}")
    [ $# = 0 ] || PARTS=("$@")
    side_by_side 3 20 "${PARTS[@]}"
    exit
fi

touch "$WORK/runner.log"
METRICS=127.0.0.1:$((CLIENT_PORT + 10))
RUNNER=
STORE=$WORK/store
FAILURE_LOG=$WORK/runner.log # `fail` shows its end

backup() { "$ADMIN" backup "$1" --from="file://$STORE" "${@:2}"; }

start_runner() { # start_runner ENDPOINTS [flags]
    "$ADMIN" backup run --to="file://$STORE" --max-lag="${MAX_LAG:-400ms}" --listen-metrics="$METRICS" \
        --endpoints="$1" "${@:2}" 2>>"$WORK/runner.log" &
    RUNNER=$!
}

stop_runner() { # stop_runner [PID]
    kill -TERM "${1:-$RUNNER}"
    wait "${1:-$RUNNER}" || fail "the runner's stop ended with $?"
}

kill_runner() {
    kill -9 "$RUNNER"
    wait "$RUNNER" 2>/dev/null || true
}

metric() { curl -fsS "$METRICS/metrics" | awk -v name="ringbolt_backup_$1" '$1 == name { printf "%.0f\n", $2 }'; }

reaches() { [ "$(metric "$1")" -ge "$2" ]; }

await_metric() { wait_for "$PATIENCE" "$1 to reach $2" reaches "$@"; }

has_health() { [ "$(curl -s -o /dev/null -w '%{http_code}' "$METRICS/healthz")" = "$1" ]; }

has_logged() { grep -qE "$1" "$WORK/runner.log"; }

await_log() { wait_for "$PATIENCE" "the runner to log '$1'" has_logged "$1"; }

await_shipped() { await_metric log_revision $(($(revision_of "$1") + ${2:-0})); } # await_shipped N [MORE]

expect_unbroken_log() {
    ! has_logged 'has a gap|has forked' || fail "the log was not continued"
    backup list --json | jq -e '.ranges | length == 1 and .[0].restorable' >/dev/null ||
        fail "the store is not one range: $(backup list)"
}

start_restored() { # start_restored [flags of restore]: as m4
    rm -rf "$WORK/m4"
    backup restore --data-dir="$WORK/m4/data" --name=m4 --initial-cluster="$(initial_cluster 4)" \
        --initial-advertise-peer-urls="$(peer_url 4)" "$@" >"$WORK/restore.out" 2>&1 ||
        fail "restore $*: $(cat "$WORK/restore.out")"
    restart 4
}

keys_of() { answer "$1" get "" --prefix -w fields | grep -aE '^"(Key|Value|.*[a-z]Revision|Version|Lease)"' | cksum; }

expect_restored_like() { # expect_restored_like N [flags of restore]: the newest backup has the keys of that member
    start_restored "${@:2}"
    [ "$(keys_of 4)" = "$(keys_of "$1")" ] || fail "the newest backup differs from m$1"
    kill_members 4
}

offered_flag() { # offered_flag STATE REVISION: as the refusal of a plain restore offers it
    rm -rf "$WORK/m4"
    ! backup restore --data-dir="$WORK/m4/data" >"$WORK/restore.out" 2>&1 || fail "an emptied store is restored"
    grep -E " $1 .* $2 +[0-9]+ +--" "$WORK/restore.out" | sed 's/.* \(--[a-z-]*\) /\1=/' | grep . ||
        fail "revision $2 is not offered: $(cat "$WORK/restore.out")"
}

expect_refusal() { # expect_refusal PATTERN FLAG...
    local status=0
    timeout "$PATIENCE" "$ADMIN" backup run --to="file://$STORE" "${@:2}" 2>"$WORK/refusal" || status=$?
    { [ $status = 1 ] && grep -qE "$1" "$WORK/refusal"; } || fail "${*:2} ended with $status: $(cat "$WORK/refusal")"
}

# Three members under load.

lose_leaders() {
    local old rest
    await_leader 1 2 3
    old=$LEADER
    mapfile -t rest < <(others "$old")
    kill_members "$old"
    await_shipped "${rest[0]}" 50
    restart "$old"
    # A frozen leader keeps its connections open.
    await_leader 1 2 3
    old=$LEADER
    mapfile -t rest < <(others "$old")
    kill -STOP "${PIDS[old]}"
    await_leader "${rest[@]}"
    await_shipped "$LEADER" 50
    kill -CONT "${PIDS[old]}"
}

lose_store() {
    mv "$STORE" "$STORE.away"
    wait_for "$PATIENCE" "/healthz to fail" has_health 503
    await_metric 'errors_total{operation="poll"}' 2
    mv "$STORE.away" "$STORE"
    await_shipped 1 50
    wait_for "$PATIENCE" "/healthz to recover" has_health 200
}

share_store() { # a second runner on a follower, with its own segments and full backups
    local second
    await_leader 1 2 3
    "$ADMIN" backup run --to="file://$STORE" --max-lag=300ms --schedule='* * * * * *' \
        --endpoints="$(client_url $((LEADER % 3 + 1)))" 2>"$WORK/second.log" &
    second=$!
    wait_for "$PATIENCE" "a second runner's full backup" grep -q 'stored a full backup' "$WORK/second.log"
    await_shipped 1 "$(by_tier 50 500)"
    stop_runner $second
}

check_samples() {
    local first revision count
    first=$(backup list --json | jq '.ranges[0].first_revision')
    count=$(by_tier 3 20)
    find "$WORK/samples" -type f -printf '%f\n' | awk -v first="$first" '$1 >= first' | shuf -n "$count" >"$WORK/chosen"
    [ "$(wc -l <"$WORK/chosen")" = "$count" ] || fail "too few samples"
    while read -r revision; do
        start_restored --to-revision="$revision"
        "$WORK/client" sampled -endpoint "$(client_url 4)" | diff "$WORK/samples/$revision" - ||
            fail "the restore to revision $revision differs"
        kill_members 4
    done <"$WORK/chosen"
    echo "equal to the store at the revisions $(sort -n "$WORK/chosen" | xargs)"
}

check_idle() {
    local before
    await_shipped 1
    before=$(find "$STORE/log" -type f | wc -l)
    await_metric log_timestamp_seconds $(($(date +%s) + 2))
    [ "$(find "$STORE/log" -type f | wc -l)" = "$before" ] || fail "an idle cluster adds log segments"
    curl -fsS "$METRICS/metrics" | grep -oE '^ringbolt_backup_[a-z_]+' >"$WORK/served"
    ! must grep -oE 'ringbolt_backup_[a-z_]+' server/packaging/monitoring/alerts.yaml | grep -vxFf "$WORK/served" ||
        fail "the alert rules use these metrics, which are not served"
}

part_cluster() {
    local load time flags=(--full-interval="$(by_tier 2s 5s)" --command-timeout=3s --dial-timeout=1s)
    FLAGS=(--heartbeat-interval=50 --election-timeout=500)
    start_cluster 1 2 3
    mkdir "$WORK/samples"
    "$WORK/client" sample -endpoint "$(endpoints 1 2 3)" -noted "$WORK/samples" &
    load=$!
    start_runner "$(endpoints 1 2 3)" "${flags[@]}"
    await_shipped 1 "$(by_tier 50 2000)"
    lose_leaders
    for _ in $(seq "$(by_tier 1 5)"); do
        kill_runner
        start_runner "$(endpoints 1 2 3)" "${flags[@]}"
        await_shipped 1 "$(by_tier 50 300)"
    done
    lose_store
    share_store
    kill -TERM $load
    wait $load
    put 1 clock before
    time=$(date -u +%FT%T.%NZ)
    put 1 clock after
    check_idle
    # With a long interval, only the stop can ship the last write.
    stop_runner
    MAX_LAG=1h start_runner "$(endpoints 1 2 3)"
    wait_for "$PATIENCE" "a first poll" has_health 200
    put 1 last write
    stop_runner
    expect_unbroken_log
    expect_restored_like 1
    kill_members 1 2 3
    backup verify >"$WORK/verify.out" 2>&1 || fail "verify: $(cat "$WORK/verify.out")"
    start_restored --to-time="$time"
    expect_value 4 clock before
    kill_members 4
    check_samples
}

# One member.

checkpoints() { grep -c 'checkpoint written' "$WORK/m1/log"; }

has_checkpoints() { [ "$(checkpoints)" -ge "$1" ]; }

fill_until_checkpoint() { # that takes 64 MiB
    local wanted=$(($(checkpoints) + 1))
    until has_checkpoints $wanted; do
        "$WORK/client" fill -endpoint "$(client_url 1)" -noted "$WORK/filled" -rounds 1 >/dev/null
        answer 1 compact --physical "$(revision_of 1)" >/dev/null
    done
}

part_alone() {
    FLAGS=(--listen-client-urls="$(client_url 1),unix://$WORK/m1.sock")
    start_cluster 1
    start_runner "unix://$WORK/m1.sock"
    put 1 first write
    await_shipped 1
    is_quick || pause_over_checkpoints
    kill -STOP "$RUNNER"
    put 1 not shipped
    kill_members 1
    restart 1
    kill -CONT "$RUNNER"
    put 1 after restart
    stop_runner
    expect_unbroken_log
    is_quick || lose_log
    FLAGS=()
    expect_restored_like 1
    kill_members 1
}

pause_over_checkpoints() { # the member retains the log, which then outgrows the store
    kill -STOP "$RUNNER"
    fill_until_checkpoint
    fill_until_checkpoint
    kill -CONT "$RUNNER"
    await_metric 'written_objects_total{kind="full"}' 2
    put 1 after checkpoints
    await_shipped 1
}

lose_log() { # a restarted member has forgotten the runner
    stop_members 1
    restart 1
    fill_until_checkpoint
    MAX_LAG=1h start_runner "unix://$WORK/m1.sock" --keep=1 --keep-log=0s
    await_log 'the log has a gap'
    await_log 'pruned old backups'
    # After a gap the runner polls sooner than --max-lag asks. The end of the full backup causes one poll anyway.
    put 1 after gap
    await_shipped 1
    put 1 after gap
    await_shipped 1
    stop_runner
    backup list --json | jq -e '.fulls | length == 1' >/dev/null || fail "--keep=1 has left: $(backup list)"
}

once() { "$ADMIN" backup run --once --to="file://$STORE" --endpoints="$(client_url 1)" "$@" 2>>"$WORK/runner.log"; }

# A copy of the data directory goes on with the same cluster id, term, indexes and revisions.
part_fork() {
    start_cluster 1
    put 1 common value
    stop_members 1
    cp -a "$WORK/m1/data" "$WORK/m1/copy"
    restart 1
    put 1 history lost
    once
    truncate -s 100 "$STORE"/full/*
    once
    backup verify >/dev/null || fail "--once relies on a damaged backup of an idle cluster"
    kill_members 1
    rm -r "$WORK/m1/data"
    mv "$WORK/m1/copy" "$WORK/m1/data"
    restart 1
    put 1 history kept
    put 1 only here
    start_runner "$(client_url 1)"
    await_metric 'log_breaks_total{reason="fork"}' 1
    await_shipped 1
    expect_restored_like 1
    expect_resets 'loss 3 2'
    # The indexes of a restored member start again, below the end of the log.
    kill_members 1
    rm -r "$WORK/m1/data"
    backup restore --data-dir="$WORK/m1/data" --name=m1 --initial-cluster="$(initial_cluster 1)" \
        --initial-advertise-peer-urls="$(peer_url 1)" >/dev/null
    restart 1
    put 1 history restored
    await_metric 'log_breaks_total{reason="fork"}' 2
    await_shipped 1
    expect_restored_like 1
    curl -fsS "$(client_url 1)/v3/maintenance/alarm" -d '{"action": "ACTIVATE", "alarm": "CORRUPT"}' >/dev/null
    await_log 'CORRUPT alarm: THIS BACKUP MAY HOLD WRONG DATA'
    stop_runner
    kill_members 1
    echo "a copied and a restored member each start a new chain"
}

# Two of three members are restored with etcdutl, twice. The cluster is mixed until the third is back.
part_etcdutl() {
    local n life fulls
    FLAGS=(--heartbeat-interval=50 --election-timeout=500)
    start_cluster 1 2 3
    # With fewer revisions than a start has log entries, the restored store would look newly founded.
    for _ in {1..20}; do put 1 life first; done
    at 1 snapshot save "$WORK/snapshot" >/dev/null 2>&1
    start_runner "$(endpoints 1 2 3)"
    await_shipped 1
    kill_members 3
    for life in second third; do
        fulls=$(metric 'written_objects_total{kind="full"}')
        kill_members 1 2
        for n in 1 2 3; do
            rm -r "$WORK/m$n/data"
            "$PEERS_DIR/bin/etcdutl" snapshot restore "$WORK/snapshot" --data-dir="$WORK/m$n/data" --name=m$n \
                --initial-cluster="$(initial_cluster 1 2 3)" --initial-advertise-peer-urls="$(peer_url $n)" 2>/dev/null
        done
        restart 1 2
        await_metric 'written_objects_total{kind="full"}' $((fulls + 1))
        for n in 1 2; do
            make_leader $n 1 2
            await_metric log_timestamp_seconds $(($(date +%s) + 1))
            put 1 life $life --lease="$(answer 1 lease grant 600 | cut -d' ' -f2)"
            await_shipped 1
        done
        [ "$(metric 'written_objects_total{kind="full"}')" = $((fulls + 1)) ] || fail "the log was not continued"
        expect_restored_like 1
    done
    restart 3
    await_metric 'written_objects_total{kind="full"}' $((fulls + 2))
    put 3 life finished
    await_shipped 3
    stop_runner
    expect_restored_like 3
    backup verify --all >/dev/null
    echo "the log of a cluster that etcdutl has restored is shipped"
}

# Accidents, after each of which a pruning must keep the last state with keys.

prune_twice() { for _ in 1 2; do once --keep=1 --keep-log=0s || fail "a backup has failed"; done; }

expect_resets() { # expect_resets "CAUSE REVISION KEYS"...: as `list` names them
    diff <(printf '%s\n' "$@") <(backup list --json | jq -r '.resets[] | "\(.cause) \(.last_revision) \(.keys)"') ||
        fail "other states are kept: $(backup list)"
}

expect_kept() { # expect_kept REVISION KEY VALUE: `list` names a flag that restores it
    local flag
    flag=$(backup list --json | jq -r ".resets[] | select(.last_revision == $1).restore_with")
    backup list | grep -qF -- "$flag" || fail "the table lacks $flag"
    start_restored "${flag/ /=}"
    expect_value 4 "$2" "$3"
    kill_members 4
}

expect_offered() { # expect_offered REVISION KEY VALUE: a plain restore refuses, with a flag that restores it
    local flag
    flag=$(offered_flag 'before a reset' "$1")
    start_restored "$flag"
    expect_value 4 "$2" "$3"
    kill_members 4
}

lose_disk() {
    kill_members 1
    rm -r "$WORK/m1/data"
    start_cluster 1
}

# A member loses its disk twice, and starts empty under the same cluster id.
part_emptied() {
    start_cluster 1
    for _ in 1 2 3 4; do put 1 life first; done
    prune_twice
    lose_disk
    for _ in 1 2; do put 1 life second; done
    prune_twice
    lose_disk
    prune_twice
    expect_offered 3 life second
    grep -q "Restored revision 3 " "$WORK/restore.out" || fail "another revision is restored"
    for _ in 1 2; do put 1 life third; done
    prune_twice
    kill_members 1
    expect_resets 'new history 5 1' 'new history 3 1'
    expect_offered 5 life first
    expect_offered 3 life second
    [ "$(backup verify 2>/dev/null | awk 'NR > 1 { print $5 }' | xargs)" = '3 3 5' ] || fail "verify skips an offered state"
    backup prune --keep=1 --keep-resets=1 >/dev/null
    expect_kept 3 life second
}

# The clock was a century ahead during the first backup, whose name is all that the runner reads.
part_clock() {
    local fulls life
    start_cluster 1
    for _ in 1 2 3 4; do put 1 life first; done
    once || fail "the backup has failed"
    fulls=("$STORE"/full/*)
    mv "${fulls[0]}" "${fulls[0]/\/full\/20//full/21}"
    lose_disk
    for life in second third; do
        put 1 life $life
        prune_twice
        expect_restored_like 1 "$(offered_flag newest "$(revision_of 1)")"
    done
    expect_resets 'new history 5 1'
    [ "$(backup list --json | jq -c '[.fulls[].revision]')" = '[5,2,3]' ] || fail "other backups stay: $(backup list)"
}

# Each start in memory mode is empty, and has a higher revision than all before.
part_restarted() {
    local revision
    FLAGS=(--fsync=memory)
    start_cluster 1
    put 1 precious value
    revision=$(revision_of 1)
    prune_twice
    for _ in 1 2; do
        kill_members 1
        restart 1
        prune_twice
    done
    kill_members 1
    FLAGS=()
    expect_resets "loss $revision 1"
    expect_offered "$revision" precious value
}

# The log goes on through --force-new-cluster. Clients see its fence, which no backup has at first.
part_forced() {
    local seen
    start_cluster 1 2
    put 1 before backup
    once
    put 1 before force
    kill_members 1 2
    launch 1 --initial-cluster="$(initial_cluster 1 2)" --force-new-cluster
    await_ready 1
    put 1 before nothing
    seen=$(revision_of 1)
    start_restored
    [ "$(revision_of 4)" -gt $((20 * seen)) ] || fail "the restore is not far above the forced cluster"
    kill_members 4
    prune_twice
    kill_members 1
    expect_resets 'new history 3 1'
    expect_kept 3 before force
    backup verify --all >/dev/null || fail "the log across the fence does not verify"
}

# The disk of the backups is full of old ones, or of what a killed upload has left.

fill_with_backups() {
    for _ in {1..6}; do
        put 1 small value
        once || return 0
    done
    fail "the disk has not become full"
}

part_full() {
    unshare -m true 2>/dev/null || { not_checked "a full backup disk, which needs root"; return; }
    unshare -m bash "$0" full_mounted
}

part_full_mounted() {
    local leftover=$STORE/uploads/20260101T000000.000000000Z_0000000000000001
    mkdir "$STORE"
    mount -t tmpfs -o size=1m none "$STORE"
    start_cluster 1
    head -c 230000 /dev/urandom | at 1 put large >/dev/null
    fill_with_backups
    ! once --keep=9 || fail "backups were deleted that --keep keeps"
    has_logged 'No space left.*--keep' || fail "the error does not say what to do"
    once --keep=2 || fail "--once has not made room"
    [ "$(find "$STORE/full" -type f | wc -l)" = 2 ] || fail "--keep=2 has left: $(backup list)"
    fill_with_backups
    start_runner "$(client_url 1)" --keep=2 --full-interval=1s
    await_metric full_revision "$(revision_of 1)"
    stop_runner
    ! cat /dev/zero >"$leftover" 2>/dev/null || fail "the disk has no end"
    touch -d '1 minute ago' "$leftover"
    put 1 after leftover
    start_runner "$(client_url 1)"
    await_shipped 1
    stop_runner
    expect_restored_like 1
    kill_members 1
    umount "$STORE"
}

# The volume of the backups is not mounted at first, and later goes away under the runner.

part_unmounted() {
    unshare -m true 2>/dev/null || { not_checked "a volume that is not mounted, which needs root"; return; }
    unshare -m bash "$0" unmounted_alone
}

part_unmounted_alone() {
    local volume=$WORK/volume
    STORE=$volume/backups/main
    mkdir "$volume"
    start_cluster 1
    expect_refusal 'does not exist; mount' --once --endpoints="$(client_url 1)"
    # The disk below the volume has the same folders, as an earlier release may have left them.
    mkdir -p "$STORE"/{full,log,uploads} "$WORK/disk/backups"
    mount --bind "$WORK/disk" "$volume"
    start_runner "$(client_url 1)"
    await_shipped 1
    umount --lazy "$volume"
    put 1 while unmounted
    await_log 'not mounted any more'
    [ -z "$(must find "$volume" -type f)" ] || fail "the runner writes below the volume"
    mount --bind "$WORK/disk" "$volume"
    await_shipped 1
    stop_runner
    expect_restored_like 1
    kill_members 1
    cp -a "$WORK/disk/backups/main" "$WORK/outdated"
    umount "$volume"
    cp -aT "$WORK/outdated" "$STORE"
    echo "server:/backups $volume nfs" >"$WORK/fstab"
    [ -f /etc/fstab ] || { not_checked "a restore from below a volume, which needs /etc/fstab"; return; }
    mount --bind "$WORK/fstab" /etc/fstab
    ! backup restore --data-dir="$WORK/stale" >"$WORK/restore.out" 2>&1 || fail "a restore reads below the volume"
    grep -q 'but not mounted' "$WORK/restore.out" || fail "the restore says: $(cat "$WORK/restore.out")"
}

# Over a slow link.

start_throttled() { # start_throttled BYTES_A_SECOND BYTES_A_CONNECTION [flags]: a runner, through $PROXY
    local port=$((CLIENT_PORT + 11))
    "$WORK/client" throttle -port $port -endpoint "$(client_url 1 | cut -d/ -f3)" -rate "$1" -limit "$2" &
    PROXY=$!
    start_runner "127.0.0.1:$port" "${@:3}"
}

stop_throttled() {
    stop_runner
    kill "$PROXY"
    wait "$PROXY" || true
}

put_large() { head -c "$1" /dev/zero | tr '\0' x | at 1 put large --max-request-bytes=$((2 * $1)) >/dev/null; }

part_slow() { # one message takes longer than --command-timeout
    start_cluster 1
    start_throttled 400000 0 --command-timeout=1s
    await_shipped 1
    put_large 1400000
    await_shipped 1
    stop_throttled
    expect_unbroken_log
    expect_restored_like 1
    kill_members 1
}

part_large() { # one value is larger than the memory budget, in the log and in a full backup
    FLAGS=(--max-request-bytes=$((32 << 20)) --memory-budget=$((16 << 20)))
    start_cluster 1
    start_throttled 10000000 0 --full-interval=1s
    await_shipped 1
    put_large 25000000
    await_metric full_revision "$(revision_of 1)"
    stop_throttled
    ! grep 'shedding a client' "$WORK/m1/log" || fail "the runner was shed"
    expect_unbroken_log
    kill_members 1
    FLAGS=()
    start_restored
    [ "$(answer 4 get large --print-value-only | wc -c)" = 25000001 ] || fail "the large value is not restored"
    kill_members 4
}

part_broken() { # an entry that never arrives does not stop the full backups for good
    start_cluster 1
    start_throttled 10000000 500000
    await_shipped 1
    put_large 1400000
    put 1 large small
    answer 1 compact --physical "$(revision_of 1)" >/dev/null
    PATIENCE=120 await_log 'has a gap.*transfers of the log have failed'
    await_shipped 1
    stop_throttled
    expect_restored_like 1
    kill_members 1
}

# In a mock of S3.

start_s3_mock() { # sets MOCK, and the variables that keep the tool at this mock
    local port=$((CLIENT_PORT + 11))
    mkdir -p "$STORE"
    "$WORK/client" s3mock -port $port -noted "$STORE" &
    MOCK=$!
    unset "${!AWS_@}"
    export AWS_ACCESS_KEY_ID=test AWS_SECRET_ACCESS_KEY=test NO_PROXY=127.0.0.1 no_proxy=127.0.0.1
    export AWS_ENDPOINT_URL=http://127.0.0.1:$port AWS_METADATA_ENDPOINT=http://127.0.0.1:$port
    wait_for "$PATIENCE" "the mock" curl -s "$AWS_ENDPOINT_URL/none"
}

stop_s3_mock() {
    kill "$MOCK"
    wait "$MOCK" || true
}

once_in() { "$ADMIN" backup run --once --to="s3://$1" --endpoints="$(client_url 1)" "${@:2}" 2>>"$WORK/runner.log"; }

expect_verified() { # expect_verified BUCKET: up to the revision of m1
    "$ADMIN" backup verify --from="s3://$1" | awk 'NR == 2 { print $5 }' | grep -qx "$(revision_of 1)" ||
        fail "$1 does not restore the newest revision"
}

part_checksums() { # one bucket demands them and one refuses them; the full tier uploads in parts too
    local bucket n
    start_cluster 1
    start_s3_mock
    ! once_in locked --s3-checksum=false || fail "--s3-checksum=false has sent one"
    for n in 0 $(by_tier 1 18); do
        while ((n-- > 0)); do head -c 1000000 /dev/urandom | at 1 put "large$n" >/dev/null; done
        for bucket in locked plain; do
            once_in $bucket || fail "no backup in the bucket $bucket"
            expect_verified $bucket
        done
    done
    [ "$(grep -c 'takes no checksums' "$WORK/runner.log")" = 2 ] || fail "not one warning for each refused run"
    stop_s3_mock
    kill_members 1
}

part_ranges() { # servers that answer a range with status 200; the backup takes four reads
    local reads n
    start_cluster 1
    start_s3_mock
    for n in $(seq 13); do head -c 1000000 /dev/urandom | at 1 put "large$n" >/dev/null; done
    for reads in status-200 whole; do
        echo $reads >"$STORE/reads"
        once_in $reads || fail "no backup on a server of the kind $reads"
        : >"$STORE/served"
        expect_verified $reads
        [ "$(wc -l <"$STORE/served")" = 2 ] || fail "not one request for the first piece and one for the rest"
    done
    : >"$STORE/served"
    touch "$STORE/break"
    expect_verified whole
    [ ! -e "$STORE/break" ] || fail "no download was broken off"
    stop_s3_mock
    kill_members 1
}

fulls_in() { "$ADMIN" backup list --from="s3://$1" --json | jq -r '.fulls[].name'; }

start_runner_in() { # start_runner_in BUCKET [flags]
    "$ADMIN" backup run --to="s3://$1" --endpoints="$(client_url 1)" --max-lag=200ms --listen-metrics="$METRICS" \
        "${@:2}" 2>>"$WORK/runner.log" &
    RUNNER=$!
}

expect_fulls() { [ "$(fulls_in any | wc -l)" = "$1" ] || fail "not $1 full backups $2"; } # expect_fulls COUNT WHEN

part_unreadable() { # backups that cannot be read back are still stored, but push out no older one
    local n
    start_cluster 1
    start_s3_mock
    once_in any || fail "no first backup"
    echo "denied $(fulls_in any)" >"$STORE/reads"
    ! once_in any --keep=1 || fail "--once has succeeded, though only an older backup can be read"
    echo altered >"$STORE/reads"
    ! once_in any --keep=1 || fail "--once has succeeded, though its backup comes back altered"
    has_logged 'differs from what was written' || fail "the cause is not logged"
    expect_fulls 3 "after two unreadable ones"

    start_runner_in any --keep=1 --full-interval=200ms
    for n in 1 2 3; do
        put 1 key $n
        await_metric full_revision "$(revision_of 1)"
    done
    stop_runner
    [ "$(fulls_in any | wc -l)" -ge 6 ] || fail "a runner has pruned beside unreadable backups"

    # A runner whose next full backup is an hour away finds out at its start, and recovers by itself.
    echo "denied $(fulls_in any | sed -n 1p)" >"$STORE/reads"
    : >"$WORK/runner.log"
    start_runner_in any
    await_log 'cannot be read back'
    put 1 while unreadable
    await_shipped 1
    has_health 503 || fail "/healthz succeeds"
    [ "$(metric readable)" = 0 ] || fail "the backup counts as readable"
    rm "$STORE/reads"
    await_metric readable 1
    await_metric healthy 1
    stop_runner

    echo denied >"$STORE/reads"
    once_in any --keep=1 || fail "write-only credentials are refused"
    has_logged 'these credentials cannot read' || fail "write-only credentials get no warning"
    expect_fulls 1 "with write-only credentials"
    stop_s3_mock
    kill_members 1
}

part_listing() { # the log is shipped while a listing hangs, and a listing finds deleted objects
    start_cluster 1
    start_s3_mock
    start_runner_in any
    await_shipped 1
    touch "$STORE/hold" "$STORE/fail"
    put 1 after failure
    wait_for "$PATIENCE" "a listing" test -e "$STORE/held"
    put 1 during listing
    await_shipped 1
    ! has_logged 'cannot list' || fail "the log has waited for the end of the listing"
    touch "$STORE/wipe"
    rm "$STORE/hold"
    await_log 'objects of the newest backup are missing'
    await_metric 'written_objects_total{kind="full"}' 2
    put 1 after loss
    stop_runner
    expect_verified any
    stop_s3_mock
    kill_members 1
}

part_secured() {
    local endpoint
    use_mutual_tls
    endpoint=$(client_url 1)
    openssl rand -hex 32 >"$WORK/secret"
    FLAGS+=(--bcrypt-cost=4 --auth-token="jwt,sign-method=HS256,priv-key=$WORK/secret,ttl=2s")
    start_cluster 1
    # This runner starts before authentication is enabled, and has its own copy of the certificate.
    cp "$PKI"/client.{crt,key} "$WORK"
    ETCDCTL_PASSWORD=root-password start_runner "${endpoint#https://}" --user=root \
        --cert="$WORK/client.crt" --key="$WORK/client.key"
    await_shipped 1
    enable_auth app/
    put 1 with auth
    await_metric log_timestamp_seconds $(($(date +%s) + 3))
    [ "$(metric 'errors_total{operation="poll"}')" = 0 ] || fail "an expired token has failed a poll"
    expect_refusal 'permission denied.*role root' --endpoints="$endpoint" --user="app:$APP_PASSWORD"
    ETCDCTL_USER='' expect_refusal 'user name not found.*role root' --endpoints="$endpoint"
    expect_refusal 'authentication failed' --endpoints="$endpoint" --user=root:wrong-password
    pki_ca "$PKI" other
    expect_refusal 'certificate.*--cacert' --once --endpoints="$endpoint" --cacert="$PKI/other.crt"
    once --cacert="$PKI/other.crt" --insecure-skip-tls-verify
    # The member gets another CA for clients, and the runner a certificate of that CA.
    kill_members 1
    pki_cert "$PKI" other client client DNS:client
    cp "$PKI"/client.{crt,key} "$WORK"
    FLAGS+=(--trusted-ca-file="$PKI/other.crt")
    restart 1
    put 1 new certificate
    await_shipped 1
    stop_runner
    ! grep -F -e root-password -e wrong-password "$WORK/runner.log" "$WORK/refusal" || fail "a password is shown"
    expect_restored_like 1
    kill_members 1
    echo "tokens and certificates are renewed without a restart"
}

part_keyspaces() {
    FLAGS=(--keyspace="events,listen-client-urls=unix://$WORK/events.sock")
    start_cluster 1
    once
    has_logged 'not in this backup.*"keyspaces":"events"' || fail "the keyspace events is not named"
    "$ADMIN" backup run --once --to="$WORK/events" --endpoints="unix://$WORK/events.sock" 2>"$WORK/runner.log"
    has_logged 'not in this backup.*"keyspaces":"default"' || fail "the keyspace default is not named"
    kill_members 1
}

part_memory() {
    FLAGS=(--fsync=memory)
    start_cluster 1
    start_runner "$(client_url 1)" --full-interval=200ms
    for value in 1 2; do
        put 1 key $value
        await_metric full_revision "$(revision_of 1)"
    done
    await_metric healthy 1
    rm "$STORE"/full/*
    wait_for "$PATIENCE" "the deleted backup to be replaced" compgen -G "$STORE/full/*"
    stop_runner
    [ "$(grep -c 'memory mode' "$WORK/runner.log")" = 1 ] || fail "memory mode is not warned of once"
    [ -z "$(must ls "$STORE/log")" ] || fail "memory mode has log segments"
    put 1 key 3
    rm "$STORE"/full/*
    start_runner "$(client_url 1)"
    await_metric full_revision "$(revision_of 1)"
    await_metric full_due_timestamp_seconds $(($(date +%s) + 600))
    wait_for "$PATIENCE" "/healthz to fail between hourly full backups" has_health 503
    [ "$(metric healthy)" = 0 ] || fail "a runner that ships nothing raises no alert"
    stop_runner
    FLAGS=()
    expect_restored_like 1
    kill_members 1
    rm -r "$WORK/m1"
    BIN=$PEERS_DIR/bin/etcd start_cluster 1
    expect_refusal 'it is etcd.*etcdctl snapshot save' --endpoints="$(client_url 1)"
    kill_members 1
    expect_refusal 'connection refused' --once --endpoints="$(client_url 1)"
    echo "memory mode gets full backups, and etcd a clear refusal"
}

"part_$1"
echo "took $SECONDS s"
