#!/usr/bin/env bash
# Starts Ringbolt on data directories that the real etcd wrote, with etcd's command line, and goes
# back with `ringbolt convert --undo` or `--to-etcd`. The full tier does so for etcd 3.4 to 3.7.
#   [RELEASE=3.5] convert.sh [PART...]
set -euo pipefail
# shellcheck source=tests/suites/lib.sh
source tests/suites/lib.sh
peers etcd
need openssl curl perl jq
# shellcheck source=tests/lib/members.sh
source tests/lib/members.sh
# shellcheck source=tests/lib/pki.sh
source tests/lib/pki.sh
# shellcheck source=tests/lib/strace.sh
source tests/lib/strace.sh
# shellcheck source=tests/suites/convert/mixed.sh
source tests/suites/convert/mixed.sh
# shellcheck source=tests/suites/convert/advice.sh
source tests/suites/convert/advice.sh
# shellcheck source=tests/suites/convert/assess.sh
source tests/suites/convert/assess.sh
# shellcheck source=tests/suites/convert/pooled.sh
source tests/suites/convert/pooled.sh

ETCD=$PEERS_DIR/bin/etcd
[ -z "${RELEASE:-}" ] || ETCD=$PEERS_DIR/etcd-$RELEASE/etcd
RESTORER=${ETCD}utl
[ -x "$RESTORER" ] || RESTORER=${ETCD}ctl
DATA=$WORK/m1/data
COMMON=(--heartbeat-interval=30 --election-timeout=300 --bcrypt-cost=4)

# ---- servers

fresh() { # fresh [flags]: no member has data, and all get these flags
    rm -rf "$WORK"/m?
    FLAGS=("${COMMON[@]}" "$@")
    PEERS_OVER=tcp
    unset ETCDCTL_USER
}

can_mix() { [[ ${RELEASE:-} != 3.[45] ]]; }

start_etcd() { BIN=$ETCD start_cluster "$@"; } # start_etcd N...

launch_1() { launch 1 --initial-cluster="$(initial_cluster 1)" "$@"; } # launch_1 [flags]

convert() { "$BIN" convert --data-dir "$WORK/m$1/data" "${@:2}"; } # convert N ARGUMENT...

logged() { grep -F "\"msg\":\"$2\"" "$WORK/m$1/log"; } # logged N MESSAGE

logged_field() { logged "$1" "$2" | sed -nE "s/.*\"$3\":\"?([^\",}]*).*/\1/p"; } # N MESSAGE FIELD

fill() { # history on both sides of a compaction, a lease, a user and a role
    local lease value
    put 1 replaced 0
    for value in 1 2 3; do put 1 replaced $value; done
    at 1 compact --physical 3 >/dev/null
    put 1 deleted soon
    at 1 del deleted >/dev/null
    lease=$(at 1 lease grant 3600 | cut -d' ' -f2)
    put 1 leased value --lease="$lease"
    at 1 user add root:secret >/dev/null
    at 1 user grant-role root root >/dev/null
    at 1 role add reader >/dev/null
    at 1 role grant-permission reader read a z >/dev/null
    put 1 last written
}

seed() { # m1 gets a copy of a stopped etcd with that data; $WORK/seed.picture is its picture
    fresh
    if [ -d "$WORK/seed" ]; then
        cp -a --sparse=always "$WORK/seed" "$WORK/m1"
        return
    fi
    start_etcd 1
    fill
    picture 1 >"$WORK/seed.picture"
    stop_members 1
    cp -a --sparse=always "$WORK/m1" "$WORK/seed"
}

# ---- observations

picture() { # picture N: all that a conversion must keep
    contents "$1"
    answer "$1" endpoint hashkv -w fields | field Hash
    answer "$1" member list
    answer "$1" lease list | sort
    answer "$1" user get root
    answer "$1" role get reader
    answer "$1" alarm list
}

expect_picture() { picture "$1" | diff -a "$2" - || fail "m$1 does not have what etcd had"; } # N FILE

events() { # the events since the compaction
    : >"$WORK/events"
    "$ETCDCTL" --endpoints="$(client_url 1)" watch '' --prefix --rev=4 --prev-kv >"$WORK/events" &
    wait_for "$PATIENCE" "the last event" grep -q written "$WORK/events"
    kill $!
    wait $! || true
    cat "$WORK/events"
}

