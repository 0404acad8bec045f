#!/usr/bin/env bash
# Client libraries of four languages, with mutual TLS and a password (tests/suites/libraries), and Vault,
# Traefik and CoreDNS through killed leaders. Each scenario runs against etcd first, which shows that
# the scenario itself is right.
#   libraries.sh [LIBRARY | PROGRAM]...   default: all
set -euo pipefail
CLIENT_PORT=${CLIENT_PORT:-24720}
source tests/suites/lib.sh
need openssl
peers etcd
source tests/lib/members.sh
source tests/lib/pki.sh
source tests/lib/secured.sh
source tests/lib/clients.sh

LIBRARIES=(python-etcd3 python-etcd3gw node-etcd3 jetcd etcd-client)
PROGRAMS=(vault traefik coredns)
SCENARIO_S_MAX=300 # it detects hangs

install_library() {
    case $1 in
        python-etcd3 | python-etcd3gw) use_python libraries ;;
        node-etcd3) use_node ;;
        jetcd) use_java ;;
        etcd-client) use_rust && { client_cargo build || fail "building the Rust client"; } ;;
        *) fail "no library or program $1; there are: ${LIBRARIES[*]} ${PROGRAMS[*]}" ;;
    esac
}

run_scenario() {
    local command certificate=client
    case $1 in
        python-etcd3) command=("$VENV/bin/python" tests/suites/libraries/python/etcd3_scenario.py) ;;
        python-etcd3gw) command=("$VENV/bin/python" tests/suites/libraries/python/etcd3gw_scenario.py) certificate=gateway-client ;;
        node-etcd3) command=(node tests/suites/libraries/node/scenario.js) ;;
        jetcd) command=(java tests/suites/libraries/java/scenario/Scenario.java) ;;
        etcd-client) command=("$CLIENTS/rust/target/debug/etcd-client-scenario") ;;
    esac
    SERVER_PORT=$((CLIENT_PORT + 2)) CA_FILE=$PKI/ca.crt CERT_FILE=$PKI/$certificate.crt KEY_FILE=$PKI/$certificate.key \
        no_proxy=localhost,127.0.0.1 timeout $SCENARIO_S_MAX "${command[@]}"
}

run_scenarios() { # run_scenarios TITLE: against $BIN
    local library
    start_cluster 1
    enable_auth /app/ /locks/
    put 1 /secret value
    for library in "${installed[@]}"; do
        answer 1 del /app/ /secret >/dev/null # what the last scenario left
        if run_scenario "$library" >"$WORK/output" 2>&1; then
            echo "$library on $1: passed"
        else
            echo "$library on $1: FAILED with status $?"
            cat "$WORK/output"
            failed+=("$library on $1;")
        fi
    done
    stop_members 1
}

run_program() { # false if this machine cannot get it
    local status=0
    CLIENT_PORT=$CLIENT_PORT bash "tests/suites/libraries/programs/$1.sh" >"$WORK/output" 2>&1 || status=$?
    [ $status != 77 ] || { MISSING=$(sed -n 's/^skipped: //p' "$WORK/output"); return 1; }
    cat "$WORK/output"
    [ $status = 0 ] || failed+=("$1;")
}

[ $# -gt 0 ] || set -- "${LIBRARIES[@]}" "${PROGRAMS[@]}"
installed=() failed=() missing=0
for name in "$@"; do
    if [[ " ${PROGRAMS[*]} " == *" $name "* ]]; then
        run_program "$name"
    else
        install_library "$name" && installed+=("$name")
    fi || { not_checked "$name; $MISSING"; missing=$((missing + 1)); }
done
[ $missing -lt $# ] || skip "$MISSING"

if [ ${#installed[@]} -gt 0 ]; then
    use_mutual_tls
    BIN=$PEERS_DIR/bin/etcd run_scenarios etcd
    rm -r "$WORK/m1"
    run_scenarios "this server"
fi
[ ${#failed[@]} = 0 ] || fail "${failed[*]}"
