#!/usr/bin/env bash
# Damaged files: bits flipped, blocks zeroed, swapped or written to the wrong place, files cut, grown
# or missing. A start refuses, naming file, place, expected, found and the next command, and changes
# nothing; or it starts with exactly what was there.
#   corruption.sh [COUNT]   damages in the process (default 20000; 110000 takes some minutes)
# First the engine's recovery in one process, from seeds; then the release binary from outside.
set -euo pipefail
source tests/suites/lib.sh
build_tools harness
"$TOOLS/harness" corrupt --count "${1:-${CORRUPTIONS:-$(by_tier 1000 20000)}}"

has_toolchain go || { not_checked "the release binary: $MISSING"; exit 0; }
build_client
peers etcd
at() { "$ETCDCTL" --endpoints="127.0.0.1:$CLIENT_PORT" "$@"; }
seen() { at endpoint hashkv -w json | sed 's/"\(raft_term\|member_id\|cluster_id\)":[0-9]*//g'; }
RANDOM=${CORRUPTION_SEED:-7}

# A life with segments, a checkpoint and a compaction; ended in order, or by kill -9 while idle.
live() { # live END: its files in $WORK/END
    start_server "$1" --name=life --initial-cluster="life=http://127.0.0.1:$((CLIENT_PORT + 1))"
    "$WORK/client" fill -endpoint "http://127.0.0.1:$CLIENT_PORT" -noted "$WORK/$1/noted" -rounds 6
    for i in $(seq 10); do at put "last$i" "$i" >/dev/null; done
    wait_for 60 "a checkpoint" checkpoint_is_there "$1"
    printf -v "pid_$1" %s "$SERVER_PID"
}

end_life() { # end_life END: what it held in $WORK/END/want
    local pid=pid_$1
    SERVER_PID=${!pid}
    seen >"$WORK/$1/want"
    "$1_server"
    mv "$WORK/$1/$manifest" "$WORK/$1/original" && cp -a "$WORK/$1/original" "$WORK/$1/$manifest"
}

