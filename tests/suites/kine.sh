#!/usr/bin/env bash
# `ringbolt-admin import kine` and `export kine`.
#   kine.sh [PART...]   PART: files | root | sqlite | postgres | mariadb
# `files` needs no kine and is all of the quick tier: a table made with sqlite3 goes in and out, and
# bad input is refused. The others move the store of a real kine to the server and back. At each
# step they compare the keys with their revisions, an old revision, and the events of a watch.
set -euo pipefail
CLIENT_PORT=${CLIENT_PORT:-24900}
source tests/suites/lib.sh
source tests/lib/pki.sh
source tests/lib/databases.sh
need sqlite3 jq
peers etcd
unset KINE_ENDPOINT K3S_DATASTORE_ENDPOINT

ctl() { "$ETCDCTL" --endpoints="127.0.0.1:$CLIENT_PORT" --dial-timeout=20s --command-timeout=20s "$@"; }

put() { ctl put "$@" >/dev/null; }

revision() { ctl get /none -w json | jq .header.revision; }

field_of() { ctl get "$1" -w json | jq ".kvs[0].$2"; } # field_of KEY FIELD

txn() { # txn COMPARISON THEN ELSE: kine accepts only the transactions of an apiserver
    printf '%s\n\n%s\n\n%s\n\n' "$@" | ctl txn | grep SUCCESS >/dev/null || fail "the transaction on $1 failed"
}

remove() { txn "mod(\"$1\") = \"$(field_of "$1" mod_revision)\"" "del $1" "get $1"; }

note_compaction() { # note_compaction VERSION REVISION: as an apiserver does before it compacts
    txn "version(\"compact_rev_key\") = \"$1\"" "put compact_rev_key $2" 'get compact_rev_key'
}

is_gone() { [ "$(field_of "$1" key)" = null ]; }

keys() { # keys REVISION: without versions, which kine does not store
    ctl get /k/ --prefix --rev="$1" -w json | jq -c '.kvs[] | [.key, .create_revision, .mod_revision, .lease, .value]'
    ctl get compact_rev_key --rev="$1" -w json | jq -c '.kvs[]? | [.key, .mod_revision, .version, .value]'
}

events() { # events FROM TO: kine leaves out a previous value from before its compaction
    local watcher
    : >"$WORK/watch" # the job empties it only once it runs, and the last call's events would end the wait
    "$ETCDCTL" --endpoints="127.0.0.1:$CLIENT_PORT" watch /k/ --prefix --prev-kv --rev="$1" -w json >"$WORK/watch" &
    watcher=$!
    wait_for 60 "the events up to $2" grep -E "\"mod_revision\":$2[,}].*\"Created\"" "$WORK/watch"
    stop_process TERM $watcher
    jq -c --argjson from "$1" --argjson to "$2" '.Events[]? | select(.kv.mod_revision <= $to) |
        [.type, .kv.key, .kv.mod_revision, .kv.value, (.prev_kv | select(.mod_revision >= $from).value)]' "$WORK/watch"
}

view() { # view FILE FROM TO: what clients see of these revisions
    { keys "$2"; keys "$3"; events "$2" "$3"; } >"$WORK/$1"
    [ "$(wc -l <"$WORK/$1")" -gt 6 ] || fail "$1 has too few keys and events"
}

expect_view() { # expect_view FILE FROM TO
    view found "$2" "$3"
    diff <(cut -c1-200 "$WORK/$1") <(cut -c1-200 "$WORK/found") || fail "other keys or events than in $1"
    cmp "$WORK/$1" "$WORK/found" || fail "other values than in $1"
}

expect() { [ "$2" = "$3" ] || fail "$1 is '$2', not '$3'"; } # expect WHAT FOUND EXPECTED

expect_compacted() { # expect_compacted REVISION
    { timeout 60 "$ETCDCTL" --endpoints="127.0.0.1:$CLIENT_PORT" watch /k/ --prefix --rev="$1" 2>&1 || true; } |
        grep 'has been compacted' >/dev/null || fail "a watch from $1 is not compacted"
}

expect_said() { # expect_said PATTERN: in the output of the last command
    grep -E "$1" "$WORK/said" >/dev/null || fail "no '$1' in: $(cat "$WORK/said")"
    ! grep sesame "$WORK/said" || fail "the password was printed"
}

