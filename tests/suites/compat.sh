#!/usr/bin/env bash
# What earlier releases wrote still opens, and what they offered still works: tests/compat/README.md.
set -euo pipefail
source tests/suites/lib.sh
source tests/lib/parts.sh
need curl xz
peers etcd
[ -n "${BIN_DIR:-}" ] || build_tools ringbolt-bench ringbolt-tuning
export BIN_DIR=${BIN_DIR:-$TOOLS} # holds these two

if [ $# = 0 ]; then
    parts=(data clusters settings serving)
    side_by_side ${#parts[@]} 10 "${parts[@]}"
    exit
fi

build_client
source tests/compat/fixture.sh
source tests/compat/others.sh
source tests/compat/data.sh
source tests/compat/offered.sh
case $1 in
    data) check_data ;;
    clusters) check_clusters ;;
    settings) check_settings ;;
    serving) check_serving ;;
    *) fail "no part $1; there are: data clusters settings serving" ;;
esac
echo "took $SECONDS s"
