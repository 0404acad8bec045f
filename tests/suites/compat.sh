#!/usr/bin/env bash
# What earlier releases wrote still opens, and what they offered still works: tests/compat/README.md.
set -euo pipefail
source tests/suites/lib.sh
need curl xz
peers etcd
source tests/compat/fixture.sh
source tests/compat/data.sh

check_data
