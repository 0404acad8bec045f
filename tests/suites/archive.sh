#!/usr/bin/env bash
# Stored backups: `ringbolt-admin backup list|verify|prune|restore` on what `backup run` has written.
#   archive.sh [PART...]   default: fixture mixed cluster alarm damaged encrypted retention, and s3 in the full tier
set -euo pipefail
CLIENT_PORT=${CLIENT_PORT:-24960}
source tests/suites/lib.sh
need jq zstd curl openssl
peers etcd
source tests/lib/members.sh
source tests/lib/pki.sh
source tests/suites/archive/s3.sh

FIXTURES=("$PWD"/tests/compat/backup{1,1-0ca2a47,2,3,3-5cf7235,3-mixed,3-adc0632,3-0016f2f,3-bc0564b})
FIXTURE=${FIXTURES[-1]}
FENCE=100000000000
FLAGS=(--bcrypt-cost=4) # each call of etcdctl logs in
STORE=$WORK/store
OUT=$WORK/out

begin() { # a part starts without members and with an empty store
    rm -rf "$WORK"/m? "$STORE"
    URL=file://$STORE
}

admin() { # admin COMMAND [flags]: `backup COMMAND` on $URL
    local flag=--from tool=("$ADMIN")
    [ "$1" != run ] || flag=--to
    [[ $URL != s3:* ]] || tool=(s3_admin)
    "${tool[@]}" backup "$1" "$flag=$URL" "${@:2}"
}

succeeds() { "$@" >"$OUT" 2>&1 || fail "$* ended with $?: $(cat "$OUT")"; }

has_said() { grep -qE -- "$1" "$OUT" || fail "'$1' is not in: $(cat "$OUT")"; }

refuses() { # refuses PATTERN COMMAND...
    local status=0
    "${@:2}" >"$OUT" 2>&1 || status=$?
    [ $status = 1 ] || fail "${*:2} ended with $status: $(cat "$OUT")"
    has_said "$1"
}

restore() { # restore N "MEMBER..." [flags]: the data directory of member N
    local members
    read -ra members <<<"$2"
    admin restore --data-dir="$WORK/m$1/data" --name="m$1" --initial-cluster="$(initial_cluster "${members[@]}")" "${@:3}"
}

restore_is_refused() { # restore_is_refused PATTERN [flags]
    rm -rf "$WORK/m4"
    refuses "$1" restore 4 4 "${@:2}"
    [ ! -e "$WORK/m4/data" ] || fail "a refused restore has left $(find "$WORK/m4/data")"
}

restores() { # restores REVISION [flags]: at the revision's HashKV in $WORK/hash.REVISION
    rm -rf "$WORK/m4"
    succeeds restore 4 4 "${@:2}"
    has_said "^Restored revision $1 \(hashkv $(cat "$WORK/hash.$1")\)"
}

back_up() { succeeds admin run --once --endpoints="$(client_url 1)" "$@"; }

note_hash() { # sets REVISION to that of m1, and records its HashKV
    REVISION=$(revision_of 1)
    answer 1 endpoint hashkv -w fields | field Hash >"$WORK/hash.$REVISION"
}

