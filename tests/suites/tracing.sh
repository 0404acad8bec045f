#!/usr/bin/env bash
# Distributed tracing, at a receiver built from OpenTelemetry's Go packages (tests/suites/tracing): the same
# calls give etcd's spans, and a real kube-apiserver's trace has ours as its children.
set -euo pipefail
source tests/suites/lib.sh
source tests/suites/kube.sh
source tests/lib/manual.sh
need curl jq openssl
peers etcd
need go
[ -x "$PROGRAMS/kube-apiserver" ] || use_released_kubernetes
(cd tests/suites/tracing && go build -o "$WORK/otlp" .)

URL=http://127.0.0.1:$CLIENT_PORT
COLLECTOR=127.0.0.1:$((CLIENT_PORT + 2))
TRACING=(--enable-distributed-tracing --distributed-tracing-address="$COLLECTOR")
SPANS=$WORK/spans
KEY='\0\0\0\0\03\n\01a' # a request whose first field is "a"

start_receiver() { # start_receiver [flags]
    : >"$SPANS" 2>"$WORK/otlp.log"
    "$WORK/otlp" -listen "$COLLECTOR" "$@" >>"$SPANS" 2>"$WORK/otlp.log" &
    RECEIVER=$!
    wait_for 15 "the receiver" grep -q listening "$WORK/otlp.log"
}

stop_receiver() {
    kill "$RECEIVER"
    wait "$RECEIVER" || true
}

has_span() { jq -es "any($1)" "$SPANS" >/dev/null; }

ctl() { "$ETCDCTL" --endpoints="$URL" "$@" >/dev/null; }

parent() { printf 'traceparent: 00-%032d-%016d-%s' "$1" "$1" "${2:-01}"; } # parent ID [FLAGS]

call() { # call METHOD BYTES [options of curl]: cancels a stream after two seconds
    printf %b "$2" | curl -s -m 2 --http2-prior-knowledge -H content-type:application/grpc \
        --data-binary @- "${@:3}" -o /dev/null "$URL/$1" || [ $? = 28 ]
}

# The delay is so long that only the stop exports the spans.
record_calls() { # record_calls NAME: leaves what must be equal in $WORK/NAME.spans
    start_receiver -cert "$WORK/crt" -key "$WORK/key"
    OTEL_BSP_SCHEDULE_DELAY=600000 OTEL_EXPORTER_OTLP_CERTIFICATE=$WORK/crt \
        OTEL_EXPORTER_OTLP_HEADERS=Tenant=a%20b OTEL_RESOURCE_ATTRIBUTES=zone=a%2Cb,service.name=x \
        start_server "$1" "${TRACING[@]}" --distributed-tracing-instance-id=one
    call etcdserverpb.KV/Put "$KEY"
    call etcdserverpb.KV/Put "$KEY" -H "$(parent 0)"
    call etcdserverpb.KV/Put "$KEY" -H "$(parent 1 00)"
    call etcdserverpb.KV/Put "$KEY" -H "$(parent 1)" -H 'tracestate: a=b, c=d'
    call etcdserverpb.KV/Range "$KEY" -H "$(parent 2 03)" -H 'tracestate: bad'
    call etcdserverpb.KV/Put '\0\0\0\0\0' -H "$(parent 3)"
    call etcdserverpb.KV/Put '\0\0\0\0\01\0377' -H "$(parent 4)"
    call etcdserverpb.KV/RangeStream "$KEY" -H "$(parent 5)"
    call etcdserverpb.Watch/Watch '\0\0\0\0\05\n\03\n\01a' -H "$(parent 6)"
    call v3lockpb.Lock/Unlock "$KEY" -H "$(parent 7)"
    curl -sf -o /dev/null "$URL/v3/kv/put" -d '{"key":"YQ=="}' -H "grpc-metadata-$(parent 8)"
    stop_server
    stop_receiver
    # Some builds of Go's protobuf put a no-break space into their messages.
    jq -c 'select(.kind == "SPAN_KIND_SERVER") | del(.id, .start, .end, .resource["ringbolt.member"])
        | .message |= gsub("\u00a0"; " ")
        | .headers |= .tenant | .attributes |= with_entries(select(.key | startswith("rpc.")))' \
        "$SPANS" | sort >"$WORK/$1.spans"
    [ "$(wc -l <"$WORK/$1.spans")" = 8 ] || fail "not 8 spans of $1: $(cat "$WORK/$1.spans")"
}

