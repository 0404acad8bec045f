#!/bin/sh
# The first process of the guest of pages.sh, run by busybox. With each io engine, the server takes
# writes on ext4 until it has a checkpoint, is killed, and must read the same data from the disk.
set -eu
[ $$ = 1 ] || { echo "init.sh runs only in the guest of pages.sh" >&2; exit 2; }
export PATH=/usr/local/bin:/bin
URL=http://127.0.0.1:2379
trap 'poweroff -f' EXIT

fail() {
    tail -n 5 /tmp/log || true
    echo "FAILED: $*"
    exit 1
}

wait_for() { # wait_for COMMAND...
    for _ in $(seq 120); do
        if "$@"; then return; fi
        sleep 1
    done
    fail "waited in vain for: $*"
}

call() { wget -q -O - --post-data "$2" "$URL/v3/$1"; } # call PATH JSON

hash_of_store() { call maintenance/hashkv '{}' | grep -oE '"(revision|hash)":"?[0-9]+'; }

has_checkpoint() { find "/data/$1" -name '*.checkpoint' | grep -q .; } # has_checkpoint ENGINE

start() { # start ENGINE
    : >/tmp/log
    ringbolt --data-dir="/data/$1" --io-engine="$1" >>/tmp/log 2>&1 &
    server=$!
    wait_for grep -q 'ready to serve client requests' /tmp/log
    grep -qE "\"io-engine\":\"(io_)?$1\"" /tmp/log || fail "the server does not use $1"
    grep -q 'the WAL uses O_DIRECT and RWF_DSYNC' /tmp/log || fail "the WAL does not use direct I/O"
}

end_by() { # end_by SIGNAL_NUMBER
    status=0
    kill "-$1" "$server"
    wait "$server" || status=$?
    [ $status = $((128 + $1)) ] || fail "the server ended with $status, not by signal $1"
}

check_engine() { # check_engine ENGINE
    start "$1"
    ringbolt-bench put --endpoints=$URL --total=800 --key-space-size=100 --val-size=100000 --keep-keys
    wait_for has_checkpoint "$1"
    ringbolt-bench put --endpoints=$URL --total=500 --conns=4 --clients=16 --keep-keys
    call kv/put '{"key": "bGFzdA==", "value": "a2VwdA=="}' >/dev/null
    before=$(hash_of_store)
    end_by 9
    echo 3 >/proc/sys/vm/drop_caches
    start "$1"
    call kv/range '{"key": "bGFzdA=="}' | grep -q '"value":"a2VwdA=="' || fail "the last write is lost"
    [ "$(hash_of_store)" = "$before" ] || fail "the store has another hash after the kill"
    end_by 15
    echo "passed: writes survive a kill with $1"
}

/bin/busybox --install -s /bin
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t devtmpfs devtmpfs /dev
for module in /modules/*; do insmod "$module"; done
mkdir /data
mount -t ext4 /dev/vda /data
ip link set lo up

page_kib=$(awk '/^KernelPageSize/ { print $2; exit }' /proc/self/smaps)
[ "$page_kib" = 16 ] || fail "pages have $page_kib KiB"
echo "passed: Linux $(uname -rm) has pages of 16 KiB"
check_engine uring
check_engine epoll
echo "passed: everything"