admin() { # admin ARGUMENT...: it must succeed
    "$ADMIN" "$@" >"$WORK/said" 2>&1 || fail "$1 $2: $(cat "$WORK/said")"
    expect_said '^revision +[0-9]+$'
}

refused() { # refused PATTERN ARGUMENT...
    local status=0
    "$ADMIN" "${@:2}" >"$WORK/said" 2>&1 || status=$?
    [ $status = 1 ] || fail "exit $status where '$1' was expected: $(cat "$WORK/said")"
    expect_said "$1"
    echo "refused: $(tail -n 1 "$WORK/said")"
}

import_refused() { # import_refused PATTERN URL [flags]
    refused "$1" import kine --data-dir="$WORK/refused" --from="$2" "${@:3}"
    [ ! -e "$WORK/refused" ] || fail "a refused import left a directory"
}

import_as() { # import_as NAME [flags]: for start_server NAME
    rm -rf "${WORK:?}/$1"
    admin import kine --data-dir="$WORK/$1/data" --name="$1" \
        --initial-advertise-peer-urls="http://127.0.0.1:$((CLIENT_PORT + 1))" "${@:2}"
}

make_table() { # make_table FILE: as after a kill, most rows are only in FILE-wal
    sqlite3 "$1" >/dev/null <<'SQL'
.dbconfig no_ckpt_on_close on
PRAGMA journal_mode = WAL;
CREATE TABLE kine (id INTEGER PRIMARY KEY AUTOINCREMENT, name INTEGER, created INTEGER, deleted INTEGER,
    create_revision INTEGER, prev_revision INTEGER, lease INTEGER, value BLOB, old_value BLOB);
CREATE INDEX kine_name_index ON kine (name);
INSERT INTO kine VALUES (1, 'compact_rev_key', 1, 0, 0, 3, 0, '', NULL), (3, '/k/a', 0, 0, 2, 2, 0, 'old', NULL);
PRAGMA wal_checkpoint(TRUNCATE);
INSERT INTO kine VALUES (4, '/k/a', 0, 0, 2, 3, 0, 'new', 'old'), (5, '/k/b', 1, 0, NULL, 0, 3660, NULL, NULL),
    (6, 'gap-6', 0, 1, 0, 0, 0, NULL, NULL), (7, '/k/c', 1, 0, 0, 0, 0, zeroblob(20000), NULL),
    (8, '/k/c', 0, 1, 7, 7, 0, NULL, NULL), (9, 'gap-9', 0, 1, 0, 0, 0, NULL, NULL);
SQL
}

refuse_bad_files() { # refuse_bad_files FILE: copies of it are damaged
    local dir=$WORK/bad holder
    mkdir "$dir"
    import_refused 'no such file' "sqlite://$dir/missing.db?_journal=WAL"
    import_refused 'not a file' "$dir"
    expect "what an import has created" "$(ls "$dir")" ''
    head -c 8192 "$BIN" >"$dir/foreign.db"
    import_refused 'foreign.db: file is not a database' "$dir/foreign.db"
    sqlite3 "$dir/other.db" 'CREATE TABLE other (a)'
    import_refused 'has no table kine' "$dir/other.db"
    head -c $(($(stat -c %s "$1") - 4096)) "$1" >"$dir/cut.db"
    import_refused 'malformed|damaged' "$dir/cut.db"
    perl -0777 -pe 's{.*\K/k/b}{/k/z}s' "$1" >"$dir/flipped.db" # in the row, not in its indexes
    import_refused 'the file is damaged' "$dir/flipped.db"
    import_refused 'not the URL of an SQL database' "kine:$PASSWORD@tcp(127.0.0.1:$MARIADB_PORT)/"
    import_refused 'cannot connect' "postgres://kine:$PASSWORD@127.0.0.1:$POSTGRES_PORT/"
    import_refused 'cannot connect' "mysql://kine:$PASSWORD@tcp(127.0.0.1:$MARIADB_PORT)/"
    sleep 600 3<"$1" &
    holder=$!
    wait_for 20 "the file to be open" test "/proc/$holder/fd/3" -ef "$1"
    import_refused "process $holder .* has the file open" "$1"
    stop_process TERM $holder
    refused 'not empty' import kine --from="$1" --data-dir="$dir"

    refused 'has rows' export kine --data-dir="$WORK/files/data" --to="$1"
    refused 'not a database' export kine --data-dir="$WORK/files/data" --to="$dir/foreign.db"
    refused 'inside a store' export kine --data-dir="$WORK/files/data" --to="$WORK/files/data/member/snap"
    refused 'bad' export kine --data-dir="$dir" --to="$dir/new.db"
    refused 'foreign.db' export kine --snapshot="$dir/foreign.db" --to="$dir/new.db"
    (trap '' XFSZ; ulimit -f 24
        refused 'free space' export kine --snapshot="$WORK/files/snapshot" --to="$dir/new.db")
    [ ! -e "$dir/new.db" ] || fail "a refused export left a file"
    touch "$dir/new.db-wal"
    refused 'left of an earlier database' export kine --data-dir="$WORK/files/data" --to="$dir/new.db"
}

