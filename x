#!/usr/bin/env bash
# Builds, runs and tests Ringbolt. It needs git, a C compiler and Rust.
#
#   ./x run [FLAG…]           runs a server, with its data in ./default.ringbolt
#   ./x run dev [-- COMMAND]  runs a throw-away store in memory
#   ./x run --members 3       runs a local cluster, in ./cluster-3.ringbolt
#   ./x admin|bench|tuning …  runs that tool
# These use a quick build. X_PROFILE=release selects the fully optimized one.
#
#   ./x test                  tests the server; installs nothing, needs no root
#   ./x test ci               sets up and runs the rest of what CI runs
#   ./x test all              runs every suite at full length, and can resume
#   ./x test SUITE…           runs these suites (TIER=quick shortens them)
#   ./x suites                lists the suites
#
#   ./x compare [WORKLOAD]    compares Ringbolt with etcd and kine
#   ./x measures COMMAND …    runs the project's own measures, or its soak test
#   ./x package               builds tarballs, a .deb and a container image
#   ./x setup [all]           only installs what ./x test [all] is missing
#   ./x peers [NAME…]         gets etcd, kine, kube, kubernetes, kwok or h2spec,
#                             into ~/.cache/ringbolt-peers
set -euo pipefail
export X_CALLER=$PWD
cd "$(dirname "${BASH_SOURCE[0]}")"
exec bash tests/suites/x.sh "$@"
