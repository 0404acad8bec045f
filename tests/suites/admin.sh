#!/usr/bin/env bash
# The same administration of three etcd members and of three members of this server, side by side:
# membership, leader transfer, downgrade, leases through a follower, a learner, a lost quorum.
# The two transcripts must be equal, with names in place of ids and addresses.
# Then our tools must agree on the health of a cluster.
set -euo pipefail
source tests/suites/lib.sh
need curl jq
peers etcd
[ -n "${BIN_DIR:-}" ] || build_tools ringbolt-tuning
source tests/lib/members.sh

# A member's number in members.sh is FIRST plus its slot.
declare -A SLOT=([a]=0 [b]=1 [c]=2 [d]=3 [spare]=4 [other]=5) ID=() PID=()

client() { client_url $((FIRST + SLOT[$1])); }

peer() { peer_url $((FIRST + SLOT[$1])); }

start() { # start MEMBER FLAG...
    launch $((FIRST + SLOT[$1])) --name="$1" --data-dir="$DIR/$1" "${@:2}"
    PID[$1]=$!
}

ctl() { "$ETCDCTL" --endpoints="$(client "$1")" --command-timeout=20s "${@:2}"; }

get() { curl -s --max-time 20 -w '\nstatus %{http_code}\n' "$1"; }

prints() { # prints PATTERN COMMAND...
    [[ $("${@:2}" 2>&1) =~ $1 ]]
}

normalize() { # replaces ids and addresses by names, and drops times and the client's log
    local name port rules=(-e '/^\{"level"/d' -e 's/took = .*//' -e 's/ +/ /g'
        -e 's/(cluster) [0-9a-f]{8,}/\1 ID/' -e 's/remaining\([0-9]+s\)/remaining/'
        -e 's/, 3\.7\.[0-9]+,/, 3.7.x,/') # the peer may be of a later patch release than Ringbolt reports
    for name in "${!SLOT[@]}"; do
        port=$((CLIENT_PORT + 2 * (FIRST + SLOT[$name])))
        rules+=(-e "s/127.0.0.1:$port/$name:client/g" -e "s/127.0.0.1:$((port + 1))/$name:peer/g")
    done
    for name in "${!ID[@]}"; do
        rules+=(-e "s/${ID[$name]}|$(printf %u "0x${ID[$name]}")/<$name>/g")
    done
    sed -E "${rules[@]}"
}

record() { # record COMMAND...: its exit status, and its output in sorted order
    local status=0
    "$@" >"$DIR/output" 2>&1 || status=$?
    { echo "\$ $* => $status"; cat "$DIR/output"; } | normalize |
        { IFS= read -r command && echo "$command" && sort; } >>"$DIR/transcript"
}

learn_id() { ID[$1]=$(ctl a member list | grep -F "$2" | cut -d, -f1); } # learn_id MEMBER PEER_URL

# Without sizes, indexes, the term, and the storage version, which etcd updates seconds later.
status() { ctl "$1" endpoint status "${@:2}" | cut -d, -f1-3,9,10,14-; }

metrics() { get "$(client "$1")/metrics" | grep -E "^etcd_($2)[ {]"; }

roles() { metrics "$1" 'server_(has_leader|is_leader|is_learner)|network_known_peers'; }

traffic() { # the peer counters that are above 0
    metrics "$1" 'network_(active_peers|peer_(sent|received)_bytes_total)' |
        grep -v -e ' 0$' -e 'From="0"' | cut -d' ' -f1
}

version_is() { prints "\"etcdcluster\":\"$2\"" get "$(client "$1")/version"; }

lead() { # lead MEMBER: makes it the leader
    "$ETCDCTL" --endpoints="$(client a),$(client b),$(client c)" move-leader "${ID[$1]}"
}

synchronize() { for name in "$@"; do ctl "$name" get key >/dev/null; done; }

form_cluster() {
    local name
    INITIAL="a=$(peer a),b=$(peer b),c=$(peer c)"
    for name in a b c; do start $name --initial-cluster="$INITIAL"; done
    for name in a b c; do wait_for 60 "member $name of $DIR" version_is $name 3.7.0; done
    for name in a b c; do learn_id $name "$(peer $name)"; done
    wait_for 60 "a to lead" lead a
    record ctl b member list
    record ctl c member list --consistency=s
    record ctl b put key value
    record ctl c del key
    synchronize a b c
    record status b --cluster
    record ctl b endpoint health --cluster
    record ctl b endpoint hashkv --cluster
    record roles a
    record roles b
    record traffic a
}

lease() { ctl "$1" lease "${@:2}" | sed -E 's/(^|lease )0+/\1/'; } # without an id's padding

leases_through_a_follower() {
    ID[lease]=$(lease b grant 600 | cut -d' ' -f2)
    record ctl c put leased value --lease="${ID[lease]}"
    record lease c keep-alive --once "${ID[lease]}"
    record lease b timetolive --keys "${ID[lease]}"
    record lease c list
    record lease c revoke "${ID[lease]}"
    record lease b timetolive "${ID[lease]}"
    record lease b keep-alive --once "${ID[lease]}"
    record ctl b get leased
}