# Full backups at the revisions 3, 5, 7 and 9 in FULLS, and the three segments between them in LOG.
four_backups() { # four_backups [flags of run]
    local round
    start_cluster 1
    for round in 1 2 3 4; do
        at 1 put "first$round" "secret$round" >/dev/null
        note_hash
        at 1 put second "$round" >/dev/null
        note_hash
        back_up "$@"
    done
    kill_members 1
    FULLS=("$STORE"/full/*) LOG=("$STORE"/log/*)
}

expect_listed() { # expect_listed FULLS RANGES: as "3 5" and "3-5 !6-7", with ! for what cannot be restored
    local found
    found=$(admin list --json 2>"$OUT" | jq -r '[(.fulls[].revision), "/",
        (.ranges[] | "\(if .restorable then "" else "!" end)\(.first_revision)-\(.last_revision)")] | join(" ")')
    [ "$found" = "$1 / $2" ] || fail "the list has '$found', not '$1 / $2'"
}

everything() { # everything N: keys, leases, users and roles
    local lease
    answer "$1" get "" --prefix -w fields | grep -aE '^"(Key|Value|.*[a-z]Revision|Version|Lease)"'
    for lease in $(answer "$1" lease list | tail -n +2 | sort); do
        answer "$1" lease timetolive "$lease" --keys | sed 's/ remaining([0-9]*s),//'
    done
    answer "$1" auth status
    answer "$1" user list
    answer "$1" user get reader --detail
}

add_leases_and_users() {
    local lease
    lease=$(at 1 lease grant 3000 | cut -d' ' -f2)
    at 1 put /app/leased yes --lease="$lease"
    at 1 lease grant 4000
    at 1 user add root:secret
    at 1 user add reader:word
    at 1 role add app
    at 1 role grant-permission app read /app/ --prefix
    at 1 user grant-role reader app
    at 1 auth enable
} >/dev/null 2>&1

is_like_fixture() { # is_like_fixture DIRECTORY [flags of restore]
    rm -rf "$WORK/m1"
    succeeds restore 1 1 "${@:2}"
    restart 1
    ETCDCTL_USER=root:secret everything 1 | diff -a "$1/expected" - || fail "the restore differs from $1"
    kill_members 1
}

fixture() { # backups of each format restore in every later release
    local directory
    for directory in "${FIXTURES[@]}"; do
        begin
        URL=file://$directory
        succeeds admin verify --all
        is_like_fixture "$directory"
    done
}

mixed() { # a cluster that was restored from format 1 goes on at the same location
    begin
    cp -r "${FIXTURES[0]}" "$STORE"
    # The fixture's cluster id is derived from this URL.
    succeeds admin restore --data-dir="$WORK/m1/data" --name=m1 --initial-cluster=m1=http://127.0.0.1:27103 \
        --bump-revision=$FENCE
    restart 1
    for _ in 1 2; do
        ETCDCTL_USER=root:secret at 1 del /app/a >/dev/null
        back_up --user=root:secret --keep=1 --keep-log=0s
    done
    kill_members 1
    succeeds admin verify --all
    expect_listed "5 $((8 + FENCE))" "5-7 $((8 + FENCE))-$((8 + FENCE))"
    succeeds restore 2 2
    is_like_fixture "${FIXTURES[0]}" "$(admin list --json | jq -r '.resets[0].restore_with | sub(" "; "=")')"
}

record() { # writes the fixture; only for a new format, under a new name
    local text
    text=$(seq -s, 500)
    [ ! -e "$FIXTURE" ] || fail "$FIXTURE exists, and a fixture never changes"
    begin
    URL=file://$FIXTURE
    start_cluster 1
    # The full backup has patches against a base whose key is gone, and the log an update as a patch.
    at 1 put /similar/a "$text" && at 1 put /similar/b "b$text" && at 1 put /similar/c "${text/250/c}"
    at 1 del /similar/a
    at 1 put /app/a 1 && at 1 put /app/a 2 && at 1 put /gone 1 && at 1 compact --physical 7
    add_leases_and_users
    local -x ETCDCTL_USER=root:secret
    back_up --user=root:secret
    at 1 del /gone && at 1 put /app/b 3 --lease="$(at 1 lease grant 5000 | cut -d' ' -f2)"
    at 1 role grant-permission app write /app/b
    printf 'mod("/similar/c") = "4"\n\nput /similar/c %s\n\n\n' "${text/300/updated}" | at 1 txn
    back_up --user=root:secret
    FULLS=("$FIXTURE"/full/*)
    rm "${FULLS[1]}"
    everything 1 >"$FIXTURE/expected"
}

cluster() { # leases and users that only the log has reach three members, though the backups go on
    local n point time fenced
    begin
    start_cluster 1
    at 1 put /app/early 1 >/dev/null
    back_up
    at 1 put /app/early 2 >/dev/null
    note_hash
    time=$(date -Ins | tr , .)
    add_leases_and_users
    local -x ETCDCTL_USER=root:secret
    everything 1 >"$WORK/expected"
    back_up --user=root:secret
    FULLS=("$STORE"/full/*)
    rm "${FULLS[1]}"
    restores "$REVISION" --to-time="$time"
    has_said '^leases +0$'

    succeeds restore 2 "2 3 4"
    point=$(sed -n 's/.* --to-point //p' "$OUT")
    at 1 put /app/late 1 >/dev/null
    at 1 lease grant 60 >/dev/null
    back_up --user=root:secret
    kill_members 1
    rm -rf "$WORK/m4"
    for n in 3 4; do succeeds restore $n "2 3 4" --to-point="$point"; done
    start_cluster 2 3 4
    for n in 2 3 4; do everything $n | diff -a "$WORK/expected" - || fail "m$n differs"; done
    fenced=$(revision_of 2)
    ((fenced > 10 * FENCE && fenced < 1000 * FENCE)) || fail "revision $fenced is not the clock's"
    ETCDCTL_USER=reader:word expect_value 3 /app/leased yes
    ETCDCTL_USER=reader:word refuses 'permission denied' at 3 put /app/leased no
    timeout "$PATIENCE" "$ETCDCTL" --endpoints="$(client_url 2)" watch /app/ --prefix --rev=6 >"$OUT" 2>&1 || true
    has_said 'required revision has been compacted'
    put 4 /app/after 1
    expect_no_alarm 2

    # The new cluster has another id, and writes to the same location.
    succeeds admin run --once --endpoints="$(endpoints 2 3 4)" --user=root:secret
    point=$(printf %x "$(answer 2 get none -w fields | field ClusterID)")
    kill_members 2 3 4
    restore_is_refused "^ *$point .* --cluster-id $point --to-time "
    succeeds restore 4 4 --cluster-id="$point"
    has_said "^revision +$((fenced + 3))$"
    rm -rf "$WORK/m4"
    succeeds restore 4 4 --cluster-id="$point" --bump-revision=$((3 * FENCE))
    has_said "^revision +$((fenced + 1 + 3 * FENCE))$"
    succeeds admin verify --all
}

alarm() { # the new member has room, so it takes writes
    begin
    launch 1 --initial-cluster="$(initial_cluster 1)" --quota-backend-bytes=100000
    await_ready 1
    refuses 'space exceeded' at 1 put large "$(printf %0100000d 0)"
    back_up
    kill_members 1
    succeeds restore 2 2
    has_said '^warning: the alarm NOSPACE'
    restart 2
    succeeds at 2 put small 1
    kill_members 2
}

flip() { # flip FILE: a bit in its middle
    perl -e 'open F, "+<", $ARGV[0] or die; $at = (-s F) / 2; seek F, $at, 0; read F, $_, 1; seek F, $at, 0; print F $_ ^ "\x10"' "$1"
}

cut_short() { truncate -s -9 "$1"; }

make_foreign() { zstd -q <"$FIXTURE/expected" >"$1"; }

make_newer() { { printf 'ringbolt backup\n\3\0\0\0' && cat "$FIXTURE/expected"; } | zstd -q >"$1"; }

make_endless() { # make_endless FILE [RECORD HEADER]: its first record, then 64 GiB
    { printf '%b' "${2:-}" && head -c 16M /dev/zero; } | zstd -q >"$WORK/frame"
    for _ in {1..12}; do cat "$WORK/frame" "$WORK/frame" >"$WORK/frames" && mv "$WORK/frames" "$WORK/frame"; done
    zstd -qdc "$1" >"$WORK/stream"
    { head -c 89 "$WORK/stream" | zstd -q && cat "$WORK/frame"; } >"$1"
}

is_refused_after() { # is_refused_after DAMAGE CAUSE: the middle segment is damaged, and repaired again
    cp "${LOG[1]}" "$WORK/intact"
    "$1" "${LOG[1]}"
    refuses "${LOG[1]} .*$2" admin verify
    restore_is_refused "${LOG[1]} .*$2.*--to-revision 5"
    mv "$WORK/intact" "${LOG[1]}"
}

on_small_disk() { # on_small_disk COMMAND...: no file can grow beyond 1 KiB
    (trap '' XFSZ && ulimit -f 1 && "$@" 2>&1) | cat
}

damaged() {
    begin
    refuses 'No such file' admin list
    mkdir "$STORE"
    restore_is_refused 'has no backups'
    succeeds admin prune --keep=1
    has_said '^warning: .*has no full backups'
    four_backups
    [ -z "$(must find "$STORE"/* -perm /077)" ] || fail "others can read the backups"
    zstd -q --test "${FULLS[@]}" "${LOG[@]}" || fail "zstd does not accept the objects"
    expect_listed '3 5 7 9' '3-9'
    succeeds admin verify --all --max-age=1h
    has_said '^The newest restorable state is revision 9 of .* ago'
    refuses 'older than --max-age 1ms' admin verify --max-age=1ms
    restore_is_refused 'the backups end at .*revision 9' --to-time=now
    restores 9 --to-time="$(sed -n 's/.* give --to-time //p' "$OUT")"
    has_said '^This is the state of 2.* ago'
    touch "$WORK/snapshot.db"
    URL=$WORK/snapshot.db refuses 'is a file.*ringbolt snapshot status /' admin verify
    URL=file://$WORK/snapshot.db restore_is_refused 'ringbolt snapshot restore /'
    URL=$(printf '%s\n' "$STORE"/full/* | sed -n 1p) refuses "give their directory: --from $STORE$" admin list
    restores 4 --to-revision=4
    refuses 'not empty' restore 4 4
    restore_is_refused 'holds revision 10.*--to-revision 9' --to-revision=10
    restore_is_refused 'holds the state of 2001' --to-time=2001-01-01T00:00:00Z
    rm -rf "$WORK/m4"
    refuses 'file too large' on_small_disk restore 4 4
    [ ! -e "$WORK/m4/data" ] || fail "a restore on a full disk has left files"

    cut_short "${FULLS[3]}"
    refuses "${FULLS[3]} is damaged.*still reach the newest" admin verify
    restores 9
    has_said "^warning: .*${FULLS[3]} is damaged"
    rm "${FULLS[3]}"
    flip "${LOG[0]}"
    succeeds admin verify
    refuses "${LOG[0]} is damaged" admin verify --all
    flip "${LOG[0]}"

    rm "${FULLS[2]}"
    is_refused_after flip 'is damaged'
    is_refused_after cut_short 'ends early'
    is_refused_after make_foreign 'is not a Ringbolt backup'
    is_refused_after make_newer 'has backup format 4'
    is_refused_after make_endless 'record kind 0'
    mv "${LOG[1]}" "$STORE/log/other"
    expect_listed '3 5' '3-5 !6-7 !7-9'
    refuses "is missing, between .*${LOG[2]}" admin verify --all
    has_said '^warning: .*log/other'
    restore_is_refused "is missing, between .*${LOG[2]}.*--to-revision 5"
    restores 5 --to-revision=5
    if ! is_quick; then
        make_endless "${FULLS[0]}" '\4\0\0\0\1'
        restore_is_refused 'unpacks to more than' --to-revision=3
    fi
}

encrypted() {
    local key
    is_installed age || { not_checked "encryption with the stock tools: age is missing"; return; }
    begin
    for key in one two other; do age-keygen -o "$WORK/$key.key" 2>/dev/null; done
    { echo '# the second key' && age-keygen -y "$WORK/two.key"; } >"$WORK/recipients"
    four_backups --recipient="$(age-keygen -y "$WORK/one.key")" --recipients-file="$WORK/recipients"
    age -d -i "$WORK/two.key" "${LOG[0]}" | zstd -qd >"$OUT"
    has_said secret2
    expect_listed '3 5 7 9' '3-9'
    restore_is_refused 'give the private key with --identity$'
    restore_is_refused 'not encrypted to any key' --identity="$WORK/other.key"
    restore_is_refused 'recipients is not a file of age private keys' --identity="$WORK/recipients"
    refuses 'not encrypted to any key' admin verify --all --identity="$WORK/other.key"
    succeeds admin verify --all --identity="$WORK/other.key" --identity="$WORK/two.key"
    succeeds admin prune --keep=3
    rm "$STORE"/digests/*
    refuses 'has no digest.*--identity' admin prune --keep=2
    succeeds admin prune --keep=2 --identity="$WORK/two.key"
    expect_listed '7 9' '7-9'
    restores 8 --to-revision=8 --identity="$WORK/one.key"
}

retention() {
    local leftover=$STORE/uploads/20260101T000000.000000000Z_0000000000000001
    begin
    four_backups
    touch -d '1 minute ago' "$leftover" "$STORE/full/notes"
    succeeds admin prune --keep=1 --dry-run
    has_said '^Would delete 3 full backups, 3 log segments and 1 unfinished'
    succeeds admin prune
    has_said '^Deleted 0 full backups, 0 log segments and 1 unfinished'
    [ ! -e "$leftover" ] || fail "the leftover is still there"
    rm "$STORE/full/notes" || fail "pruning has deleted a foreign file"
    expect_listed '3 5 7 9' '3-9'
    flip "${FULLS[3]}"
    refuses "${FULLS[3]} is damaged" admin prune --keep=1
    expect_listed '3 5 7 9' '3-9'
    mv "${FULLS[3]}" "${FULLS[3]%.zst}_z1.zst"
    mv "${LOG[2]}" "$WORK/segment"
    refuses 'cannot read the newest backup' admin verify
    refuses 'newest changes are missing' admin log
    restore_is_refused 'cannot read the newest backup'
    mv "$WORK/segment" "${LOG[2]}"
    rm "${FULLS[3]%.zst}_z1.zst"
    succeeds admin prune --keep=2
    expect_listed '5 7' '5-9'
    succeeds admin prune --keep-log=0s
    expect_listed '5 7' '5-5 !6-6 7-9'
    succeeds admin verify --all
    restores 9
}

has_revision() { [ "$(admin list --json | jq '.ranges[-1].last_revision')" = "$1" ]; }

open_uploads() { s3_request GET "?prefix=$1&uploads=" | grep -o '<UploadId>' | wc -l; }

outage_of_s3() { # the runner continues the same log afterwards
    local runner
    "$ADMIN" backup run --to="$URL" --endpoints="$(client_url 1)" --max-lag=400ms "${S3_FLAGS[@]}" 2>"$WORK/runner.log" &
    runner=$!
    at 1 put before outage >/dev/null
    note_hash
    wait_for "$PATIENCE" "the log to reach $REVISION" has_revision "$REVISION"
    kill_s3
    at 1 put during outage >/dev/null
    note_hash
    restore_is_refused "cannot list $URL/log: .*refused"
    wait_for "$PATIENCE" "the runner to fail" grep -q 'cannot write' "$WORK/runner.log"
    start_s3
    wait_for "$PATIENCE" "the log to reach $REVISION" has_revision "$REVISION"
    kill -TERM $runner
    wait $runner || fail "the runner's stop ended with $?"
    ! grep -q "$AWS_SECRET_ACCESS_KEY" "$WORK/runner.log" || fail "the log has the secret key"
}

leftover_in_s3() { # as a runner leaves it that is killed in a multipart upload
    local name id
    name=$(admin list --json | jq -r '.fulls[0].name' | sed 's/_i[0-9]*_/_i999_/')
    id=$(s3_request POST "/one/two/$name?uploads=" | sed -n 's/.*<UploadId>\(.*\)<\/UploadId>.*/\1/p')
    s3_request PUT /one/two/uploads/20260101T000000.000000000Z_0000000000000001 --data-binary "$name"$'\n'"$id"
    [ "$(open_uploads "one%2Ftwo%2F${name/\//%2F}")" = 1 ] || fail "the upload has not begun"
    succeeds admin prune
    has_said 'and 1 unfinished'
    [ "$(open_uploads "one%2Ftwo%2F${name/\//%2F}")" = 0 ] || fail "the upload is still open"
}

s3() {
    local n first
    has_peers s3 || { not_checked "S3, which needs MinIO"; return; }
    begin
    URL=s3://$S3_BUCKET/one/two
    start_s3
    AWS_ACCESS_KEY_ID='' AWS_SECRET_ACCESS_KEY='' refuses 'no S3 credentials' admin list
    AWS_SECRET_ACCESS_KEY=wrong refuses 'SignatureDoesNotMatch' admin list
    URL=s3://nothing refuses 'NoSuchBucket' admin list
    URL=s3://me:hidden@$S3_BUCKET refuses 'credentials go in' admin list
    ! grep -q hidden "$OUT" || fail "a message has a password"
    refuses 'certificate' "$ADMIN" backup list --from="$URL" --s3-endpoint="$S3_URL"
    # Without the system's roots, the server is reached, and the built-in ones do not cover it.
    SSL_CERT_FILE=/dev/null SSL_CERT_DIR=$WORK/none \
        refuses 'UnknownIssuer' "$ADMIN" backup list --from="$URL" --s3-endpoint="$S3_URL"
    refuses 'endpoint must be' "$ADMIN" backup list --from="$URL" --s3-endpoint=https://127.0.0.1:99999

    # 40 MB that do not compress take three parts.
    start_cluster 1
    for n in {1..40}; do head -c 1000000 /dev/urandom | at 1 put "large$n" >/dev/null; done
    note_hash
    first=$REVISION
    back_up
    [ "$(s3_request GET '?list-type=2' | grep -o '<Key>' | wc -l)" = 1 ] || fail "the upload's marker is left"
    outage_of_s3
    expect_listed "$first" "$first-$REVISION"
    restores "$REVISION"
    restores $((first + 1)) --to-revision=$((first + 1))
    leftover_in_s3
    back_up
    succeeds admin verify --all
    succeeds admin prune --keep=1
    expect_listed "$REVISION" "$REVISION-$REVISION"
    kill_members 1
    kill_s3
}

if [ $# = 0 ]; then
    set -- fixture mixed cluster alarm damaged encrypted retention
    is_quick || set -- "$@" s3
fi
for part in "$@"; do
    case $part in
        fixture) fixture ;;
        record) record ;;
        mixed) mixed ;;
        cluster) cluster ;;
        alarm) alarm ;;
        damaged) damaged ;;
        encrypted) encrypted ;;
        retention) retention ;;
        s3) s3 ;;
        *) fail "no part $part" ;;
    esac
    echo "$part: ok"
done