# shellcheck disable=SC2016 # the inner shell expands its own arguments
part_root() { # an export that fills its disk, and one of another user's store
    local files=$WORK/owned/data before
    unshare -m true 2>/dev/null || { not_checked "a full disk and another user's store, which need root"; return; }
    start_server owned
    for _ in 1 2 3 4 5 6; do head -c 1000000 /dev/urandom | ctl put "/k/$RANDOM" >/dev/null; done
    kill_server
    chown -R 4242:4242 "$files"
    before=$(find "$files" -type f -exec cksum {} +)
    admin export kine --data-dir="$files" --to="$WORK/owned.db"
    expect "the exported files" "$(find "$files" -type f -exec cksum {} +)" "$before"
    expect "the files of root" "$(find "$files" ! -uid 4242)" ''
    expect "the table's owner" "$(stat -c %u "$WORK/owned.db")" 0
    mkdir "$WORK/small"
    expect "what a full disk leaves" "$(unshare -m sh -c 'mount -t tmpfs -o size=3m none "$0" &&
        ! "$@" 2>/dev/null && ls -A "$0" || echo success' "$WORK/small" \
        "$ADMIN" export kine --data-dir="$files" --to="$WORK/small/back.db")" ''
}

refuse_unseen_user() { # refuse_unseen_user FILE: as in a container, where only the lock shows the other process
    local reader
    mkfifo "$WORK/statements"
    sqlite3 "$1" <"$WORK/statements" >"$WORK/answers" &
    reader=$!
    {
        echo "SELECT 'open' FROM kine LIMIT 1;" >&3
        wait_for 20 "sqlite3 to read the table" grep open "$WORK/answers"
        ln "$1" "$WORK/alias.db"
        import_refused "holds SQLite's lock" "$WORK/alias.db"
        refused "holds SQLite's lock" export kine --data-dir="$WORK/files/data" --to="$WORK/alias.db"
    } 3>"$WORK/statements"
    wait $reader
}

part_files() {
    local table=$WORK/table.db before rows='SELECT id, name, deleted, prev_revision, lease FROM kine'
    make_table "$table"
    before=$(cat "$table" "$table-wal" | cksum)
    cp "$table" "$WORK/alone.db"
    import_as alone --from="$WORK/alone.db"
    expect_said '^note: .*alone.db-wal is missing'
    expect_said '^revision +3$'
    K3S_DATASTORE_ENDPOINT="sqlite://$table?_journal=WAL&cache=shared" import_as files
    cat "$WORK/said"
    ! grep 'wal is missing' "$WORK/said" || fail "a WAL that is there is reported as missing"
    expect "the source's checksum" "$(cat "$table" "$table-wal" | cksum)" "$before"
    start_server files
    expect "the revision" "$(revision)" 9
    expect "the keys" "$(keys 9 | xargs)" '[L2svYQ==,2,4,null,bmV3] [L2svYg==,5,5,3660,null]'
    expect "the events" "$(events 4 8 | jq '.[2]' | xargs)" '4 5 7 8'
    expect_compacted 2
    put /k/d later --lease="$(printf %x 3660)"
    ctl user add reader --no-password >/dev/null
    ctl snapshot save "$WORK/files/snapshot" >/dev/null 2>&1
    refused 'a server is running' export kine --data-dir="$WORK/files/data" --to="$WORK/back.db"
    stop_server

    admin export kine --data-dir="$WORK/files/data" --to="sqlite://$WORK/back.db"
    cat "$WORK/said"
    expect_said 'users \(1\) and roles \(0\) are not exported'
    expect "the file's mode" "$(stat -c %a "$WORK/back.db")" 600
    expect "the table" "$(sqlite3 "$WORK/back.db" "$rows" | xargs)" \
        '1|compact_rev_key|0|3|0 3|/k/a|0|0|0 4|/k/a|0|3|0 5|/k/b|0|0|3660 7|/k/c|0|0|0 8|/k/c|1|7|0 10|/k/d|0|0|3660'
    admin export kine --snapshot="$WORK/files/snapshot" --to="$WORK/snapshot.db"
    cmp <(must sqlite3 "$WORK/back.db" .dump) <(sqlite3 "$WORK/snapshot.db" .dump) || fail "the snapshot gives other rows"
    refuse_bad_files "$WORK/back.db"
    refuse_unseen_user "$table"
}

