#!/usr/bin/env bash
# Snapshots against the real etcd: a store goes from Ringbolt through etcdutl to etcd and back, and
# is the same at each step. Then `ringbolt snapshot` gets every kind of good and bad input.
# Member 1 is Ringbolt and member 4 is etcd.
set -euo pipefail
source tests/suites/lib.sh
need zstd zip perl
peers etcd
source tests/lib/members.sh
source tests/lib/strace.sh

ETCDUTL=$PEERS_DIR/bin/etcdutl
FLAGS=(--bcrypt-cost=4 --max-txn-ops=10000)
SNAPSHOT=$WORK/etcd.db # taken from etcd 3.7
TARGET=$WORK/target    # for restores that are not started

start_etcd() { # start_etcd DIRECTORY_OF_THE_PROGRAM [flags]
    BIN=$PEERS_DIR/$1/etcd launch 4 --initial-cluster="$(initial_cluster 4)" \
        --heartbeat-interval=20 --election-timeout=200 "${@:2}"
    await_ready 4
}

discard() { # discard N...: kills these members and deletes their data
    local n
    kill_members "$@"
    for n in "$@"; do rm -rf "$WORK/m$n/data"; done
}

fill() { # fill N TRANSACTIONS KEYS_IN_EACH: history, a compaction, leases and users
    local n=$1 round size lease
    unset ETCDCTL_USER
    for round in $(seq "$2"); do
        { echo; seq -f "put /bulk/$round/%.0f value-$round" "$3"; echo; echo; } | at "$n" txn
    done
    for size in 1 4000 70000 1000000; do head -c $size /dev/urandom | at "$n" put "/size/$size"; done
    at "$n" put $'/binary/\xff\x01' ''
    at "$n" put /history one
    at "$n" del /bulk/1/1 --prefix
    at "$n" put /history two
    at "$n" compact --physical "$(at "$n" get /history -w fields | field Revision)"
    at "$n" put /history three
    at "$n" del /size/1
    lease=$(at "$n" lease grant 3600 | cut -d' ' -f2)
    at "$n" put /leased value --lease="$lease"
    at "$n" lease grant 7200
    at "$n" user add root:secret
    at "$n" user add alice:wonderland
    at "$n" user add certified --no-password
    at "$n" role add reader
    at "$n" role grant-permission reader read /history
    at "$n" role grant-permission reader readwrite /size/ --prefix
    at "$n" user grant-role alice reader
    at "$n" role add root
    at "$n" user grant-role root root
    at "$n" auth enable
    export ETCDCTL_USER=root:secret
} >/dev/null

hash_of() { answer "$1" endpoint hashkv -w fields | field Hash; }

describe() { # describe N: everything that a snapshot must preserve
    local n=$1 lease
    answer "$n" endpoint hashkv -w json | grep -oE '"(revision|hash|compact_revision)":[0-9-]+'
    at "$n" get "" --prefix | sha256sum
    for lease in $(at "$n" lease list | tail -n +2 | sort); do
        at "$n" lease timetolive --keys "$lease" | sed 's/remaining([0-9]*s)//'
    done
    at "$n" user list
    at "$n" user get alice --detail
    ETCDCTL_USER=alice:wonderland at "$n" get /history
    ETCDCTL_USER=alice:wonderland fails_with 'permission denied' at "$n" get /leased
    ETCDCTL_USER=alice:wrong fails_with 'authentication failed' at "$n" get /history
}

expect_store() { # expect_store TITLE N: the member has the store that $WORK/expected describes
    describe "$2" >"$WORK/found"
    diff "$WORK/expected" "$WORK/found" || fail "$1: the store differs"
    echo "passed $1"
}

save() { at "$1" snapshot save "$2" >"$WORK/out" 2>&1 || fail "snapshot save: $(tail -n 1 "$WORK/out")"; }

