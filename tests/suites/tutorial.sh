#!/usr/bin/env bash
# Runs the blocks of docs/tutorial.md in real terminals, and compares their output with the page.
# The tutorial uses the default ports, so this runs in namespaces of its own, in a copy of ./x whose
# builds are already done.
set -euo pipefail
source tests/suites/lib.sh
need python3 ip unshare openssl
peers etcd
build_tools ringbolt-bench

NAMESPACES=(unshare --map-root-user --net --pid --fork --kill-child --mount-proc)
"${NAMESPACES[@]}" true 2>/dev/null || skip "this user may not create namespaces"

skipped=()
if ! has_peers kube; then
    not_checked "the tutorial's part about Kubernetes, because micromamba is missing"
    skipped=('Get kube-apiserver' '4. Run Kubernetes on a throw-away store')
fi

TREE=$WORK/tree
mkdir -p "$TREE/target/debug" "$WORK"/{path,tmp,home/.cache}
cp --parents x Cargo.toml server/local-cluster.sh tests/lib/{conda,table,tier,lanes,resume}.sh \
    tests/suites/{x.sh,needs.sh,peers.sh,table.txt} "$TREE"
cp "$BIN" "$TREE/target/debug/ringbolt"
cp "$TOOLS/ringbolt-bench" "$TREE/target/debug"
ln -s "$PEERS_DIR" "$WORK/home/.cache/ringbolt-peers"
# shellcheck disable=SC2016 # the script's own argument
printf '#!/bin/sh\n[ "$1" != --version ] || echo cargo 999.0\n' | install /dev/stdin "$WORK/path/cargo"

env -i -C "$TREE" HOME="$WORK/home" TMPDIR="$WORK/tmp" PATH="$WORK/path:$PATH:/usr/sbin:/sbin" TERM=xterm \
    "${NAMESPACES[@]}" sh -c 'ip link set lo up && "$@"' sh \
    "$(python_program)" "$PWD/tests/suites/tutorial/follow.py" "$PWD/docs/tutorial.md" "${skipped[@]}"