# A new leader of etcd sets the cluster version at once, so the transfers shorten the waits.
downgrade_and_move_leader() {
    local version
    for version in 3.6 3.6.9 3.7 3.5 v3.6; do record ctl b downgrade validate $version; done
    record ctl b downgrade cancel
    record ctl b downgrade enable 3.6
    record ctl b move-leader "${ID[c]}"
    record ctl a move-leader 1234
    record ctl a move-leader "${ID[a]}"
    record ctl a move-leader "${ID[b]}"
    wait_for 60 "the lower cluster version" version_is b 3.6.0
    synchronize a b c
    record status c --cluster
    record get "$(peer c)/downgrade/enabled"
    for version in 3.6 3.5; do record ctl c downgrade enable $version; done
    record ctl c downgrade cancel
    record ctl b move-leader "${ID[a]}"
    wait_for 60 "the higher cluster version" version_is a 3.7.0
    synchronize a b c
    record status c --cluster
}

# A member refuses a change until it has been connected to its peers for five seconds.
when_healthy() {
    local until=$((SECONDS + 60)) output status
    while :; do
        status=0
        output=$("$@" 2>&1) || status=$?
        [[ $output == *'unhealthy cluster'* && $SECONDS -lt $until ]] || break
        sleep 0.3
    done
    echo "$output"
    return $status
}

add_learner() {
    when_healthy ctl b member add d --learner --peer-urls="$(peer spare)" >"$DIR/added"
    learn_id d "$(peer spare)"
    # The order of this list depends on the ids.
    record tr '",' '\n' <"$DIR/added"
    record ctl c member list
    record when_healthy ctl b member add x --peer-urls="$(peer a)"
    record when_healthy ctl b member add x --learner --peer-urls="$(peer other)"
    record ctl b member promote "${ID[d]}"
    record ctl b member promote "${ID[c]}"
    record ctl a move-leader "${ID[d]}"
    record ctl b member promote 1234
    record ctl b member remove 1234
    record ctl b member update 1234 --peer-urls="$(peer other)"
    record ctl b member update "${ID[d]}" --peer-urls="$(peer a)"
    record ctl b member update "${ID[d]}" --peer-urls="$(peer d)"
    record ctl b member update "${ID[d]}" --peer-urls="$(peer d)"
    synchronize a b c
}

use_learner() {
    start d --initial-cluster="$INITIAL,d=$(peer d)" --initial-cluster-state=existing
    wait_for 60 "the learner" prints 'status 200' get "$(client d)/health"
    record ctl a member list
    record status d
    record ctl d get key --consistency=s
    record ctl d get key
    record ctl d put key value
    record ctl d member list
    record ctl d watch key
    record ctl d endpoint health
    for path in health livez readyz 'readyz?exclude=non_learner'; do
        record get "$(client d)/$path"
    done
    record metrics d server_is_learner
    wait_for 60 "the promotion" ctl b member promote "${ID[d]}"
    wait_for 60 "the promoted member" ctl d get key
    record ctl d put key value
    record ctl d member list
    record get "$(client d)/readyz"
}

exits() { # exits MEMBER: with the member's exit status
    timeout 60 tail -s 0.1 --pid="${PID[$1]}" -f /dev/null && wait "${PID[$1]}"
}

remove_members() {
    record when_healthy ctl b member remove "${ID[d]}"
    record exits d
    record ctl b member remove "${ID[d]}"
    record when_healthy ctl b member remove "${ID[a]}"
    record exits a
    wait_for 60 "a new leader" "$ETCDCTL" --endpoints="$(client b)" --command-timeout=1s get key
    record ctl b put key value
    record ctl c member list
}

lose_quorum() {
    local file watches=()
    # Connections alternate between our two shards, so one of these watches is relayed.
    for file in "$DIR"/watch{1,2}; do
        timeout 60 "$ETCDCTL" --endpoints="$(client b)" watch key --rev=1 >"$file" 2>&1 &
        watches+=($!)
        wait_for 60 "the watch" grep PUT "$file"
    done
    kill -9 "${PID[c]}"
    wait "${PID[c]}" "${watches[@]}" 2>/dev/null || true
    for file in "$DIR"/watch{1,2}; do record cat <"$file"; done
    record ctl b watch key
    record status b
    record ctl b get key --consistency=s
    record ctl b member list --consistency=s
    record ctl b member add x --peer-urls="$(peer other)"
    record metrics b 'server_(has|is)_leader'
    for path in health 'health?serializable=true' livez; do record get "$(client b)/$path"; done
}

play() { # play NAME FIRST SERVER FLAG...: writes $WORK/NAME/transcript
    DIR=$WORK/$1 FIRST=$2 BIN=$3 FLAGS=("${@:4}")
    trap 'jobs -p | xargs -r kill -9 2>/dev/null || true; wait 2>/dev/null' EXIT
    trap 'exit 130' TERM
    rm -rf "$DIR"
    mkdir "$DIR"
    form_cluster
    leases_through_a_follower
    downgrade_and_move_leader
    add_learner
    use_learner
    remove_members
    lose_quorum
}

play_etcd() { MAY_FAIL=1 play etcd 10 "$PEERS_DIR/bin/etcd" --unsafe-no-fsync; }

trap 'jobs -p | xargs -r kill; wait; exit 130' INT TERM
play_etcd &
play ours 20 "$BIN" --shards=2 --home-connections=0 &
status=0
wait $! || status=$?
wait
if [ $status = 0 ] && ! cmp -s "$WORK"/{etcd,ours}/transcript; then
    # etcd can drop a membership change that follows another closely, so it gets a second run.
    play_etcd &
    wait
fi
diff -U 6 "$WORK"/{etcd,ours}/transcript || fail "the transcripts differ"
[ $status = 0 ] || fail "the sequence stopped early"
echo "$(grep -c '^\$' "$WORK/ours/transcript") commands answered as by etcd"

source tests/lib/secured.sh
source tests/suites/admin/health.sh
check_outages
check_hidden_members