restore_member() { # restore_member N FILE [flags]: for a cluster of N alone, or of $MEMBERS
    local tool=$BIN
    [ "$1" != 4 ] || tool=$ETCDUTL
    "$tool" snapshot restore "$2" --data-dir "$WORK/m$1/data" --name "m$1" --bump-revision=0 \
        --initial-cluster "${MEMBERS:-$(initial_cluster "$1")}" \
        --initial-advertise-peer-urls "$(peer_url "$1")" "${@:3}" >"$WORK/out" 2>&1 ||
        fail "restoring $2: $(tail -n 3 "$WORK/out")"
}

expect_status() { # expect_status FILE: the output of etcdutl, in each format
    local format
    for format in simple json table fields; do
        "$BIN" --write-out=$format snapshot status "$1" >"$WORK/status" 2>"$WORK/out" ||
            fail "status of $1: $(cat "$WORK/out")"
        "$ETCDUTL" --write-out=$format snapshot status "$1" | diff - "$WORK/status" ||
            fail "status of $1 as $format is not etcdutl's"
    done
    "$BIN" snapshot status "$1" --json | diff - <("$ETCDUTL" snapshot status "$1" -w json) || fail "--json of $1"
}

reported() { sed -n "s/^$1  *//p" "$WORK/out"; } # reported NAME: that row of the last restore

restores() { # restores TITLE FILE [flags]: gives the store whose hash is $HASH
    "$BIN" snapshot restore --data-dir "$TARGET" --bump-revision=0 "${@:2}" >"$WORK/out" 2>&1 ||
        fail "$1: $(cat "$WORK/out")"
    [ "$(reported hashkv)" = "$HASH" ] || fail "$1: the hash is not $HASH: $(cat "$WORK/out")"
    [ "$(ls -A "$TARGET")" = member ] || fail "$1 left $(ls -A "$TARGET")"
    rm -r "$TARGET"
    echo "passed $1"
}

ends() { # ends TITLE EXIT PATTERN COMMAND...
    local status=0
    timeout "$PATIENCE" "${@:4}" >"$WORK/out" 2>&1 || status=$?
    [ $status = "$2" ] || fail "$1: exit $status, want $2: $(tail -n 3 "$WORK/out")"
    grep -qE -- "$3" "$WORK/out" || fail "$1: no '$3' in: $(tail -n 3 "$WORK/out")"
}