fill_kine() { # sets COMPACTED and LAST
    local key
    for key in old changed deleted again; do put "/k/$key" first; done
    put /k/changed second
    remove /k/deleted
    put "/k/quote'\\;--" "'); DROP TABLE kine"
    COMPACTED=$(revision)
    note_compaction 0 0
    note_compaction 1 "$COMPACTED"
    ctl compact "$COMPACTED" >/dev/null
    put /k/changed third
    remove /k/again
    put /k/again reborn
    put /k/empty ''
    head -c 1000000 /dev/urandom | put /k/large
    put /k/event stays --lease="$(printf %x 3660)"
    put /k/changed fourth
    LAST=$(revision)
}

refuse_running_kine() { # refuse_running_kine URL
    local writer
    rm -f "$WORK/stop"
    until [ -e "$WORK/stop" ]; do put /busy yes; sleep 0.5; done &
    writer=$!
    import_refused 'kine is still writing|\(kine\) has the file open' "$1"
    touch "$WORK/stop"
    wait $writer
    [[ $1 == sqlite:* ]] || return 0
    unshare -pf --mount-proc true 2>/dev/null || { not_checked "an import in a container, which needs root"; return; }
    ! unshare -pf --mount-proc "$ADMIN" import kine --from="$1" --data-dir="$WORK/refused" >"$WORK/said" 2>&1 ||
        fail "an import in a container has not seen the idle kine"
    expect_said "holds SQLite's lock"
}

move_in() { # move_in NAME URL: leaves the server running
    local stopped_at
    start_kine "$2"
    fill_kine
    view kine $((COMPACTED + 1)) "$LAST"
    refuse_running_kine "$2"
    stopped_at=$(ctl put /short lived --lease=6 -w json | jq .header.revision)
    stop_process KILL "$KINE_PID" 2>/dev/null
    KINE_ENDPOINT=$2 import_as "$1"
    expect_said "^revision +$stopped_at$"
    start_server "$1"
    expect_view kine $((COMPACTED + 1)) "$LAST"
    expect_compacted $((COMPACTED - 1))
    wait_for 60 "a key of kine to expire" is_gone /short
    expect "the revision after the expiry" "$(revision)" $((stopped_at + 1))
    echo "$1: the server has kine's keys and events, and its TTLs run"
}

move_out() { # move_out NAME URL: stops the server
    local stopped_at
    note_compaction 2 "$LAST"
    put /k/cached lease --lease="$(printf %x 3660)"
    put /k/large small
    remove /k/again
    put /k/again thrice
    LAST=$(revision)
    view ours $((COMPACTED + 1)) "$LAST"
    stopped_at=$(ctl put /short lived --lease="$(ctl lease grant 6 | cut -d' ' -f2)" -w json | jq .header.revision)
    stop_server
    admin export kine --data-dir="$WORK/$1/data" --to="$2"
    expect_said 'reuses a lease id'
    refused 'has rows' export kine --data-dir="$WORK/$1/data" --to="$2"
    start_kine "$2"
    expect_view ours $((COMPACTED + 1)) "$LAST"
    expect_compacted "$COMPACTED"
    wait_for 60 "an exported key to expire" is_gone /short
    put /k/changed fifth
    expect "kine's next revision" "$(field_of /k/changed mod_revision)" $((stopped_at + 2))
    note_compaction 3 "$LAST"
    remove /k/old
    put /k/old anew
    keys 0 >"$WORK/before"
    ctl compact "$(revision)" >/dev/null
    keys 0 | diff "$WORK/before" - || fail "kine's compaction changed the exported keys"
    stop_kine
    echo "$1: kine serves the export, writes to it and compacts it"
}