check_against_etcd() {
    openssl req -x509 -newkey rsa:2048 -nodes -keyout "$WORK/key" -out "$WORK/crt" -subj /CN=otlp \
        -addext subjectAltName=IP:127.0.0.1 2>/dev/null
    BIN=$PEERS_DIR/bin/etcd record_calls etcd
    record_calls ours
    diff "$WORK/etcd.spans" "$WORK/ours.spans" || fail "the spans differ from etcd's"
    echo "8 calls give etcd's spans, over TLS and at a clean stop"
}

check_secrets_and_a_late_collector() {
    local token
    start_server secrets "${TRACING[@]}" --distributed-tracing-sampling-rate=1000000
    ctl user add root:hunter2
    ctl user grant-role root root
    ctl auth enable 2>/dev/null
    start_receiver
    token=$(curl -sf "$URL/v3/auth/authenticate" -d '{"name":"root","password":"hunter2"}' | jq -er .token)
    call etcdserverpb.KV/Put "$KEY" -H "token: $token"
    printf 'value("last") != "hunter2"\n\nput last hunter2\n\n\n' | ctl --user root:hunter2 txn
    wait_for 30 "the last span" has_span '.attributes | .key == "last" and .["user.name"] == "root"'
    has_span '.name == "etcdserverpb.Auth/UserAdd"' || fail "a span from before the collector is lost"
    ! grep -F -e hunter2 -e "$token" "$SPANS" || fail "a span has a secret"
    stop_server
    stop_receiver
    echo "no span has a value, a password or a token"
}

check_bad_tls_variables() {
    start_receiver
    OTEL_EXPORTER_OTLP_CERTIFICATE=$'ca\xe9' start_server bad "${TRACING[@]}"
    call etcdserverpb.KV/Put "$KEY" -H "$(parent 1)"
    stop_server
    stop_receiver
    [ ! -s "$SPANS" ] || fail "spans were exported in plaintext"
    grep -q 'failed to export.*OTLP_CERTIFICATE' "$WORK/bad/log" || fail "the variable is not named"
    echo "a CA that cannot be read does not turn TLS off"
}

# Prints the path from the root of its trace to each stage of the write of the Secret.
paths_to_stages() {
    jq -ers 'INDEX(.id) as $all | .[]
        | select($all[.parent] | .name == "etcdserverpb.KV/Txn"
            and .attributes.key == "/registry/secrets/default/traced")
        | [recurse($all[.parent] // empty)] | reverse
        | select(.[0].parent == "" and .[-3].kind == "SPAN_KIND_CLIENT")
        | select(.[-3].start <= .[-1].start and .[-1].start <= .[-3].end)
        | map("\(.resource["service.name"]): \(.name)") | join(" > ")' "$SPANS"
}

check_apiserver() {
    start_receiver
    start_server store "${TRACING[@]}"
    write_kubeconfig
    manual_block ../guides/tracing.md Kubernetes 1 yaml |
        sed "s/localhost:4317/$COLLECTOR/; s/10000/1000000/" >"$WORK/tracing.yaml"
    start_apiserver "$URL" --tracing-config-file="$WORK/tracing.yaml"
    wait_for 30 "the namespace" kube get namespace default
    kube create secret generic traced --from-literal=a=hunter2 >/dev/null
    wait_for 60 "the trace of the Secret" paths_to_stages
    paths_to_stages | tee "$WORK/paths"
    [ "$(sed -n 's/^apiserver: .* etcd: //p' "$WORK/paths" | xargs)" = "queue wal replication apply send" ] ||
        fail "the apiserver's trace lacks a stage"
    ! grep hunter2 "$SPANS" || fail "a span has the Secret's content"
    stop_components
    stop_server
}

check_against_etcd
check_secrets_and_a_late_collector
check_bad_tls_variables
check_apiserver