files() { # files DIR: the names, modes, times and contents below it
    (cd "$1" && find . ! -name 'log*' \( -type d -printf '%p %m\n' -o -printf '%p %m %T@ ' -exec cksum {} \; \) | sort)
}

expect_files() { files "$1" | diff "$2" - || fail "$1 was changed"; } # expect_files DIR FILE

expect_undone() { # expect_undone DIR FILE: but for etcd's WAL, which has got a higher term
    local segment='s/(-[0-9a-f]{16}\.wal [0-7]+) .*/\1/'
    files "$1" | sed -E "$segment" | diff <(sed -E "$segment" "$2") - || fail "$1 was changed"
}

expect_refusal() { # expect_refusal PATTERN [flags]: m1 exits with it, and changes no file
    files "$WORK/m1" >"$WORK/before"
    launch_1 "${@:2}"
    await_exit 1 1
    expect_log 1 "\"level\":\"fatal\".*$1"
    expect_files "$WORK/m1" "$WORK/before"
}

expect_failure() { # expect_failure PATTERN COMMAND...: exits with 1 and says so
    local status=0
    "${@:2}" >"$WORK/output" 2>&1 || status=$?
    tail -n 1 "$WORK/output" | cut -c1-500
    [ $status = 1 ] || fail "'${*:2}' exited with $status"
    grep -qE -- "$1" "$WORK/output" || fail "'${*:2}' does not say '$1'"
}

etcd_starts() { # whether etcd gets ready on m1's directory; otherwise it has exited
    BIN=$ETCD launch_1
    wait_for "$PATIENCE" "etcd to start or to refuse" is_ready_or_gone 1
    ready_line "$WORK/m1/log" || { wait "${PIDS[1]}" || true; return 1; }
}

expect_etcd_to_refuse() {
    files "$WORK/m1" >"$WORK/before"
    ! etcd_starts || fail "etcd starts on a converted directory"
    expect_files "$WORK/m1" "$WORK/before"
}

# ---- parts

