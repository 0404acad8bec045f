#!/usr/bin/env bash
# Everything a person does with this tree, from a machine that has git, a C compiler and Rust:
#   ./x run [flags]    sets up, builds the server and runs it (data in ./default.ringbolt)
#   ./x run dev [-- COMMAND…]  the same for a throw-away store in memory
#   ./x run --members 3 [flags]  the same for a local cluster (data in ./cluster-3.ringbolt)
#   ./x admin|bench|tuning [arguments]  builds ringbolt-admin, ringbolt-bench or ringbolt-tuning and runs it
#                      These four use a quick build; with X_PROFILE=release, the fully optimized one
#   ./x test           tests the server, with real and simulated clusters; installs nothing and needs no root
#   ./x test ci        sets up and runs the rest of the quick tier, beside a real etcd; CI runs both
#   ./x test all       runs every suite at full length; after an interruption, those that have not passed
#   ./x test SUITE…    runs the named suites at full length (TIER=quick: as in the quick tier)
#   ./x compare [flags] [WORKLOAD]  builds Ringbolt, etcd and kine and compares them (report in target/results)
#   ./x suites         lists the suites
#   ./x package        builds tarballs, a .deb and a container image in target/package
#   ./x setup          only installs what is missing
#   ./x peers [NAME…]  builds the real peers (etcd, h2spec, kubernetes, kwok, kine) in ~/.cache/ringbolt-peers/bin
set -euo pipefail
export X_CALLER=$PWD
cd "$(dirname "${BASH_SOURCE[0]}")"
exec bash tests/suites/x.sh "$@"
