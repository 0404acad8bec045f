#!/usr/bin/env bash
# kube-apiserver on three members. Each is made the leader and killed with -9 while objects are
# created and watched: every object whose creation was acknowledged is listed, and was seen by one
# uninterrupted watch.
set -euo pipefail
CLIENT_PORT=${CLIENT_PORT:-24600}
source tests/suites/lib.sh
need curl openssl
peers kubernetes etcd
source tests/suites/members.sh
source tests/suites/kube.sh

API=$((CLIENT_PORT + 10))
OBJECTS=https://127.0.0.1:$API/api/v1/namespaces/ha/configmaps
CURL=(curl -fsSk --noproxy '*' -H 'Authorization: Bearer checktoken')

create_objects() { # create_objects WRITER: until the file `stop` exists; notes the acknowledged names
    local count=0 name
    until [ -e "$WORK/stop" ]; do
        name=object-$1-$((count += 1))
        if "${CURL[@]}" -m 20 -o /dev/null -H 'Content-Type: application/json' \
            -d "{\"metadata\":{\"name\":\"$name\"}}" "$OBJECTS" 2>>"$WORK/refused"; then
            echo "$name" >>"$WORK/created"
        fi
        sleep 0.05
    done
}

names() { grep -oE 'object-[0-9]+-[0-9]+' | sort; }

has_lines() { [ "$(wc -l <"$1")" -ge "$2" ]; }

has_seen() { [ -z "$(names <"$WORK/watched" | comm -13 - "$1")" ]; }

await_progress() { # 40 more objects are created, and the watch has seen all so far
    wait_for "$PATIENCE" "new objects $1" has_lines "$WORK/created" $(($(wc -l <"$WORK/created") + 40))
    names <"$WORK/created" >"$WORK/so-far"
    wait_for "$PATIENCE" "the watch $1" has_seen "$WORK/so-far"
}

try_to_lead() { leads "$1" || "$ETCDCTL" --endpoints="$(endpoints 1 2 3)" move-leader "$(id_of "$1" "$1")"; }

FLAGS=(--watch-progress-notify-interval=5s)
start_cluster 1 2 3
write_kubeconfig
start_apiserver "$(endpoints 1 2 3)"
kube create namespace ha >/dev/null
touch "$WORK/created" "$WORK/refused"
"${CURL[@]}" -N "$OBJECTS?watch=true" >"$WORK/watched" &
watcher=$!
writers=()
for writer in 1 2; do
    create_objects $writer &
    writers+=($!)
done

await_progress "at the start"
for n in 1 2 3; do
    wait_for "$PATIENCE" "m$n to lead" try_to_lead $n
    kill_members $n
    await_progress "without m$n"
    restart $n
    await_progress "after the return of m$n"
    echo "m$n was killed as the leader and is back: $(wc -l <"$WORK/created") objects"
done
touch "$WORK/stop"
wait "${writers[@]}"

names <"$WORK/created" >"$WORK/acknowledged"
"${CURL[@]}" "$OBJECTS" | names >"$WORK/listed"
[ -z "$(comm -13 "$WORK/listed" "$WORK/acknowledged")" ] || fail "acknowledged objects are not listed"
wait_for "$PATIENCE" "the watch to see every object" has_seen "$WORK/listed"
names <"$WORK/watched" | diff "$WORK/listed" - || fail "the watch saw other objects than are listed"
kill -0 $watcher || fail "the watch has ended: $(tail -n 1 "$WORK/watched")"
for n in 1 2 3; do
    answer $n get /registry/configmaps/ha/ --prefix --keys-only | names | diff "$WORK/listed" - ||
        fail "m$n holds other objects than are listed"
done
echo "$(wc -l <"$WORK/listed") objects are listed, watched and on every member; $(wc -l <"$WORK/refused") creations failed"