round_trip() { # round_trip [flags]: there, back, and there again for good
    local hash
    fresh "$@"
    start_etcd 1
    fill
    at 1 auth enable >/dev/null 2>&1
    export ETCDCTL_USER=root:secret
    picture 1 >"$WORK/picture"
    events >"$WORK/history"
    hash=$(answer 1 endpoint hashkv -w fields | field Hash)
    stop_members 1
    files "$WORK/m1" >"$WORK/etcds"
    convert 1 --dry-run "$@" | tee "$WORK/output"
    grep -qE "^ *hashkv +$hash$" "$WORK/output" || fail "a dry run does not report the hash $hash"
    expect_files "$WORK/m1" "$WORK/etcds"

    start_cluster 1
    [ "$(logged_field 1 "converted etcd's data directory" hash)" = "$hash" ] || fail "$hash is not logged"
    expect_picture 1 "$WORK/picture"
    events | diff "$WORK/history" - || fail "the history differs"
    ETCDCTL_USER=root:wrong fails_with 'authentication failed' at 1 get last
    # Requests without effect are no new writes.
    at 1 del absent >/dev/null
    expect_failure 'in use by another process' convert 1 --undo "$@"
    kill_members 1
    expect_etcd_to_refuse
    convert 1 --undo "$@" | sed -n 's/.*delete them with: //p' | sh -e
    expect_undone "$WORK/m1" "$WORK/etcds"
    start_etcd 1
    [ "$(term_of 1)" -gt 1000 ] || fail "etcd has term $(term_of 1) after the undo"
    expect_picture 1 "$WORK/picture"
    put 1 later etcd
    stop_members 1

    start_cluster 1
    expect_value 1 later etcd
    put 1 later ringbolt
    logged_field 1 "kept etcd's files" delete-with >"$WORK/delete"
    stop_members 1
    expect_failure '\(keys\): 1 revision would be lost.*etcdutl' convert 1 --undo "$@"
    sh -e "$WORK/delete"
    expect_failure 'member.etcd was deleted' convert 1 --undo "$@"
    expect_etcd_to_refuse
    start_cluster 1
    expect_value 1 later ringbolt
    ! grep -E 'invalid file|convert' "$WORK/m1/log" | grep -v '"level":"info"' || fail "a later start warns"
    stop_members 1
}

part_stopped() { round_trip; }

part_flags() { # every flag in this etcd's --help is known, and its start line converts
    local flag
    for flag in $("$ETCD" --help 2>&1 | grep -oE '^  --[a-z0-9-]+'); do
        "$BIN" "$flag=1" --version >"$WORK/flag" 2>&1 || true
        ! grep 'not defined' "$WORK/flag" || fail "$flag is unknown"
    done
    [ -n "${RELEASE:-}" ] || return 0
    fresh --experimental-initial-corrupt-check=true --experimental-watch-progress-notify-interval=5s
    [ "$RELEASE" = 3.6 ] || FLAGS+=(--enable-v2=true --proxy=off --discovery-fallback=proxy)
    start_etcd 1
    put 1 key value
    "$BIN" config check --data-dir="$DATA" "${FLAGS[@]}" >/dev/null || fail "the check fails beside etcd"
    stop_members 1
    start_cluster 1
    expect_value 1 key value
    stop_members 1
}

part_wal_dir() { round_trip --wal-dir="$WORK/m1/wal"; }

part_wal_dir_inside() { round_trip --wal-dir="$DATA/member/wal"; }

part_linked() { # member is a symbolic link, and --wal-dir names the real path inside it
    seed
    mv "$DATA/member" "$WORK/m1/real"
    ln -s "$WORK/m1/real" "$DATA/member"
    FLAGS+=(--wal-dir="$WORK/m1/real/wal")
    for _ in conversion restart; do
        start_cluster 1
        expect_picture 1 "$WORK/seed.picture"
        stop_members 1
    done
    convert 1 --undo --wal-dir="$WORK/m1/real/wal"
    start_etcd 1
    expect_picture 1 "$WORK/seed.picture"
    stop_members 1
}

part_new_writes() { # each kind of write stops the undo
    local row
    for row in 'leases|lease grant 3600' 'compaction|compact 5' 'users and roles|role add other' \
        "members|member add m2 --learner --peer-urls=$(peer_url 2)"; do
        seed
        start_cluster 1
        # shellcheck disable=SC2086
        at 1 ${row#*|} >/dev/null
        kill_members 1
        expect_failure "\(${row%|*}\)" convert 1 --undo
    done
    convert 1 --undo --accept-loss
    start_etcd 1
    expect_picture 1 "$WORK/seed.picture"
    stop_members 1

    FLAGS+=("--keyspace=events,listen-client-urls=unix://$WORK/events.1")
    start_cluster 1
    expect_log 1 'keyspace events starts empty'
    KEYSPACE=events expect_value 1 last ''
    stop_members 1
    convert 1 --undo
    [ "$(ls -A "$DATA")" = member ] || fail "an undo leaves $(ls -A "$DATA")"
    start_cluster 1
    KEYSPACE=events put 1 event one
    stop_members 1
    expect_failure 'keyspaces/events has taken writes' convert 1 --undo
}

part_alarm() { # an alarm stays, and a store near its quota gets the flag to set
    seed
    BIN=$ETCD launch_1 --quota-backend-bytes=4096
    await_ready 1
    expect_failure 'database space exceeded' at 1 put key value
    picture 1 >"$WORK/picture"
    grep -q NOSPACE "$WORK/picture" || fail "etcd has raised no alarm"
    stop_members 1
    launch_1 --quota-backend-bytes=4096
    await_ready 1
    expect_log 1 'start with --quota-backend-bytes=1048576'
    expect_picture 1 "$WORK/picture"
    stop_members 1
}

restored() { # restored BUMP N...: directories of the restore tool on which etcd never ran
    local flags=() members=("${@:2}") compared=. n
    if [ "$1" != 0 ]; then
        flags=(--bump-revision="$1" --mark-compacted)
        compared='^[^0-9]' # not the hash: etcd's includes the empty record of the bump
    fi
    fresh
    for n in "${members[@]}"; do
        "$RESTORER" snapshot restore "$WORK/snapshot" --data-dir="$WORK/m$n/data" --name="m$n" \
            --initial-cluster="$(initial_cluster "${members[@]}")" \
            --initial-advertise-peer-urls="$(peer_url "$n")" "${flags[@]}" >/dev/null 2>&1
        cp -a --sparse=always "$WORK/m$n/data" "$WORK/m$n/copy"
    done
    start_etcd "${members[@]}"
    put 1 after restore
    picture 1 | grep -a "$compared" >"$WORK/picture"
    kill_members "${members[@]}"
    for n in "${members[@]}"; do
        rm -r "$WORK/m$n/data"
        mv "$WORK/m$n/copy" "$WORK/m$n/data"
    done
    start_cluster "${members[@]}"
    put 1 after restore
    picture 1 | grep -a "$compared" | diff -a "$WORK/picture" - || fail "m1 differs from a restored etcd"
    expect_same_contents "${members[@]}"
    [ "$1" = 0 ] || expect_failure 'has been compacted' at 1 get last --rev=9
    kill_members "${members[@]}"
}

part_restored() {
    local bump=1000
    [[ $RESTORER != *etcdctl ]] || bump=0 # Debian's 3.4 has no such flag
    seed
    start_etcd 1
    at 1 snapshot save "$WORK/snapshot" >/dev/null 2>&1
    kill_members 1
    restored $bump 1
    is_quick || restored 0 1
    is_quick || restored $bump 1 2 3
}

part_restored_in_place() { # etcd's usual restore, twice after a move: etcdutl demands an empty directory
    local round
    seed
    start_cluster 1
    for round in 1 2; do
        put 1 saved "$round"
        at 1 snapshot save "$WORK/snapshot" >/dev/null 2>&1
        put 1 saved ruined
        stop_members 1
        mv "$DATA/member" "$WORK/m1/before-$round"
        [ -f "$WORK/m1/before-$round/member.etcd/snap/db" ] || fail "etcd's files are not kept"
        "$RESTORER" snapshot restore "$WORK/snapshot" --data-dir="$DATA" --name=m1 \
            --initial-cluster="$(initial_cluster 1)" --initial-advertise-peer-urls="$(peer_url 1)" >"$WORK/output" 2>&1 ||
            fail "$(tail -n 1 "$WORK/output")"
        start_cluster 1
        expect_value 1 saved "$round"
    done
    kill_members 1
}

cluster() { # three members, of which m3 is behind when they stop
    local hash n
    start_etcd 1 2 3
    fill
    stop_members 3
    put 1 missed by-m3
    await_leader 1 2
    if ! can_mix; then
        stop_members 1
        expect_refusal "etcd still runs on m2 \($(peer_url 2)\).*3\.6.*stop etcd on every member"
        BIN=$ETCD restart 1
    fi
    picture 1 >"$WORK/picture"
    stop_members 1 2

    # m3 converts late, beside running peers, and gets a snapshot.
    restart 1 2
    restart 3
    for n in 1 2 3; do expect_picture $n "$WORK/picture"; done
    stop_members 1 2 3
    expect_failure 'may also just have been behind' convert 3 --undo
    expect_failure 'not that of --state-hash' convert 3 --undo --state-hash=0123456789abcdef
    convert 1 --undo
    hash=$(convert 2 --undo | sed -n 's/.*--state-hash //p')
    convert 3 --undo --state-hash="$hash"
    start_etcd 1 2 3
    for n in 1 2 3; do expect_picture $n "$WORK/picture"; done
    kill_members 1 2 3

    start_cluster 1 2 3
    put 3 after conversion
    expect_same_contents 1 2 3
    kill_members 1 2 3
    for n in 1 2 3; do expect_failure '1 revision would be lost' convert $n --undo; done
}

part_cluster() {
    fresh
    cluster
}

part_rejoin() { # a snapshot without news needs no hash; an undone member can convert again
    fresh
    start_etcd 1 2 3
    fill
    expect_value 3 last written
    stop_members 3
    wait_for "$PATIENCE" "a request without effect" at 1 del absent
    stop_members 1 2
    start_cluster 1 2
    restart 3
    wait_for "$PATIENCE" "m3 to get a snapshot" grep -q 'received a snapshot' "$WORK/m3/log"
    stop_members 3
    expect_failure 'a server still runs on m' convert 3 --undo --accept-loss
    stop_members 1 2
    convert 3 --undo
    restart 1 2
    put 1 after undo
    restart 3
    expect_same_contents 1 2 3
    kill_members 1 2 3
}

term_of() { answer "$1" endpoint status -w fields | field RaftTerm | head -n 1; } # term_of N

has_finished() { curl -fsS "$(client_url "$1")/metrics" | grep -x 'ringbolt_mixed 0'; } # has_finished N

part_left_behind() { # a member that was not undone cannot outvote what etcd wrote afterwards
    local term
    fresh --strict-reconfig-check=false
    start_etcd 1 2 3
    put 1 key before
    expect_same_contents 1 2 3
    stop_members 1 2 3
    for _ in 1 2 3 4; do
        restart 1 2 3
        expect_same_contents 1 2 3
        wait_for "$PATIENCE" "m3 to finish the move" has_finished 3
        term=$(term_of 3)
        stop_members 1 2 3
    done
    convert 1 --undo
    convert 2 --undo --accept-loss
    BIN=$ETCD restart 1 2
    put 1 key after
    [ "$(term_of 1)" -gt $((term + 1000)) ] || fail "etcd has term $(term_of 1), and m3 had $term"
    expect_value 2 key after
    stop_members 1 2

    launch 3 --initial-cluster="$(initial_cluster 3)"
    restart 1 2
    if can_mix; then # m1 and m2 are mixed until m3 reports, and a mixed cluster repairs no member
        expect_log 3 'belongs to another history.*etcdctl member remove'
        expect_value 1 key after
        kill_members 3
        rm -r "$WORK/m3/data"
        remove 1 3
        join_as_learner 3 1 2
        promote 1 3
    else
        await_exit 3 1
        expect_log 3 'gone back to etcd and were converted again'
        restart 3
        expect_log 3 'files are set aside'
    fi
    expect_value 3 key after
    expect_same_contents 1 2 3
    kill_members 1 2 3
}

responds() { [ "$(curl -s -m 5 -o /dev/null -w '%{http_code}' "$2")" = "$1" ]; } # responds STATUS URL

part_waiting() { # a frozen peer keeps the conversion busy for some seconds
    local metrics
    metrics=$(client_url 4)
    fresh
    start_etcd 1 2
    kill -STOP "${PIDS[2]}"
    kill_members 1
    expect_refusal 'accepts connections but does not respond'
    logged 1 "converting etcd's data directory" || fail "no progress is logged"

    # shellcheck disable=SC2016
    perl -MIO::Socket::UNIX -e '$s = IO::Socket::UNIX->new(Type => SOCK_DGRAM, Local => shift);
        $s->recv($text, 99); print $text' "$WORK/notify" >"$WORK/notified" &
    wait_for "$PATIENCE" "the socket of systemd" test -S "$WORK/notify"
    NOTIFY_SOCKET=$WORK/notify launch_1 --listen-metrics-urls="$metrics"
    wait_for "$PATIENCE" "a longer start timeout" grep -q EXTEND_TIMEOUT_USEC "$WORK/notified"
    responds 503 "$(peer_url 1)/leases" || fail "a converting member does not respond to its peers"
    responds 200 "$metrics/livez" || fail "a converting member is not alive"
    responds 503 "$metrics/readyz" || fail "a converting member does not say that it is not ready"
    stop_members 1
    expect_files "$WORK/m1" "$WORK/before"
    kill_members 2
}

part_owner() { # root's undo leaves a store that its owner can open
    [ "$(id -u)" = 0 ] || { not_checked "another user's directory, which needs root"; return; }
    seed
    chmod 755 "$WORK"
    chown -R 4242 "$WORK/m1"
    start_cluster 1
    expect_log 1 'chown -R 4242'
    put 1 key value
    kill_members 1
    chown -R 4242 "$WORK/m1"
    expect_failure '1 revision would be lost' convert 1 --undo
    [ -z "$(must find "$DATA" ! -uid 4242)" ] || fail "a refused undo leaves files of root"
    convert 1 --undo --accept-loss
}

part_auto_tls() { # the certificates that etcd made for itself stay in use
    fresh --peer-auto-tls
    PEERS_OVER=tls
    cluster
}

part_tls() {
    local pki=$WORK/pki
    pki_ca "$pki" ca
    pki_cert "$pki" ca peer peer IP:127.0.0.1
    pki_ca "$pki" other
    pki_cert "$pki" other stranger peer IP:127.0.0.1
    fresh --peer-client-cert-auth --peer-trusted-ca-file="$pki/ca.crt" \
        --peer-cert-file="$pki/peer.crt" --peer-key-file="$pki/peer.key"
    PEERS_OVER=tls
    start_etcd 1 2
    put 1 key value
    stop_members 1
    expect_refusal 'etcd has only one keyspace' "--keyspace=events,listen-client-urls=unix://$WORK/events.1"
    expect_refusal 'cannot tell whether etcd still runs on m2' --peer-trusted-ca-file="$pki/other.crt"
    expect_refusal 'cannot tell whether etcd still runs on m2' \
        --peer-cert-file="$pki/stranger.crt" --peer-key-file="$pki/stranger.key"
    kill_members 2
    start_cluster 1 2
    expect_value 2 key value
    kill_members 1
    expect_failure 'a server still runs on m2' convert 1 --undo
    kill_members 2
    convert 1 --undo
}

part_forced() { # a copy leaves a running cluster of etcd, as with etcd; a removed one stops
    local id
    fresh --strict-reconfig-check=false
    start_etcd 1 2 3
    put 1 key value
    expect_value 3 key value
    id=$(id_of 1 1)
    stop_members 3
    cp -a --sparse=always "$WORK/m3" "$WORK/m4"
    BIN=$ETCD restart 3
    launch 4 --initial-cluster="$(initial_cluster 4)" --force-new-cluster
    await_ready 4
    await_voters 4 m4
    expect_value 4 key value
    expect_same_contents 1 2 3
    kill_members 3 4
    expect_failure 'revisions would be lost' convert 4 --undo
    make_leader 1 1 2
    at 1 member remove "$id" || true
    await_exit 1 0
    kill_members 2
    expect_refusal 'removed'
}

flip() { printf '\125\252\125' | dd of="$1" bs=1 seek="$2" conv=notrunc status=none; } # flip FILE OFFSET

part_refusals() {
    seed
    start_etcd 1
    files "$WORK/m1" | cut -d' ' -f1 >"$WORK/names"
    expect_failure 'db is locked: etcd' "$BIN" --data-dir="$DATA" --listen-client-urls="$(client_url 2)" \
        --advertise-client-urls="$(client_url 2)" --listen-peer-urls="$(peer_url 2)"
    files "$WORK/m1" | cut -d' ' -f1 | diff "$WORK/names" - || fail "files appeared beside a running etcd"
    if ! is_quick; then # while etcd replaces its bbolt file, only the WAL is locked
        cp "$DATA/member/snap/db" "$WORK/db" && mv "$WORK/db" "$DATA/member/snap/db"
        expect_failure '\.wal is locked: etcd' convert 1 --dry-run
    fi
    kill_members 1

    seed
    expect_refusal 'fsync=memory would lose its data' --fsync=memory
    expect_refusal 'has no WAL of etcd' --wal-dir="$WORK/m1/elsewhere"
    expect_refusal 'no such file' --listen-metrics-urls="https://127.0.0.1:$(peer_port 4)" \
        --cert-file="$WORK/none" --key-file="$WORK/none"
    expect_refusal 'failed to listen' --listen-metrics-urls="unix://$WORK/none/socket"
    # A limit on the size of files makes the writes fail, as a full disk does.
    printf '#!/bin/sh\nulimit -f 64\nexec "%s" "$@"\n' "$BIN" >"$WORK/limited"
    chmod +x "$WORK/limited"
    BIN=$WORK/limited expect_refusal 'cannot write the new store'

    seed
    truncate -s 12288 "$DATA/member/snap/db"
    expect_refusal 'member/snap/db'
    seed
    damage_log "$DATA/$FIRST_SEGMENT"
    expect_refusal '0000000000000000\.wal'
}

limit_memory() { # limit_memory KIB: $WORK/limited is the server on a machine with so much
    printf 'MemTotal: %s kB\n' "$1" >"$WORK/meminfo"
    printf '#!/bin/sh\nexec unshare --mount sh -ec '\''mount --bind "%s" /proc/meminfo; exec "$@"'\'' - "%s" "$@"\n' \
        "$WORK/meminfo" "$BIN" >"$WORK/limited"
    chmod +x "$WORK/limited"
}

part_resources() { # a small file system and little memory, each in a mount namespace of its own
    unshare --mount true 2>/dev/null || { not_checked "a full disk and too little memory, which need root"; return; }
    seed
    limit_memory 16384
    BIN=$WORK/limited expect_refusal 'keeps all .* in memory'
    mkdir -p "$WORK/small"
    # shellcheck disable=SC2016
    expect_failure 'the conversion needs .* free' unshare --mount sh -ec '
        mount -t tmpfs -o size=8m none "$1" && cp -a --sparse=always "$2" "$1/data"
        "$3" --data-dir="$1/data" --listen-client-urls="$4" --advertise-client-urls="$4" \
            --listen-peer-urls="$5" || { diff -r "$2" "$1/data" && exit 1; }
        exit 3' - "$WORK/small" "$DATA" "$BIN" "$(client_url 1)" "$(peer_url 1)"
}

part_full_undo() { # on ext4 the undo's guard needs a block
    truncate -s 200M "$WORK/disk"
    mkdir "$WORK/mount"
    if ! mkfs.ext4 -q -m 0 "$WORK/disk" || ! unshare --mount mount -o loop "$WORK/disk" "$WORK/mount"; then
        not_checked "an undo on a full disk, which needs root and a loop device"
        return
    fi
    seed
    start_cluster 1
    stop_members 1
    # shellcheck disable=SC2016
    unshare --mount sh -ec '
        mount -o loop "$1" "$2" && cp -a --sparse=always "$3" "$2/data"
        for reserve in "$2"/data/member/keyspaces/default/*.reserve; do fallocate -l "$(stat -c %s "$reserve")" "$reserve"; done
        cat /dev/zero >"$2/filler" 2>/dev/null || sync
        while mktemp -d -p "$2" >/dev/null 2>&1; do :; done
        "$4" convert --undo --accept-loss --data-dir "$2/data"
        [ "$(ls -A "$2/data")" = member ]' - "$WORK/disk" "$WORK/mount" "$DATA" "$BIN" || fail "an undo on a full disk"
}

# After a kill, etcd either refuses or has all its data. What it then writes, Ringbolt must have.
carry_on() { # carry_on LABEL
    local mark=written
    if etcd_starts; then
        expect_value 1 last written
        mark=$1
        put 1 last "$mark"
        kill_members 1
        ETCD_STARTS=$((ETCD_STARTS + 1))
    fi
    start_cluster 1
    expect_value 1 last "$mark"
    kill_members 1
    [[ $(ls -A "$DATA") = member && -f $DATA/member/member.etcd/snap/db ]] ||
        fail "after a kill at $1 there are: $(ls -A "$DATA" "$DATA/member")"
}

seed_with_wal_dir() {
    seed
    mv "$DATA/member/wal" "$WORK/m1/wal"
    FLAGS+=(--wal-dir="$WORK/m1/wal")
}

kill_conversions() { # kill_conversions SYSCALL: at its first use, at its second, and so on
    local n
    for ((n = 1; ; n++)); do
        seed_with_wal_dir
        kill_at "$1" $n
        BIN=$WORK/killed launch_1
        wait_for "$PATIENCE" "the kill or the start" is_ready_or_gone 1 2>/dev/null
        if is_running 1; then
            kill_members 1
            break
        fi
        await_exit 1 137
        carry_on "$1-$n"
    done
    echo "killed $((n - 1)) conversions at $1"
    [ $n -gt 1 ] || fail "no conversion calls $1"
}

kill_undos() { # kill_undos SYSCALL: after every other kill the undo is repeated
    local n status
    for ((n = 1; ; n++)); do
        seed_with_wal_dir
        files "$WORK/m1" >"$WORK/etcds"
        start_cluster 1
        stop_members 1
        kill_at "$1" $n
        status=0
        BIN=$WORK/killed convert 1 --undo --wal-dir="$WORK/m1/wal" >"$WORK/output" 2>&1 || status=$?
        [ $status != 0 ] || break
        [ $status = 137 ] || fail "an undo exited with $status: $(cat "$WORK/output")"
        if ((n % 2)); then
            convert 1 --undo --wal-dir="$WORK/m1/wal" >/dev/null
            rm -r "$DATA/member/set-aside-1" "$WORK/m1/wal/set-aside-1"
            expect_undone "$WORK/m1" "$WORK/etcds"
        else
            carry_on "$1-$n"
        fi
    done
    echo "killed $((n - 1)) undos at $1"
    [ $n -gt 1 ] || fail "no undo calls $1"
}

part_renames() { # kills before each rename, one of them while there is no member/
    can_trace kills || return 0
    ETCD_STARTS=0
    kill_conversions rename
    [ $ETCD_STARTS -gt 0 ] || fail "etcd started after none of the kills"
}

part_kills() {
    can_trace kills || return 0
    ETCD_STARTS=0
    kill_conversions fsync
    kill_undos fsync
    kill_undos rename
    kill_undos unlink
    echo "etcd started after $ETCD_STARTS kills"
    [ $ETCD_STARTS -gt 0 ] || fail "etcd started after none of the kills"
}

# An older etcd keeps the storage version of a snapshot, and 3.4 also its members.
part_newer_snapshot() {
    local has_run
    fresh
    start_cluster 1 2 3
    put 1 from three
    at 1 snapshot save "$WORK/three" >/dev/null 2>&1
    kill_members 1 2 3
    for has_run in yes no; do
        fresh
        "$RESTORER" snapshot restore "$WORK/three" --data-dir="$DATA" --name=m1 \
            --initial-cluster="$(initial_cluster 1)" --initial-advertise-peer-urls="$(peer_url 1)" >/dev/null 2>&1
        if [ $has_run = yes ]; then
            start_etcd 1
            put 1 by etcd
            wait_for "$PATIENCE" "etcd to set its version" has_cluster_version "$RELEASE"
            stop_members 1
        fi
        start_cluster 1
        [ $has_run = no ] || [ "$(logged_field 1 "converted etcd's data directory" etcd-version)" = "$RELEASE" ] ||
            fail "etcd $RELEASE was taken for another version"
        [ "$(answer 1 member list | wc -l)" = 1 ] || fail "the snapshot's members are back"
        expect_value 1 from three
        kill_members 1
    done
}

has_cluster_version() { curl -fsS "$(client_url 1)/version" | grep -q "\"etcdcluster\":\"$1"; }

part_releases() { # side by side, each on ports of its own
    local release parts port=$CLIENT_PORT status=0
    local -A runs
    for release in 3.4 3.5 3.6; do
        has_peers "etcd-$release" || { not_checked "etcd $release"; continue; }
        port=$((port + 10))
        parts=(stopped flags wal_dir alarm restored cluster left_behind renames undecidable assess_obstacles)
        [ $release != 3.4 ] || parts+=(short_log)
        [ $release = 3.6 ] || parts+=(newer_snapshot) # 3.6 refuses it
        [ $release != 3.6 ] || parts+=(to_etcd to_etcd_joined)
        RELEASE=$release CLIENT_PORT=$port bash tests/suites/convert.sh "${parts[@]}" >"$WORK/$release" 2>&1 &
        runs[$release]=$!
    done
    for release in "${!runs[@]}"; do
        wait "${runs[$release]}" || status=$?
        sed "s/^/$release: /" "$WORK/$release"
    done
    [ $status = 0 ] || fail "an older release"
}

PARTS=(wal_dir refusals cluster left_behind restored restored_in_place to_etcd damaged_member damaged_quorum
    leftover_force emptied_quorum unfinished_restore assess)
is_quick || PARTS+=(stopped flags wal_dir_inside linked new_writes alarm tls auto_tls rejoin
    waiting owner forced resources full_undo pooled renames kills hidden_writes to_etcd_places
    to_etcd_joined to_etcd_restored to_etcd_refusals to_etcd_kills not_a_member history
    assess_obstacles assess_peak releases)
[ $# = 0 ] || PARTS=("$@")
for part in "${PARTS[@]}"; do
    echo "== $part, after $SECONDS s"
    "part_$part"
done