move_out_shared_revision() { # move_out_shared_revision NAME URL
    local shared
    start_server "$1"
    wait_for 60 "the key to expire" is_gone /short
    txn 'version("/k/x") = "0"' $'put /k/x 1\nput /k/y 2' 'get /k/x'
    shared=$(revision)
    stop_server
    admin export kine --data-dir="$WORK/$1/data" --to="$2"
    expect_said 'every watcher lists again'
    start_kine "$2"
    expect "the revisions" "$(field_of /k/x mod_revision) $(field_of /k/y mod_revision)" "$shared $((shared + 1))"
    expect_compacted $((shared + 1))
    stop_kine
}

part_sqlite() {
    peers kine
    move_in sqlite "sqlite://$WORK/state.db?$SQLITE_OPTIONS"
    move_out sqlite "sqlite://$WORK/exported.db?$SQLITE_OPTIONS"
    move_out_shared_revision sqlite "sqlite://$WORK/shared.db?$SQLITE_OPTIONS"
}

part_postgres() {
    local at=127.0.0.1:$POSTGRES_PORT client=(--cert-file="$PKI/secure.crt" --key-file="$PKI/secure.key")
    need openssl setpriv initdb
    peers kine
    start_postgres
    move_in postgres "postgres://kine:$PASSWORD@$at"
    move_out postgres "postgresql://kine:$PASSWORD@$at/Exported?sslmode=disable"
    import_refused 'password authentication failed' "postgres://kine:wrong-sesame@$at/"
    import_refused 'database "missing" does not exist' "postgres://kine:$PASSWORD@$at/missing"
    import_refused 'has no table kine' "postgres://kine:$PASSWORD@$at/?search_path=other"
    import_refused 'certificate' "postgres://kine:$PASSWORD@$at/" --ca-file="$PKI/other-ca.crt"
    import_refused 'not valid for localhost' "postgres://secure@localhost:$POSTGRES_PORT/" --ca-file="$PKI/ca.crt" "${client[@]}"
    import_as again --from="postgres://secure@localhost:$POSTGRES_PORT/?sslmode=verify-ca&sslrootcert=$PKI/ca.crt" "${client[@]}"
    import_as again --from="postgres://secure@$at/" --ca-file="$PKI/ca.crt" "${client[@]}"
    postgres_sql kubernetes 'ALTER TABLE kine ALTER id TYPE integer, ALTER create_revision TYPE integer,
        ALTER prev_revision TYPE integer, ALTER name TYPE varchar(630)'
    import_as again --from="postgres://postgres@/?host=$WORK/postgres-home&port=$POSTGRES_PORT"
    stop_postgres
}

part_mariadb() {
    local at=127.0.0.1:$MARIADB_PORT client=(--cert-file="$PKI/secure.crt" --key-file="$PKI/secure.key")
    need openssl mariadb mariadbd
    peers kine
    start_mariadb
    move_in mariadb "mysql://kine:$PASSWORD@tcp($at)/"
    move_out mariadb "mysql://kine:$PASSWORD@unix($WORK/mariadb.sock)/exported"
    import_refused 'Access denied' "mysql://kine:wrong-sesame@tcp($at)/"
    import_refused 'Unknown database' "mysql://kine:$PASSWORD@tcp($at)/missing"
    import_refused 'has no table kine' "mysql://kine:$PASSWORD@tcp($at)/mysql"
    import_refused 'certificate' "mysql://kine:$PASSWORD@tcp($at)/" --ca-file="$PKI/other-ca.crt"
    import_refused 'certificate' "mysql://kine:$PASSWORD@tcp($at)/?tls=true"
    import_as again --from="mysql://secure@tcp($at)/" --ca-file="$PKI/ca.crt" "${client[@]}"

    # MariaDB takes names that differ only in case for one key. An idle kine gets a note.
    start_kine "mysql://kine:$PASSWORD@tcp($at)/folded"
    put /k/name lower
    put /k/NAME upper
    keys 0 >"$WORK/before"
    import_as again --from="mysql://kine:$PASSWORD@$at/folded?tls=skip-verify"
    expect_said 'has other sessions'
    stop_kine
    start_server again
    keys 0 | diff "$WORK/before" - || fail "other keys than kine's where names differ in case"
    stop_server
    stop_mariadb
}

read -ra PARTS <<<"${*:-$(by_tier files 'files root sqlite postgres mariadb')}"
for part in "${PARTS[@]}"; do "part_$part"; done