refused() { # refused TITLE PATTERN FILE [flags]: names file and cause, and changes nothing
    local before='' name=${3/#-/standard input}
    [ ! -f "$3" ] || before=$(sha256sum "$3")
    ends "$1" 1 "^Error: $name: .*$2" "$BIN" snapshot restore --data-dir "$TARGET" "${@:3}"
    [ ! -e "$TARGET" ] || fail "$1 left $(find "$TARGET")"
    [ -z "$before" ] || [ "$before" = "$(sha256sum "$3")" ] || fail "$1 changed its input"
    echo "passed $1"
}

edited() { perl -0777 -pe "$1" "${2:-$SNAPSHOT}" >"$WORK/bad"; } # edited PERL [FILE]: into $WORK/bad

round_trip() {
    local longest
    start_cluster 1
    fill 1 "$(by_tier 2 11)" "$(by_tier 150 10000)"
    longest=$(printf '%32768s' . | tr ' ' n) # bbolt's longest key
    at 1 role add "$longest" >/dev/null
    ends "a longer role name" 1 "at most 32768 bytes" "$ETCDCTL" --endpoints="$(client_url 1)" role add "n$longest"
    ends "a longer user name" 1 "at most 32768 bytes" "$ETCDCTL" --endpoints="$(client_url 1)" user add "n$longest:word"
    describe 1 >"$WORK/expected"
    HASH=$(hash_of 1)
    save 1 "$WORK/ours.db"
    discard 1
    expect_status "$WORK/ours.db"
    restores "our own snapshot" "$WORK/ours.db"

    restore_member 4 "$WORK/ours.db"
    start_etcd bin
    expect_store "Ringbolt to etcd" 4
    at 4 defrag >/dev/null || fail "etcd cannot defragment our snapshot"
    save 4 "$SNAPSHOT"
    refused "the database of a running etcd" locked "$WORK/m4/data/member/snap/db" \
        --skip-hash-check --timeout=100ms
    stop_members 4
    mv "$WORK/m4/data" "$WORK/stopped"
    expect_status "$SNAPSHOT"

    restore_member 1 "$SNAPSHOT" --wal-dir "$WORK/m1/wal"
    launch 1 --initial-cluster="$(initial_cluster 1)" --wal-dir="$WORK/m1/wal"
    await_ready 1
    expect_store "etcd to Ringbolt, with --wal-dir" 1
    at 1 lease revoke "$(printf %x "$(at 1 get /leased -w fields | field Lease)")" >/dev/null
    expect_value 1 /leased ''
    discard 1
}

older_versions() {
    local version
    for version in etcd-3.4 etcd-3.5 etcd-3.6; do
        has_peers $version || { not_checked "a snapshot of $version"; continue; }
        start_etcd $version
        fill 4 3 1000
        describe 4 >"$WORK/expected"
        save 4 "$WORK/older.db"
        discard 4
        expect_status "$WORK/older.db"
        restore_member 1 "$WORK/older.db"
        start_cluster 1
        expect_store "a snapshot of $version" 1
        discard 1
    done
}

alarm() {
    unset ETCDCTL_USER
    start_etcd bin --quota-backend-bytes=1
    ends "a put above the quota" 1 "space exceeded" "$ETCDCTL" --endpoints="$(client_url 4)" put a b
    wait_for "$PATIENCE" "etcd to raise its alarm" has_alarm 4
    save 4 "$WORK/alarm.db"
    discard 4
    restore_member 1 "$WORK/alarm.db"
    start_cluster 1
    has_alarm 1 || fail "the alarm is lost"
    at 1 alarm disarm >/dev/null
    put 1 a b
    discard 1
    echo "passed an empty store with an alarm"
}

has_alarm() { at "$1" alarm list | grep NOSPACE >/dev/null; }

three_members() {
    local n all
    all=$(initial_cluster 1 2 3)
    for n in 1 2 3; do MEMBERS=$all restore_member $n "$SNAPSHOT" --initial-cluster-token=again; done
    "$ETCDUTL" snapshot restore "$SNAPSHOT" --data-dir "$TARGET" --name m3 --initial-cluster "$all" \
        --initial-advertise-peer-urls "$(peer_url 3)" --initial-cluster-token=again 2>"$WORK/theirs"
    rm -r "$TARGET"
    grep -q "\"cluster-id\": \"$(reported 'cluster id')\".*\"$(reported 'member id')\"" "$WORK/theirs" ||
        fail "the ids are not those that etcdutl gives: $(cat "$WORK/out")"
    start_cluster 1 2 3
    expect_store "a cluster of three" 3
    put 2 /after restore
    expect_same_contents 1 2 3
    expect_no_alarm 1
    discard 1 2 3
}

bump() {
    local flags=(--bump-revision 1000000000 --mark-compacted) old bumped hash
    old=$("$ETCDUTL" snapshot status "$SNAPSHOT" -w fields | field Revision)
    bumped=$((old + 1000000000))
    restore_member 1 "$SNAPSHOT" "${flags[@]}"
    hash=$(reported hashkv)
    start_cluster 1
    expect_value 1 /history three
    ends "a read below the bump" 1 compacted "$ETCDCTL" --endpoints="$(client_url 1)" get a --rev=$((bumped - 1))
    ends "a watch from before" 5 compacted "$ETCDCTL" --endpoints="$(client_url 1)" watch a --rev="$old"
    [ "$(at 1 put a b -w fields | field Revision)" = $((bumped + 1)) ] || fail "the bump is not exact"
    discard 1
    # etcdutl's own bump leaves a record without a value, and a compaction that has not run.
    restore_member 4 "$SNAPSHOT" "${flags[@]}"
    expect_status "$WORK/m4/data/member/snap/db"
    HASH=$hash restores "a bump, ours and etcdutl's" "$WORK/m4/data/member/snap/db" --skip-hash-check
    rm -r "$WORK/m4/data"
}

good_input() {
    local packing
    # The names say nothing about the formats.
    gzip -1 <"$SNAPSHOT" >"$WORK/gzip.in"
    zstd -q <"$SNAPSHOT" >"$WORK/zstd.in"
    zip -qj1 - "$SNAPSHOT" | cat >"$WORK/zip.in" # streamed, as k3s does: the sizes follow the data
    cp "$SNAPSHOT" "$WORK/plain.in"
    for packing in plain gzip zstd zip; do
        restores "$packing, from a file" "$WORK/$packing.in"
        restores "$packing, from a pipe" - < <(cat "$WORK/$packing.in")
        [ "$(must "$BIN" snapshot status "$WORK/$packing.in")" = "$("$ETCDUTL" snapshot status "$SNAPSHOT")" ] ||
            fail "the status of $packing differs"
    done
    restores "etcdutl's other flags" "$SNAPSHOT" --initial-memory-map-size=1000000 -w json \
        --timeout 1m --skip-hash-check=false --mark-compacted=false --bump-revision=0
    [ "$(grep -c '^Warning' "$WORK/out")" = 2 ] || fail "not the warnings about the map and the bump: $(cat "$WORK/out")"
    local bare=$WORK/stopped/member/snap/db
    expect_status "$bare"
    refused "a bare database" "add --skip-hash-check" "$bare"
    restores "a bare database with --skip-hash-check" "$bare" --skip-hash-check
    grep -q "only in etcd's WAL" "$WORK/out" || fail "no warning about the WAL: $(cat "$WORK/out")"
    restores "a compressed bare database" <(zstd -q <"$bare") --skip-hash-check
}

bad_files() {
    local bad=$WORK/bad packing
    refused "a missing file" "no such file" "$WORK/missing"
    refused "a directory" "converts" "$WORK/stopped"
    : >"$bad"
    refused "an empty file" "only 0 bytes" "$bad"
    refused "a foreign file" "not a bbolt file" "$ETCDUTL" --skip-hash-check
    head -c 50000 "$SNAPSHOT" >"$bad"
    refused "a cut file" "truncated" "$bad" --skip-hash-check
    head -c -1 "$SNAPSHOT" >"$bad"
    refused "a cut digest" "truncated" "$bad"
    edited 's/three/thref/'
    refused "a flipped value" "expected sha256" "$bad"
    ends "the status of a flipped value" 1 "expected sha256" "$BIN" snapshot status "$bad"
    edited 's/\0\x02\0\x0a\0\0\0\0\0\x01/\0\x02\0\xff\xff\0\0\0\0\x01/g'
    refused "a corrupt page" "corrupt: an element of page" "$bad" --skip-hash-check
    edited 's/storageVersion3\.7/storageVersion3.9/g'
    refused "a newer version" 'storage version "3.9.0"' "$bad" --skip-hash-check
    edited 's/meta/metb/g'
    refused "another program's bbolt file" "not etcd's" "$bad" --skip-hash-check
    for packing in gzip zstd zip; do
        head -c 100000 "$WORK/$packing.in" >"$bad"
        refused "a cut $packing file" "cannot unpack it as $packing" "$bad"
        # One bit is not enough: a back-reference that it changes may still point to equal bytes.
        # shellcheck disable=SC2016
        edited 'substr($_, 100000, 32) ^= "\x10" x 32' "$WORK/$packing.in"
        refused "a flipped $packing file" "cannot unpack it as $packing" "$bad"
    done
    zip -qj - "$SNAPSHOT" "$WORK/expected" >"$bad"
    refused "a zip archive of two files" "2 files" "$bad"
    tar -C "$WORK" -czf "$bad" expected
    refused "a tar archive" "extract" "$bad"
    refused "endless zeros" "not a bbolt file" - < <(gzip -1 </dev/zero)
    refused "a snapshot without end" "after the end" - < <(cat "$SNAPSHOT" /dev/zero | zstd -q1)
}

bad_commands() {
    local restore=("$BIN" snapshot restore --data-dir "$TARGET")
    ends "no file" 128 "exactly one" "${restore[@]}"
    ends "two files" 128 "exactly one" "$BIN" snapshot status a b
    ends "a bump alone" 128 mark-compacted "${restore[@]}" "$SNAPSHOT" --bump-revision=5
    ends "a mark alone" 128 bump-revision "${restore[@]}" "$SNAPSHOT" --mark-compacted
    ends "a huge bump" 1 "at most" "${restore[@]}" "$SNAPSHOT" --mark-compacted \
        --bump-revision=18446744073709551615
    ends "an unknown flag" 1 "no-such" "${restore[@]}" "$SNAPSHOT" --no-such
    ends "an unknown format" 4 "unsupported output format" "$BIN" snapshot status "$SNAPSHOT" -w protobuf
    ends "a name outside the cluster" 1 "local name" "${restore[@]}" "$SNAPSHOT" --initial-cluster=a=http://a:1
    [ ! -e "$TARGET" ] || fail "a wrong command line left $(find "$TARGET")"
    mkdir "$TARGET"
    touch "$TARGET/mine"
    ends "a target that is not empty" 1 "not empty" "${restore[@]}" "$SNAPSHOT"
    [ "$(ls -A "$TARGET")" = mine ] || fail "a target that is not empty was changed"
    mkdir "$TARGET/member"
    echo 'ringbolt unfinished' >"$TARGET/member/ringbolt"
    ends "a stranger beside a killed restore" 1 "not empty" "${restore[@]}" "$SNAPSHOT"
    mkdir -p "$WORK/foreign/default"
    mv "$TARGET/mine" "$WORK/foreign/default"
    ends "a stranger in the WAL directory" 1 "not empty" "${restore[@]}" --wal-dir "$WORK/foreign" "$SNAPSHOT"
    [ -f "$WORK/foreign/default/mine" ] || fail "a repeated restore deleted a file that was not its own"
    rm -r "$TARGET"
    echo "passed wrong command lines"
}

# shellcheck disable=SC2016 # the inner shells expand their own arguments
shortages() {
    local input restore=("$BIN" snapshot restore --data-dir)
    for input in plain zstd; do
        ends "a file size limit, $input" 1 "too large" bash -c 'ulimit -f 500; exec "$@"' - \
            "${restore[@]}" "$TARGET" "$WORK/$input.in"
        [ ! -e "$TARGET" ] || fail "a file size limit left $(find "$TARGET")"
    done
    echo "passed a file size limit"
    if is_quick; then return; fi
    unshare -m true 2>/dev/null || { not_checked "a full disk and a lack of memory, which need root"; return; }
    mkdir "$WORK/small"
    for input in plain:"no space" zstd:"are free"; do
        ends "a full disk, ${input%:*}" 1 "${input#*:}" unshare -m bash -c \
            'mount -t tmpfs -o size=2m tmpfs "$0" && ! "$@" && [ -z "$(ls -A "$0")" ] && exit 1; exit 9' \
            "$WORK/small" "${restore[@]}" "$WORK/small/data" "$WORK/${input%:*}.in"
    done
    ends "a disk that holds only the store" 0 "may refuse writes: the store needs .* free" unshare -m bash -c \
        'mount -t tmpfs -o size=30m tmpfs "$0" && exec "$@"' "$WORK/small" "${restore[@]}" "$WORK/small/data" "$SNAPSHOT"
    echo "MemTotal: 20000 kB" >"$WORK/meminfo"
    ends "too little memory" 1 "keeps all data in memory" unshare -m bash -c \
        'mount --bind "$0" /proc/meminfo && exec "$@"' "$WORK/meminfo" "${restore[@]}" "$TARGET" "$SNAPSHOT"
    [ ! -e "$TARGET" ] || fail "a lack of memory left $(find "$TARGET")"
    echo "passed a full disk, and too little memory"
}

has_file() { compgen -G "$WORK/m1/data/member/$1"; }

# A restore is killed while it waits for input, and as soon as each kind of file appears. The server
# must refuse what is left, or else have the whole store; the same command must then succeed.
killed() {
    local pid moment input outcome moments=(keyspaces)
    is_quick || moments+=('keyspaces/*/*checkpoint*' 'keyspaces/*/*.wal' 'keyspaces/*/mark')
    mkfifo "$WORK/fifo"
    for moment in "${moments[@]}"; do
        input=$SNAPSHOT
        [ "$moment" != keyspaces ] || input=$WORK/fifo
        "$BIN" snapshot restore "$input" --data-dir "$WORK/m1/data" --name m1 \
            --initial-cluster "$(initial_cluster 1)" --bump-revision=0 >/dev/null 2>&1 &
        pid=$!
        until has_file "$moment" >/dev/null || ! kill -0 $pid 2>/dev/null; do :; done
        kill -9 $pid 2>/dev/null || true
        wait $pid 2>/dev/null || true
        launch 1 --initial-cluster="$(initial_cluster 1)"
        wait_for "$PATIENCE" "m1 to start or to refuse" is_ready_or_gone 1
        outcome="had finished"
        if has_ended 1; then
            outcome="was refused"
            await_exit 1 1
            grep -q 'did not finish' "$WORK/m1/log" || fail "the refusal gives no reason"
            restore_member 1 "$SNAPSHOT"
            start_cluster 1
        fi
        [ "$moment: $outcome" != "keyspaces: had finished" ] || fail "an empty restore was started"
        [ "$(hash_of 1)" = "$HASH" ] || fail "after a kill at $moment, the store differs"
        discard 1
        echo "passed a kill at $moment: the restore $outcome"
    done
}

# Linux before 6.4 lacks PR_GET_AUXV, and a process that has changed its user may not read /proc/self/auxv.
use_as_root_on_older_kernel() {
    local older=(strace -f --seccomp-bpf -o /dev/null -e trace=prctl -e inject=prctl:error=EINVAL "$BIN")
    [ "$(id -u)" = 0 ] || { not_checked "another user's directory, which needs root"; return; }
    can_trace "an older kernel" || return 0
    BIN=$ETCDUTL restore_member 1 "$SNAPSHOT"
    start_cluster 1
    kill_members 1
    chmod 755 "$WORK" "$WORK/m1"
    chown -R 4242 "$WORK/m1/data"
    "${older[@]}" snapshot save --data-dir "$WORK/m1/data" "$WORK/owned.db"
    "${older[@]}" convert --undo --accept-loss --data-dir "$WORK/m1/data" # runs as the owner
    rm -r "$WORK/m1/data"
    restore_member 1 "$WORK/owned.db"
    start_cluster 1
    [ "$(hash_of 1)" = "$HASH" ] || fail "root's snapshot of another user's store differs"
    discard 1
    echo "passed a save and an undo as root on an older kernel"
}

round_trip
DIGEST=$(sha256sum "$SNAPSHOT")
use_as_root_on_older_kernel
three_members
bump
good_input
bad_files
bad_commands
shortages
killed
is_quick || older_versions
is_quick || alarm
[ "$DIGEST" = "$(sha256sum "$SNAPSHOT")" ] || fail "the snapshot was changed"
