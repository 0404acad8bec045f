#!/usr/bin/env bash
# The same etcdctl commands and gRPC calls against etcd and this server: no difference but ids,
# sizes and times.
set -euo pipefail
source tests/suites/lib.sh
need curl
peers etcd
build_tools harness
# The old client that is still in many scripts; Debian has it.
old=()
if is_quick; then
    : # etcdctl 3.7 alone
elif [ -x /usr/bin/etcdctl ]; then
    old=(--etcdctl34 /usr/bin/etcdctl)
else
    not_checked "etcdctl 3.4: sudo apt-get install etcd-client"
fi
play() { "$TOOLS/harness" compare --peers "$PEERS_DIR/bin" --ours "${OURS:-$BIN}" "${old[@]}" "$@"; }
play "$@" || play "$@" # a moment without an answer may be the machine's; a difference stays
# etcdctl's own checks judge speed. etcd without fsync only copies into memory, so this server keeps
# its log there too: else a disk that hangs for a moment is felt on one side. On a slow moment either
# server may miss a mark: then up to twice more.
start="--name default --data-dir {data} --listen-client-urls {tcp},{unix} --advertise-client-urls {tcp} \
--listen-peer-urls {peer} --initial-advertise-peer-urls http://localhost:2380 \
--initial-cluster default=http://localhost:2380 --fsync memory"
check() { play --ours-args="$start" tests/suites/compare/long.txt; }
[ $# -gt 0 ] || is_quick || [ -n "${CONFINED:-}" ] || check || check || check