checkpoint_is_there() { ls "$WORK/$1"/data/member/keyspaces/default/*.checkpoint; }

damage() { # damage FILE KIND: at a place of chance; $did says what it did
    local size blocks block
    size=$(stat -c %s "$1")
    blocks=$((size / 4096 < 1 ? 1 : size / 4096))
    block=$(((RANDOM * 32768 + RANDOM) % blocks))
    case $2 in
    0 | 1)
        local at=$((block * 4096 + RANDOM % (size < 1 ? 1 : size < 160 ? size : 160)))
        local byte
        byte=$(od -An -tu1 -j $at -N 1 "$1" | tr -d ' ')
        printf "\\x$(printf %02x $((byte ^ (1 << (RANDOM % 8)))))" | dd of="$1" bs=1 seek=$at conv=notrunc 2>/dev/null
        did="a bit at $at" ;;
    2) dd if=/dev/zero of="$1" bs=4096 seek=$block count=1 conv=notrunc 2>/dev/null; did="block $block zeroed" ;;
    3) dd if="$1" of="$WORK/block" bs=4096 skip=$((RANDOM % blocks)) count=1 2>/dev/null
        dd if="$WORK/block" of="$1" bs=4096 seek=$block conv=notrunc 2>/dev/null; did="block $block overwritten by another" ;;
    4) truncate -s $((size * (RANDOM % 100) / 100)) "$1"; did="cut" ;;
    5) rm "$1"; did="missing" ;;
    esac
}

sum() { # of segments, checkpoints and the marker; none may be left
    find "$WORK/hurt/data" \( -name '*.wal' -o -name '*.checkpoint' -o -name ringbolt \) | sort | xargs -r cat | cksum
}

# What a refusal says: file, place, expected, found and the next command. The marker is one line.
said_of() { # said_of FILE
    if [ "$1" = "$marker" ]; then
        echo "data directory ${marker%/member/*}: the file member/ringbolt \(is damaged (expected .*, found .*)\|says layout .*\). If no later release ever ran here, only the file member/ringbolt is damaged; write it anew with: echo ringbolt data 8 > $1"
    else
        echo "$1 @ 0x[0-9a-f]*: ..*, expected ..*; \(nothing was changed; restore this directory from a copy, or give up what follows with .ringbolt recover --accept-loss --directory=\|the file was left as it is; restore this directory from a copy\)"
    fi
}

marker=$WORK/hurt/data/member/ringbolt # the file that tells whose the directory is
manifest=data/member/keyspaces/default/mark
refusals=0 whole=0
rounds=${CORRUPTION_ROUNDS:-36}
live stop
CLIENT_PORT=$((CLIENT_PORT + 2)) live kill
sleep 33 # the files that a checkpoint supersedes stay for 30 s, and damage to them proves nothing
end_life stop
CLIENT_PORT=$((CLIENT_PORT + 2)) end_life kill
life=$WORK/stop
for round in $(seq "$rounds"); do
    if [ "$round" = $((rounds / 2 + 1)) ]; then life=$WORK/kill CLIENT_PORT=$((CLIENT_PORT + 2)); fi
    want=$(<"$life/want")
    rm -rf "$WORK/hurt" && mkdir "$WORK/hurt" && cp -a "$life/data" "$WORK/hurt/data"
    files=("$WORK"/hurt/data/member/keyspaces/default/*)
    file=${files[$((RANDOM % ${#files[@]}))]} kind=$((RANDOM % 6))
    # One small file among many: every sixth round is its own, each with another kind of damage.
    if [ $((round % 6)) = 0 ]; then file=$marker kind=$((round / 6 % 6)); fi
    # A copy may lack its last batch. With the member's own manifest file, these are the originals.
    if [[ $kind = [23] ]]; then
        cp "$life/$manifest" "$life/original" && ln -f "$life/original" "$WORK/hurt/$manifest"
    fi
    damage "$file" $kind
    what="$(basename "$file"), $did"
    before=$(sum)
    : >"$WORK/hurt/log"
    "$BIN" --name=life --data-dir="$WORK/hurt/data" --listen-client-urls="http://127.0.0.1:$CLIENT_PORT" \
        --advertise-client-urls="http://127.0.0.1:$CLIENT_PORT" --listen-peer-urls="http://127.0.0.1:$((CLIENT_PORT + 1))" \
        --initial-advertise-peer-urls="http://127.0.0.1:$((CLIENT_PORT + 1))" \
        --initial-cluster="life=http://127.0.0.1:$((CLIENT_PORT + 1))" >>"$WORK/hurt/log" 2>&1 &
    SERVER_PID=$!
    looks=0
    until ready_line "$WORK/hurt/log" || ! kill -0 $SERVER_PID 2>/dev/null; do
        [ $((looks += 1)) -lt 1200 ] || fail "round $round, $what: the start hangs"
        sleep 0.05
    done
    if ready_line "$WORK/hurt/log"; then
        [ "$(seen)" = "$want" ] || fail "round $round, $what: wrong data: $(seen), not $want"
        kill_server
        whole=$((whole + 1))
    else
        status=0
        wait $SERVER_PID || status=$?
        [ $status = 1 ] || fail "round $round, $what: exit $status: $(tail -n 3 "$WORK/hurt/log")"
        grep -q "$(said_of "$file")" "$WORK/hurt/log" ||
            fail "round $round, $what: the refusal does not say it all: $(tail -n 3 "$WORK/hurt/log")"
        grep -q '\.checkpoint @' "$WORK/hurt/log" ||
            [ "$(sum)" = "$before" ] ||
            fail "round $round, $what: a refused start changed files"
        if grep -q '\.checkpoint @.*left as it is' "$WORK/hurt/log"; then
            ! "$BIN" recover --accept-loss --directory="$(dirname "$file")" >"$WORK/out" 2>&1 &&
                grep -q "$file @ 0x" "$WORK/out" || fail "round $round, $what: recover says $(cat "$WORK/out")"
        fi
        refusals=$((refusals + 1))
    fi
done
[ $refusals -gt 5 ] && [ $whole -gt 1 ] || fail "$refusals refused, $whole whole: the damages hit nothing"
echo "passed $((refusals + whole)) damages under the release binary: $refusals refused, $whole harmless"
