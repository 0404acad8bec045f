#!/usr/bin/env bash
# `ringbolt-admin revert` without a control plane. The suite `undelete` has one.
#   revert.sh [PART...]   default: all; the quick tier has the first ten
# A part whose name ends in -etcd runs on etcd.
set -euo pipefail
CLIENT_PORT=${CLIENT_PORT:-25600}
source tests/suites/lib.sh
need openssl python3
peers etcd
[[ ${1:-} != *-etcd ]] || BIN=$PEERS_DIR/bin/etcd
source tests/lib/members.sh
source tests/lib/parts.sh
source tests/lib/pki.sh
source tests/lib/secured.sh

if [ $# != 1 ]; then
    PARTS=(history-etcd harm concurrent sources random rollout edits twins leases undo)
    is_quick || PARTS+=(history harm-etcd concurrent-etcd edits-etcd twins-etcd leases-etcd sizes sizes-etcd million)
    [ $# = 0 ] || PARTS=("$@")
    side_by_side 3 20 "${PARTS[@]}"
    exit
fi

REVERT=("$ADMIN" revert --endpoints="$(client_url 1)")
FLAGS=(--bcrypt-cost=4)
FAILURE_LOG=$WORK/output
DEFINITIONS=apiextensions.k8s.io/customresourcedefinitions

revert() { "${REVERT[@]}" "$@" >"$WORK/output" 2>&1 || fail "revert $*"; }

has_printed() { grep -qE -- "$1" "$WORK/output" || fail "the output lacks '$1'"; }

undo_command() { grep -e --undo= "$WORK/output"; }

write() { printf '%s\n' '' "$@" '' '' | at 1 txn >/dev/null; } # write OPERATION...

expect_keys() { # expect_keys PREFIX "KEY VALUE ..."
    local found
    found=$(at 1 get --prefix "$1" | xargs)
    [ "$found" = "$2" ] || fail "the keys are '$found', not '$2'"
}

count_keys() { answer "${2:-1}" get --prefix "$1" --count-only -w fields | field Count; }

new_lease() { at 1 lease grant 3600 | cut -d' ' -f2; }

refuses() { # refuses TEXT FLAG...: and writes nothing
    local before
    before=$(revision_of 1)
    fails_with "$1" "${REVERT[@]}" --apply "${@:2}"
    [ "$(revision_of 1)" = "$before" ] || fail "a refused revert has written: $*"
}

part_history() {
    local alive ended old undo
    start_cluster 1
    alive=$(new_lease) ended=$(new_lease)
    write 'put a/changed 1' 'put a/gone hidden' 'put a/same 1' 'put b 1' \
        "put a/leased 1 --lease=$alive" "put a/expired 1 --lease=$ended"
    old=(--prefix=a/ --include-leased --to-revision="$(revision_of 1)")
    at 1 lease revoke "$ended" >/dev/null
    write 'put a/changed 2' 'del a/gone' 'del a/leased' 'put a/new 2' 'del b'

    revert "${old[@]}" --list
    has_printed 'total +2 +0 +0 +1 +1 +1 +1'
    has_printed '^lease-gone +a/expired$'
    ! grep hidden "$WORK/output" || fail "the plan shows a value"
    expect_keys '' 'a/changed 2 a/new 2 a/same 1'

    revert "${old[@]}" --apply
    expect_keys '' 'a/changed 2 a/gone hidden a/leased 1 a/new 2 a/same 1'
    at 1 lease timetolive "$alive" --keys | grep -q a/leased || fail "the key has lost its lease"
    eval "$(undo_command)" >/dev/null
    revert "${old[@]}" --apply --overwrite --delete-new
    expect_keys '' 'a/changed 1 a/gone hidden a/leased 1 a/same 1'
    undo=$(undo_command)
    write 'put a/gone 3' 'put a/later 3' 'del a/same'
    eval "$undo" >/dev/null
    expect_keys '' 'a/changed 2 a/gone 3 a/later 3 a/new 2'
    echo "the plan, both flags and leases; an undo leaves the writes of others"

    refuses 'is empty' "${old[@]}" --prefix=
    refuses 'no key begins with c' --prefix=c --to-revision=2
    refuses '--prefix=b --to-revision 3 --apply' --prefix=b
    refuses 'no deletion matches' --prefix=c
    refuses 'has printed that --undo' "${old[@]}" --undo="1:${undo##*:}"
    refuses 'matches no selected key: a/go.' "${old[@]}" --except=a/go --force
    refuses 'in the future' --prefix=a/ --to-revision=1000
    refuses 'there is no namespace shop' "${old[@]}" --namespace=shop
    enable_auth a/
    refuses 'permission denied' "${old[@]}" --prefix=b --user="app:$APP_PASSWORD"
    change_auth role grant-permission app --prefix read b
    refuses 'cannot write below b' "${old[@]}" --prefix=b --user="app:$APP_PASSWORD"
    write "put b 1 --lease=$alive"
    refuses 'all keys of the lease' "${old[@]}" --user="app:$APP_PASSWORD"
    write 'del b'
    revert "${old[@]}" --apply --user="app:$APP_PASSWORD"
    has_printed 'Made 2 of 2 writes'
    at 1 compact "$(revision_of 1)" >/dev/null
    refuses 'is compacted' "${old[@]}"
    refuses 'compacted, so add --from' --prefix=b
    echo "bad input and missing rights are refused"
}

check_neighbours() {
    local old
    write 'put n/web 1' 'put n/web-api 1' 'put n/shop/a 1'
    old=(--to-revision="$(revision_of 1)" --overwrite --delete-new)
    write 'put n/web 2' 'put n/web-api 2' 'put n/shop/a 2' 'put n/shop2/a 2'
    refuses 'n/web-api: the plan resets or deletes' "${old[@]}" --prefix=n/web
    refuses 'n/shop2/a: the plan resets or deletes' "${old[@]}" --prefix=n/shop
    revert "${old[@]}" --key=n/web --prefix=n/shop/ --apply
    expect_keys n/ 'n/shop/a 1 n/shop2/a 2 n/web 1 n/web-api 2'
    revert "${old[@]}" --prefix=n/web --key=n/web-api --prefix=n/s --apply
    expect_keys n/ 'n/shop/a 1 n/web 1 n/web-api 1'
}

check_locks() {
    local first second old
    first=$(printf %x "0x$(new_lease)") second=$(printf %x "0x$(new_lease)")
    write "put l/lock/$first 1 --lease=$first" "put l/service 1 --lease=$first" 'put l/setting 1'
    old=(--prefix=l/ --to-revision="$(revision_of 1)" --delete-new --force --apply)
    write 'del l/ --prefix'
    write "put l/lock/$second 2 --lease=$second" "put l/node/$((0x$second)) 2 --lease=$second"
    revert "${old[@]}" --skip-leased
    expect_keys l/ "l/lock/$second 2 l/node/$((0x$second)) 2 l/setting 1"
    revert "${old[@]}" --include-leased
    has_printed 'l/ \(leased\) +1 +0 +0 +0 +3'
    expect_keys l/ "l/lock/$second 2 l/node/$((0x$second)) 2 l/service 1 l/setting 1"
    refuses 'locks and elections, which are never written' "${old[@]:0:3}" --key="l/lock/$second"
}

object() { # object PATH [METADATA]: the operation that puts it. Its name is its UID.
    echo "put /registry/$1 '{\"metadata\":{${2:+$2,}\"uid\":\"${1##*/}\"}}'"
}

owner() { echo "\"ownerReferences\":[{\"controller\":${4:-false},\"apiVersion\":\"$1\",\"kind\":\"$2\",\"name\":\"$3\",\"uid\":\"$3\"}]"; }

last_command() { grep -F "  $ADMIN " "$WORK/output" | tail -n 1; }

check_needs() {
    local old
    write "$(object minions/node)" "$(object "$DEFINITIONS/mice.a.io")" "$(object secrets/shop/key)" \
        "$(object a.io/mice/tenant "$(owner v1 Node node)")" "$(object namespaces/shop "$(owner a.io/v1 Mouse tenant)")"
    write "$(object namespaces/other)" "$(object apiregistration.k8s.io/apiservices/v1 '"labels":{"a/automanaged":""}')"
    old=--to-revision=$(revision_of 1)
    at 1 snapshot save "$WORK/snapshot.db" >/dev/null 2>&1
    write 'del /registry/ --prefix'
    refuses 'namespaces (1), secrets (1)' --namespace=shop
    revert --namespace=shop --from="$WORK/snapshot.db"
    has_printed 'db --key=\S+/tenant --key=\S+/mice.a.io --prefix=/registry/a.io/mice/ --to-revision'
    has_printed 'search again.*/namespaces/other$'
    fails_with 'do not stay: /registry/a.io/mice/tenant' "${REVERT[@]}" "$old" --prefix=/registry/a --apply --force
    write 'del /registry/ --prefix'
    refuses 'needs its namespace' "$old" --key=/registry/secrets/shop/key
    has_printed " --namespace=shop --key=/registry/a.io/mice/tenant --key=\S+/mice.a.io --key=/registry/minions/node --prefix=/registry/a.io/mice/$"

    write "$(object namespaces/shop)" "$(object secrets/shop/key '"deletionTimestamp":"now"')"
    refuses 'are being deleted' "$old" --namespace=shop
    write 'del /registry/secrets/shop/key'
    revert "$old" --namespace=shop
    ! grep warning "$WORK/output" || fail "a sound plan has a warning"
    write "$(object secrets/shop/key '"deletionTimestamp":"now"')"
    old=--to-revision=$(revision_of 1)
    write 'del /registry/secrets/shop/key'
    fails_with 'deletes objects again: /registry/secrets/shop/key' "${REVERT[@]}" "$old" --namespace=shop --apply
}

check_dependents() {
    local old
    write "$(object a.io/mice/tenant)"
    old=(--key=/registry/a.io/mice/tenant --to-revision="$(revision_of 1)" --overwrite)
    write "$(object a.io/mice/tenant | sed 's/"tenant"/"new"/')" "$(object namespaces/owned "$(owner a.io/v1 Mouse new)")"
    refuses 'will delete what they own: /registry/namespaces/owned' "${old[@]}"
    write "$(object deployments/shop/web "$(owner a.io/v1 App gone true)")"
    write 'del /registry/deployments/shop/web'
    refuses 'needs its owner /registry/a.io/apps/shop/gone' --namespace=shop --to-revision=$(($(revision_of 1) - 1))
}

check_encodings() {
    local key=/registry/configmaps/shop/opaque value before
    for value in '\xd9\xd9\xf7\xa0' 'metadata:\n  uid: a' '\0k8s\0{}' '\x1f\x8b\x08'; do
        before=$(revision_of 1)
        printf %b "$value" | at 1 put $key >/dev/null
        revert --key=$key --to-revision="$before" --delete-new
        has_printed 'unknown encoding. If they are owners.*/opaque$'
        write "del $key"
        revert --key=$key --to-revision=$((before + 1))
        has_printed 'owners cannot be read.*/opaque$'
    done
}

part_harm() {
    start_cluster 1
    check_neighbours
    check_locks
    check_needs
    check_dependents
    check_encodings
    write 'put /registry/secrets/shop/key k8s:enc:aesgcm:v1:old:1'
    write 'del /registry/secrets/shop/key' 'put /registry/secrets/shop/other k8s:enc:aesgcm:v1:new:1'
    refuses 'encryption key aesgcm:v1:old' --namespace=shop --to-revision=$(($(revision_of 1) - 1))
    has_printed 'owners cannot be read.*/key$'
    revert --namespace=shop --to-revision=$(($(revision_of 1) - 1)) --except=/registry/secrets/shop/key --apply
    has_printed 'nothing to write'
    write 'put /registry/namespaces/shop k8s:enc:2' 'put /registry/secrets/shop/key k8s:enc:2'
    write 'del /registry/secrets/shop/other' 'del /registry/secrets/shop/key'
    write 'put /registry/namespaces/shop k8s:enc:3' 'put /registry/secrets/shop/key k8s:enc:3'
    refuses 'its deletion may be under way' --namespace=shop --to-revision=$(($(revision_of 1) - 2))
    has_printed 'created anew.*/key$'
    echo "neighbours, locks, missing owners and retired keys do no harm"
}

# The long keys overfill a pipe, which holds the command until this script reads on.
part_concurrent() {
    local long lease pid old status=0
    start_cluster 1
    long=$(printf %020000d 0) lease=$(new_lease)
    write "put k/"{100..199}" 1" 'put k/changed 1' "put k/leased 1 --lease=$lease"
    write "put k/0$long"{10..69}" 1"
    old=(--prefix=k/ --to-revision="$(revision_of 1)" --overwrite --delete-new --include-leased --apply)
    write 'del k/ --prefix'
    write 'put k/changed 2' 'put k/new 2'
    exec 3< <(exec "${REVERT[@]}" "${old[@]}" --list 2>"$WORK/output")
    pid=$!
    read -r -u 3
    write 'put k/100 3' 'put k/101 1' 'put k/changed 3' 'put k/new 3'
    at 1 lease revoke "$lease" >/dev/null
    cat <&3 >/dev/null
    wait $pid || status=$?
    [ $status = 1 ] || fail "a conflict ends with $status"
    has_printed 'k/100 is not written'
    has_printed ', 3 in all'
    [ "$(at 1 get --prefix k/ --print-value-only | sort | uniq -c | xargs)" = '159 1 3 3' ] || fail "wrong values"
    echo "a concurrent change is reported and stays"

    write 'del k/ --prefix'
    exec 3< <(exec "${REVERT[@]}" "${old[@]}" --list 2>&1)
    pid=$!
    read -r -u 3
    write "put k/0$long"{10..69}" 3"
    grep -q 'is not written' <&3
    kill -9 $pid
    [ "$(count_keys k/)" -lt 161 ] || fail "the kill came too late"
    revert "${old[@]}"
    [ "$(at 1 get --prefix k/ --print-value-only | uniq -c | xargs)" = '161 1' ] || fail "the repetition is incomplete"
    echo "a killed revert is finished by the same command"
}

part_random() {
    local rounds=150
    is_quick || rounds=1000
    FLAGS+=(--unsafe-no-fsync)
    start_cluster 1
    python3 tests/suites/revert/exit_status.py "$ADMIN" "$ETCDCTL" "$(client_url 1)" "$WORK" "${SEED:-1}" $rounds
}

deployment() { # deployment SPEC STATUS
    echo "put /registry/deployments/shop/web '{\"metadata\":{\"uid\":\"web\"},\"spec\":\"$1\",\"status\":$2}'"
}

# This script plays the controllers, and holds the command as `part_concurrent` does.
part_rollout() {
    local old owned long pid web=/registry/deployments/shop/web new=/registry/replicasets/shop/web-2
    owned=$(owner apps/v1 Deployment web true) long=$(printf %020000d 0)
    start_cluster 1
    write "$(object namespaces/shop)" "$(deployment good 1)" "$(object replicasets/shop/web-1 "$owned")"
    old=(--to-revision="$(revision_of 1)" --key="$web")
    write "$(deployment bad 2)" "$(object replicasets/shop/web-2 "$owned")" "put k/$long"{10..69}" 1"
    refuses 'add --overwrite' "${old[@]}"
    exec 3< <(exec "${REVERT[@]}" "${old[@]}" --key=$new --prefix=k/ --overwrite --delete-new --apply --list 2>"$WORK/output")
    pid=$!
    read -r -u 3
    write "$(deployment bad 3)" "$(object replicasets/shop/web-2 "$owned"',"labels":{"a":"b"}')"
    cat <&3 >/dev/null
    wait $pid || fail "the updates of a controller are an error"
    at 1 get $web | grep -q good || fail "the Deployment is not reset"
    [ "$(count_keys $new)" = 0 ] || fail "the new ReplicaSet is still there"
    at 1 get $new --rev="$(at 1 get $web -w fields | field ModRevision)" | grep -q labels ||
        fail "the ReplicaSet was deleted before its owner was reset"
    write "$(deployment good 4)"
    revert "${old[@]}" --apply
    echo "an owner is reset before its new dependents go, and controllers may update both"
}

changes() { "$ADMIN" --endpoints="$(client_url 1)" changes "$@" >"$WORK/output" 2>&1 || fail "changes $*"; }

# Over mutual TLS, where the printed commands must keep the --key of the certificate and drop the others.
part_edits() {
    local certificate_key before
    use_mutual_tls
    start_cluster 1
    REVERT=("$ADMIN" revert --endpoints="$(client_url 1)")
    certificate_key=--key=$ETCDCTL_KEY
    write 'put app/config good' 'put app/gone 1' "$(object namespaces/shop)" "$(deployment good 1)"
    write 'put app/config bad' 'put app/new 1'
    write 'put app/other 1'
    before=$(revision_of 1)
    ETCDCTL_KEY='' changes --prefix app/ --except app/gone "$certificate_key"
    has_printed '^  edited +app/config$'
    has_printed '^  created +app/other$'
    [ "$(revision_of 1)" = "$before" ] || fail "changes has written"
    ETCDCTL_KEY='' sh -c "$(grep -e '--to-revision 2 --apply$' "$WORK/output")" >/dev/null
    expect_keys app/ 'app/config good app/gone 1 app/other 1'

    write 'del app/gone'
    changes --key app/gone
    sh -c "$(last_command)" >/dev/null
    expect_keys app/gone 'app/gone 1'
    echo "changes lists edits and deletions, and its commands undo only those"

    write "$(deployment bad 1)"
    write "$(deployment bad 2)" 'put /registry/leases/shop/leader 1' 'put /registry/events/shop/web.1 1'
    changes -nshop
    ! grep -E 'leases/|events/' "$WORK/output" || fail "routine writes are listed"
    mv "$WORK/output" "$WORK/listing"
    changes -nshop --all
    has_printed 'created +/registry/leases/shop/leader'
    has_printed 'updated +/registry/deployments/shop/web'
    at 1 snapshot save "$WORK/snapshot.db" >/dev/null 2>&1
    revert -nshop --from="$WORK/snapshot.db"
    has_printed '^  edited +/registry/deployments/shop/web$'
    has_printed 'the snapshot is from after the listed edits'
    sh -c "$(grep -e ' --apply$' "$WORK/listing" | tail -n 1)" >/dev/null
    at 1 get /registry/deployments/shop/web | grep -q good || fail "the edit is not undone"
    at 1 compact "$(revision_of 1)" >/dev/null
    changes -nshop
    has_printed 'have no changes in .* since revision'
    changes -nshopp
    has_printed 'No such key exists'
    echo "routine writes are shown only on request"
}

start_anew() { # start_anew [flags]: another cluster at the same address, with a higher revision
    kill_members 1
    rm -r "$WORK/m1/data"
    launch 1 --initial-cluster="$(initial_cluster 1)" "$@"
    await_ready 1
    for key in x y z; do write "put $key 1"; done
}

part_sources() {
    local backup=(--prefix=a --from="file://$WORK/store") snapshot=(--prefix=a --from="$WORK/snapshot.db")
    start_cluster 1
    write 'put a 1' 'put b 1'
    "$ADMIN" backup run --once --endpoints="$(client_url 1)" --to="file://$WORK/store" >/dev/null 2>&1
    write 'put a 2'
    at 1 snapshot save "$WORK/snapshot.db" >/dev/null 2>&1
    write 'del a' 'put b 2'
    "$ADMIN" backup run --once --endpoints="$(client_url 1)" --to="file://$WORK/late" >/dev/null 2>&1
    at 1 compact 4 >/dev/null
    refuses 'Some time after revision 2 (about' "${backup[@]}"
    refuses 'Revision 4: 1 key' --key=a --from="$WORK/late"
    sh -c "$(last_command) --json" 2>/dev/null | grep -qx '{"error":null,.*"total":{"create":1,.*}' || fail "no JSON"
    expect_keys '' 'a 2 b 2'
    write 'del a'
    refuses 'before --since' "${backup[@]}" --since=now
    refuses "search the cluster's own history" "${backup[@]}" --to-time=now --force
    revert "${backup[@]}" --to-time="$(grep -oP -e '--to-time \K\S+Z' "$WORK/output")" --apply
    has_printed ' --apply --to-revision=2 --undo='
    expect_keys '' 'a 1 b 2'
    refuses 'none of the compared keys is unchanged' "${snapshot[@]}" --overwrite
    revert "${snapshot[@]}" --overwrite --allow-other-cluster --apply
    expect_keys '' 'a 2 b 2'
    revert "${snapshot[@]}" --to-revision=2 --overwrite --allow-other-cluster --apply
    expect_keys '' 'a 1 b 2'
    refuses 'holds revision 3' "${backup[@]}" --to-revision=3
    refuses 'in the future' "${snapshot[@]}" --to-revision=4
    echo "a backup and a snapshot serve after a compaction"

    write 'del b'
    at 1 snapshot save "$WORK/accident.db" >/dev/null 2>&1
    refuses 'is from after the deletion of b' --key=b --from="$WORK/accident.db"
    refuses 'restores none of the deleted keys' --prefix=a --prefix=b --from="$WORK/accident.db"
    sh -c "$(tail -n 1 "$WORK/output")" >/dev/null 2>&1
    expect_keys b 'b 2'
    echo "for a snapshot from after the accident, the last line is the command that restores the keys"

    start_anew
    refuses 'its history id is' "${backup[@]}" --to-revision=2
    refuses 'the key x has another past' "${snapshot[@]}" --to-revision=2
    start_anew --initial-cluster-token=other
    refuses 'its cluster id is' "${backup[@]}" --to-revision=2
    refuses "none of this cluster's members" "${snapshot[@]}"
    revert "${backup[@]}" --to-revision=2 --allow-other-cluster --apply
    expect_keys a 'a 1'
    echo "those of another cluster are refused, even with the same ids"
}

back_up() { "$ADMIN" backup run --once --endpoints="$(client_url 1)" --to="$1" >"$WORK/output" 2>&1 || fail "no backup"; }

# Only Ringbolt has a history id, and tells it only to root.
check_history_ids() {
    local backup=(--prefix=t/ --from="$WORK/store") undo
    refuses 'its history id is' "${backup[@]}"
    refuses 'its history id is' "${backup[@]}" --to-revision=3
    has_printed '--from: +revision 3, 2 keys, saved at 2'
    cp -r "$WORK/store" "$WORK/shared"
    back_up "$WORK/shared"
    refuses 'its history id is' --prefix=t/ --from="$WORK/shared" --to-revision=3
    has_printed "own history has revision $(revision_of 1), [0-9]+ keys, saved at .* give --to-time "
    revert --prefix=t/ --from="$WORK/shared" --to-time="$(grep -oP 'give --to-time \K\S+' "$WORK/output")"
    has_printed "revision $(revision_of 1)\b"

    kill_members 1
    rm -r "$WORK/m1/data"
    "$ADMIN" backup restore --from="$WORK/store" --to-revision=3 --data-dir="$WORK/m1/data" --name=m1 \
        --initial-cluster="$(initial_cluster 1)" --initial-advertise-peer-urls="$(peer_url 1)" >/dev/null 2>&1
    start_cluster 1
    write 'del t/database'
    changes --prefix=t/
    has_printed "^Revision $(revision_of 1): 1 key deleted"
    refuses 'If this cluster was restored' "${backup[@]}" --to-revision=3
    revert "${backup[@]}" --to-revision=3 --allow-other-cluster --apply
    expect_keys t/ 't/database test'
    eval "$(undo_command)" >/dev/null
    write 'del x'
    back_up "$WORK/store"
    revert --key=x --from="$WORK/store" --to-revision=2 --allow-other-cluster --apply
    expect_keys x 'x 1'
    echo "a restored cluster takes its older backups with the flag that the refusal names"

    start_anew
    write 'del x'
    revert --key=x --to-revision=2 --apply
    undo=$(undo_command)
    start_anew
    write 'del x'
    write 'put x 1'
    fails_with 'no revert of this cluster' eval "$undo"
    launch 2 --name=m1 --initial-advertise-peer-urls="$(peer_url 1)" --initial-cluster="$(initial_cluster 1)"
    await_ready 2
    refuses 'are two clusters' --key=x --to-revision=2 --endpoints="$(client_url 2)"
    echo "an undo and --endpoints tell such clusters apart too"
}

# A test cluster and a production cluster that were started with the same flags have the same ids.
part_twins() {
    local snapshot=(--prefix=t/ --from="$WORK/test.db")
    start_cluster 1
    write 'put x 1'
    write 'put t/database test'
    at 1 snapshot save "$WORK/test.db" >/dev/null 2>&1
    [ "$BIN" = "$PEERS_DIR/bin/etcd" ] || back_up "$WORK/store"

    kill_members 1
    rm -r "$WORK/m1/data"
    start_cluster 1
    write 'put x 1'
    write 'put x 1'
    refuses 'the key x has another past' "${snapshot[@]}"
    write 'del x'
    write 'put t/database production' 'put t/other 1' 'put y 1'
    at 1 snapshot save "$WORK/own.db" >/dev/null 2>&1
    write 'del t/database'
    at 1 compact "$(revision_of 1)" >/dev/null
    refuses 'none of the compared keys is unchanged' "${snapshot[@]}" --force
    has_printed '--from: +revision 3, 2 keys, saved at 2'
    has_printed 'this cluster: revision 6, 2 keys$'
    revert --prefix=t/ --from="$WORK/own.db" --apply
    expect_keys t/ 't/database production t/other 1'
    echo "a snapshot is written only if a key proves that it is this cluster's"
    [ "$BIN" = "$PEERS_DIR/bin/etcd" ] || check_history_ids
}

# Patroni's lock is an ordinary key with the lease of its holder.
part_leases() {
    local first second ended old event=/registry/events/shop/web.1 lease=/registry/leases/shop/leader
    start_cluster 1
    first=$(new_lease) second=$(new_lease) ended=$(new_lease)
    write 'put pg/config 1' "put pg/released a --lease=$first" "put pg/taken a --lease=$first" \
        "put pg/expired a --lease=$ended" "put $event 1 --lease=$first" "put $lease a"
    old=(--to-revision="$(revision_of 1)" --overwrite --delete-new --apply)
    at 1 lease revoke "$ended" >/dev/null
    write 'del pg/config' 'del pg/released' "put pg/taken b --lease=$second" "put pg/new b --lease=$second" \
        "del $event" "put $lease b"
    revert --prefix=pg/ --prefix=/registry/ "${old[@]}"
    expect_keys '' "$event 1 $lease b pg/config 1 pg/new b pg/taken b"
    has_printed 'Kept 4 keys with a lease.*--include-leased'
    has_printed 'Kept 1 key whose old lease has ended'
    changes --prefix=pg/
    has_printed 'come back only with --include-leased'
    has_printed ' --key=pg/taken .*--to-revision [0-9]+$'
    revert --key=pg/released "${old[@]}"
    expect_keys pg/ 'pg/config 1 pg/new b pg/released a pg/taken b'
    eval "$(undo_command)" >/dev/null
    expect_keys pg/ 'pg/config 1 pg/new b pg/taken b'
    revert --prefix=pg/ --include-leased "${old[@]}"
    expect_keys pg/ 'pg/config 1 pg/released a pg/taken a'
    eval "$(undo_command | sed 's/ --include-leased//')" >"$WORK/output" 2>&1
    has_printed 'Kept 3 keys with a lease.*--include-leased'
    write "put svc/a 1 --lease=$first" "put svc/b 1 --lease=$first"
    write 'del svc/ --prefix'
    changes --prefix=svc/
    has_printed 'come back only with --include-leased'
    ! grep -E -- '--include-leased.* --to-revision' "$WORK/output" || fail "the command would give a lock back"
    echo "a lock is neither given back nor taken away, unless the user asks for its key"
}

part_undo() {
    local old undo settings=/registry/configmaps/shop/settings
    start_cluster 1
    write "$(object namespaces/shop)" "$(object configmaps/shop/settings)" "$(deployment good 1)"
    old=--to-revision=$(revision_of 1)
    write 'del /registry/ --prefix'
    revert --namespace=shop "$old" --apply
    undo=(--namespace=shop "$old" "$(grep -o -e '--undo=.*' "$WORK/output")")
    write "$(object serviceaccounts/shop/default)" "$(object configmaps/shop/kube-root-ca.crt)" "$(deployment good 2)" \
        "$(object replicasets/shop/web-1 "$(owner apps/v1 Deployment web true)")" 'put /registry/events/shop/web.1 1'
    revert "${undo[@]}"
    ! grep risk "$WORK/output" || fail "the writes of controllers are a risk"
    write 'put /registry/secrets/shop/new k8s:enc:1' "$(object configmaps/shop/settings '"labels":{"a":"b"}')"
    refuses "yaml\`: $settings, /registry/secrets/shop/new" "${undo[@]}"
    revert "${undo[@]}" --force --apply
    expect_keys '' ''
    echo "an undo needs --force to delete what users have created or edited since"
}

# Pages that have grown on small values meet large ones, and one value leaves no room for a guard.
part_sizes() {
    local old sum n
    FLAGS+=(--quota-backend-bytes=170000000)
    start_cluster 1
    write "put k/a"{100..199}" 1"
    for n in {10..59}; do openssl rand 1000000 | at 1 put "k/b$n" >/dev/null; done
    sum=$(at 1 get --prefix k/ | sha256sum)
    openssl rand 1570000 | at 1 put "k/$(printf %02000d 0)" >/dev/null
    old=(--prefix=k/ --to-revision="$(revision_of 1)")
    write 'del k/ --prefix'
    TMPDIR=$WORK/missing refuses 'set TMPDIR' "${old[@]}"
    fails_with 'max-request-bytes' "${REVERT[@]}" "${old[@]}" --apply
    [ "$(at 1 get --prefix k/ | sha256sum)" = "$sum" ] || fail "the values differ"
    write 'del k/ --prefix'
    refuses 'the alarm NOSPACE may stop' "${old[@]}"
}

has_keys() { [ "$(count_keys k/)" -gt "$1" ]; }

part_million() {
    local keys=${KEYS:-1000000} old sum pid peak_kb=0 start kb
    build_tools ringbolt-bench
    FLAGS+=(--unsafe-no-fsync)
    start_cluster 1 2 3
    "$TOOLS/ringbolt-bench" put --endpoints="$(client_url 1)" --prefix=k/ --keep-keys --total="$keys" \
        --key-space-size="$keys" --sequential-keys --val-size=256 --clients=500 >/dev/null
    old=$(revision_of 1) sum=$(at 1 get --prefix k/ | sha256sum)
    write 'del k/ --prefix'
    refuses "Revision $((old + 1)): $keys keys" --prefix=k/
    start=$SECONDS
    "$ADMIN" revert --endpoints="$(endpoints 1 2 3)" --prefix=k/ --to-revision="$old" --apply >"$WORK/output" 2>&1 &
    pid=$!
    wait_for 600 "the first writes" has_keys 1000
    at 1 compact "$(revision_of 1)" >/dev/null
    kill_members 1
    while kb=$(grep -s VmHWM /proc/$pid/status); do peak_kb=${kb//[!0-9]/} && sleep 0.5; done
    wait $pid || fail "the revert has failed"
    echo "$keys keys in $((SECONDS - start)) s and $((peak_kb / 1024)) MiB, through a compaction and a killed member"
    [ "$(at 2 get --prefix k/ | sha256sum)" = "$sum" ] || fail "the keys differ"
    ((0 < peak_kb && peak_kb < 128 * 1024)) || fail "the memory is not bounded"
}

"part_${1%-etcd}"
