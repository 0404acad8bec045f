#!/usr/bin/env bash
# One and three members fill real control groups of 128 MiB and 1 GiB to NOSPACE, with small, similar
# and random values. They then replay, save, restore, defragment, delete under watchers, compact and
# catch up, and take writes again by the manual's steps. The kernel must kill none of them, nor
# a full member with thousands of idle or stalled clients.
# Needs root, 8 GB of memory and 20 GB of disk. Arguments: parts of names, such as small::three_128.
# With RINGBOLT_SHARDS=4 RINGBOLT_HOME_CONNECTIONS=0, the members relay every connection.
set -euo pipefail
source tests/suites/lib.sh

[ "$(id -u)" = 0 ] || skip "control groups need root"
OURS=$(realpath "$BIN") TMPDIR=/var/tmp test_cargo test -q --bench memory_limit -- \
    --nocapture --format=pretty --test-threads=1 "$@"
