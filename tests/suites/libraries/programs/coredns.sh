#!/usr/bin/env bash
# CoreDNS answers from the records in the store, through killed leaders. It runs without its plugin
# `cache`, so each answer is a read.
set -euo pipefail
CLIENT_PORT=${CLIENT_PORT:-24720}
source tests/lib/kills.sh
from_conda coredns coredns coredns=1.8.4

add_record() { put "$1" "/skydns/test/lab/item$2" "{\"host\": \"192.0.2.1$2\"}"; } # add_record AT NUMBER

address_of() { # address_of NUMBER: the A record of itemNUMBER.lab.test, which ends the answer
    local header='\x00\x01\x00\x00\x00\x01\x00\x00\x00\x00\x00\x00' # the ID 1, and one question
    {
        printf '%b' "$header\x05item$1\x03lab\x04test\x00\x00\x01\x00\x01" >&3
        timeout 10 dd bs=512 count=1 status=none <&3 | tail -c 4 | od -An -tu1 | xargs | tr ' ' .
    } 3<>"/dev/udp/127.0.0.1/$PROGRAM_PORT"
}

resolves() { [ "$(address_of "$1")" = "192.0.2.1$1" ]; }

await_record() { wait_for "$PATIENCE" "CoreDNS to resolve item$1" resolves "$1"; }

start_program() {
    cat >"$PROGRAM_DIR/Corefile" <<CONFIG
lab.test:$PROGRAM_PORT {
    bind 127.0.0.1
    errors
    etcd {
        endpoint $(endpoints 1 2 3 | tr , ' ')
    }
}
CONFIG
    add_record 1 0
    in_background "$PEERS_DIR/coredns/bin/coredns" -conf Corefile
    await_record 0
}

check_program() {
    local i
    add_record "$2" "$1"
    for i in $(seq 0 "$1"); do await_record "$i"; done
}

run_on_both_servers
