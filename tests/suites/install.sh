#!/usr/bin/env bash
# `cargo install --git` of the committed tree, on a PATH that has Rust, git and a C compiler but no
# protoc: the installed server is the optimized one, and serves a put.
set -euo pipefail
source tests/suites/lib.sh
peers etcd

mkdir "$WORK/path"
IFS=: read -ra folders <<<"$PATH"
for folder in "${folders[@]}"; do
    # The first program of a name wins, as it does in PATH.
    [ ! -d "$folder" ] || find "$folder/" -mindepth 1 -maxdepth 1 ! -name 'protoc*' \
        -exec ln -s -t "$WORK/path" {} + 2>/dev/null || true
done
env -u PROTOC MIMALLOC_DEFINES=MI_PAGE_LARGE_CACHE_OFFSET=0 PATH="$WORK/path" CARGO_TARGET_DIR="$WORK/target" \
    cargo install --verbose --locked --git "file://$PWD" --root "$WORK/root" ringbolt-server 2>"$WORK/cargo.log" ||
    fail "cargo install: $(tail -n 20 "$WORK/cargo.log")"
grep -qE -- '--crate-name ringbolt .*opt-level=3 .*lto=fat' "$WORK/cargo.log" ||
    fail "the installed server is not built with link-time optimization"

BIN=$WORK/root/bin/ringbolt
start_server installed
at() { "$ETCDCTL" --endpoints="127.0.0.1:$CLIENT_PORT" "$@"; }
[ "$(at put greeting hello)" = OK ] || fail "the installed server refuses a put"
[ "$(at get greeting --print-value-only)" = hello ] || fail "the installed server lost a put"
stop_server
echo "cargo install without protoc: serves a put"
