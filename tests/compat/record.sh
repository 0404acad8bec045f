#!/usr/bin/env bash
# Makes a fixture for the suite `compat`: a data directory that BINARY wrote, and what BINARY served
# from it just before it ended. Run it from the root of the tree, once for each format on disk.
#
#   tests/compat/record.sh [--kill] [--cluster | --all-members | --mixed | --converted] [--auth] BINARY NAME [FLAG...]
#
# --kill ends the server with SIGKILL, not SIGTERM. Each FLAG is given to the server now and whenever
# the fixture is opened. {root} in it stands for the directory that is archived, which holds the
# data directory as data/: '--wal-dir={root}/wal'.
# --cluster records one of three members. The fixture is opened with --force-new-cluster.
# --all-members records all three, which are opened together. The two others are killed.
# --mixed is --cluster for a member that was converted beside two of etcd. It has one keyspace.
# --converted records a single member that was converted from etcd, with etcd's files, which it has
# kept. It has one keyspace.
# --auth adds users and roles, and enables auth.
set -euo pipefail

end=stop_server
[ "${1-}" != --kill ] || { end=kill_server; shift; }
others=()
[ "${1-}" != --cluster ] || { others=(1 2); shift; }
has_all_members=false
[ "${1-}" != --all-members ] || { others=(1 2) has_all_members=true; shift; }
is_mixed=false
[ "${1-}" != --mixed ] || { others=(1 2) is_mixed=true; shift; }
is_converted=false
[ "${1-}" != --converted ] || { is_converted=true; shift; }
has_auth=false
[ "${1-}" != --auth ] || { has_auth=true; shift; }
[ $# -ge 2 ] || { sed -n '2,15s/^# \{0,1\}//p' "$0" >&2; exit 2; }
OURS=$1 name=$2
shift 2

source tests/suites/lib.sh
need xz
peers etcd
build_client
source tests/compat/fixture.sh
source tests/compat/others.sh

[ ! -e "$FIXTURES/$name" ] || fail "$FIXTURES/$name exists, and a fixture never changes: choose another name"

put() { ctl put "$@" >/dev/null; }
del() { ctl del "$@" >/dev/null; }
txn() { ctl txn --interactive=false >/dev/null; }
grant() { ctl lease grant "$1" | cut -d' ' -f2; }
compact() { ctl compaction --physical "$1" >/dev/null; }

write_round() { # write_round N: every kind of write; sets MIDDLE to a revision among them
    local n=$1 kept revoked
    put "plain/$n" "first in $KEYSPACE"
    put counter "$n.1"
    put "gone/$n" "deleted at once"
    del "gone/$n"
    put counter "$n.2"
    MIDDLE=$(revision)
    put "plain/$n" second
    put "empty/$n" ""
    printf '\0\1\376\377\n' | put "$(printf 'binary/\1\200\377/%s' "$n")"
    kept=$(grant $((n * 1000000000)))
    revoked=$(grant 500000000)
    grant $((n * 1000000000 + 1)) >/dev/null # a lease without keys
    put "leased/$n/a" a --lease="$kept"
    put "leased/$n/b" b --lease="$revoked"
    put "leased/$n/detached" c --lease="$kept"
    put "leased/$n/detached" --ignore-value
    put "leased/$n/a" again --ignore-lease
    put "leased/$n/"$'\377' d --lease="$kept"
    ctl lease revoke "$revoked" >/dev/null
    txn <<TXN
value("counter") = "$n.2"

put range/$n/a 1
put range/$n/b 2
put "nul/\\x00/$n" 3
del counter

put never 1

TXN
    del "range/$n/" --prefix
    put counter "$n.3"
    write_similar "$n"
}

write_similar() { # write_similar N: patches in the store and in the log, against a base whose key is deleted
    local text
    text=$(seq -s, 500)
    put "similar/$1/a" "$text"
    put "similar/$1/b" "b$text"
    put "similar/$1/c" "${text/250/c}"
    printf 'mod("similar/%s/c") = "%s"\n\nput similar/%s/c %s\n\n\n' "$1" "$(revision)" "$1" "${text/300/updated}" | txn
    del "similar/$1/a"
}

enable_auth() {
    ctl user add root:first && ctl user grant-role root root && ctl auth enable
    echo root:first >"$made/user"
} >/dev/null

auth_round() { # auth_round N: every change of users and roles, and writes that only their order allows
    local n=$1
    ctl role add "role$n" && ctl role add gone
    ctl role grant-permission "role$n" readwrite "user/$n/" --prefix
    ctl role grant-permission "role$n" read plain/ --from-key
    ctl role grant-permission "role$n" write once
    ctl user add "user$n:first" && ctl user add "certificate$n" --no-password && ctl user add gone:first
    ctl user grant-role "user$n" "role$n" && ctl user grant-role "user$n" gone
    ETCDCTL_USER=user$n:first put once "$n"
    ctl role revoke-permission "role$n" once
    ctl user grant-role "certificate$n" "role$n" && ctl user revoke-role "certificate$n" "role$n"
    echo second | ctl user passwd "user$n" --interactive=false
    ETCDCTL_USER=user$n:second put "user/$n/key" value
    ctl user delete gone && ctl role delete gone
    ctl auth disable
    (unset ETCDCTL_USER && put "anonymous/$n" value && ctl auth enable)
} >/dev/null

force_checkpoint() { # the branch of a transaction that is not taken fills the WAL, but not the store
    local filler count=0
    filler=$(head -c 1000000 /dev/zero | tr '\0' x)
    until grep -q 'checkpoint written' "$ROOT/log"; do
        [ $((count += 1)) -le 200 ] || fail "no checkpoint after 200 MB of WAL"
        printf '\n\nput filler %s\n\n' "$filler" | txn
    done
}

made=$WORK/made
mkdir "$made"
$is_mixed || $is_converted || set -- '--keyspace=second,listen-client-urls=unix://{root}/second.sock' "$@"
for flag in "$@"; do echo "$flag"; done >"$made/flags"
# The suite starts with another token and other peer URLs, so the ids that it sees must come from the data.
url=http://recorded.invalid:2380
if $has_all_members; then
    # A cluster is opened at its recorded peer URLs. No other suite listens on this address.
    PEER_URLS=(http://127.0.5.1:2380{1,2,3})
    printf '%s\n' "${PEER_URLS[@]}" >"$made/peer-urls"
    echo "--listen-peer-urls=$(peer_url 0)" >>"$made/flags"
fi
if [ ${#others[@]} != 0 ] || $is_converted; then url=$(peer_url 0); fi
members=fixture=$url
for other in "${others[@]}"; do members+=,other$other=$(peer_url "$other"); done
bootstrap=(--initial-cluster="$members" --initial-cluster-token="$name")
if $is_mixed || $is_converted; then
    for other in "${others[@]}"; do BIN=$PEERS_DIR/bin/etcd start_other "$other" "${bootstrap[@]}"; done
    BIN=$PEERS_DIR/bin/etcd start_fixture "$made/flags" "${bootstrap[@]}"
    KEYSPACE=default put converted "from etcd"
    stop_server
else
    for other in "${others[@]}"; do start_other "$other" "${bootstrap[@]}"; done
fi
start_fixture "$made/flags" --initial-advertise-peer-urls="$url" "${bootstrap[@]}"

if $has_auth; then
    for KEYSPACE in "${KEYSPACES[@]}"; do enable_auth; done
    export ETCDCTL_USER=root:first
fi

# The default keyspace has a checkpoint with WAL entries after it, the second one a WAL alone.
for KEYSPACE in "${KEYSPACES[@]}"; do
    ! $has_auth || auth_round 1
    write_similar 0
    write_round 1
    compact "$MIDDLE"
    before_checkpoint=$MIDDLE
    [ "$KEYSPACE" != default ] || force_checkpoint
    write_round 2
    ! $has_auth || auth_round 2
    del plain/1
    ! $is_mixed || ROOT=$WORK/other1 put proposed "by etcd"
    # A stopped fixture has its compact revision in the checkpoint, a killed one in the WAL.
    [ "$end" = stop_server ] || compact $((before_checkpoint + 2))
    put last "$name"
done
dump "$made/expected"
"$end"
kill_others
! $is_mixed || rm -rf "$ROOT"/data/{,member/}member.etcd
if $has_all_members; then
    rm "$WORK"/other?/log
    mv "$WORK"/other? "$ROOT"
elif [ ${#others[@]} != 0 ]; then
    echo --force-new-cluster >>"$made/flags"
    # That flag ends the history, and removes the other members, which have four lines each.
    rm "$made"/expected/*.history
    sed -i '/^"ID" : /{N;/"Name" : "other/{N;N;d}}' "$made"/expected/*.present
fi

[ "$(grep -c 'checkpoint written' "$ROOT/log")" = 1 ] || fail "a later checkpoint covers the last entries"
find "$ROOT" -type s -delete
tar -C "$ROOT" --exclude=./log --sort=name --owner=0 --group=0 --numeric-owner -c . | xz -T1 >"$made/root.tar.xz"
mv "$made" "$FIXTURES/$name"
echo "$FIXTURES/$name: $(wc -c <"$FIXTURES/$name/root.tar.xz") bytes"
