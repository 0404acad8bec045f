#!/usr/bin/env bash
# Part of the suite `package`: installs the static tarball, and runs its server in a chroot that has no
# library. The server looks up hosts, users and groups there, also when nsswitch.conf names modules.
#   static.sh TARBALL
set -euo pipefail
source tests/suites/lib.sh
need cc perl readelf strace unshare
if [ -z "${HAS_OWN_NETWORK:-}" ]; then
    peers etcd
    # The name server needs port 53.
    for enter in -n -rn; do
        unshare $enter --root=/ true 2>/dev/null || continue
        HAS_OWN_NETWORK=1 unshare $enter bash "$0" "$@"
        exit
    done
    not_checked "the static server: its chroot needs root or user namespaces"
    exit
fi
ETCDCTL=$PEERS_DIR/bin/etcdctl
source tests/lib/members.sh

TARBALL=$1 ROOT=$WORK/root INSTALLED=$WORK/installed/usr/local

check_install() {
    local doc=$INSTALLED/share/doc/ringbolt files
    tar -C "$WORK" -xf "$TARBALL"
    env DESTDIR="$WORK/installed" "$WORK"/ringbolt-*-static/install.sh >"$WORK/output"
    ! grep ringbolt-backup "$WORK/output" || fail "install.sh names a unit that it has not installed"
    files=$(cd "$INSTALLED" && find bin lib/systemd share/man -type f | sort | xargs)
    [ "$files" = "bin/ringbolt lib/systemd/system/ringbolt.service share/man/man1/ringbolt.1.gz" ] ||
        fail "the static tarball installs $files"
    readelf --program-headers --dynamic --sections --wide "$INSTALLED/bin/ringbolt" >"$WORK/headers"
    ! grep -E 'INTERP|NEEDED|\.debug_info' "$WORK/headers" || fail "the server is not static and stripped"
    grep -q 'glibc' "$doc/THIRD-PARTY-STATIC" || fail "the tarball does not say that it contains glibc"
    grep -rq 'GNU LESSER GENERAL PUBLIC LICENSE' "$doc/static" || fail "the tarball lacks the licence of glibc"
    grep -rq 'GCC RUNTIME LIBRARY EXCEPTION' "$doc/static" || fail "the tarball lacks the licence of libgcc"
}

asks_kernel_for_time() { # asks_kernel_for_time SERVER
    strace -f -e trace=clock_gettime -o "$WORK/calls" "$1" dev -- true || fail "$1 dev has ended with $?"
    grep -q CLOCK_MONOTONIC "$WORK/calls"
}

# A system call for each reading of the clock would cost a third of the server's throughput.
check_clock() {
    if asks_kernel_for_time "$BIN"; then
        not_checked "how the static server reads the clock: this machine has no clock in the vDSO"
    elif asks_kernel_for_time "$INSTALLED/bin/ringbolt"; then
        fail "the static server reads the clock by a system call, and the dynamic one does not"
    fi
}

make_root() { # sets BIN to a script that runs the server there
    install -D -t "$ROOT" "$INSTALLED/bin/ringbolt"
    BIN=$WORK/enter
    printf '#!/usr/bin/env bash\nexec unshare --root=%q /ringbolt "$@"\n' "$ROOT" >"$BIN"
    chmod +x "$BIN"
}

check_empty_root() { # with the defaults, which listen on localhost
    spawn 1 "$BIN" --data-dir=/defaults
    await_ready 1
    [ "$("$ETCDCTL" --command-timeout=20s put greeting hello)" = OK ] || fail "the static server refuses a put"
    "$ETCDCTL" --command-timeout=20s user add root:secret >/dev/null || fail "the static server cannot salt a password"
    stop_members 1
    mkdir "$ROOT/tmp"
    TMPDIR=/tmp "$BIN" dev -- /ringbolt --version >/dev/null || fail "dev needs more than a temporary directory"
}

peer_url() { echo "http://m$1.test:$(peer_port "$1")"; }

check_lookups() { # check_lookups NAME: m1.test is in /etc/hosts, and the other members are in DNS
    local n
    FLAGS=(--data-dir="/$1/m{n}" --initial-cluster="$(initial_cluster 1 2 3)" '--unix-allow=user=operator,group=staff')
    for n in 1 2 3; do
        launch $n --listen-peer-urls="http://127.0.0.1:$(peer_port $n)" \
            --listen-client-urls="$(client_url $n),unix:///$1.$n.sock"
    done
    await_ready 1 2 3
    put 1 lookups "$1"
    for n in 2 3; do expect_value $n lookups "$1"; done
    stop_members 1 2 3
    grep -qx m2.test "$WORK/queries" || fail "the name server was not asked"
    # A name that the files lack would be looked up in the next source.
    for n in user group; do
        fails_with 'there is no such name' timeout "$PATIENCE" "$BIN" --data-dir=/refused --unix-allow="$n=stranger"
    done
}

add_name_files() {
    mkdir -p "$ROOT/etc"
    echo '127.0.0.1 m1.test' >"$ROOT/etc/hosts"
    echo 'nameserver 127.0.0.1' >"$ROOT/etc/resolv.conf"
    echo 'operator:x:0:0::/:/sbin/nologin' >"$ROOT/etc/passwd"
    echo 'staff:x:0:' >"$ROOT/etc/group"
}

# A real module crashes a static program only with some versions of glibc. These modules end every program
# that loads them, and a plain static program shows that they are found.
add_modules() {
    local status=0
    mkdir "$ROOT/lib"
    ln -s lib "$ROOT/lib64"
    printf '%s\n' 'passwd: sss files' 'group: sss files' 'hosts: myhostname files dns' >"$ROOT/etc/nsswitch.conf"
    cc -x c -shared -nostdlib -o "$ROOT/lib/libnss_sss.so.2" - <<<'
        __attribute__((constructor)) static void load(void) { __builtin_trap(); }'
    cp "$ROOT"/lib/libnss_{sss,myhostname}.so.2
    cc -x c -static -o "$ROOT/control" - 2>"$WORK/output" <<<'#include <netdb.h>
        int main(void) { return !gethostbyname("m1.test"); }' || fail "cc -static: $(cat "$WORK/output")"
    { (ulimit -c 0 && unshare --root="$ROOT" /control) || status=$?; } 2>/dev/null
    [ $status -gt 128 ] || fail "a plain static program does not load the modules; it has ended with $status"
}

perl tests/suites/package/name-server.pl m2.test m3.test >"$WORK/queries" &
wait_for "$PATIENCE" "the name server" grep -q listening "$WORK/queries"
check_install
check_clock
make_root
check_empty_root
echo "the static tarball installs, and its server serves in an empty chroot"
add_name_files
check_lookups plain
add_modules
check_lookups modules
echo "the static server finds hosts, users and groups, and loads no module of nsswitch.conf"
