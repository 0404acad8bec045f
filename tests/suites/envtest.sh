#!/usr/bin/env bash
# controller-runtime's envtest starts the store that TEST_ASSET_ETCD names, with its own flags, serves
# a CRD from it and stops it: first etcd, then this server. tests/suites/envtest has the scenario.
set -euo pipefail
source tests/suites/lib.sh
source tests/lib/conda.sh
peers etcd
need go

export TEST_ASSET_KUBE_APISERVER=$PEERS_DIR/bin/kube-apiserver
if [ ! -x "$TEST_ASSET_KUBE_APISERVER" ]; then
    from_conda kube kube-apiserver "${KUBE_PACKAGES[@]}"
    TEST_ASSET_KUBE_APISERVER=$PEERS_DIR/kube/bin/kube-apiserver
fi
(cd tests/suites/envtest && go build -o "$WORK/envtest" .)

run_on() { # run_on STORE: leaves its log in $WORK/store.log
    local FAILURE_LOG=$WORK/envtest.log
    TMPDIR=$WORK TEST_ASSET_ETCD=$1 "$WORK/envtest" >"$WORK/store.log" 2>"$FAILURE_LOG" ||
        fail "envtest on $1, whose log ends with: $(tail -n 3 "$WORK/store.log")"
    echo "envtest passes on $1 with $("$TEST_ASSET_KUBE_APISERVER" --version)"
}

run_on "$PEERS_DIR/bin/etcd"
run_on "$BIN"
grep -q '"io-engine"' "$WORK/store.log" || fail "envtest started another store than $BIN"
# envtest passes this flag only if it finds it in the output of --help.
grep -q 'unsafe-no-fsync' "$WORK/store.log" || fail "envtest did not pass --unsafe-no-fsync"
